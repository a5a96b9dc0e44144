//! The value of a claimant's key: its identity, and the number of permits that it expects. A *claimant* is a holder or
//! a waiter of a lock, a semaphore or an election.
//!
//! The value of a lock's or an election's key is a description of the claimant and nothing else, because applications
//! and other clients read it. A semaphore puts a marker with its number of permits before the description. Every value
//! without that marker, such as that of an etcd client, counts as a claim for a single permit.

use bytes::Bytes;
use d_engine_common::text::visible;
use d_engine_proto::{Epoch, LeaseId};

use super::fencing::FencingToken;
use crate::types::{Error, KeyValue};

/// The text before and after the number of permits in the marker. Clients of all versions must agree on it.
const MARKER: (&str, &str) = ("d-engine semaphore, ", " permits: ");
const SHOWN_CHARS_MAX: usize = 400;

/// A client that holds a lock or a semaphore, or waits for it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockClaimant {
    /// Its key in the store.
    pub key: Bytes,
    /// The lease to which the key is attached.
    pub lease: Option<LeaseId>,
    /// Its fencing token. For a waiter, the token that it will have.
    pub token: FencingToken,
    /// The number of permits with which it asked for the name: 1 for a lock or an election.
    pub permits: u32,
    /// How it identifies itself, such as `alice@build-3, process 4711`, or the [value](crate::Lock::value) that it has
    /// set. It may be empty. Another client chose these bytes, so escape them before you display them.
    pub description: Bytes,
}

impl LockClaimant {
    pub(super) fn of(kv: KeyValue, epoch: Epoch) -> Self {
        let (permits, start) = marker_in(&kv.value).unwrap_or((1, 0));
        let token = FencingToken { epoch, revision: kv.create_revision };
        Self { key: kv.key, lease: kv.lease, token, permits, description: kv.value.slice(start..) }
    }

    pub(super) fn display_name(&self) -> String {
        match self.lease {
            _ if !self.description.is_empty() => printable(&self.description),
            Some(lease) => format!("the client with lease {lease}"),
            None => "another client".to_owned(),
        }
    }
}

/// The holders and the waiters of a lock or a semaphore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockStatus {
    /// The holders, in the order of their requests. Empty if the name is free.
    pub holders: Vec<LockClaimant>,
    /// The waiters, in the order in which they will acquire it.
    pub waiters: Vec<LockClaimant>,
}

impl LockStatus {
    /// Builds the status from the keys of the claimants of one name. Intended for the console, which finds the keys
    /// itself.
    #[doc(hidden)]
    #[must_use]
    pub fn of_keys(kvs: Vec<KeyValue>, epoch: Epoch) -> Self {
        Self::of(kvs.into_iter().map(|kv| LockClaimant::of(kv, epoch)).collect())
    }

    /// The first claimant decides the number of permits. No claimant overtakes one that asked for another number.
    pub(super) fn of(mut claimants: Vec<LockClaimant>) -> Self {
        claimants.sort_by_key(|claimant| claimant.token);
        let permits = claimants.first().map_or(0, |first| first.permits);
        let holding = claimants.iter().take(permits as usize).take_while(|claimant| claimant.permits == permits);
        let waiters = claimants.split_off(holding.count());
        Self { holders: claimants, waiters }
    }
}

/// Describes this process: `alice@build-3, process 4711 (label)`. It is not cached, because a process may fork.
pub(super) fn this_process(label: &str) -> String {
    // A simulation with a given seed must store the same bytes in every process and on every machine.
    if cfg!(simulation) {
        return format!("a simulated process ({label})");
    }
    let user =
        ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()));
    let user = user.map(|user| user + "@").unwrap_or_default();
    let host = hostname::get().unwrap_or_else(|_| "unknown host".into());
    let label = if label.is_empty() { String::new() } else { format!(" ({label})") };
    format!("{user}{}, process {}{label}", host.to_string_lossy(), std::process::id())
}

