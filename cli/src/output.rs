//! Standard output: human-readable lines, or JSON. Messages go to standard error.

use std::io::{self, BufWriter, Stdout, Write};
use std::time::Duration;

use d_engine_cli_common::encoding::base64;
use d_engine_cli_common::units::format_time;
use d_engine_client::{Header, HistoryBegin, KeyValue};
use d_engine_common::text::{is_unseen, visible};
use indicatif::ProgressStyle;
use serde::Serialize;
use serde_json::Serializer;
use serde_json::ser::{CompactFormatter, Formatter, PrettyFormatter};

use crate::failure::Failure;

/// The capacity of a pipe on Linux.
const DOCUMENT_BUFFER_BYTES: usize = 64 * 1024;
/// `PIPE_BUF`: a write to a pipe of at most this size is never interleaved with that of another process.
const ATOMIC_WRITE_BYTES: usize = if cfg!(target_os = "linux") { 4096 } else { 512 };
/// Enough for the JSON of a typical key, so that its buffer seldom grows.
const JSON_BYTES_EXPECTED: usize = 1024;

/// Prints a human-readable line. Parts of it may come from other clients, so what a terminal would interpret is
/// escaped.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    bytes(format!("{}\n", visible(text)).as_bytes())
}

/// Writes a line to standard error. If that is full or closed, the line is lost and the work goes on: `eprintln`
/// panics.
pub(crate) fn message(text: &str) {
    let _ = io::stderr().write_all(format!("{text}\n").as_bytes());
}

/// The style of a progress bar. A bar is on standard error, hidden unless that is a terminal, and disappears when it is
/// dropped.
pub(crate) fn progress_style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

/// Quotes a word if a shell would change it.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "/.,:=_-+@%".contains(character);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Prints bytes as they are.
pub(crate) fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(Failure::Output)
}

pub(crate) fn json(document: &impl Serialize) -> Result<(), Failure> {
    bytes((json_part(document, 0)? + "\n").as_bytes())
}

/// Prints one JSON document on a line of its own, for output that goes on.
pub(crate) fn json_line(document: &impl Serialize) -> Result<(), Failure> {
    let mut out = Buffered::new();
    out.json_line(document)?;
    out.flush()
}

/// A part of a JSON document that is printed piece by piece, indented for this depth.
pub(crate) fn json_part(part: &impl Serialize, depth: usize) -> Result<String, Failure> {
    let mut formatter = PrettyFormatter::new();
    // The formatter has no other way to set its indentation.
    (0..depth).try_for_each(|_| formatter.begin_array(&mut io::sink())).map_err(Failure::Output)?;
    json_text(part, formatter)
}

fn json_text(document: &impl Serialize, formatter: impl Formatter) -> Result<String, Failure> {
    let mut serializer = Serializer::with_formatter(Vec::with_capacity(JSON_BYTES_EXPECTED), formatter);
    document.serialize(&mut serializer).map_err(|error| Failure::Output(error.into()))?;
    let text = String::from_utf8(serializer.into_inner()).map_err(|error| Failure::Output(io::Error::other(error)))?;
    Ok(escape_json(text))
}

/// Escapes what a terminal would interpret. JSON itself escapes only the control characters below the space.
fn escape_json(text: String) -> String {
    // Without an early exit, the compiler tests many bytes with one instruction.
    if text.bytes().fold(0, u8::max) <= b'~' {
        return text;
    }
    let (mut escaped, mut copied) = (String::with_capacity(text.len() + 1), 0);
    for (at, unseen) in text.match_indices(|character| character > '~' && is_unseen(character)) {
        escaped += &text[copied..at];
        escaped.extend(unseen.encode_utf16().map(|unit| format!("\\u{unit:04x}")));
        copied = at + unseen.len();
    }
    escaped + &text[copied..]
}

/// Standard output for many lines, with few system calls. [Flush](Self::flush) it before waiting for more, and at the
/// end. Dropping it also prints the rest, but ignores a failure.
pub(crate) struct Buffered(BufWriter<Stdout>);

