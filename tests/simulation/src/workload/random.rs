//! Random keys, leases and requests. They prefer what has changed last, which is where races are.

use std::time::Duration;

use bytes::Bytes;
use d_engine_client::KeyRange;
use d_engine_proto::v1::{self, compare::Target, txn_operation::Operation};

use d_engine_tests::checkers::reference::SHARED_PREFIX;

use crate::cluster::Cluster;
use crate::settings::{one_in, time_between};

/// The prefix of all keys of the workload, except those of jobs.
pub(super) const PREFIX: &str = SHARED_PREFIX;
/// The keys that are written directly. The queues of the recipes lie between them.
pub(super) const KEYS: [&str; 6] = ["shared/a", "shared/a\0", "shared/aa", "shared/f", "shared/m", "shared/z"];
/// No registration uses it, because a write that keeps its value would pass for that of the registration.
pub(super) const UNREGISTERED_KEY: &str = KEYS[5];
/// No lease of the workload has a longer TTL.
pub(super) const TTL_MAX: Duration = Duration::from_secs(3);
/// No lease has this ID.
const NO_LEASE: u64 = 1 << 62;

pub(super) fn key() -> Bytes {
    KEYS[fastrand::usize(..KEYS.len())].into()
}

pub(super) fn number() -> Bytes {
    fastrand::u64(..1 << 48).to_string().into()
}

/// A number, so that it can be incremented, unless spaces make it large.
pub(super) fn value(cluster: &Cluster) -> Bytes {
    let is_large = cluster.workload.has_large_values.get() && one_in(4);
    [number().into(), vec![b' '; if is_large { 1000 << fastrand::u32(4..10) } else { 0 }]].concat().into()
}

pub(super) fn ttl() -> Duration {
    TTL_MAX - time_between(100, 2500)
}

pub(super) fn key_range() -> KeyRange {
    match (key(), key()) {
        _ if one_in(4) => KeyRange::prefix(PREFIX),
        (start, end) if start < end => KeyRange::between(start, end),
        (key, _) if fastrand::bool() => KeyRange::prefix(key),
        (key, _) => KeyRange::key(key),
    }
}

/// A revision that was applied, and may have been compacted.
pub(super) fn revision(cluster: &Cluster) -> u64 {
    let oracle = cluster.oracle.borrow();
    oracle.state().revision.saturating_sub(fastrand::u64(..1 << fastrand::u32(..9))).max(oracle.first_revision).max(1)
}

/// One of the last items.
fn recent<T>(items: impl DoubleEndedIterator<Item = T>) -> Option<T> {
    items.rev().take(fastrand::usize(1..=1 << fastrand::u32(..5))).last()
}

/// A version of a key with a lease. It may be gone.
pub(super) fn leased_key(cluster: &Cluster) -> Option<v1::KeyValue> {
    let oracle = cluster.oracle.borrow();
    let versions = oracle.events_after(0).iter().flat_map(|event| [&event.after, &event.before]).flatten();
    recent(versions.filter(|kv| kv.lease != 0 && kv.key.starts_with(PREFIX.as_bytes()))).cloned()
}

/// It may be gone.
pub(super) fn lease(cluster: &Cluster) -> u64 {
    let in_use = match fastrand::u8(..3) {
        0 => leased_key(cluster).map(|kv| kv.lease),
        1 => fastrand::choice(cluster.workload.holders.borrow().iter()).map(|holder| holder.lease),
        _ => None,
    };
    in_use.or_else(|| recent(cluster.workload.leases.borrow().iter().copied())).unwrap_or(NO_LEASE)
}

pub(super) fn lease_or_none(cluster: &Cluster) -> u64 {
    if one_in(3) { lease(cluster) } else { 0 }
}

fn ttl_ms_or_none() -> u64 {
    if one_in(4) { fastrand::u64(100..2000) } else { 0 }
}

fn current(cluster: &Cluster, key: &Bytes) -> Option<v1::KeyValue> {
    cluster.oracle.borrow().state().keys.get(key).cloned()
}

