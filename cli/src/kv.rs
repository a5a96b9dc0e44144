//! `d-engine kv`: reads and writes of keys.

mod batch;
pub(crate) mod confirm;
mod copy;
mod edit;
mod export;
mod history;
mod import;
mod incr;
mod list;
mod oversized;
mod range;
mod review;
mod rollback;
mod ttl;
mod txn;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand, value_parser};
use d_engine_cli_common::review::Scope;
use d_engine_cli_common::units;
use d_engine_client::{Client, KeyRange, KeyValue, LeaseId, Revision};
use d_engine_common::text::parse_duration;
use d_engine_proto::limits;
use serde_json::json;

use self::range::RangeArgs;
use crate::args::{BuilderExt, ClientArgs, OutputFormat, path, trimmed};
use crate::failure::Failure;
use crate::input::read_input;
use crate::lease::lease_id;
use crate::output::{self, HeaderJson, KeyValueJson};
use crate::table;

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Write a key
    Put(PutArgs),
    /// Read a key or a prefix; exits with 1 if it does not exist
    Get(GetArgs),
    /// Delete a key, a prefix or a range of keys
    #[command(alias = "delete")]
    Del(DelArgs),
    /// Read a prefix or a range of keys in byte order; without bounds, read all keys
    Range(RangeArgs),
    /// Compare and swap: write a key only if it has the expected value or is missing; exits with 3 otherwise
    Cas(CasArgs),
    /// Atomically add to a counter and print its new value; exits with 3 if that would violate --min or --max
    #[command(alias = "increment")]
    Incr(incr::IncrArgs),
    /// Run a transaction written in JSON; exits with 3 if a condition is false
    Txn(txn::TxnArgs),
    /// List one level of keys, with `/` as the separator of directories
    Ls(list::LsArgs),
    /// Copy a key or a prefix; exits with 3 if a destination key exists
    #[command(long_about = copy::ABOUT_CP)]
    Cp(copy::CopyArgs),
    /// Move (rename) a key or a prefix; exits with 3 if a destination key exists
    #[command(long_about = copy::ABOUT_MV)]
    Mv(copy::CopyArgs),
    /// Edit a value in your editor; exits with 3 if the key has changed meanwhile
    #[command(long_about = edit::ABOUT)]
    Edit(edit::EditArgs),
    /// Print the keys with a prefix as text that `kv import` reads
    #[command(long_about = export::ABOUT)]
    Export(export::ExportArgs),
    /// Write the keys from an export, from JSON of etcd or Consul, or from a .properties file
    #[command(long_about = import::ABOUT)]
    Import(import::ImportArgs),
    /// Roll a key or a prefix back to a revision or a time; exits with 3 if it has changed since the review
    #[command(long_about = rollback::ABOUT)]
    Rollback(rollback::RollbackArgs),
}

/// Where a value comes from.
#[derive(Debug, Args)]
pub(crate) struct ValueArgs {
    /// Value to write; `-` reads it from standard input, byte for byte
    #[arg(allow_hyphen_values = true, required_unless_present = "file", conflicts_with = "file")]
    value: Option<String>,
    /// Read the value from a file, byte for byte
    #[arg(long, value_name = "PATH", value_parser = path())]
    file: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(override_usage = "d-engine kv put [OPTIONS] <KEY> <VALUE|-|--file PATH>")]