impl Buffered {
    /// Each write consists of whole lines and is atomic, unless one line is too long. So commands can share a pipe.
    pub(crate) fn new() -> Self {
        Self(BufWriter::with_capacity(ATOMIC_WRITE_BYTES, io::stdout()))
    }

    /// With larger writes, for a document whose lines mean nothing on their own.
    pub(crate) fn for_document() -> Self {
        Self(BufWriter::with_capacity(DOCUMENT_BUFFER_BYTES, io::stdout()))
    }

    pub(crate) fn line(&mut self, text: &str) -> Result<(), Failure> {
        self.text(&(visible(text) + "\n"))
    }

    pub(crate) fn json_line(&mut self, document: &impl Serialize) -> Result<(), Failure> {
        self.text(&(json_text(document, CompactFormatter)? + "\n"))
    }

    pub(crate) fn text(&mut self, text: &str) -> Result<(), Failure> {
        self.0.write_all(text.as_bytes()).map_err(Failure::Output)
    }

    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        self.0.flush().map_err(Failure::Output)
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct HeaderJson {
    cluster_id: String,
    epoch: u64,
    revision: u64,
    node_id: u32,
    term: u64,
}

impl From<Header> for HeaderJson {
    fn from(header: Header) -> Self {
        Self {
            // As text: a number of this size loses digits in many JSON readers.
            cluster_id: format!("{:016x}", header.cluster_id),
            epoch: header.epoch.get(),
            revision: header.revision.get(),
            node_id: header.node_id.get(),
            term: header.term.get(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct BeginJson {
    revision: u64,
    time: Option<String>,
}

impl From<HistoryBegin> for BeginJson {
    fn from(begin: HistoryBegin) -> Self {
        Self { revision: begin.revision.get(), time: begin.time.map(format_time) }
    }
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Bytes as JSON text, if they are UTF-8.
pub(crate) fn text(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}

#[derive(Debug, Serialize)]
pub(crate) struct KeyJson {
    /// Left out if the key is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    key_base64: String,
}

impl KeyJson {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self { key: text(key), key_base64: base64(key) }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct KeyValueJson {
    #[serde(flatten)]
    key: KeyJson,
    /// Left out if the value is not UTF-8, or was not read.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// Left out if the value was not read.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    create_revision: u64,
    mod_revision: u64,
    version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
    /// The same as text, for the same reason as `cluster_id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_id: Option<String>,
}

impl From<&KeyValue> for KeyValueJson {
    fn from(kv: &KeyValue) -> Self {
        Self::new(kv, true)
    }
}

impl KeyValueJson {
    /// `has_value` is false after a read of keys only, whose empty values are not the stored ones.
    pub(crate) fn new(kv: &KeyValue, has_value: bool) -> Self {
        let value = has_value.then_some(&kv.value[..]);
        Self {
            key: KeyJson::of(&kv.key),
            value: value.and_then(text),
            value_base64: value.map(base64),
            create_revision: kv.create_revision.get(),
            mod_revision: kv.mod_revision.get(),
            version: kv.version,
            lease: kv.lease.map(|lease| lease.get()),
            lease_id: kv.lease.map(|lease| lease.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_escapes_invisible_characters_and_no_others() {
        for (text, expected) in [
            ("a ~\"\n", r#""a ~\"\n""#),
            ("a\u{7f}", r#""a\u007f""#),
            ("\u{9b}ü\u{a0}\u{202e}烩\u{e0041}🦀", r#""\u009bü\u00a0\u202e烩\udb40\udc41🦀""#),
        ] {
            assert_eq!(json_part(&text, 0).unwrap(), expected);
        }
    }

    #[test]
    fn a_part_is_indented_as_in_the_whole_document() {
        let part = json!({ "empty": [], "list": [1, { "text": "a\nb" }] });
        let whole = serde_json::to_string_pretty(&[[&part]]).unwrap();
        assert_eq!(format!("[\n  [\n    {}\n  ]\n]", json_part(&part, 2).unwrap()), whole);
    }
}
