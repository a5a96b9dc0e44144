//! The JSON that `kv import` reads: that of etcd and Consul, from their CLIs or their HTTP APIs, and that of d-engine.
//!
//! All three have the fields `key` and `value`, and differ in which of them are base64. The content cannot tell, because
//! text such as `prod/release` or `true` is valid base64. So other fields, or the user, determine the format.

use std::collections::BTreeMap;

use clap::ValueEnum;
use d_engine_common::text::visible;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::document::{Document, FileLocation};
use super::escape::escape_key;
use crate::encoding::from_base64;
use crate::units;

const WRITERS: &str =
    "`etcdctl get -w json`, `consul kv export`, their HTTP APIs, `kv range -o json` or `kv get -o json`";
/// Fields of an entry that describe the store that it comes from.
const NOT_IMPORTED: [&str; 12] = [
    "create_revision",
    "mod_revision",
    "version",
    "lease_id",
    "namespace",
    "partition",
    "CreateIndex",
    "ModifyIndex",
    "LockIndex",
    "Session",
    "Namespace",
    "Partition",
];

/// How the fields `key` and `value` are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum JsonFormat {
    /// Keys and values are base64
    Etcd,
    /// Keys are text, and values are base64
    Consul,
    /// Keys and values are text
    Plain,
}

/// The response to a read.
#[derive(Default, Deserialize)]
struct Response {
    header: Option<Header>,
    kvs: Option<Vec<JsonEntry>>,
    kv: Option<JsonEntry>,
    #[serde(default)]
    more: bool,
    count: Option<Integer>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

#[derive(Deserialize)]
struct Header {
    /// Only d-engine writes this field.
    node_id: Option<IgnoredAny>,
    /// Only etcd writes this field.
    member_id: Option<IgnoredAny>,
}

/// etcd's HTTP API writes 64-bit integers as strings.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "Value")]
struct Integer(u64);

impl TryFrom<Value> for Integer {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let number = match value {
            Value::String(text) => text.parse().ok(),
            Value::Number(number) => Some(number),
            _ => None,
        };
        // A lease's ID may be negative, or rounded by `jq`. All that matters is that it is not 0.
        number.map(|number| Self(number.as_u64().unwrap_or(u64::MAX))).ok_or("expected an integer")
    }
}

/// The names with capitals are those of Consul's HTTP API.
#[derive(Deserialize)]
#[serde(expecting = "an object with a key and a value")]
struct JsonEntry {
    #[serde(alias = "Key")]
    key: Option<String>,
    #[serde(alias = "Value")]
    value: Option<String>,
    /// Only d-engine writes this field and the next.
    key_base64: Option<String>,
    value_base64: Option<String>,
    /// Only Consul writes this field.
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    lease: Option<Integer>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

/// The opening bracket, if the text begins like JSON. A key may also begin with a bracket, as in `{user}:1`.
pub(super) fn bracket(text: &str) -> Option<char> {
    let mut start = text.chars().filter(|character| !character.is_whitespace());
    match (start.next()?, start.next()) {
        (bracket @ '{', Some('"' | '}') | None) | (bracket @ '[', Some('{' | '"' | ']') | None) => Some(bracket),
        _ => None,
    }
}

/// Parses a response, or a list of entries. The `stated` format overrides the one that the file shows, because
/// `jq` can decode keys and values and leave the other fields.
pub(super) fn parse(text: &str, stated: Option<JsonFormat>, include_leased: bool) -> Result<Document, String> {
    let response = Response::parse(text)?;
    let mut document = Document::default();
    let listed = response.kvs.as_deref().unwrap_or_default();
    let fallback = response.format();
    let format = |entry: &JsonEntry| stated.or(entry.format()).or(fallback);
    let is_consul = |entry: &JsonEntry| format(entry) == Some(JsonFormat::Consul);
    if response.more || response.count.is_some_and(|count| count.0 > listed.len() as u64) {
        let problem = "it has fewer keys than the range that was read, as after --limit";
        document.warnings.push(problem.to_owned());
        document.incomplete = Some(problem.to_owned());
    } else if response.kv.is_some() || (response.header.is_none() && !listed.iter().all(is_consul)) {
        document.incomplete = Some("it is not the whole output of a range read".to_owned());
    }

    let entries: Vec<JsonEntry> = response.kvs.into_iter().flatten().chain(response.kv).collect();
    let locations = || (1..).map(FileLocation::Entry).zip(&entries);
    if let Some((location, name)) = locations().find_map(|(location, entry)| Some((location, entry.unknown_field()?))) {
        return Err(format!("{location}: it has the unknown field `{name}`. Correct its name, or remove it"));
    }
    // etcd prints no difference between an empty value and one that it has not read. Consul's empty value is null.
    if !entries.is_empty() && !entries.iter().any(|entry| entry.has_value() || entry.flags.is_some()) {
        let remedy = "Read the keys without that option. If all values are empty, add `\"value\": \"\"` to an entry";
        return Err(format!("it has no values, as after --keys-only. {remedy}"));
    }
    let (mut leased, mut flagged) = (0, 0);
    for (location, entry) in locations() {
        let (key, value) = entry.decode(format(entry)).map_err(|problem| format!("{location}: {problem}"))?;
        flagged += u64::from(entry.flags.is_some_and(|flags| flags != 0));
        if !include_leased && entry.lease.is_some_and(|lease| lease.0 != 0) {
            leased += 1;
        } else {
            document.add(location, key, value, None)?;
        }
    }
    if leased > 0 {
        let leased = units::keys(leased);
        let warning =
            format!("skipped {leased} with a lease or a TTL; --include-leased copies such keys as permanent keys");
        document.warnings.push(warning);
    }
    if flagged > 0 {
        document.warnings.push(format!("the Consul flags of {} are not imported", units::keys(flagged)));
    }
    Ok(document)
}

impl Response {
    /// Rejects JSON that is not the result of reading keys and values.
    fn parse(text: &str) -> Result<Self, String> {
        let parsed = match bracket(text) {
            Some('[') => serde_json::from_str(text).map(|kvs| Self { kvs: Some(kvs), ..Self::default() }),
            _ => serde_json::from_str::<Self>(text),
        };
        let response = parsed.map_err(|error| match error.is_eof() {
            true => format!("its JSON is truncated at line {}. Export the keys again", error.line()),
            false => format!("it is not the JSON of {WRITERS}: {error}"),
        })?;
        // For an empty range, etcdctl prints only the header.
        let is_empty_range = response.format() == Some(JsonFormat::Etcd) && response.others.is_empty();
        match (&response.kvs, &response.kv, response.count) {
            (None, None, Some(Integer(1..))) => {
                Err("it has a count but no field `kvs`, as after --count-only".to_owned())
            }
            (None, None, _) if !is_empty_range => {
                Err(format!("its JSON has no keys in a field `kvs` or `kv`. Pass the output of {WRITERS}"))
            }
            _ => Ok(response),
        }
    }

