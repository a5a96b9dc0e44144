//! Finds the keys that are attached to leases. Locks and elections are among them.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_client::{Bytes, Client, Error, ErrorKind, KeyRange, KeyValue, LeaseId, LockStatus, Revision};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{lock_name_in, lock_name_of};
use crate::access::ReadableRanges;
use crate::app::App;

pub(super) const CONCURRENT_REQUESTS_MAX: usize = 64;
/// Keys of leases that one scan reads. The smallest leases come first.
const LEASED_KEYS_MAX: u64 = 50_000;
const KEYS_PER_REQUEST: usize = 1000;
/// The most requests with which the keys of a user with limited permissions are scanned for leases.
const SCANS_MAX: usize = 50;
/// Pages of the keys below a lock's name that are read.
const QUEUE_PAGES_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct LeaseKeys {
    pub(super) lease: LeaseId,
    pub(super) key_count: u64,
    pub(super) keys: Vec<Bytes>,
}

impl LeaseKeys {
    /// The names of the locks and elections in whose queues the lease has a key.
    fn lock_names(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().filter_map(|key| lock_name_in(key, self.lease))
    }
}

/// Leases by ascending id.
#[derive(Debug, Default)]
pub(super) struct Leases {
    pub(super) found: Vec<LeaseKeys>,
    /// Whether leases with a greater id exist.
    pub(super) more: bool,
    /// Whether there were too many keys to read them all.
    pub(super) is_truncated: bool,
}

/// Lists leases in the way that the user's permissions allow.
#[derive(Debug, Default)]
pub(super) struct LeaseScanner {
    /// Set once the server has denied the list of all leases, so that a live page is not denied again and again.
    readable: Option<ReadableRanges>,
}

impl LeaseScanner {
    /// Whether only the leases of the keys that the user may read were found.
    pub(super) fn is_limited(&self) -> bool {
        self.readable.is_some()
    }

    /// Up to `limit` leases with an id greater than `after`.
    pub(super) async fn leases(&mut self, app: &App, after: LeaseId, limit: usize) -> Result<Leases, Error> {
        let readable = match self.readable.take() {
            Some(readable) => readable,
            None => match listed(&app.client, after, limit).await {
                Err(error) if error.is_permission_denied() => ReadableRanges::find(app, KeyRange::all()).await?,
                listed => return listed,
            },
        };
        scanned(&app.client, self.readable.insert(readable), after, limit).await
    }
}

/// Gets the leases from the server's list, which requires permission to read the keys of every lease in it.
async fn listed(client: &Client, after: LeaseId, limit: usize) -> Result<Leases, Error> {
    let page = client.leases().after(after).limit(limit as u64).await?;
    let mut leases = page.leases;
    leases.sort_by_key(|lease| lease.key_count);
    let (mut total, mut reads) = (0, Vec::new());
    for lease in leases {
        total += lease.key_count;
        let leased = LeaseKeys { lease: lease.lease, key_count: lease.key_count, keys: Vec::new() };
        reads.push(with_keys(client.clone(), leased, total <= LEASED_KEYS_MAX));
    }
    let mut found: Vec<LeaseKeys> = stream::iter(reads).buffered(CONCURRENT_REQUESTS_MAX).try_collect().await?;
    found.sort_by_key(|leased| leased.lease);
    let is_truncated = found.iter().any(|leased| leased.keys.is_empty() && leased.key_count > 0);
    Ok(Leases { found, more: page.more, is_truncated })
}

/// Adds the keys to a lease, if they are `wanted` and fit into a response.
pub(super) async fn with_keys(client: Client, leased: LeaseKeys, wanted: bool) -> Result<LeaseKeys, Error> {
    if !wanted || leased.key_count == 0 {
        return Ok(leased);
    }
    match client.lease_time_to_live(leased.lease).keys().await {
        Ok(found) => Ok(LeaseKeys { key_count: found.key_count, keys: found.keys, ..leased }),
        // The lease has just expired.
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(LeaseKeys { key_count: 0, ..leased }),
        Err(error) if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::ResourceExhausted) => Ok(leased),
        Err(error) => Err(error),
    }
}

/// Finds the leases by scanning the keys that the user may read.
async fn scanned(client: &Client, readable: &ReadableRanges, after: LeaseId, limit: usize) -> Result<Leases, Error> {
    let mut leases: BTreeMap<LeaseId, Vec<Bytes>> = BTreeMap::new();
    let mut next = Some(Vec::new());
    for _ in 0..SCANS_MAX {
        let Some(from) = next.take() else { break };
        let (kvs, rest) = readable.page(client, &from, KEYS_PER_REQUEST, Revision(0)).await?;
        for kv in kvs {
            if let Some(lease) = kv.lease.filter(|lease| *lease > after) {
                leases.entry(lease).or_default().push(kv.key);
            }
        }
        next = rest;
    }
    let more = leases.len() > limit;
    let found =
        leases.into_iter().take(limit).map(|(lease, keys)| LeaseKeys { lease, key_count: keys.len() as u64, keys });
    Ok(Leases { found: found.collect(), more, is_truncated: next.is_some() })
}

pub(super) fn lock_names(leases: &[LeaseKeys]) -> BTreeSet<Bytes> {
    leases.iter().flat_map(LeaseKeys::lock_names).map(Bytes::copy_from_slice).collect()
}

/// The holders and the waiters of one lock at a revision; 0: now.
///
/// Only the whole queue distinguishes a holder from a waiter. So this is `None` if there are too many keys below the
/// name, or if the user may not read all of them.
pub(super) async fn queue(client: &Client, name: &[u8], revision: Revision) -> Result<Option<LockStatus>, Error> {
    let range = client.range(KeyRange::prefix([name, b"/"].concat())).revision(revision);
    let (mut entries, mut cursor) = (Vec::new(), None::<String>);
    for _ in 0..QUEUE_PAGES_MAX {
        let page = match range.clone().page(cursor.as_deref()).await {
            Err(error) if error.is_permission_denied() => break,
            page => page?,
        };
        entries.extend(page.kvs.into_iter().filter(|kv| is_entry(name, kv)));
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(Some(LockStatus::of_keys(entries, page.header.epoch)));
        }
    }
    Ok(None)
}

/// Whether a key below `name/` is in the queue. One with a padded lease ID is, even if a put has detached its lease.
fn is_entry(name: &[u8], kv: &KeyValue) -> bool {
    let id = kv.key.get(name.len() + 1..).unwrap_or_default();
    let is_padded = id.len() == 16 && id.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    is_padded || lock_name_of(kv) == Some(name)
}
