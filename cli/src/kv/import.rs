//! `d-engine kv import`: validates a file, compares it with the cluster, and then prints or writes the differences.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, value_parser};
use d_engine_cli_common::kv_file::{self, Document, FileFormat, JsonFormat, TextFormat, format};
use d_engine_client::{Client, KeyRange, KeyValue};
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

use super::batch::{self, Change};
use super::{confirm, input_name, read_text};
use crate::args::{ClientArgs, OutputFormat, path, trimmed};
use crate::failure::Failure;
use crate::output::{self, KeyJson};

pub(super) const ABOUT: &str = "\
Write the keys from an export, from JSON of etcd or Consul, or from a .properties file

JSON can come from `kv range -o json`, `etcdctl get -w json`, `consul kv export`, or the HTTP APIs of etcd and Consul. \
A file whose structure does not show its format is rejected, unless you pass --json-format or --text-format.

The whole file is validated before the first write. A key with a TTL in the file is written with that TTL. Other keys \
are written only if they differ, and keep their lease or their remaining TTL.

An import is not atomic: it writes in transactions of up to 128 keys, and other clients can see it half done. If it \
stops, run it again. --prune deletes last, and never deletes keys that have a lease or a TTL.";

/// The unchanged lines that a dry run shows around a change in a multi-line value.
const CONTEXT_LINES: usize = 2;
/// After this time, the diff of one value is no longer minimal.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File to import; `-` is standard input
    #[arg(default_value = "-", value_parser = path())]
    file: PathBuf,
    /// Print the changes as a diff, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Also delete the keys with the exported prefix that are not in the file
    #[arg(long)]
    prune: bool,
    /// Prefix to prune, if the file names none or you have renamed its keys
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Prune the whole store, for a file that has all keys
    #[arg(long, requires = "prune", conflicts_with = "prefix")]
    all: bool,
    /// Remove this prefix from every key; a key without it is an error
    #[arg(long, value_name = "PREFIX")]
    strip_prefix: Option<String>,
    /// Put this prefix before every key, after --strip-prefix; no `/` is inserted
    #[arg(long, value_name = "PREFIX")]
    add_prefix: Option<String>,
    /// Encoding of the keys and values in JSON, instead of the detected one; the output of `jq .kvs` needs it
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = trimmed(value_parser!(JsonFormat)))]
    json_format: Option<JsonFormat>,
    /// Syntax of a file that is neither an export nor JSON; needed if a line is ambiguous
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = trimmed(value_parser!(TextFormat)))]
    #[arg(conflicts_with = "json_format")]
    text_format: Option<TextFormat>,
    /// Also import keys that have a lease in etcd's JSON, as permanent keys
    #[arg(long)]
    include_leased: bool,
    /// On a terminal, do not ask before pruning more than 10 keys
    #[arg(long, short)]
    yes: bool,
}

/// A key that the import changes.
struct Difference {
    before: Option<KeyValue>,
    after: Option<Bytes>,
    /// The TTL in the file.
    ttl: Option<Duration>,
}

impl Difference {
    fn action(&self) -> &'static str {
        match (&self.before, &self.after) {
            (None, _) => "create",
            (_, Some(_)) => "update",
            (_, None) => "delete",
        }
    }
}

