//! How bytes that need not be text are written on a command line and in output, without loss.
//!
//! Text stands for itself, except that `\xNN` is the byte with that number. Decoding what was encoded gives the same
//! bytes. Hexadecimal and base64 are for tools.
//!
//! `D:\tools\x64` contains such an escape by chance. So unless the user has named an encoding, a value may have no
//! escape, and a key only those that d-engine prints.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use d_engine_common::text::{is_printable_ascii, is_unseen};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// How keys and values are written on the command line and in tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Encoding {
    /// Text in which `\xNN` is the byte NN
    #[default]
    Text,
    /// Text without escapes; output still shows invisible bytes as `\xNN`
    Literal,
    /// Two hexadecimal digits per byte
    Hex,
    /// Base64 with padding
    Base64,
}

/// Text that is not valid in its encoding.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum DecodeError {
    #[error("`{text}` is not hexadecimal: two digits per byte are expected")]
    Hex { text: String },
    #[error("`{text}` is not base64: {reason}")]
    Base64 { text: String, reason: base64::DecodeError },
    #[error(
        "`{escape}` in the {part} is ambiguous. Pass `--encoding literal` if it is these four characters, or \
         `--encoding text` if it is one byte"
    )]
    Ambiguous {
        /// `key` or `value`.
        part: &'static str,
        /// The first such escape. The rest of a value may be secret.
        escape: String,
    },
}

impl Encoding {
    /// Encodes bytes as text.
    #[must_use]
    pub fn encode(self, bytes: &[u8]) -> String {
        match self {
            Self::Text | Self::Literal => encode_text(bytes, self == Self::Text),
            Self::Hex => HEXLOWER.encode(bytes),
            Self::Base64 => base64(bytes),
        }
    }

    /// Decodes the output of [`encode`](Self::encode). Only `Hex` and `Base64` can fail.
    pub fn decode(self, text: &str) -> Result<Vec<u8>, DecodeError> {
        match self {
            Self::Text => Ok(decode_text(text)),
            Self::Literal => Ok(text.into()),
            Self::Hex => HEXLOWER_PERMISSIVE
                .decode(&without_spaces(text))
                .map_err(|_| DecodeError::Hex { text: text.to_owned() }),
            Self::Base64 => from_base64(text),
        }
    }
}

/// Decodes a key for which no encoding was named. Fails at an escape that d-engine would not print.
pub fn decode_key(text: &str) -> Result<Vec<u8>, DecodeError> {
    let key = decode_text(text);
    let printed = Encoding::Text.encode(&key);
    let printed: BTreeSet<_> = escapes(&printed).map(|(offset, _)| offset).collect();
    match escapes(text).find(|(offset, _)| !printed.contains(offset) && !b" =#|".contains(&key[*offset])) {
        Some((_, escape)) => Err(DecodeError::Ambiguous { part: "key", escape: escape.to_owned() }),
        None => Ok(key),
    }
}

/// Decodes a value for which no encoding was named. Fails at any escape.
pub fn decode_value(text: &str) -> Result<Vec<u8>, DecodeError> {
    match escapes(text).next() {
        Some((_, escape)) => Err(DecodeError::Ambiguous { part: "value", escape: escape.to_owned() }),
        None => Ok(text.into()),
    }
}

/// Each `\xNN` of a text, with the offset of its byte in the decoded bytes.
pub(crate) fn escapes(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let starts =
        text.match_indices('\\').map(|(at, _)| at).filter(|at| escaped_byte(&text.as_bytes()[*at..]).is_some());
    starts.enumerate().map(|(earlier, at)| (at - 3 * earlier, &text[at..at + 4]))
}

/// Bytes as base64.
#[must_use]
pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Bytes of base64, which may be broken into lines. Fails if the text is not base64.
pub fn from_base64(text: &str) -> Result<Vec<u8>, DecodeError> {
    STANDARD.decode(without_spaces(text)).map_err(|reason| DecodeError::Base64 { text: text.to_owned(), reason })
}

/// Tools break long lines, and copied output contains the line ends.
fn without_spaces(digits: &str) -> Vec<u8> {
    digits.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect()
}

