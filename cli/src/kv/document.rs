//! The validated content of a file to import, and the JSON formats of etcd and Consul.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use d_engine_cli_common::encoding::from_base64;
use d_engine_cli_common::units;
use d_engine_common::text::trim;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::batch::Change;
use super::format;

/// Where a key is in its file, counted from 1.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place {
    Line(usize),
    /// JSON is often a single line.
    Entry(usize),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(number) => write!(f, "line {number}"),
            Self::Entry(number) => write!(f, "entry {number}"),
        }
    }
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) place: Place,
    pub(super) value: Bytes,
}

/// Keys and values that are all within the limits of a request.
#[derive(Debug, Default)]
pub(super) struct Document {
    pub(super) entries: BTreeMap<Bytes, Entry>,
    /// The prefix of each export in the file.
    pub(super) prefixes: Vec<Vec<u8>>,
    /// Why keys may be missing from the file; `None` if it is known to be complete.
    pub(super) incomplete: Option<String>,
    /// Whether the values may have been left out: etcdctl prints no difference between an empty value and none.
    pub(super) may_lack_values: bool,
    /// What the import leaves out, for the user.
    pub(super) warnings: Vec<String>,
}

/// The output of `etcdctl get -w json`, or the similar one of `d-engine kv range -o json`.
#[derive(Deserialize)]
struct RangeJson {
    #[serde(rename = "header")]
    _header: IgnoredAny,
    #[serde(default)]
    kvs: Vec<RangeEntry>,
    #[serde(default)]
    more: bool,
    count: Option<usize>,
}

/// In etcd's output, `key` and `value` are base64. In d-engine's they are text, and the other two fields are present.
#[derive(Deserialize)]
struct RangeEntry {
    key: Option<String>,
    value: Option<String>,
    key_base64: Option<String>,
    value_base64: Option<String>,
    lease: Option<serde_json::Number>,
}

/// An element of the output of `consul kv export`.
#[derive(Deserialize)]
struct ConsulEntry {
    key: String,
    value: Option<String>,
    #[serde(default)]
    flags: u64,
}

impl Document {
    /// Detects the format and parses the text. The error names the place.
    pub(super) fn parse(text: &str, include_leased: bool) -> Result<Self, String> {
        match json_bracket(text) {
            Some('{') => Self::from_range(json(text, "etcdctl get -w json")?, include_leased),
            Some(_) => Self::from_consul(json(text, "consul kv export")?),
            None => format::parse(text),
        }
    }

    pub(super) fn add(&mut self, place: Place, key: Vec<u8>, value: Vec<u8>) -> Result<(), String> {
        let (key, value) = (Bytes::from(key), Bytes::from(value));
        Change::put(key.clone(), value.clone(), None).check().map_err(|problem| format!("{place}: {problem}"))?;
        match self.entries.insert(key.clone(), Entry { place, value: value.clone() }) {
            Some(first) if first.value != value => Err(format!(
                "{place}: key {} already has a different value in {}. Remove one of them",
                format::escape_key(&key),
                first.place
            )),
            _ => Ok(()),
        }
    }

    fn from_range(range: RangeJson, include_leased: bool) -> Result<Self, String> {
        let mut document = Self::default();
        if range.more || range.count.is_some_and(|count| count > range.kvs.len()) {
            let problem = "it has fewer keys than the range that was read, as after --limit or --count-only";
            document.warnings.push(problem.to_owned());
            document.incomplete = Some(problem.to_owned());
        }
        document.may_lack_values = range.kvs.iter().all(|kv| kv.value.is_none() && kv.value_base64.is_none());
        let mut leased = 0;
        for (place, kv) in (1..).map(Place::Entry).zip(range.kvs) {
            if !include_leased && kv.lease.is_some_and(|lease| lease.as_u64() != Some(0)) {
                leased += 1;
                continue;
            }
            let (key, value) = match (kv.key_base64, kv.value_base64) {
                (None, _) => (kv.key, kv.value),
                (Some(_), None) => return Err(format!("{place} has no value. Read the keys without --keys-only")),
                both => both,
            };
            document.add(place, base64(place, "key", key)?, base64(place, "value", value)?)?;
        }
        document.warnings.extend((leased > 0).then(|| skipped_leased(leased)));
        Ok(document)
    }

    fn from_consul(entries: Vec<ConsulEntry>) -> Result<Self, String> {
        let mut document = Self::default();
        let flagged = entries.iter().filter(|entry| entry.flags != 0).count() as u64;
        if flagged > 0 {
            document.warnings.push(format!("the Consul flags of {} are not imported", units::keys(flagged)));
        }
        for (place, entry) in (1..).map(Place::Entry).zip(entries) {
            document.add(place, entry.key.into_bytes(), base64(place, "value", entry.value)?)?;
        }
        Ok(document)
    }
}

/// The warning about keys that were left out because they have a lease.
pub(super) fn skipped_leased(count: u64) -> String {
    format!("skipped {} with a lease or a TTL; --include-leased copies such keys as permanent keys", units::keys(count))
}

/// The opening bracket, if the text begins like JSON. A key may also begin with a bracket, as in `{user}:1`.
pub(super) fn json_bracket(text: &str) -> Option<char> {
    let mut start = trim(text).chars().filter(|character| !character.is_whitespace());
    match (start.next()?, start.next()) {
        (bracket @ '{', Some('"' | '}') | None) | (bracket @ '[', Some('{' | ']') | None) => Some(bracket),
        _ => None,
    }
}

fn json<'a, T: Deserialize<'a>>(text: &'a str, command: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| match error.is_eof() {
        true => format!("its JSON is truncated at line {}. Run `{command}` again", error.line()),
        false => format!("it begins like the JSON of `{command}`, but is not: {error}"),
    })
}

fn base64(place: Place, field: &str, text: Option<String>) -> Result<Vec<u8>, String> {
    // The decoder's error would print the value, which may be large or secret.
    from_base64(&text.unwrap_or_default()).map_err(|_| format!("{place}: the {field} is not base64"))
}
