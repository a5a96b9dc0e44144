//! `d-engine kv import`: validates a file, compares it with the cluster, and then prints or writes the differences.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, value_parser};
use d_engine_cli_common::kv_file::{self, Document, FileFormat, JsonFormat, TextFormat, escape_key};
use d_engine_cli_common::review::{Difference, Plan, Scope};
use d_engine_cli_common::units;
use d_engine_client::{Client, KeyRange, KeyValue};
use serde_json::json;

use super::review::{self, ReviewArgs};
use super::{batch, confirm, non_empty};
use crate::args::{ClientArgs, OutputFormat, path, trimmed};
use crate::failure::Failure;
use crate::input::{input_name, read_text};
use crate::output;

pub(super) const ABOUT: &str = "\
Write the keys from an export, from JSON of etcd or Consul, or from a .properties file

JSON can come from `kv range -o json`, `etcdctl get -w json`, `consul kv export`, or the HTTP APIs of etcd and Consul. \
A file whose structure does not show its format is rejected, unless you pass --json-format or --text-format.

The whole file is validated before the first write. A key with a TTL in the file is written with that TTL. Other keys \
are written only if they differ, and keep their lease or their remaining TTL.

An import is not atomic: it writes in transactions of up to 128 keys, and other clients can see it half done. If it \
stops, run it again. --prune deletes last, and never deletes keys that have a lease or a TTL.

To apply only what was reviewed, pass the revision of a dry run as --if-unchanged-since. It covers the prefix of the \
file, or else its keys, and each transaction then has up to 64 keys. On a terminal, --prune shows the difference and \
asks before it deletes, with the same protection.";

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File to import; `-` is standard input
    #[arg(default_value = "-", value_parser = path())]
    file: PathBuf,
    #[command(flatten)]
    review: ReviewArgs,
    /// Check for drift: do a dry run, and exit with 8 if a key differs from the file
    #[arg(long, conflicts_with = "if_unchanged_since")]
    check: bool,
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
    let decode =
        |flag: &str, typed: &Option<String>| typed.as_ref().map(|typed| non_empty(flag, typed, args)).transpose();
    let prefix = decode("--prefix", &import.prefix)?;
    let (stripped, added) =
        (decode("--strip-prefix", &import.strip_prefix)?, decode("--add-prefix", &import.add_prefix)?);
    if stripped.is_some() || added.is_some() {
        document.replace_prefix(&stripped.unwrap_or_default(), &added.unwrap_or_default()).map_err(invalid)?;
    }
    let pruned = import.prune.then(|| pruned_prefix(&document, prefix, import.all)).transpose().map_err(invalid)?;
    for warning in &document.warnings {
        output::message(&format!("d-engine: {name}: {warning}"));
    }

    let client = args.client()?;
    let (is_dry_run, may_ask) = (import.review.dry_run || import.check, import.prune && import.review.may_ask());
    let mut plan = compare(&client, args, &document, pruned, is_dry_run || may_ask).await?;
    if import.check {
        // An import would renew these TTLs, but time that passes is no drift.
        plan.differences.retain(|_, Difference { before, after, .. }| {
            before.as_ref().is_none_or(|kv| kv.lease.is_none() || after.as_ref() != Some(&kv.value))
        });
    }
    let [created, updated, deleted] = review::counts(&plan);
    let unchanged = document.entries.len() - created - updated;
    let mut summary = json!({
        "dry_run": is_dry_run, "created": created, "updated": updated, "deleted": deleted, "unchanged": unchanged,
    });
    if is_dry_run {
        if args.output == OutputFormat::Json {
            summary["revision"] = plan.revision.get().into();
            summary["changes"] = review::changes_json(&plan);
            output::json(&summary)?;
        } else {
            review::print_diff(&plan, args.output)?;
            output::line(&format!(
                "dry run: {created} to create, {updated} to update, {deleted} to delete, {unchanged} unchanged"
            ))?;
            output::message(&format!("to apply exactly this, pass --if-unchanged-since {}", plan.revision));
        }
        return if import.check && !plan.differences.is_empty() { Err(Failure::Drift(name)) } else { Ok(()) };
    }

    let mut reviewed = import.review.reviewed();
    if may_ask && deleted > 0 {
        review::print_diff(&plan, args.output)?;
        confirm::ask(&format!("Apply this, and delete {}?", units::keys(deleted as u64))).await?;
        reviewed = Some(plan.revision);
    }
    let (changes, resume) = match reviewed {
        Some(reviewed) => (plan.reviewed_changes(&client, reviewed).await?, "To finish, review the import again"),
        None => (plan.overwriting_changes(), "To finish, run the import again"),
    };
    let written = batch::apply(&client, &changes, resume).await?;
    if let Some(written) = written.filter(|_| reviewed.is_some()) {
        plan.confirm(&client, written).await?;
    }
    summary["revision"] = json!(written.map(|revision| revision.get()));
    let line = format!("{created} created, {updated} updated, {deleted} deleted, {unchanged} unchanged");
    args.output.print(&summary, &line).map_err(Failure::after_write)
}

/// The prefix that `--prune` makes equal to the file, unless the file is unfit for that.
fn pruned_prefix(document: &Document, prefix: Option<Bytes>, all: bool) -> Result<Bytes, String> {
    if let Some(reason) = &document.incomplete {
        return Err(format!("--prune needs a complete file, but {reason}"));
    }
    if document.entries.is_empty() {
        return Err("it has no keys, so --prune would delete the whole prefix. For that, use `kv del --prefix`".into());
    }
    let prefix = match (prefix, &document.prefixes[..]) {
        (Some(prefix), _) => prefix,
        (None, prefixes) if all && prefixes.iter().all(Vec::is_empty) => return Ok(Bytes::new()),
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
        (None, [prefix]) => prefix.clone().into(),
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
            escape_key(key),
            escape_key(&prefix)
        )),
        None => Ok(prefix),
    }
}

/// Finds the keys that differ. Their current values are kept only `with_values`.
async fn compare(
    client: &Client,
    args: &ClientArgs,
    document: &Document,
    pruned: Option<Bytes>,
    with_values: bool,
) -> Result<Plan, Failure> {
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
    let keys = || document.entries.keys().cloned();
    let revision = match &pruned {
        Some(prefix) => {
            let range = client.range(KeyRange::prefix(prefix)).min_revision(args.min_revision());
            let (mut pages, mut first) = (range.through_compaction().pages(), None);
            while let Some(page) = pages.next().await? {
                first.get_or_insert(page.header.revision);
                page.kvs.into_iter().for_each(&mut found);
            }
            first.unwrap_or_default()
        }
        None => batch::read(client, args, &keys().collect::<Vec<_>>(), found).await?,
    };
    let scopes = match (pruned, &document.prefixes[..]) {
        (Some(prefix), _) => vec![Scope::Prefix(prefix)],
        (None, [prefix]) if !prefix.is_empty() && keys().all(|key| key.starts_with(prefix)) => {
            vec![Scope::Prefix(prefix.clone().into())]
        }
        (None, _) => keys().map(Scope::Key).collect(),
    };
    Ok(Plan { revision, scopes, differences })
}
