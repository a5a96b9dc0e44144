//! Parsing of text that users type, paste and save: in whatever encoding an editor writes, with invisible white space
//! around it, and with characters that only look like the intended ones.
//!
//! For configuration and paths. Users' keys and values are bytes, and stay as they are.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use crate::secret;

/// The reason why a file cannot be read as text. Its message names the problem and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodingError {
    /// Neither UTF-8 nor marked as something else.
    Unknown {
        /// The line, counted from 1, of the first byte that does not fit.
        line: usize,
        /// That byte.
        byte: u8,
    },
    /// UTF-16 that is truncated or invalid.
    DamagedUtf16,
    /// UTF-32.
    Utf32,
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown { line, byte } => write!(f, "line {line} has the byte 0x{byte:02X}, which is not UTF-8")?,
            Self::DamagedUtf16 => f.write_str("it is invalid UTF-16")?,
            Self::Utf32 => f.write_str("it is UTF-32")?,
        }
        f.write_str("; save it as UTF-8")
    }
}

impl std::error::Error for EncodingError {}

/// A text that is not a duration. Its message names the expected format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidDuration;

impl fmt::Display for InvalidDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number above 0 with a unit is expected, such as 500ms, 5s, 10m, 1h30m or 7d")
    }
}

impl std::error::Error for InvalidDuration {}

/// The units of a duration, with their milliseconds.
const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// The text of a file that people edit: UTF-8 or UTF-16, with a byte-order mark or without. The mark is left out.
///
/// # Errors
/// When it is in another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    // The text of such files begins with an ASCII character, so a zero byte beside it also means UTF-16.
    match bytes {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => return Err(EncodingError::Utf32),
        [0xFF, 0xFE, rest @ ..] => return utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => return utf16(rest, u16::from_be_bytes),
        [first, 0, ..] if *first != 0 => return utf16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => return utf16(bytes, u16::from_be_bytes),
        _ => {}
    }
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let (before, rest) = bytes.split_at(error.valid_up_to());
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        EncodingError::Unknown { line, byte: rest.first().copied().unwrap_or_default() }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|pair| unit(*pair));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.ok().filter(|_| rest.is_empty()).ok_or(EncodingError::DamagedUtf16)
}

/// The text without the white space around it, and without the zero-width marks that come along when text is copied.
#[must_use]
pub fn trim(text: &str) -> &str {
    text.trim_matches(|character| character == ' ' || is_unseen(character))
}

/// The items of a list, each [trimmed](trim): separated by commas, semicolons or white space, except white space beside
/// a `=`. Empty ones do not count.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';']).flat_map(words).map(trim).filter(|item| !item.is_empty())
}

/// Parses a duration above 0, such as `500ms`, `5s`, `1h30m` or `7d`: numbers with their units, in any order.
///
/// # Errors
/// When the text is not a duration, or 0.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidDuration> {
    let text = trim(text).to_lowercase().replace(' ', "");
    milliseconds(&text).filter(|total| *total > 0).map(Duration::from_millis).ok_or(InvalidDuration)
}

fn milliseconds(mut text: &str) -> Option<u64> {
    let mut total = 0u64;
    while !text.is_empty() {
        let (number, rest) = split_after(text, |character| character.is_ascii_digit());
        let (name, rest) = split_after(rest, char::is_alphabetic);
        let (_, unit) = UNITS.iter().find(|(unit, _)| *unit == name)?;
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(*unit)?)?;
        text = rest;
    }
    Some(total)
}

fn split_after(text: &str, belongs: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|character| !belongs(character)).unwrap_or(text.len()))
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
/// characters alone look the same, and a terminal obeys some of them.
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

