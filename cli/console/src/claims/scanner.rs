//! Finds the keys that are attached to leases. Locks and elections are among them.

use std::collections::BTreeMap;

use d_engine_client::{Bytes, Client, Epoch, Error, ErrorKind, KeyRange, KeyValue, LeaseId, LockStatus, Revision};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::lock_name_of;
use crate::access::ReadableRanges;
use crate::app::App;

pub(super) const CONCURRENT_REQUESTS_MAX: usize = 64;
/// The keys of a lease with more keys than this are not listed. The lease of a lock has one key, plus those that its
/// holder attaches.
const LEASE_KEYS_MAX: u64 = 100;
/// Keys per request; see `get_many_keys_max`.
const KEYS_PER_REQUEST: usize = 1000;
/// The most requests with which the keys of a user with limited permissions are scanned for leases.
const SCANS_MAX: usize = 50;
/// Holders and waiters of one lock that are read. A semaphore may have a thousand holders.
const QUEUE_MAX: u64 = 2000;

/// A lease, and its keys if it has few enough.
#[derive(Debug)]
pub(super) struct LeaseKeys {
    pub(super) lease: LeaseId,
    pub(super) key_count: u64,
    pub(super) keys: Vec<Bytes>,
}

/// Leases by ascending id.
#[derive(Debug, Default)]
pub(super) struct Leases {
    pub(super) found: Vec<LeaseKeys>,
    /// Whether leases with a greater id exist.
    pub(super) more: bool,
    /// Whether the search for leases ended before the last readable key.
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
    let leases: Vec<_> =
        page.leases.iter().map(|lease| with_keys(client.clone(), lease.lease, lease.key_count)).collect();
    let found = stream::iter(leases).buffered(CONCURRENT_REQUESTS_MAX).try_collect().await?;
    Ok(Leases { found, more: page.more, is_truncated: false })
}

async fn with_keys(client: Client, lease: LeaseId, key_count: u64) -> Result<LeaseKeys, Error> {
    let mut keys = Vec::new();
    if (1..=LEASE_KEYS_MAX).contains(&key_count) {
        match client.lease_time_to_live(lease).keys().await {
            Ok(found) => keys = found.keys,
            // The lease has just expired.
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(LeaseKeys { lease, key_count, keys })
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

/// The queues of the locks and elections that have a key among these leases, by name.
pub(super) async fn queues(client: &Client, leases: &[LeaseKeys]) -> Result<BTreeMap<Bytes, LockStatus>, Error> {
    let mut keys = Vec::new();
    for leased in leases {
        keys.extend(leased.keys.iter().filter(|key| super::lock_name_in(key, leased.lease).is_some()).cloned());
    }
    let mut queues: BTreeMap<Bytes, Vec<KeyValue>> = BTreeMap::new();
    let mut epoch = Epoch(0);
    for keys in keys.chunks(KEYS_PER_REQUEST) {
        let found = client.get_many(keys).await?;
        epoch = found.header.epoch;
        for kv in found.kvs {
            if let Some(name) = lock_name_of(&kv) {
                queues.entry(Bytes::copy_from_slice(name)).or_default().push(kv);
            }
        }
    }
    Ok(queues.into_iter().map(|(name, queue)| (name, LockStatus::of_keys(queue, epoch))).collect())
}

/// The holders and the waiters of one lock at a revision; 0: now.
pub(super) async fn queue(client: &Client, name: &[u8], revision: Revision) -> Result<LockStatus, Error> {
    let entries = KeyRange::prefix([name, b"/"].concat());
    let mut page = client.range(entries).limit(QUEUE_MAX).revision(revision).page(None).await?;
    page.kvs.retain(|kv| lock_name_of(kv) == Some(name));
    Ok(LockStatus::of_keys(page.kvs, page.header.epoch))
}
