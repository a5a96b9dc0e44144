//! The files of `kv export` and `kv import`. Their parsers are in this library so that a fuzz target can link them.
//!
//! A file's structure or the user determines its format. What the keys and values look like never does.

mod document;
mod escape;
pub mod format;
mod json;
mod lookalikes;
mod properties;

use clap::ValueEnum;

pub use document::{Document, Entry, FileLocation};
pub use escape::escape_key;
pub use json::JsonFormat;

/// The syntax of a file that is not JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TextFormat {
    /// The lines of `kv export`, in which quotes and `#` are data
    Export,
    /// A Java .properties file
    Properties,
}

/// The format that the user has stated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFormat {
    /// Lines of keys and values.
    Text(TextFormat),
    /// JSON.
    Json(JsonFormat),
}

/// Parses a file in the `stated` format, or else in the one that its structure shows. The error names the problem
/// and its location.
pub fn parse(text: &str, stated: Option<FileFormat>, include_leased: bool) -> Result<Document, String> {
    match stated {
        Some(FileFormat::Json(format)) => json::parse(text, Some(format), include_leased),
        Some(FileFormat::Text(TextFormat::Properties)) => properties::parse(text),
        Some(FileFormat::Text(TextFormat::Export)) => format::parse(text, true),
        None if json::bracket(text).is_some() => json::parse(text, None, include_leased),
        None => format::parse(text, false),
    }
}