    fn format(&self) -> Option<JsonFormat> {
        let header = self.header.as_ref()?;
        header.node_id.map(|_| JsonFormat::Plain).or(header.member_id.map(|_| JsonFormat::Etcd))
    }
}

impl JsonEntry {
    /// The format, if a field shows it. Revisions do not: d-engine's entries have the same ones as etcd's.
    fn format(&self) -> Option<JsonFormat> {
        if self.key_base64.is_some() || self.value_base64.is_some() {
            return Some(JsonFormat::Plain);
        }
        self.flags.map(|_| JsonFormat::Consul)
    }

    fn has_value(&self) -> bool {
        self.value.is_some() || self.value_base64.is_some()
    }

    fn unknown_field(&self) -> Option<String> {
        self.others.keys().find(|name| !NOT_IMPORTED.contains(&name.as_str())).map(|name| visible(name))
    }

    fn decode(&self, format: Option<JsonFormat>) -> Result<(Vec<u8>, Vec<u8>), String> {
        if self.key.is_none() && self.key_base64.is_none() {
            return Err("it has no field `key`".to_owned());
        }
        let format = format.ok_or(
            "its fields do not show whether the key and the value are base64. Pass `--json-format etcd` if both are, \
             as in etcdctl's `kvs`, `--json-format consul` if only the value is, or `--json-format plain` if neither is",
        )?;
        if format != JsonFormat::Plain && self.format() == Some(JsonFormat::Plain) {
            return Err("it has d-engine's field `key_base64` or `value_base64`. Omit --json-format".to_owned());
        }
        let (key, value) = (self.key.as_deref(), self.value.as_deref());
        match format {
            JsonFormat::Etcd => Ok((base64("key", key)?, base64("value", value)?)),
            JsonFormat::Consul => Ok((key.unwrap_or_default().into(), base64("value", value)?)),
            JsonFormat::Plain if !self.has_value() => Err("it has no value. Read the keys without --keys-only".into()),
            JsonFormat::Plain => {
                let named = |key: &[u8], problem: String| format!("key {}: {problem}", escape_key(key));
                let key = either("key", key, self.key_base64.as_deref())
                    .map_err(|problem| named(key.unwrap_or("?").as_bytes(), problem))?;
                let value = either("value", value, self.value_base64.as_deref());
                let value = value.map_err(|problem| named(&key, problem))?;
                Ok((key, value))
            }
        }
    }
}

/// The bytes of a field that d-engine writes both as text and as base64. An editor may have changed either.
fn either(field: &str, text: Option<&str>, encoded: Option<&str>) -> Result<Vec<u8>, String> {
    if encoded.is_none() {
        return Ok(text.unwrap_or_default().into());
    }
    let bytes = base64(&format!("field `{field}_base64`"), encoded)?;
    if text.is_some_and(|text| text.as_bytes() != bytes) {
        return Err(format!("`{field}` and `{field}_base64` disagree. Remove the field that you have not edited"));
    }
    Ok(bytes)
}

fn base64(what: &str, text: Option<&str>) -> Result<Vec<u8>, String> {
    // The decoder's error would print the value, which may be large or secret.
    from_base64(text.unwrap_or_default()).map_err(|_| format!("the {what} is not base64"))
}
