//! The format of a value in the edit form, chosen so that the value comes back with the same bytes unless the user
//! changes it.

use d_engine_cli_common::encoding::Encoding;
use serde::Deserialize;

use super::json;
use crate::failure::Failure;

/// Larger JSON is edited as it is stored: formatted, it might not fit into a form.
const FORMATTED_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum EditFormat {
    /// Text whose lines end with a line feed.
    #[default]
    Text,
    /// Text whose lines end with a carriage return and a line feed.
    Crlf,
    /// JSON that is stored on one line, and formatted for editing.
    Json,
    /// Hexadecimal, for values that a browser would alter.
    Hex,
}

impl EditFormat {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Crlf => "crlf",
            Self::Json => "json",
            Self::Hex => "hex",
        }
    }

    /// The format that suits a value, and the value in that format. A browser sends each line end as `\r\n`, whatever
    /// it was.
    pub(super) fn of(value: &[u8]) -> (Self, String) {
        let is_kept = |character: char| !character.is_control() || matches!(character, '\t' | '\n');
        let document = json::document(value).map(json::trimmed).filter(|text| text.len() <= FORMATTED_BYTES_MAX);
        if let Some(line) = document.filter(|text| !text.contains('\n') && text.chars().all(is_kept)) {
            return (Self::Json, json::formatted(line));
        }
        let text = std::str::from_utf8(value).ok();
        if let Some(text) = text.filter(|text| text.chars().all(is_kept)) {
            return (Self::Text, text.to_owned());
        }
        let unix = text.map(|text| text.replace("\r\n", "\n"));
        match unix.filter(|unix| unix.chars().all(is_kept) && unix.replace('\n', "\r\n").as_bytes() == value) {
            Some(unix) => (Self::Crlf, unix),
            None => (Self::Hex, Encoding::Hex.encode(value)),
        }
    }

    /// The bytes to store for the text that a form sent. `stored` is the value that they replace.
    pub(super) fn read(self, sent: &str, stored: &[u8]) -> Result<Vec<u8>, Failure> {
        match self {
            Self::Json if json::check(sent).is_ok() => Ok(on_one_line(sent, stored).into_bytes()),
            Self::Text | Self::Json => Ok(sent.replace("\r\n", "\n").into_bytes()),
            Self::Crlf => Ok(sent.replace("\r\n", "\n").replace('\n', "\r\n").into_bytes()),
            Self::Hex => Encoding::Hex
                .decode(sent)
                .map_err(|_| Failure::Request("the value is not hexadecimal: enter two digits per byte".to_owned())),
        }
    }
}

/// Edited JSON on one line, with the white space that surrounded the stored document, such as a final line feed.
fn on_one_line(edited: &str, stored: &[u8]) -> String {
    let edited = json::compact(edited);
    match json::document(stored) {
        Some(stored) if json::compact(stored) == edited => stored.to_owned(),
        Some(stored) => stored.replacen(json::trimmed(stored), &edited, 1),
        None => edited,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text as a browser submits it from a form.
    fn sent(text: &str) -> String {
        text.replace('\n', "\r\n")
    }

    #[test]
    fn value_saved_unchanged_has_the_same_bytes() {
        for (value, expected) in [
            (&b""[..], EditFormat::Text),
            (b"plain", EditFormat::Text),
            (b"\n\ntwo\tlines\n", EditFormat::Text),
            ("ü \u{feff}\u{200b}".as_bytes(), EditFormat::Text),
            (b"{\"a\": 1.0, \"b\": []}\n", EditFormat::Json),
            (b"\xef\xbb\xbf[1,2]\r\n", EditFormat::Json),
            (b"{\n\t\"a\": 1\n}", EditFormat::Text),
            (b"dos\r\nlines\r\n", EditFormat::Crlf),
            (b"dos\r\nand\nunix", EditFormat::Hex),
            (b"mac\rlines", EditFormat::Hex),
            (b"nul\0", EditFormat::Hex),
            (b"\xff\xfe", EditFormat::Hex),
        ] {
            let (writing, text) = EditFormat::of(value);
            assert_eq!(writing, expected, "{value:?}");
            assert_eq!(writing.read(&sent(&text), value).unwrap(), value, "{value:?}");
        }
    }

    #[test]
    fn edited_json_returns_to_one_line() {
        let saved = EditFormat::Json.read("{\r\n  \"a b\": 2\r\n}", b"{\"a\":1}\n").unwrap();
        assert_eq!(saved, b"{\"a b\":2}\n");
    }
}