/// With `is_reversible`, the backslash of text that looks like an escape is escaped too.
fn encode_text(bytes: &[u8], is_reversible: bool) -> String {
    if is_printable_ascii(bytes)
        && let Ok(text) = str::from_utf8(bytes)
        && !(is_reversible && escapes(text).next().is_some())
    {
        return text.to_owned();
    }
    let mut text = String::with_capacity(bytes.len());
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes.chunks(1) {
            text.push_str("\\x");
            HEXLOWER.encode_append(byte, text);
        }
    };
    for chunk in bytes.utf8_chunks() {
        let valid = chunk.valid();
        for (at, character) in valid.char_indices() {
            if is_unseen(character) || (is_reversible && escaped_byte(&valid.as_bytes()[at..]).is_some()) {
                escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(character);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

/// Decodes as [`Encoding::Text`], in which any text is valid.
pub fn decode_text(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        let escaped = escaped_byte(rest);
        bytes.push(escaped.unwrap_or(byte));
        rest = if escaped.is_some() { &rest[4..] } else { after };
    }
    bytes
}

/// The byte that a text begins with in the form `\xNN`.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let mut byte = [0];
    HEXLOWER_PERMISSIVE.decode_mut(text.strip_prefix(b"\\x")?.get(..2)?, &mut byte).ok().map(|_| byte[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_bytes_survive_every_encoding() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let pieces: [&[u8]; 9] =
            [b"key", b"\\", b"\\x", b"\n", "ü€🦀".as_bytes(), b"\xff\xfe", b"\xe2\x82", b"\0", "\u{200b}".as_bytes()];
        for _ in 0..20_000 {
            let mut bytes = Vec::new();
            for _ in 0..rng.usize(0..6) {
                match rng.bool() {
                    true => bytes.extend_from_slice(pieces[rng.usize(0..pieces.len())]),
                    false => bytes.push(rng.u8(..)),
                }
            }
            for encoding in [Encoding::Text, Encoding::Hex, Encoding::Base64] {
                let text = encoding.encode(&bytes);
                assert_eq!(encoding.decode(&text).as_deref(), Ok(&bytes[..]), "seed {seed}: {encoding:?} {text}");
                assert!(!text.chars().any(char::is_control), "seed {seed}: {text:?}");
            }
            assert_eq!(decode_key(&Encoding::Text.encode(&bytes)).as_ref(), Ok(&bytes), "seed {seed}");
        }
    }

    #[test]
    fn text_that_is_typed_is_stored_as_typed() {
        for text in [
            r#"{"path":"C:\\temp\\new","line":"a\nb \"c\""}"#,
            r"C:\new",
            r"\",
            r"\\",
            r"\x",
            r"\x1",
            r"\xzz",
            r"\x+1",
            "ü",
        ] {
            assert_eq!(Encoding::Text.decode(text).as_deref(), Ok(text.as_bytes()));
            assert_eq!(Encoding::Text.encode(text.as_bytes()), text, "and shown so");
        }
        assert_eq!(Encoding::Text.decode(r"\xE2\x82\xac \\x41").unwrap(), "€ \\A".as_bytes());
    }

    #[test]
    fn invisible_and_ambiguous_bytes_are_escaped() {
        assert_eq!(Encoding::Text.encode(b"a\n\xff"), r"a\x0a\xff");
        assert_eq!(Encoding::Text.encode(br"\x41"), r"\x5cx41");
        assert_eq!(Encoding::Text.encode("a\u{a0}b c\u{200b}".as_bytes()), r"a\xc2\xa0b c\xe2\x80\x8b");
    }

    #[test]
    fn malformed_hex_and_base64_are_refused() {
        for text in ["a", "0g", "é", "+1"] {
            assert!(Encoding::Hex.decode(text).is_err(), "{text}");
        }
        assert!(Encoding::Base64.decode("a").is_err());
    }

    #[test]
    fn spaces_and_line_ends_are_no_part_of_digits() {
        assert_eq!(Encoding::Hex.decode("00 FF\r\n").as_deref(), Ok(&[0, 255][..]));
        assert_eq!(Encoding::Base64.decode("AP\n8=\n").as_deref(), Ok(&[0, 255][..]));
    }
}
