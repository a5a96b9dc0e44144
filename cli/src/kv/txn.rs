//! `d-engine kv txn`: a transaction described in JSON.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use console::truncate_str;
use d_engine_cli_common::encoding::from_base64;
use d_engine_cli_common::units;
use d_engine_client::{
    Compare, KeyRange, KeyValue, LeaseId, Op, RangeCutShort, Relation, Revision, Txn, TxnResponse, TxnResult,
};
use d_engine_proto::limits;
use serde::Deserialize;
use serde_json::{Value, json};

use super::print_kvs;
use crate::args::{BuilderExt, ClientArgs, OutputFormat, path};
use crate::failure::Failure;
use crate::input::read_text_within;
use crate::output::{self, HeaderJson, KeyValueJson};

const FORMAT: &str = r#"The transaction is a JSON object with three optional lists:

  {
    "when":      [{ "key": "owner", "exists": false }],
    "then":      [{ "put": { "key": "owner", "value": "me" } }],
    "otherwise": [{ "get": { "key": "owner" } }]
  }

If all conditions in `when` are true, the operations in `then` are applied; otherwise those in `otherwise` are.
The transaction is atomic.

A condition has a `key` and one of
  "exists": true or false
  "value": "text", "version": 3, "create_revision": 7, "mod_revision": 9, "lease": 0
and optionally a "relation": "equal" (the default), "not_equal", "less" or "greater".

An operation is one of
  { "put": { "key": "k", "value": "v", "return_previous": true } }
  { "increment": { "key": "k", "delta": 1 } }     optionally with "min", "max" and "ttl_ms"
  { "get": { "key": "k" } }
  { "range": { "prefix": "p/", "limit": 10 } }   or with "start" and "end", or "all": true
  { "delete": { "key": "k", "return_previous": true } }
  { "delete_range": { "prefix": "p/" } }          likewise, and optionally with "return_previous"
  { "txn": { "when": [], "then": [], "otherwise": [] } }

If an increment fails, nothing is applied. The exit code is then 3 for a violated "min" or "max".

"end" is exclusive. Without "end", a range extends to the last key. In `delete_range`, an empty "prefix",
"start" or "end" is rejected.

All ranges together return at most 10,000 keys and 1 MiB. A range that does not fit is reported as an error, after the
transaction was applied. A `range` cannot be followed by a `delete_range` of the same keys: use "return_previous".

Strings are stored as UTF-8. For other bytes, use key_base64, value_base64, prefix_base64, start_base64 or
end_base64."#;

/// Enough for the largest request, even if each of its bytes is a JSON escape in UTF-16.
const FILE_BYTES_MAX: u64 = 16 * limits::REQUEST_BYTES_MAX;

