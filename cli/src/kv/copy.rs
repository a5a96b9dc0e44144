//! `d-engine kv cp` and `kv mv`. Every write is conditional, so a concurrent change stops the command instead of being
//! lost.

use bytes::Bytes;
use clap::Args;
use d_engine_cli_common::transactions::Change;
use d_engine_cli_common::units;
use d_engine_client::{Client, KeyRange, KeyValue, Revision};
use serde_json::json;

use super::batch;
use crate::args::ClientArgs;
use crate::failure::Failure;
use crate::output;

pub(super) const ABOUT_CP: &str = "\
Copy a key or a prefix; exits with 3 if a destination key exists

The source is read at one revision. A copy is attached to the lease of its source, or gets its remaining TTL.

Copying a prefix is not atomic if it has more than 64 keys or 1 MiB, or keys with a lease or a TTL: other clients can \
see it half done. If it stops, run it again with --force.";

pub(super) const ABOUT_MV: &str = "\
Move (rename) a key or a prefix; exits with 3 if a destination key exists

Each key moves atomically, and only if it has not changed since it was read. It keeps its lease or its remaining TTL, \
but not its history.

Moving a prefix is not atomic if it has more than 32 keys or 1 MiB, or keys with a lease or a TTL: other clients can \
see it half done. If it stops, run it again. Keys that are created during the move stay where they are.";

#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// Key to read; the old prefix with --prefix
    source: String,
    /// Key to write; the new prefix with --prefix
    destination: String,
    /// Take all keys with the prefix SOURCE, and replace that prefix with DESTINATION
    #[arg(long)]
    prefix: bool,
    /// Overwrite destination keys that exist
    #[arg(long, short)]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Keep,
    Delete,
}

pub(super) async fn run(copy: CopyArgs, source: Source, args: &ClientArgs) -> Result<(), Failure> {
    let (from, to) = (args.encoding.decode(&copy.source)?, args.encoding.decode(&copy.destination)?);
    check_names(&from, &to, copy.prefix).map_err(|problem| Failure::Usage(problem.to_owned()))?;
    let client = args.client()?;
    let kvs = read(&client, args, &from, copy.prefix).await?;
    let destinations: Vec<Bytes> = kvs.iter().map(|kv| [&to[..], &kv.key[from.len()..]].concat().into()).collect();

    let is_source = |key: &Bytes| kvs.binary_search_by(|kv| kv.key.cmp(key)).is_ok();
    let is_nested = to.starts_with(&from) && kvs.iter().any(|kv| kv.key.starts_with(&to));
    if is_nested || destinations.iter().any(is_source) {
        let problem = "the source and the destination overlap: some keys belong to both. Use another prefix in between";
        return Err(Failure::Usage(problem.to_owned()));
    }
    if !copy.force {
        check_absent(&client, args, &destinations).await?;
    }

    let mut changes = Vec::with_capacity(kvs.len());
    for (kv, destination) in kvs.into_iter().zip(destinations) {
        let mut change = Change::put(destination.clone(), kv.value, kv.lease);
        if !copy.force {
            change.guards.push((destination, Revision(0)));
        }
        if source == Source::Delete {
            change.guards.push((kv.key.clone(), kv.mod_revision));
            change.delete = Some(kv.key.clone());
        }
        let unfit = |problem| format!("cannot write the copy of key {}: {problem}", args.encoding.encode(&kv.key));
        change.check().map_err(unfit).map_err(Failure::Usage)?;
        changes.push(change);
    }
    // Keys that may expire come first.
    changes.sort_by_key(|change| change.lease.is_none());
    let (verb, resume) = match source {
        Source::Keep => ("copied", "To finish, run the command again with --force"),
        Source::Delete => ("moved", "Each key is in exactly one place. To finish, run the command again"),
    };
    let revision = batch::apply(&client, &changes, resume).await?.unwrap_or_default();
    let leased = changes.iter().filter(|change| change.lease.is_some()).count() as u64;
    if leased > 0 && source == Source::Keep {
        output::message(&format!("d-engine: {} kept a lease or a TTL, and will expire with it", units::keys(leased)));
    }
    let line = format!("{} {verb}, revision {revision}", units::keys(changes.len() as u64));
    args.output.print(&json!({ verb: changes.len(), "revision": revision.get() }), &line)
}

/// Rejects names that are almost certainly a mistake.
fn check_names(from: &[u8], to: &[u8], is_prefix: bool) -> Result<(), &'static str> {
    match (from.last(), to.last()) {
        (None, _) | (_, None) => {
            Err("the source or the destination is empty. If it comes from a variable, check that the variable is set")
        }
        _ if from == to => Err("the source and the destination are the same"),
        (Some(b'/'), Some(other)) | (Some(other), Some(b'/')) if other.is_ascii_alphanumeric() => {
            Err(match is_prefix {
                true => "only one of the prefixes ends with `/`, which would garble the keys. Add it to the other",
                false => {
                    "only one of the keys ends with `/`. Name both keys in full, or pass --prefix and two prefixes"
                }
            })
        }
        _ => Ok(()),
    }
}

/// The source keys in byte order; at least one.
async fn read(client: &Client, args: &ClientArgs, from: &[u8], is_prefix: bool) -> Result<Vec<KeyValue>, Failure> {
    let range = if is_prefix { KeyRange::prefix(from) } else { KeyRange::key(from) };
    let kvs = client.range(range).min_revision(args.min_revision()).all().await?;
    match (kvs.is_empty(), is_prefix) {
        (false, _) => Ok(kvs),
        (true, true) => Err(super::empty_prefix(from, args)),
        (true, false) => Err(Failure::NotFound(format!("key {}", args.encoding.encode(from)))),
    }
}

async fn check_absent(client: &Client, args: &ClientArgs, keys: &[Bytes]) -> Result<(), Failure> {
    let (mut first, mut count) = (None, 0);
    batch::read(client, args, keys, |kv| {
        first.get_or_insert(kv.key);
        count += 1;
    })
    .await?;
    let Some(first) = first.map(|key| args.encoding.encode(&key)) else { return Ok(()) };
    let problem = match count {
        1 => format!("key {first} already exists"),
        _ => format!("{count} destination keys already exist, such as {first}"),
    };
    Err(Failure::ConditionFailed(format!("{problem}. Outcome: not applied. To overwrite, pass --force")))
}
