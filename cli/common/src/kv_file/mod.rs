//! The files of `kv export` and `kv import`. Their parsers are in this library so that a fuzz target can link them.

mod document;
mod dotenv;
pub mod format;
mod json;

pub use document::{Document, Entry, FileLocation, skipped_leased};
pub use json::JsonFormat;

/// Parses an export or JSON, whichever the text is. With a `json_format`, it must be JSON.
///
/// # Errors
/// A message for the user that names the problem and its location in the file.
pub fn parse(text: &str, json_format: Option<JsonFormat>, include_leased: bool) -> Result<Document, String> {
    if json_format.is_some() || json::bracket(text).is_some() {
        return json::parse(text, json_format, include_leased);
    }
    format::parse(text)
}