#[derive(Debug, Args)]
#[command(after_help = FORMAT)]
pub(crate) struct TxnArgs {
    /// File that contains the transaction; `-` reads standard input
    #[arg(default_value = "-", value_parser = path())]
    file: PathBuf,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct TxnText {
    when: Vec<ConditionText>,
    then: Vec<OpText>,
    otherwise: Vec<OpText>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ConditionText {
    key: Option<String>,
    key_base64: Option<String>,
    relation: RelationText,
    exists: Option<bool>,
    value: Option<String>,
    value_base64: Option<String>,
    version: Option<u64>,
    create_revision: Option<u64>,
    mod_revision: Option<u64>,
    lease: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum RelationText {
    #[default]
    Equal,
    NotEqual,
    Less,
    Greater,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OpText {
    Put(PutText),
    Increment(IncrementText),
    Get(KeyText),
    Range(IntervalText),
    Delete(KeyText),
    DeleteRange(IntervalText),
    Txn(TxnText),
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PutText {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    return_previous: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct IncrementText {
    key: Option<String>,
    key_base64: Option<String>,
    delta: i64,
    min: Option<i64>,
    max: Option<i64>,
    ttl_ms: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct KeyText {
    key: Option<String>,
    key_base64: Option<String>,
    return_previous: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct IntervalText {
    all: bool,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    start: Option<String>,
    start_base64: Option<String>,
    end: Option<String>,
    end_base64: Option<String>,
    limit: Option<u64>,
    return_previous: bool,
}

pub(crate) async fn run(txn: TxnArgs, args: &ClientArgs) -> Result<(), Failure> {
    let text = read_text_within(&txn.file, FILE_BYTES_MAX)?;
    let txn = parse(&text).map_err(|problem| Failure::Usage(format!("{problem}; see `d-engine kv txn --help`")))?;
    let answer = args.client()?.txn(txn).min_revision(args.min_revision()).await?;
    match args.output {
        OutputFormat::Json => output::json(&to_json(&answer))?,
        OutputFormat::Table => {
            output::line(&format!("applied `{}`, revision {}", branch(&answer), answer.header.revision))?;
            print_results(&answer, args)?;
        }
    }
    if let Some(cut) = cut_range(&answer) {
        return Err(Failure::Stopped(format!("{cut}. Outcome: applied")));
    }
    match answer.succeeded {
        true => Ok(()),
        false => Err(Failure::ConditionFailed(
            "a condition was false, so `otherwise` was applied. Outcome: applied".to_owned(),
        )),
    }
}

fn cut_range(answer: &TxnResponse) -> Option<RangeCutShort> {
    answer.results.iter().find_map(|result| match result {
        TxnResult::Range(Err(cut)) => Some(*cut),
        TxnResult::Txn(nested) => cut_range(nested),
        _ => None,
    })
}

fn parse(text: &str) -> Result<Txn, String> {
    // serde also accepts an array with the fields in order, which no user intends.
    if let Some(line) = text.lines().map(str::trim).find(|line| !line.is_empty()).filter(|line| !line.starts_with('{'))
    {
        return Err(format!("the transaction is not a JSON object: it begins with `{}`", truncate_str(line, 40, "…")));
    }
    let text: TxnText = serde_json::from_str(text).map_err(|error| match character_at_error(text, &error) {
        Some(character) if error.is_syntax() && !character.is_ascii() => format!("{error}: unexpected {character:?}"),
        _ => error.to_string(),
    })?;
    text.build()
}

fn character_at_error(text: &str, error: &serde_json::Error) -> Option<char> {
    let line = text.split('\n').nth(error.line().checked_sub(1)?)?;
    line.char_indices().take_while(|(at, _)| *at < error.column()).last().map(|(_, character)| character)
}

impl TxnText {
    fn build(self) -> Result<Txn, String> {
        let txn = self.when.into_iter().try_fold(Txn::new(), |txn, when| when.build().map(|when| txn.when(when)))?;
        let txn = self.then.into_iter().try_fold(txn, |txn, op| op.build().map(|op| txn.then(op)))?;
        self.otherwise.into_iter().try_fold(txn, |txn, op| op.build().map(|op| txn.otherwise(op)))
    }
}

impl ConditionText {
    fn build(self) -> Result<Compare, String> {
        let key = required("key", self.key, self.key_base64)?;
        let relation = match self.relation {
            RelationText::Equal => Relation::Equal,
            RelationText::NotEqual => Relation::NotEqual,
            RelationText::Less => Relation::Less,
            RelationText::Greater => Relation::Greater,
        };
        let value = optional("value", self.value, self.value_base64)?;
        let mut conditions = [
            self.exists.map(|exists| if exists { Compare::exists(&key) } else { Compare::missing(&key) }),
            value.map(|value| Compare::value(&key, relation, value)),
            self.version.map(|version| Compare::version(&key, relation, version)),
            self.create_revision.map(|revision| Compare::create_revision(&key, relation, Revision(revision))),
            self.mod_revision.map(|revision| Compare::mod_revision(&key, relation, Revision(revision))),
            self.lease.map(|lease| Compare::lease(&key, relation, LeaseId(lease))),
        ]
        .into_iter()
        .flatten();
        match (conditions.next(), conditions.next()) {
            (Some(_), _) if self.exists.is_some() && !matches!(self.relation, RelationText::Equal) => {
                Err("a condition on `exists` takes no `relation`".to_owned())
            }
            (Some(condition), None) => Ok(condition),
            _ => Err("a condition needs exactly one of exists, value, version, create_revision, mod_revision, lease"
                .to_owned()),
        }
    }
}

impl OpText {
    fn build(self) -> Result<Op, String> {
        let previous = |op: Op, wanted: bool| op.set_if(wanted, |op| op.return_previous());
        Ok(match self {
            Self::Put(put) => {
                let key = required("key", put.key, put.key_base64)?;
                let value = required("value", put.value, put.value_base64)?;
                previous(Op::put(key, value), put.return_previous)
            }
            Self::Increment(IncrementText { key, key_base64, delta, min, max, ttl_ms }) => {
                let op = Op::increment(required("key", key, key_base64)?, delta).set_some(min, |op, min| op.min(min));
                op.set_some(max, |op, max| op.max(max)).set_some(ttl_ms, |op, ms| op.ttl(Duration::from_millis(ms)))
            }
            Self::Get(get) if get.return_previous => return Err("`get` does not take `return_previous`".to_owned()),
            Self::Get(get) => Op::get(required("key", get.key, get.key_base64)?),
            Self::Delete(delete) => {
                previous(Op::delete(required("key", delete.key, delete.key_base64)?), delete.return_previous)
            }
            Self::Range(range) if range.return_previous => {
                return Err("`range` does not take `return_previous`".to_owned());
            }
            Self::Range(range) => {
                let limit = range.limit.unwrap_or_default();
                Op::range(range.build(Purpose::Read)?).limit(limit)
            }
            Self::DeleteRange(range) if range.limit.is_some() => {
                return Err("`delete_range` does not take `limit`".to_owned());
            }
            Self::DeleteRange(range) => {
                let wanted = range.return_previous;
                previous(Op::delete_range(range.build(Purpose::Delete)?), wanted)
            }
            Self::Txn(txn) => Op::txn(txn.build()?),
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Read,
    Delete,
}

impl IntervalText {
    fn build(self, purpose: Purpose) -> Result<KeyRange, String> {
        let prefix = optional("prefix", self.prefix, self.prefix_base64)?;
        let start = optional("start", self.start, self.start_base64)?;
        let end = optional("end", self.end, self.end_base64)?;
        let bounds = [("prefix", &prefix), ("start", &start), ("end", &end)];
        let empty = bounds.iter().find(|(_, bound)| bound.as_ref().is_some_and(Vec::is_empty));
        if let Some((name, _)) = empty.filter(|_| purpose == Purpose::Delete) {
            return Err(format!(
                "`{name}` of a `delete_range` is empty: omit `start` or `end` to leave the range open, or pass only \
                 `\"all\": true` to delete every key"
            ));
        }
        match (self.all, prefix, start, end) {
            (true, None, None, None) => Ok(KeyRange::all()),
            (false, Some(prefix), None, None) => Ok(KeyRange::prefix(prefix)),
            (false, None, Some(start), None) => Ok(KeyRange::from(start)),
            // A zero byte is the first key.
            (false, None, start, Some(end)) => Ok(KeyRange::between(start.unwrap_or_else(|| vec![0]), end)),
            _ => Err("range and delete_range need either `prefix`, or `start` and `end`, or `all`".to_owned()),
        }
    }
}

fn required(name: &str, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    optional(name, text, base64)?.ok_or_else(|| format!("`{name}` or `{name}_base64` is missing"))
}

fn optional(name: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("`{name}` and `{name}_base64` cannot be used together")),
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(base64)) => from_base64(&base64).map(Some).map_err(|error| format!("`{name}_base64`: {error}")),
        (None, None) => Ok(None),
    }
}

fn print_results(answer: &TxnResponse, args: &ClientArgs) -> Result<(), Failure> {
    for (number, result) in (1..).zip(&answer.results) {
        let (summary, kvs): (String, &[KeyValue]) = match result {
            TxnResult::Put(put) => ("put".to_owned(), put.previous.as_slice()),
            TxnResult::Increment(increment) => (format!("increment: {}", increment.value), &[]),
            TxnResult::Get(get) if get.kv.is_none() => ("get: does not exist".to_owned(), &[]),
            TxnResult::Get(get) => ("get".to_owned(), get.kv.as_slice()),
            TxnResult::Range(Err(_)) => ("range: too large".to_owned(), &[]),
            TxnResult::Range(Ok(range)) => {
                let more = if range.rest.is_some() { ", more remain" } else { "" };
                (format!("range: {}{more}", units::keys(range.kvs.len() as u64)), &range.kvs)
            }
            TxnResult::Delete(del) => (format!("delete: {}", units::keys(del.deleted.into())), del.previous.as_slice()),
            TxnResult::DeleteRange(del) => (format!("delete_range: {}", units::keys(del.deleted)), &del.previous),
            TxnResult::Txn(txn) => (format!("txn: applied `{}`, results follow", branch(txn)), &[]),
            _ => ("a result type that this version does not support".to_owned(), &[]),
        };
        output::line(&format!("{number}. {summary}"))?;
        if let TxnResult::Txn(txn) = result {
            print_results(txn, args)?;
        } else if !kvs.is_empty() {
            print_kvs(kvs, args)?;
        }
    }
    Ok(())
}

fn branch(answer: &TxnResponse) -> &'static str {
    if answer.succeeded { "then" } else { "otherwise" }
}

fn to_json(answer: &TxnResponse) -> Value {
    json!({
        "header": HeaderJson::from(answer.header),
        "succeeded": answer.succeeded,
        "results": answer.results.iter().map(result_to_json).collect::<Vec<_>>(),
    })
}

fn result_to_json(result: &TxnResult) -> Value {
    let kvs = |kvs: &[KeyValue]| kvs.iter().map(KeyValueJson::from).collect::<Vec<_>>();
    match result {
        TxnResult::Put(put) => json!({ "put": { "previous": put.previous.as_ref().map(KeyValueJson::from) } }),
        TxnResult::Increment(increment) => json!({ "increment": { "value": increment.value } }),
        TxnResult::Get(get) => json!({ "get": { "kv": get.kv.as_ref().map(KeyValueJson::from) } }),
        TxnResult::Range(Err(cut)) => json!({ "range": { "error": cut.to_string() } }),
        TxnResult::Range(Ok(range)) => {
            json!({ "range": { "kvs": kvs(&range.kvs), "count": range.count, "more": range.rest.is_some() } })
        }
        TxnResult::Delete(delete) => {
            let previous = delete.previous.as_ref().map(KeyValueJson::from);
            json!({ "delete": { "deleted": delete.deleted, "previous": previous } })
        }
        TxnResult::DeleteRange(delete) => {
            json!({ "delete_range": { "deleted": delete.deleted, "previous": kvs(&delete.previous) } })
        }
        TxnResult::Txn(txn) => {
            let results: Vec<_> = txn.results.iter().map(result_to_json).collect();
            json!({ "txn": { "succeeded": txn.succeeded, "results": results } })
        }
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_becomes_the_transaction_it_describes() {
        let text = r#"{
            "when": [
                { "key": "owner", "exists": false },
                { "key_base64": "/w==", "relation": "not_equal", "value_base64": "AP8=" },
                { "key": "n", "relation": "greater", "version": 2 }
            ],
            "then": [
                { "put": { "key": "owner", "value": "me", "return_previous": true } },
                { "range": { "prefix": "p/", "limit": 3 } },
                { "txn": { "then": [{ "delete_range": { "start": "a", "end": "b" } }] } }
            ],
            "otherwise": [{ "get": { "key": "owner" } }, { "delete": { "key": "x" } }]
        }"#;
        let expected = Txn::new()
            .when(Compare::missing("owner"))
            .when(Compare::value_not_equal([0xff], [0, 0xff]))
            .when(Compare::version("n", Relation::Greater, 2))
            .then(Op::put("owner", "me").return_previous())
            .then(Op::range(KeyRange::prefix("p/")).limit(3))
            .then(Op::txn(Txn::new().then(Op::delete_range(KeyRange::between("a", "b")))))
            .otherwise(Op::get("owner"))
            .otherwise(Op::delete("x"));
        assert_eq!(parse(text), Ok(expected));
        assert_eq!(parse("{}"), Ok(Txn::new()));
    }

    #[test]
    fn a_character_that_was_taken_for_another_is_named() {
        for (text, name) in [("{\n  “when”: [] }", "unexpected '“'"), ("{ \"when\":\u{a0}[] }", "unexpected '\\u{a0}'")]
        {
            let problem = parse(text).unwrap_err();
            assert!(problem.contains(name), "{problem}");
        }
        assert!(parse("```json\n{}\n```").unwrap_err().contains("begins with ````json`"));
    }

    #[test]
    fn only_a_delete_rejects_an_empty_range_end() {
        let parsed = |operation: &str| parse(&format!(r#"{{ "then": [{{ {operation} }}] }}"#));
        for operation in [
            r#""delete_range": { "start": "a", "end": "" }"#,
            r#""delete_range": { "end_base64": "" }"#,
            r#""txn": { "otherwise": [{ "delete_range": { "start": "a", "end": "" } }] }"#,
        ] {
            assert!(parsed(operation).unwrap_err().contains("`end` of a `delete_range` is empty"), "{operation}");
        }
        assert!(parsed(r#""range": { "start": "a", "end": "" }"#).is_ok());
        assert!(parsed(r#""delete_range": { "start": "a" }"#).is_ok());
    }

    #[test]
    fn the_example_of_the_help_is_valid() {
        let start = FORMAT.find("  {\n").unwrap();
        let end = FORMAT.find("  }\n").unwrap() + 4;
        assert!(parse(&FORMAT[start..end]).is_ok());
    }

    #[test]
    fn a_description_that_could_mean_something_else_is_refused() {
        for text in [
            "",
            "[]",
            r#"{ "if": [] }"#,
            r#"{ "when": [{ "key": "k" }] }"#,
            r#"{ "when": [{ "exists": true }] }"#,
            r#"{ "when": [{ "key": "k", "version": 1, "exists": true }] }"#,
            r#"{ "when": [{ "key": "k", "relation": "less", "exists": true }] }"#,
            r#"{ "when": [{ "key": "k", "relation": "like", "value": "v" }] }"#,
            r#"{ "then": [{ "put": { "key": "k" } }] }"#,
            r#"{ "then": [{ "put": { "key": "k", "key_base64": "aw==", "value": "v" } }] }"#,
            r#"{ "then": [{ "put": { "key": "k", "value": "v", "ttl": 5 } }] }"#,
            r#"{ "then": [{ "get": { "key_base64": "?" } }] }"#,
            r#"{ "then": [{ "delete_range": {} }] }"#,
            r#"{ "then": [{ "range": { "prefix": "p", "end": "q" } }] }"#,
            r#"{ "then": [{ "increment": { "key": "k" } }] }"#,
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
