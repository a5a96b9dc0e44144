//! Renders values for display: as text, JSON, a hex dump, or decoded Protobuf.

use std::fmt::Write;

use serde::Deserialize;

use super::json;
use crate::message_types::MessageTypes;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Notation {
    Text,
    Json,
    Hex,
    Protobuf,
}

impl Notation {
    pub(super) const ALL: [Self; 4] = [Self::Text, Self::Json, Self::Hex, Self::Protobuf];

    /// The name in URLs.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Hex => "hex",
            Self::Protobuf => "protobuf",
        }
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Text => "Text",
            Self::Json => "JSON",
            Self::Hex => "Hex",
            Self::Protobuf => "Protobuf",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ViewOptions {
    /// `None` detects the notation from the value.
    pub(super) notation: Option<Notation>,
    /// The name of a Protobuf message.
    pub(super) message: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rendered {
    pub(super) notation: Notation,
    pub(super) text: String,
    /// A remark for the user, such as why the requested notation could not be used.
    pub(super) note: Option<String>,
}

impl ViewOptions {
    /// The options if the user has chosen none: the message type of the key's prefix applies, or else the notation is
    /// detected.
    pub(super) fn of_key(key: &[u8], types: &MessageTypes) -> Self {
        Self { notation: None, message: types.of_key(key).map(str::to_owned) }
    }

    /// Renders a value in the requested notation. Falls back to text or a hex dump if the value is not valid in that
    /// notation.
    pub(super) fn render(&self, value: &[u8], types: &MessageTypes) -> Rendered {
        let text = std::str::from_utf8(value).ok();
        let plain = |note| match text {
            Some(text) => Rendered { notation: Notation::Text, text: text.to_owned(), note },
            None => Rendered { notation: Notation::Hex, text: dump(value), note },
        };
        match self.notation {
            Some(Notation::Text | Notation::Json) if text.is_none() => {
                plain(Some("The value is not valid UTF-8.".to_owned()))
            }
            Some(Notation::Text) => plain(None),
            Some(Notation::Hex) => Rendered { notation: Notation::Hex, text: dump(value), note: None },
            Some(Notation::Json) => match json::check(text.unwrap_or_default()) {
                Ok(()) => {
                    Rendered { notation: Notation::Json, text: json::formatted(text.unwrap_or_default()), note: None }
                }
                Err(error) => plain(Some(format!("The value is not valid JSON: {error}."))),
            },
            Some(Notation::Protobuf) => match self.message.as_deref().map(|name| types.read(value, name)) {
                Some(Ok((text, has_more))) => {
                    let note = has_more.then(|| "The value has fields that the descriptor does not define.".to_owned());
                    Rendered { notation: Notation::Protobuf, text, note }
                }
                Some(Err(error)) => plain(Some(crate::page::sentence(&error))),
                None => plain(Some("Choose a message type.".to_owned())),
            },
            None => {
                let message = self.message.as_deref().and_then(|name| types.read(value, name).ok());
                if let Some((text, _)) = message {
                    return Rendered { notation: Notation::Protobuf, text, note: None };
                }
                match json::document(value) {
                    Some(text) => Rendered { notation: Notation::Json, text: json::formatted(text), note: None },
                    None => plain(None),
                }
            }
        }
    }
}

/// A hex dump with sixteen bytes per line, each line with its offset and its ASCII text.
fn dump(value: &[u8]) -> String {
    let mut out = String::with_capacity(value.len() * 5);
    for (number, line) in value.chunks(16).enumerate() {
        // Writing to a string cannot fail.
        let _ = write!(out, "{:08x}  ", number * 16);
        for column in 0..16 {
            let _ = match line.get(column) {
                Some(byte) => write!(out, "{byte:02x} "),
                None => write!(out, "   "),
            };
        }
        out.push(' ');
        out.extend(
            line.iter().map(|byte| if byte.is_ascii_graphic() || *byte == b' ' { char::from(*byte) } else { '·' }),
        );
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(notation: Option<Notation>, value: &[u8]) -> (Notation, String, bool) {
        let options = ViewOptions { notation, message: None };
        let Rendered { notation, text, note } = options.render(value, &MessageTypes::default());
        (notation, text, note.is_some())
    }

    #[test]
    fn a_value_decides_how_it_is_written() {
        for (value, expected) in [
            (&b"10.0.0.1:80"[..], Notation::Text),
            (b"42", Notation::Text),
            (b" {\"a\":1}", Notation::Json),
            (b"{a", Notation::Text),
            (b"\xff\0", Notation::Hex),
            (b"", Notation::Text),
        ] {
            assert_eq!(rendered(None, value).0, expected, "{value:?}");
        }
    }

    #[test]
    fn what_does_not_fit_is_shown_as_it_can_be_and_said() {
        assert_eq!(rendered(Some(Notation::Json), b"{a"), (Notation::Text, "{a".to_owned(), true));
        assert_eq!(rendered(Some(Notation::Text), b"\xff").0, Notation::Hex);
        assert_eq!(rendered(Some(Notation::Protobuf), b"a"), (Notation::Text, "a".to_owned(), true));
    }

    #[test]
    fn a_hex_dump_has_offsets_and_text() {
        assert_eq!(
            dump(b"0123456789abcdef\xff"),
            concat!(
                "00000000  30 31 32 33 34 35 36 37 38 39 61 62 63 64 65 66  0123456789abcdef\n",
                "00000010  ff                                               ·\n",
            )
        );
    }
}