pub(super) async fn run(import: ImportArgs, args: &ClientArgs) -> Result<(), Failure> {
    let name = input_name(&import.file);
    let invalid = |problem: String| Failure::Usage(format!("cannot import {name}: {problem}. Nothing was written"));
    let stated = import.json_format.map(FileFormat::Json).or(import.text_format.map(FileFormat::Text));
    let mut document = kv_file::parse(&read_text(&import.file)?, stated, import.include_leased).map_err(invalid)?;
    if import.prefix.is_some() && !import.prune {
        let problem = "--prefix names what --prune deletes. To import the keys under a prefix, pass --add-prefix";
        return Err(Failure::Usage(problem.to_owned()));
    }
    let prefix = decode_prefix("--prefix", import.prefix.as_deref(), args)?;
    let stripped = decode_prefix("--strip-prefix", import.strip_prefix.as_deref(), args)?;
    let added = decode_prefix("--add-prefix", import.add_prefix.as_deref(), args)?;
    if stripped.is_some() || added.is_some() {
        document.replace_prefix(&stripped.unwrap_or_default(), &added.unwrap_or_default()).map_err(invalid)?;
    }
    let pruned = import.prune.then(|| pruned_range(&document, prefix, import.all)).transpose().map_err(invalid)?;
    for warning in &document.warnings {
        output::message(&format!("d-engine: {name}: {warning}"));
    }

    let client = args.client()?;
    let differences = compare(&client, args, &document, pruned, import.dry_run).await?;
    let count = |action: &str| differences.values().filter(|difference| difference.action() == action).count();
    let (created, updated, deleted) = (count("create"), count("update"), count("delete"));
    let unchanged = document.entries.len() - created - updated;

    let mut summary = json!({
        "dry_run": import.dry_run, "created": created, "updated": updated, "deleted": deleted, "unchanged": unchanged,
    });
    if !import.dry_run {
        if !import.yes {
            confirm::delete(deleted as u64).await?;
        }
        let revision = batch::apply(&client, &changes(differences), "To finish, run the import again").await?;
        summary["revision"] = json!(revision.map(|revision| revision.get()));
    } else if args.output == OutputFormat::Json {
        summary["changes"] =
            differences.iter().map(|(key, difference)| change_json(key, difference)).collect::<Value>();
    } else {
        differences.iter().try_for_each(|(key, difference)| output::bytes(diff(key, difference).as_bytes()))?;
    }
    let printed = match (args.output, import.dry_run) {
        (OutputFormat::Json, _) => output::json(&summary),
        (OutputFormat::Table, true) => output::line(&format!(
            "dry run: {created} to create, {updated} to update, {deleted} to delete, {unchanged} unchanged"
        )),
        (OutputFormat::Table, false) => {
            output::line(&format!("{created} created, {updated} updated, {deleted} deleted, {unchanged} unchanged"))
        }
    };
    if import.dry_run { printed } else { printed.map_err(Failure::after_write) }
}

fn decode_prefix(flag: &str, prefix: Option<&str>, args: &ClientArgs) -> Result<Option<Vec<u8>>, Failure> {
    match prefix.map(|prefix| args.encoding.decode(prefix)).transpose()? {
        Some(prefix) if prefix.is_empty() => {
            Err(Failure::Usage(format!("{flag} is empty. If it comes from a variable, check that the variable is set")))
        }
        prefix => Ok(prefix),
    }
}

/// The range that `--prune` makes equal to the file, unless the file is unfit for that.
fn pruned_range(document: &Document, prefix: Option<Vec<u8>>, all: bool) -> Result<KeyRange, String> {
    if let Some(reason) = &document.incomplete {
        return Err(format!("--prune needs a complete file, but {reason}"));
    }
    if document.entries.is_empty() {
        return Err("it has no keys, so --prune would delete the whole prefix. For that, use `kv del --prefix`".into());
    }
    let prefix = match (prefix, &document.prefixes[..]) {
        (Some(prefix), _) => prefix,
        (None, prefixes) if all && prefixes.iter().all(Vec::is_empty) => return Ok(KeyRange::all()),
        (None, _) if all => {
            return Err("it is the export of a prefix, so --all would delete every other key. Omit --all".to_owned());
        }
        // As after `kv export $PREFIX` with an unset variable.
        (None, [prefix]) if prefix.is_empty() => {
            return Err(
                "it was exported without a prefix, so --prune would delete every key of the store that is not \
                        in the file. If you mean that, pass --all"
                    .to_owned(),
            );
        }
        (None, [prefix]) => prefix.clone(),
        (None, _) => {
            return Err(
                "it does not name a single prefix to prune. Pass --prefix, or --all for the whole store".to_owned()
            );
        }
    };
    match document.entries.iter().find(|(key, _)| !key.starts_with(&prefix)) {
        Some((key, entry)) => Err(format!(
            "{}: key {} is outside the prefix to prune, {}. If you renamed the keys, pass their prefix as --prefix",
            entry.location,
            format::escape_key(key),
            format::escape_key(&prefix)
        )),
        None => Ok(KeyRange::prefix(prefix)),
    }
}

