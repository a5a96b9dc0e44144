//! Standard output: human-readable lines, or JSON. Messages go to standard error.

use std::io::Write;

use d_engine_cli_common::encoding::base64;
use d_engine_client::{Header, KeyValue};
use d_engine_common::text::{is_unseen, visible};
use serde::Serialize;

use crate::failure::Failure;

/// Prints a human-readable line. Parts of it may come from other clients, so what a terminal would interpret is
/// escaped.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    bytes(format!("{}\n", visible(text)).as_bytes())
}

/// Writes a line to standard error. If that is full or closed, the line is lost and the work goes on: `eprintln`
/// panics.
pub(crate) fn message(text: &str) {
    let _ = std::io::stderr().write_all(format!("{text}\n").as_bytes());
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
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(Failure::Output)
}

/// Prints one JSON document.
pub(crate) fn json(document: &impl Serialize) -> Result<(), Failure> {
    json_text(serde_json::to_string_pretty(document))
}

/// Prints one JSON document on a line of its own, for output that goes on.
pub(crate) fn json_line(document: &impl Serialize) -> Result<(), Failure> {
    json_text(serde_json::to_string(document))
}

/// A part of a JSON document that is printed piece by piece, indented for this depth.
pub(crate) fn json_part(part: &impl Serialize, depth: usize) -> Result<String, Failure> {
    Ok(escape_json(serde_json::to_string_pretty(part))?.replace('\n', &format!("\n{}", "  ".repeat(depth))))
}

fn json_text(text: serde_json::Result<String>) -> Result<(), Failure> {
    bytes((escape_json(text)? + "\n").as_bytes())
}

/// Escapes what a terminal would interpret. JSON itself escapes only the control characters of ASCII.
fn escape_json(text: serde_json::Result<String>) -> Result<String, Failure> {
    let text = text.map_err(|error| Failure::Output(error.into()))?;
    let mut escaped = String::with_capacity(text.len() + 1);
    for character in text.chars() {
        if character > '~' && is_unseen(character) {
            let units =
                character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect::<String>();
            escaped += &units;
        } else {
            escaped.push(character);
        }
    }
    Ok(escaped)
}

/// A header as JSON.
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

/// Bytes as JSON text, if they are UTF-8.
pub(crate) fn text(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}

/// A key as JSON.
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

/// A key and its value as JSON.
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