/// The name of a character that is easily mistaken for an ASCII character, and that ASCII character, if there is one.
/// Word processors, chats and web pages put such characters into text that is copied.
#[must_use]
pub fn look_alike(character: char) -> Option<(&'static str, Option<char>)> {
    Some(match character {
        '\u{a0}' | '\u{202f}' | '\u{2007}' => ("a no-break space", Some(' ')),
        '“' | '”' | '„' | '‟' | '«' | '»' => ("a typographic quotation mark", Some('"')),
        '‘' | '’' | '‚' | '‛' | '´' => ("a typographic apostrophe", Some('\'')),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a dash", Some('-')),
        '\u{ff01}'..='\u{ff5e}' => {
            ("a full-width character", char::from_u32(u32::from(character) - u32::from('\u{ff01}') + u32::from('!')))
        }
        _ if is_mark(character) => ("an invisible character", None),
        _ if character.is_whitespace() && !character.is_ascii() => ("a special space", Some(' ')),
        _ => return None,
    })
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
        for text in [TEXT, &marked] {
            assert_eq!(decode(text.as_bytes()).as_deref(), Ok(TEXT));
            assert_eq!(decode(&utf16_of(text, u16::to_le_bytes)).as_deref(), Ok(TEXT));
            assert_eq!(decode(&utf16_of(text, u16::to_be_bytes)).as_deref(), Ok(TEXT));
        }
        for short in ["", "a"] {
            assert_eq!(decode(short.as_bytes()).as_deref(), Ok(short));
        }
        assert_eq!(decode(b"\xFF\xFE").as_deref(), Ok(""));
    }

    #[test]
    fn another_encoding_is_named_with_its_line() {
        let refused = decode(b"a = 1\nb = \"Zo\xEB\"").unwrap_err();
        assert_eq!(refused, EncodingError::Unknown { line: 2, byte: 0xEB });
        assert_eq!(refused.to_string(), "line 2 has the byte 0xEB, which is not UTF-8; save it as UTF-8");
        let whole = utf16_of(&format!("\u{feff}{TEXT}"), u16::to_le_bytes);
        assert_eq!(decode(&whole[..whole.len() - 1]), Err(EncodingError::DamagedUtf16));
        assert_eq!(decode(b"\xFF\xFE\0\0a\0\0\0"), Err(EncodingError::Utf32));
    }

    #[test]
    fn invisible_characters_around_text_are_trimmed() {
        assert_eq!(trim("\u{feff} \t a b\u{a0}\u{200b}\r\n"), "a b");
        assert_eq!(trim("\r\n"), "");
        assert_eq!(list("1=a:1, 2=b:1 ;\n3=c:1,\r\n").collect::<Vec<_>>(), ["1=a:1", "2=b:1", "3=c:1"]);
        assert_eq!(list(" 1 = a:1  2= b:1\t3 =c:1 ").collect::<Vec<_>>(), ["1 = a:1", "2= b:1", "3 =c:1"]);
        assert_eq!(list(" , ").count(), 0);
    }

    #[test]
    fn durations_need_a_unit() {
        for (text, seconds) in
            [("120s", 120), ("2m", 120), ("36h", 36 * 3600), ("7d", 7 * 86_400), ("1h30m", 5400), (" 5 S\r", 5)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        for text in ["", "5", "s", "0s", "-1s", "1w", "1.5s", "1h30", "99999999999999999999s", "18446744073709551615m"]
        {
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

    #[test]
    fn look_alikes_have_a_name_and_what_was_meant() {
        assert_eq!(look_alike('\u{a0}'), Some(("a no-break space", Some(' '))));
        assert_eq!(look_alike('\u{3000}'), Some(("a special space", Some(' '))));
        assert_eq!(look_alike('“'), Some(("a typographic quotation mark", Some('"'))));
        assert_eq!(look_alike('＝'), Some(("a full-width character", Some('='))));
        assert_eq!(look_alike('\u{feff}'), Some(("an invisible character", None)));
        for plain in ['a', ' ', '"', 'ë', '烩'] {
            assert_eq!(look_alike(plain), None, "{plain}");
        }
    }
}
