//! Java's `.properties` files.

use java_properties::{LineContent, PropertiesIter};

use super::document::{Document, FileLocation};
use super::format::{END, HEADER, without_end};

/// Parses a file. The error names the line.
pub(super) fn parse(text: &str) -> Result<Document, String> {
    if text.starts_with(HEADER) {
        return Err("it was written by `kv export`. Omit --text-format".to_owned());
    }
    let mut document = Document::default();
    // The parser drops a last line that ends with a backslash.
    let terminated = format!("{text}\n");
    for line in PropertiesIter::new_with_encoding(terminated.as_bytes(), encoding_rs::UTF_8) {
        // Text in memory can fail only in this way.
        let line = line.map_err(|error| {
            format!(
                "line {} has a `\\u` that is not the four digits of a whole character. Write the character itself, in \
                 UTF-8, or the backslash as `\\\\`",
                error.line_number().unwrap_or_default()
            )
        })?;
        let location = FileLocation::Line(line.line_number());
        if let LineContent::KVPair(key, value) = line.consume_content() {
            document.add(location, key.into(), value.into(), None)?;
        }
    }
    if !text.lines().any(|line| line.trim() == END) {
        document.incomplete = Some(without_end(&document)?);
    }
    Ok(document)
}