pub(crate) struct PutArgs {
    /// Key to write
    key: String,
    #[command(flatten)]
    value: ValueArgs,
    /// Time to live (TTL): delete the key after this time, unless it is written again
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Attach the key to a lease; the key is deleted when the lease expires or is revoked
    #[arg(long, value_name = "ID", value_parser = lease_id, conflicts_with = "ttl")]
    lease: Option<LeaseId>,
    /// Also print the previous value
    #[arg(long)]
    prev: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// Key to read; the prefix with --prefix
    key: String,
    /// Read all keys with the prefix KEY
    #[arg(long, conflicts_with = "raw")]
    prefix: bool,
    /// Read at this past revision
    #[arg(long, default_value_t = 0, hide_default_value = true, value_parser = trimmed(value_parser!(u64)))]
    revision: u64,
    /// Print the changes, oldest first, also of deleted keys; with time and author if a history rule kept them
    #[arg(long, conflicts_with_all = ["revision", "raw"])]
    history: bool,
    /// Print only the value, byte for byte
    #[arg(long, conflicts_with = "output")]
    raw: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DelArgs {
    /// Key to delete; the prefix with --prefix, or the start of the range with --range-end or --from-key
    #[arg(required_unless_present = "all")]
    key: Option<String>,
    /// Delete all keys with the prefix KEY
    #[arg(long)]
    prefix: bool,
    /// End of the range to delete (exclusive)
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    range_end: Option<String>,
    /// Delete KEY and all keys after it
    #[arg(long, conflicts_with_all = ["prefix", "range_end"])]
    from_key: bool,
    /// Delete every key
    #[arg(long, conflicts_with_all = ["key", "prefix", "range_end", "from_key"])]
    all: bool,
    /// Also print the deleted keys and their values
    #[arg(long)]
    prev: bool,
    /// On a terminal, do not ask before deleting more than 10 keys
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("condition").required(true).args(["expected", "missing"]))]
#[command(override_usage = "d-engine kv cas [OPTIONS] <KEY> <VALUE|-|--file PATH> <--expected VALUE|--missing>")]
pub(crate) struct CasArgs {
    /// Key to write
    key: String,
    #[command(flatten)]
    value: ValueArgs,
    /// Write only if the key has this value
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    expected: Option<String>,
    /// Write only if the key does not exist
    #[arg(long)]
    missing: bool,
}

pub(crate) async fn run(command: KvCommand, args: &ClientArgs) -> Result<(), Failure> {
    match command {
        KvCommand::Put(put) => self::put(put, args).await.map_err(Failure::after_write),
        KvCommand::Get(get) => self::get(get, args).await,
        KvCommand::Del(del) => self::del(del, args).await.map_err(Failure::after_write),
        KvCommand::Range(range) => range::run(range, args).await.map(drop),
        KvCommand::Cas(cas) => self::cas(cas, args).await.map_err(Failure::after_write),
        KvCommand::Incr(incr) => incr::run(incr, args).await.map_err(Failure::after_write),
        KvCommand::Txn(txn) => txn::run(txn, args).await.map_err(Failure::after_write),
        KvCommand::Ls(ls) => list::run(ls, args).await,
        KvCommand::Cp(cp) => copy::run(cp, copy::Source::Keep, args).await.map_err(Failure::after_write),
        KvCommand::Mv(mv) => copy::run(mv, copy::Source::Delete, args).await.map_err(Failure::after_write),
        KvCommand::Edit(edit) => edit::run(edit, args).await.map_err(Failure::after_write),
        KvCommand::Export(export) => export::run(export, args).await,
        KvCommand::Import(import) => import::run(import, args).await,
        KvCommand::Rollback(rollback) => rollback::run(rollback, args).await,
    }
}

impl ValueArgs {
    fn read(&self, args: &ClientArgs) -> Result<Vec<u8>, Failure> {
        match (&self.value, &self.file) {
            (_, Some(path)) => read_input(path, limits::REQUEST_BYTES_MAX),
            (Some(value), None) if value == "-" => read_input(Path::new("-"), limits::REQUEST_BYTES_MAX),
            (Some(value), None) => Ok(args.encoding.decode_value(value)?),
            (None, None) => Err(Failure::Usage("a value is missing".to_owned())),
        }
    }
}

async fn put(put: PutArgs, args: &ClientArgs) -> Result<(), Failure> {
    let key = args.encoding.decode(&put.key)?;
    let value = put.value.read(args)?;
    let request = args.client()?.put(key, value).set_if(put.prev, |put| put.return_previous());
    let answer =
        request.set_some(put.ttl, |put, ttl| put.ttl(ttl)).set_some(put.lease, |put, id| put.lease(id)).await?;
    match args.output {
        OutputFormat::Json => output::json(&json!({
            "header": HeaderJson::from(answer.header),
            "lease": answer.lease.map(|lease| lease.get()),
            "lease_id": answer.lease.map(|lease| lease.to_string()),
            "previous": answer.previous.as_ref().map(KeyValueJson::from),
        })),
        OutputFormat::Table => {
            output::line(&format!("written at revision {}", answer.header.revision))?;
            if put.prev { print_kvs(answer.previous.iter(), args) } else { Ok(()) }
        }
    }
}

