//! The escapes with which an export writes keys and values.

use crate::encoding::Encoding;

/// A key as it is written in a file.
pub fn escape_key(key: &[u8]) -> String {
    escape_first(escape_line(key).replace('=', "\\x3d"), &[' ', '#', '|'])
}

pub(super) fn escape_value(value: &[u8]) -> String {
    escape_first(escape_line(value), &[' '])
}

pub(super) fn escape_line(bytes: &[u8]) -> String {
    let text = Encoding::Text.encode(bytes);
    match text.strip_suffix(' ') {
        Some(rest) => format!("{rest}\\x20"),
        None => text,
    }
}

fn escape_first(text: String, special: &[char]) -> String {
    match text.strip_prefix(special) {
        Some(rest) => format!("\\x{:02x}{rest}", text.as_bytes()[0]),
        None => text,
    }
}