/// Returns the value for the key of a claimant.
///
/// # Errors
/// `InvalidArgument` if other clients would take a lock for a semaphore, and so hold it at the same time.
pub(super) fn value_of(operation: &'static str, permits: u32, description: Bytes) -> Result<Bytes, Error> {
    let (before, after) = MARKER;
    if permits > 1 {
        return Ok([format!("{before}{permits}{after}").as_bytes(), &description[..]].concat().into());
    }
    if marker_in(&description).is_some() {
        let message = format!("the value begins with \"{before}N{after}\", which is reserved for semaphores");
        return Err(Error::invalid(operation, message));
    }
    Ok(description)
}

/// The number of permits in the marker at the start of a value, and the length of the marker.
fn marker_in(value: &[u8]) -> Option<(u32, usize)> {
    let (before, after) = MARKER;
    let rest = value.strip_prefix(before.as_bytes())?;
    let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let description = rest.strip_prefix(after.as_bytes())?;
    let permits: u32 = str::from_utf8(digits).ok()?.parse().ok()?;
    (permits > 1).then_some((permits, value.len() - description.len()))
}

/// Text from any client, made safe for a message: one line of bounded length that cannot control a terminal.
pub(super) fn printable(text: &[u8]) -> String {
    // A character has at most four bytes, so text that is cut here is also cut below.
    let beginning = String::from_utf8_lossy(&text[..text.len().min(4 * (SHOWN_CHARS_MAX + 1))]);
    match beginning.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => visible(&beginning[..end]) + "…",
        None => visible(&beginning),
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::Revision;

    use super::*;

    fn kv(revision: u64, value: Bytes) -> KeyValue {
        let [create_revision, mod_revision] = [Revision(revision); 2];
        KeyValue { key: Bytes::new(), value, create_revision, mod_revision, version: 1, lease: None }
    }

    #[test]
    fn only_the_exact_marker_makes_a_semaphore() {
        let read = |value: &'static str| {
            let claimant = LockClaimant::of(kv(1, value.into()), Epoch(0));
            (claimant.permits, claimant.description)
        };
        assert_eq!(read("d-engine semaphore, 12 permits: me"), (12, "me".into()));
        for value in [
            "",
            "3 permits: me",
            "d-engine semaphore, 0 permits: me",
            "d-engine semaphore,  permits: me",
            "d-engine semaphore, 99999999999 permits: me",
            "me (d-engine semaphore, 3 permits: )",
        ] {
            assert_eq!(read(value), (1, value.into()));
        }
    }

    #[test]
    fn the_holders_are_the_first_claimants_that_agree() {
        let holders = |permits: &[u32]| {
            let value = |permits| value_of("acquire", permits, Bytes::new()).unwrap();
            let kvs: Vec<_> = (1..).zip(permits).map(|(revision, permits)| kv(revision, value(*permits))).collect();
            let status = LockStatus::of_keys(kvs.into_iter().rev().collect(), Epoch(0));
            assert_eq!(status.holders.len() + status.waiters.len(), permits.len());
            status.holders.iter().map(|holder| holder.token.revision.get()).collect::<Vec<_>>()
        };
        assert!(holders(&[]).is_empty());
        assert_eq!(holders(&[1, 1]), [1]);
        assert_eq!(holders(&[2, 2, 2]), [1, 2]);
        assert_eq!(holders(&[3, 1, 3]), [1]);
        assert_eq!(holders(&[1, 3, 3]), [1]);
    }

    #[test]
    fn text_of_other_clients_is_escaped_and_cut() {
        assert_eq!(printable(b"a\x1b[2J\nb\xff"), "a\\u{1b}[2J\\nb\u{fffd}");
        assert_eq!(printable("𝄞".repeat(400).as_bytes()), "𝄞".repeat(400));
        assert_eq!(printable("𝄞".repeat(100_000).as_bytes()), "𝄞".repeat(400) + "…");
    }
}
