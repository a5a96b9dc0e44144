//! Decodes and parses text that users type and save, and escapes it for messages.
//!
//! For configuration and paths. Users' keys and values are bytes, and stay as they are.

use std::fmt;
use std::path::Path;
#[cfg(feature = "duration")]
use std::time::Duration;

use crate::secret;

/// A file that is not valid in its encoding. The message names the line and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodingError {
    line: usize,
    encoding: &'static str,
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} is not valid {}; save the file as UTF-8", self.line, self.encoding)
    }
}

impl std::error::Error for EncodingError {}

/// The text of a file in UTF-8, or in UTF-16 with a byte-order mark. The mark is left out.
///
/// # Errors
/// When the bytes are not valid in that encoding, or have a NUL, as UTF-16 without its mark has.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if !has_errors && !text.contains('\0') {
        return Ok(text.into_owned());
    }
    let valid = text.split([char::REPLACEMENT_CHARACTER, '\0']).next().unwrap_or_default();
    Err(EncodingError { line: valid.split('\n').count(), encoding: encoding.name() })
}

/// A text that is not a duration.
#[cfg(feature = "duration")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a number above 0 with a unit is expected, such as 500ms, 1.5s, 10m, 1h30m or 7d; days are whole, and longer units \
     come first"
)]
pub struct InvalidDuration;

/// Parses a duration such as `500ms`, `1.5s`, `1h30m` or `7d`, in any letter case. Longer units come first.
///
/// # Errors
/// When the text is not a duration of at least a millisecond.
#[cfg(feature = "duration")]
pub fn parse_duration(text: &str) -> Result<Duration, InvalidDuration> {
    let span: jiff::Span = text.trim().to_lowercase().parse().map_err(|_| InvalidDuration)?;
    let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).and_then(Duration::try_from);
    // jiff takes a comma for a decimal point, which would make `1,000ms` one millisecond.
    duration.ok().filter(|duration| duration.as_millis() > 0 && !text.contains(',')).ok_or(InvalidDuration)
}

/// The items of a list, which are separated by commas, semicolons or white space, except white space beside a `=`.
/// Items are trimmed, and empty ones do not count.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';']).flat_map(words).map(str::trim).filter(|item| !item.is_empty())
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?.trim_start();
        let separates = |at: usize| !text[..at].trim_end().ends_with('=') && !text[at..].trim_start().starts_with('=');
        let end = text.match_indices(char::is_whitespace).map(|(at, _)| at).find(|at| separates(*at));
        let (word, after) = end.map_or((text, None), |end| (&text[..end], Some(&text[end..])));
        rest = after;
        Some(word)
    })
}

/// The text with escapes, such as `\u{a0}`, for characters that are invisible, look like a plain space, or might
/// control a terminal.
#[must_use]
pub fn visible(text: &str) -> String {
    if is_printable_ascii(text.as_bytes()) {
        return text.to_owned();
    }
    let mut visible = String::with_capacity(text.len());
    for character in text.chars() {
        match is_unseen(character) {
            true => visible.extend(character.escape_default()),
            false => visible.push(character),
        }
    }
    visible
}

/// A path as [`visible`] text. If it is the content of a PEM file instead of its name, it is not shown, because it may
/// be a key.
#[must_use]
pub fn path(path: &Path) -> String {
    let path = path.to_string_lossy();
    if secret::is_pem(&path) { "what a PEM file holds, not the name of one".to_owned() } else { visible(&path) }
}

/// Whether a character shows nothing, or looks like a plain space without being one. Texts that differ by such
/// characters alone look the same, and a terminal obeys some of them. `char::escape_debug` cannot decide this: it also
/// escapes the combining marks that many scripts are written with.
#[must_use]
pub fn is_unseen(character: char) -> bool {
    character.is_control() || is_mark(character) || (character.is_whitespace() && character != ' ')
}

/// Whether all bytes are ASCII characters and none [is unseen](is_unseen). This is much faster than testing each
/// character.
#[must_use]
pub fn is_printable_ascii(bytes: &[u8]) -> bool {
    // Without an early exit, the compiler tests many bytes with one instruction.
    bytes.iter().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'))
}

/// Zero-width marks: joiners and spaces, marks of the writing direction, the byte-order mark, tags; and blank letters.
fn is_mark(character: char) -> bool {
    matches!(character,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}'
        | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{2800}' | '\u{3164}' | '\u{feff}'
        | '\u{ffa0}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"Zoë\" # 𝄞\r\n";

    fn utf16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_file_reads_alike_in_every_encoding_that_editors_mark() {
        let marked = format!("\u{feff}{TEXT}");
        let (little, big) = (utf16_of(&marked, u16::to_le_bytes), utf16_of(&marked, u16::to_be_bytes));
        for file in [TEXT.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(file).as_deref(), Ok(TEXT));
        }
        assert_eq!(decode(b"\xFF\xFE").as_deref(), Ok(""));
    }

    #[test]
    fn another_encoding_is_rejected_with_its_line() {
        let latin = decode(b"a = 1\nb = \"Zo\xEB\"").unwrap_err();
        assert_eq!(latin.to_string(), "line 2 is not valid UTF-8; save the file as UTF-8");
        let whole = utf16_of(&format!("\u{feff}{TEXT}"), u16::to_le_bytes);
        assert_eq!(decode(&whole[..whole.len() - 1]), Err(EncodingError { line: 1, encoding: "UTF-16LE" }));
        let unmarked = utf16_of("password", u16::to_le_bytes);
        assert_eq!(decode(&unmarked), Err(EncodingError { line: 1, encoding: "UTF-8" }));
    }

    #[test]
    fn list_has_any_usual_separator() {
        assert_eq!(list("1=a:1, 2=b:1 ;\n3=c:1,\r\n").collect::<Vec<_>>(), ["1=a:1", "2=b:1", "3=c:1"]);
        assert_eq!(list(" 1 = a:1  2= b:1\t3 =c:1 ").collect::<Vec<_>>(), ["1 = a:1", "2= b:1", "3 =c:1"]);
        assert_eq!(list(" , ").count(), 0);
    }

    #[test]
    #[cfg(feature = "duration")]
    fn durations_need_a_unit() {
        for (text, seconds) in
            [("120s", 120), ("2M", 120), ("36h", 36 * 3600), ("7d", 7 * 86_400), ("1h30m", 5400), (" 5 S\r", 5)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(["1500ms", "1.5s"].map(parse_duration), [Ok(Duration::from_millis(1500)); 2]);
        for text in ["", "5", "s", "0s", "-1s", "1us", "1mo", "1,000ms", "1h30", "1.5d", "18446744073709551615m"] {
            assert_eq!(parse_duration(text), Err(InvalidDuration), "{text}");
        }
    }

    #[test]
    fn invisible_characters_are_written_as_escapes() {
        assert_eq!(visible("data\r"), "data\\r");
        assert_eq!(visible("a\u{a0}b\u{200b}\u{1b}[2J"), "a\\u{a0}b\\u{200b}\\u{1b}[2J");
        assert_eq!(visible("\"Zoë\" \\ 烩"), "\"Zoë\" \\ 烩");
    }

    #[test]
    fn printable_ascii_is_the_ascii_that_needs_no_escape() {
        for byte in 0..=u8::MAX {
            let expected = byte.is_ascii() && !is_unseen(byte.into());
            assert_eq!(is_printable_ascii(&[b'a', byte, b'z']), expected, "{byte:#04x}");
        }
    }
}
