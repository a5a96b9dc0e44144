//! The queue behind locks, semaphores and elections: the first claimants in it hold the name.
//!
//! Each claimant has one key under the name, attached to a lease of its own. The revision that created the key is the
//! claimant's position in the queue and, once it holds the name, its fencing token:
//!
//! ```text
//!   name/00000000000000b4   created at  7   holds the name, with token 7
//!   name/00000000000000a1   created at  9   waits for the key of b4 to go
//!   name/00000000000000c2   created at 12   waits for the key of a1 to go
//! ```
//!
//! Clients of etcd wait in the same queue. Their keys contain the lease without leading zeros. All exclude each other.
//!
//! Revisions only grow, so no claimant can get ahead of an existing one. A claimant whose turn has come holds the name
//! until its key is deleted, at the latest when its lease ends. `queue_entry` decides whose turn it is.

use bytes::{Bytes, BytesMut};
use d_engine_proto::LeaseId;

use crate::types::{Error, KeyRange, KeyValue};

const LEASE_DIGITS: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Queue {
    prefix: Bytes,
}

impl Queue {
    pub(crate) fn of(name: &Bytes) -> Self {
        let mut prefix = BytesMut::with_capacity(name.len() + 1);
        prefix.extend_from_slice(name);
        prefix.extend_from_slice(b"/");
        Self { prefix: prefix.freeze() }
    }

    pub(super) fn name(&self) -> &[u8] {
        &self.prefix[..self.prefix.len() - 1]
    }

    /// Rejects an empty name. It is usually a variable that was not set, and would exclude none of the real holders.
    pub(super) fn check_name(&self, operation: &'static str) -> Result<(), Error> {
        if self.name().is_empty() {
            return Err(Error::invalid(operation, "the name of the lock, semaphore or election is empty"));
        }
        Ok(())
    }

    pub(crate) fn range(&self) -> KeyRange {
        KeyRange::prefix(&self.prefix)
    }

    pub(super) fn key(&self, lease: LeaseId) -> Bytes {
        let mut key = BytesMut::with_capacity(self.prefix.len() + LEASE_DIGITS);
        key.extend_from_slice(&self.prefix);
        key.extend_from_slice(format!("{:0width$x}", lease.get(), width = LEASE_DIGITS).as_bytes());
        key.freeze()
    }

    /// Whether the key belongs to a claimant. There may be other keys below the name, such as those of a longer name.
    pub(super) fn is_entry(&self, kv: &KeyValue) -> bool {
        let lease = kv.key.strip_prefix(&self.prefix[..]).unwrap_or_default();
        let is_padded =
            lease.len() == LEASE_DIGITS && lease.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        is_padded || kv.lease.is_some_and(|attached| lease == format!("{:x}", attached.get()).as_bytes())
    }

    pub(crate) fn first<'a>(&self, kvs: impl IntoIterator<Item = &'a KeyValue>) -> Option<&'a KeyValue> {
        kvs.into_iter().filter(|kv| self.is_entry(kv)).min_by_key(|kv| kv.create_revision)
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::Revision;

    use super::*;

    fn kv(key: &Bytes, create_revision: u64) -> KeyValue {
        KeyValue {
            key: key.clone(),
            value: Bytes::new(),
            create_revision: Revision(create_revision),
            mod_revision: Revision(create_revision + 50),
            version: 1,
            lease: None,
        }
    }

    #[test]
    fn the_first_is_who_came_first_and_not_who_sorts_first_or_lies_below_by_chance() {
        let queue = Queue::of(&Bytes::from_static(b"locks/a"));
        let (early, timed_out) = (queue.key(LeaseId(u64::MAX)), queue.key(LeaseId(3)));
        assert_eq!(timed_out, "locks/a/0000000000000003");
        let longer_name = Queue::of(&Bytes::from_static(b"locks/a/b")).key(LeaseId(9));
        let foreign =
            [longer_name, Bytes::from_static(b"locks/a/owner"), Bytes::from_static(b"locks/a/000000000000000G")];
        let mut kvs: Vec<_> = foreign.iter().map(|key| kv(key, 1)).collect();
        assert_eq!(queue.first(&kvs), None);
        kvs.extend([kv(&timed_out, 9), kv(&early, 7)]);
        assert_eq!(queue.first(&kvs).map(|first| &first.key), Some(&early));
    }

    #[test]
    fn clients_of_etcd_wait_in_the_same_queue() {
        let queue = Queue::of(&Bytes::from_static(b"locks/a"));
        let key = Bytes::from_static(b"locks/a/b4");
        let of_etcd = KeyValue { lease: Some(LeaseId(0xb4)), ..kv(&key, 5) };
        let ours = kv(&queue.key(LeaseId(3)), 7);
        assert_eq!(queue.first([&ours, &of_etcd]), Some(&of_etcd));
        let foreign = [kv(&key, 5), KeyValue { lease: Some(LeaseId(9)), ..kv(&key, 5) }];
        assert_eq!(queue.first(foreign.iter().chain([&ours])), Some(&ours));
    }
}