async fn get(get: GetArgs, args: &ClientArgs) -> Result<(), Failure> {
    if get.history {
        return history::show(&scope(&get.key, get.prefix, args)?, args).await;
    }
    let key = args.encoding.decode(&get.key)?;
    if get.prefix {
        let prefix = RangeArgs::of_prefix(get.key, get.revision);
        return if range::run(prefix, args).await? == 0 { Err(empty_prefix(&key, args)) } else { Ok(()) };
    }
    let request = args.client()?.get(&key).revision(Revision(get.revision)).min_revision(args.min_revision());
    let answer = request.await.map_err(|error| match oversized::is_cause_of(&error) {
        true => Failure::Stopped(oversized::explain(&key)),
        false => error.into(),
    })?;
    match &answer.kv {
        Some(kv) if get.raw => return output::bytes(&kv.value),
        Some(kv) if args.output == OutputFormat::Table => print_kvs([kv], args)?,
        None if args.output == OutputFormat::Table => {}
        kv => output::json(&json!({
            "header": HeaderJson::from(answer.header),
            "kv": kv.as_ref().map(KeyValueJson::from),
        }))?,
    }
    match answer.kv {
        Some(_) => Ok(()),
        None => Err(Failure::NotFound(format!("key {}", args.encoding.encode(&key)))),
    }
}

fn empty_prefix(prefix: &[u8], args: &ClientArgs) -> Failure {
    Failure::NotFound(format!("a key with the prefix {}", args.encoding.encode(prefix)))
}

/// Decodes the key or the prefix in the argument with this name.
pub(crate) fn non_empty(name: &str, typed: &str, args: &ClientArgs) -> Result<Bytes, Failure> {
    match args.encoding.decode(typed)? {
        key if key.is_empty() => {
            Err(Failure::Usage(format!("{name} is empty. If it comes from a variable, check that the variable is set")))
        }
        key => Ok(key.into()),
    }
}

/// The keys that the arguments KEY and --prefix select.
pub(crate) fn scope(key: &str, is_prefix: bool, args: &ClientArgs) -> Result<Scope, Failure> {
    non_empty("KEY", key, args).map(if is_prefix { Scope::Prefix } else { Scope::Key })
}

/// Whether the scope has neither a key nor a history, as after a typo or a forgotten --prefix.
pub(crate) async fn is_unknown(client: &Client, scope: &Scope) -> Result<bool, Failure> {
    Ok(client.range(scope.range()).keys_only().limit(1).await?.kvs.is_empty()
        && client.history_range(scope.range()).limit(1).await?.changes.is_empty())
}

pub(crate) fn not_found(scope: &Scope, args: &ClientArgs) -> Failure {
    match scope {
        Scope::Key(key) if key.ends_with(b"/") => {
            Failure::NotFound(format!("without --prefix, {} is a single key, which", args.encoding.encode(key)))
        }
        Scope::Key(key) => Failure::NotFound(format!("key {}", args.encoding.encode(key))),
        Scope::Prefix(prefix) => empty_prefix(prefix, args),
    }
}