/// Finds the keys that differ. Their current values are kept only `with_values`.
async fn compare(
    client: &Client,
    args: &ClientArgs,
    document: &Document,
    pruned: Option<KeyRange>,
    with_values: bool,
) -> Result<BTreeMap<Bytes, Difference>, Failure> {
    let entries = document.entries.iter();
    let mut differences: BTreeMap<_, _> = entries
        .map(|(key, entry)| {
            (key.clone(), Difference { before: None, after: Some(entry.value.clone()), ttl: entry.ttl })
        })
        .collect();
    let mut found = |kv: KeyValue| {
        let (after, ttl) = differences.remove(&kv.key).map_or((None, None), |found| (found.after, found.ttl));
        if ttl.is_some() || after.as_ref().map_or(kv.lease.is_none(), |value| *value != kv.value) {
            // Copied, because a slice would keep its whole page in memory.
            let key = Bytes::copy_from_slice(&kv.key);
            let value = if with_values { Bytes::copy_from_slice(&kv.value) } else { Bytes::new() };
            differences.insert(key.clone(), Difference { before: Some(KeyValue { key, value, ..kv }), after, ttl });
        }
    };
    match pruned {
        Some(range) => {
            let mut pages = client.range(range).min_revision(args.min_revision()).through_compaction().pages();
            while let Some(page) = pages.next().await? {
                page.kvs.into_iter().for_each(&mut found);
            }
        }
        None => batch::read(client, args, &document.entries.keys().cloned().collect::<Vec<_>>(), found).await?,
    }
    Ok(differences)
}

fn changes(differences: BTreeMap<Bytes, Difference>) -> Vec<Change> {
    let change = |(key, Difference { before, after, ttl }): (Bytes, Difference)| match after {
        Some(value) if ttl.is_some() => Change { ttl, ..Change::put(key, value, None) },
        Some(value) => Change::put(key, value, before.and_then(|kv| kv.lease)),
        None => Change {
            delete: Some(key),
            guards: before.map(|kv| (kv.key, kv.mod_revision)).into_iter().collect(),
            ..Change::default()
        },
    };
    let mut changes: Vec<_> = differences.into_iter().map(change).collect();
    // Keys that may expire come first, and deletes last: a renamed key is never missing under both names.
    changes.sort_by_key(|change| (change.delete.is_some(), change.lease.is_none()));
    changes
}

fn change_json(key: &[u8], difference: &Difference) -> Value {
    let mut change = json!(KeyJson::of(key));
    change["action"] = difference.action().into();
    change
}

/// The lines of the export format that go (`-`) and come (`+`).
fn diff(key: &[u8], difference: &Difference) -> String {
    let before = difference.before.as_ref().map(|kv| format::entry(key, &kv.value)).unwrap_or_default();
    let after = difference.after.as_ref().map(|value| format::entry(key, value)).unwrap_or_default();
    let after = after + &difference.ttl.map(format::ttl).unwrap_or_default();
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&before[..], &after[..]);
    let mut text = String::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        // A hunk from the middle of a value still names its key.
        if let Some(line) = group.first().map(|operation| operation.old_range().start).filter(|line| *line > 0) {
            text += &format!("  {} = (from line {line})\n", format::escape_key(key));
        }
        for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
            text += match change.tag() {
                ChangeTag::Delete => "- ",
                ChangeTag::Insert => "+ ",
                ChangeTag::Equal => "  ",
            };
            text += change.value();
        }
    }
    text
}