pub(super) fn put(cluster: &Cluster, key: Bytes) -> v1::PutRequest {
    let lease = lease_or_none(cluster);
    let ttl_ms = if lease == 0 { ttl_ms_or_none() } else { 0 };
    v1::PutRequest { key, value: value(cluster), lease, ttl_ms, return_previous: one_in(3), session: None }
}

pub(super) fn delete(key: Bytes) -> v1::DeleteRequest {
    v1::DeleteRequest { key, return_previous: fastrand::bool(), session: None }
}

pub(super) fn delete_range(range: KeyRange) -> v1::DeleteRangeRequest {
    v1::DeleteRangeRequest { range: Some(range.into()), return_previous: fastrand::bool(), session: None }
}

pub(super) fn compare_and_swap(cluster: &Cluster, key: Bytes) -> v1::CompareAndSwapRequest {
    let expected = current(cluster, &key).map(|kv| kv.value).filter(|_| !one_in(4));
    v1::CompareAndSwapRequest { key, expected, value: value(cluster), lease: lease_or_none(cluster), session: None }
}

/// Its bounds are often just met or just missed.
pub(super) fn increment(cluster: &Cluster, key: Bytes) -> v1::IncrementRequest {
    let count = current(cluster, &key).and_then(|kv| str::from_utf8(&kv.value).ok()?.parse().ok()).unwrap_or(0);
    let delta = fastrand::i64(-1000..1000);
    let [min, max] = [(); 2].map(|()| one_in(4).then(|| count + delta + fastrand::i64(-1..=1)));
    v1::IncrementRequest { key, delta, min, max, ttl_ms: ttl_ms_or_none(), session: None }
}

pub(super) fn range() -> v1::RangeRequest {
    let (limit, order, part) = (fastrand::u64(..5), fastrand::i32(0..2), fastrand::u8(..5));
    v1::RangeRequest {
        range: Some(key_range().into()),
        read: None,
        limit,
        order,
        keys_only: part == 0,
        count_only: part == 1,
    }
}

/// A transaction that may write if any key is `writable`. It rarely puts one of them twice, which is invalid, but it may
/// also delete a key that it puts.
pub(super) fn txn(cluster: &Cluster, writable: &mut Vec<Bytes>, depth: u32) -> v1::TxnRequest {
    let compare = (0..fastrand::usize(..3)).map(|_| compare(cluster)).collect();
    let [then, otherwise] = [4, 2].map(|length_max| {
        let operations = (0..fastrand::usize(1..=length_max)).map(|_| operation(cluster, writable, depth));
        operations.map(|operation| v1::TxnOperation { operation: Some(operation) }).collect()
    });
    v1::TxnRequest { compare, then, otherwise, ..Default::default() }
}

/// The first one is a write, if any key is `writable`.
fn operation(cluster: &Cluster, writable: &mut Vec<Bytes>, depth: u32) -> Operation {
    let writes = writable.len() == KEYS.len() || fastrand::bool();
    let written = if one_in(24) { writable.last().cloned() } else { writable.pop_if(|_| writes) };
    match (written, fastrand::u8(..7)) {
        (Some(_), 0) => Operation::Delete(delete(key())),
        (Some(_), 1 | 3) => Operation::DeleteRange(delete_range(key_range())),
        (Some(key), 2) => Operation::Increment(increment(cluster, key)),
        (Some(key), _) => Operation::Put(put(cluster, key)),
        (None, 0 | 1) if depth < 2 => Operation::Txn(txn(cluster, writable, depth + 1)),
        (None, 2 | 3) => Operation::Range(range()),
        (None, _) => Operation::Get(v1::GetRequest { key: key(), read: None }),
    }
}

pub(super) fn compare(cluster: &Cluster) -> v1::Compare {
    let key = key();
    let kv = current(cluster, &if one_in(3) { self::key() } else { key.clone() }).unwrap_or_default();
    let target = fastrand::choice([
        Target::Value(kv.value),
        Target::Version(kv.version),
        Target::CreateRevision(kv.create_revision),
        Target::ModRevision(kv.mod_revision),
        Target::Lease(kv.lease),
    ]);
    v1::Compare { key, relation: fastrand::i32(0..4), target }
}