async fn del(del: DelArgs, args: &ClientArgs) -> Result<(), Failure> {
    let key = args.encoding.decode(del.key.as_deref().unwrap_or_default())?;
    let end = del.range_end.as_deref().map(|end| args.encoding.decode(end)).transpose()?;
    // The client rejects these too, but cannot name the flags.
    let empty = |problem: &str| {
        Err(Failure::Usage(format!("{problem}. If it comes from a variable, check that the variable is set")))
    };
    let range = match end {
        None if del.all => Some(KeyRange::all()),
        _ if key.is_empty() => return empty("KEY is empty: to delete every key, pass --all instead"),
        Some(end) if end.is_empty() => {
            return empty("--range-end is empty: to delete through the last key, pass --from-key instead");
        }
        Some(end) => Some(KeyRange::between(&key, end)),
        None if del.from_key => Some(KeyRange::from(&key)),
        None => del.prefix.then(|| KeyRange::prefix(&key)),
    };
    let client = args.client()?;
    let (header, deleted, previous) = match range {
        Some(range) => {
            if !del.yes {
                confirm::delete_range(&client, &range).await?;
            }
            let answer = client.delete_range(range).set_if(del.prev, |delete| delete.return_previous()).await?;
            (answer.header, answer.deleted, answer.previous)
        }
        None => {
            let answer = client.delete(key).set_if(del.prev, |delete| delete.return_previous()).await?;
            (answer.header, u64::from(answer.deleted), answer.previous.into_iter().collect())
        }
    };
    match args.output {
        OutputFormat::Json => output::json(&json!({
            "header": HeaderJson::from(header),
            "deleted": deleted,
            "previous": previous.iter().map(KeyValueJson::from).collect::<Vec<_>>(),
        })),
        OutputFormat::Table => {
            output::line(&format!("{} deleted, revision {}", units::keys(deleted), header.revision))?;
            if del.prev { print_kvs(&previous, args) } else { Ok(()) }
        }
    }
}

async fn cas(cas: CasArgs, args: &ClientArgs) -> Result<(), Failure> {
    let key = args.encoding.decode(&cas.key)?;
    let expected = cas.expected.as_deref().map(|expected| args.encoding.decode_value(expected)).transpose()?;
    let value = cas.value.read(args)?;
    let answer = args.client()?.compare_and_swap(&key, expected, value).await?;
    match args.output {
        OutputFormat::Json => output::json(&json!({
            "header": HeaderJson::from(answer.header),
            "succeeded": answer.succeeded,
            "current": answer.current.as_ref().map(KeyValueJson::from),
        }))?,
        OutputFormat::Table if answer.succeeded => {
            output::line(&format!("written at revision {}", answer.header.revision))?;
        }
        OutputFormat::Table => print_kvs(answer.current.iter(), args)?,
    }
    let key = args.encoding.encode(&key);
    let overwrite = "To overwrite it, pass its current value as --expected";
    let (found, remedy) = match answer.current {
        _ if answer.succeeded => return Ok(()),
        Some(_) if cas.missing => ("already exists", overwrite),
        Some(_) => ("has a different value", overwrite),
        None => ("does not exist", "Use --missing to create it"),
    };
    Err(Failure::ConditionFailed(format!("key {key} {found}. Outcome: not applied. {remedy}")))
}

const COLUMNS: [&str; 5] = ["KEY", "VALUE", "REVISION", "CREATED", "VERSION"];

fn print_kvs<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>, args: &ClientArgs) -> Result<(), Failure> {
    table::print(COLUMNS, kvs.into_iter().map(|kv| row(kv, args)))
}

fn row(kv: &KeyValue, args: &ClientArgs) -> [String; 5] {
    [
        args.encoding.encode(&kv.key),
        args.encoding.encode(&kv.value),
        kv.mod_revision.to_string(),
        kv.create_revision.to_string(),
        kv.version.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::{Cli, Command};

    /// As docs/guides/command-line.md says.
    #[test]
    fn a_key_and_a_value_may_begin_with_a_dash() {
        let parsed = |words: &[&str]| match Cli::parse_from([&["d-engine", "kv"], words].concat()).command {
            Command::Kv(command) => command,
            other => panic!("{other:?}"),
        };
        let KvCommand::Put(put) = parsed(&["put", "--ttl", "1h", "--", "-k", "-h"]) else { panic!("no put") };
        assert_eq!((put.key.as_str(), put.value.value.as_deref()), ("-k", Some("-h")));
        let KvCommand::Range(range) = parsed(&["range", "--prefix=-k"]) else { panic!("no range") };
        assert_eq!(range.prefix.as_deref(), Some("-k"));
    }
}
