//! Predicts which log entries are slow to apply to the key-value store: entries that compare or delete very many keys.
//! They are applied, with the same result, on a thread where they delay neither heartbeats nor reads.

use d_engine_proto::LeaseId;
use d_engine_proto::fields::{Field, Fields};
use d_engine_proto::v1;
use prost::Message;

use super::cost::{DELETED_KEY_COST, may_cost_extra};
use super::store::Store;
use crate::state_machine::{CommittedEntry, EntryContent};

/// While the store has at most this many keys, no entry is slow enough to be worth an estimate.
const SMALL_STORE_KEYS_MAX: u64 = 10_000;

/// An entry with a greater [extra cost](super::cost) takes milliseconds.
const FAST_ENTRY_COST_MAX: u64 = 200_000;

/// Temporary memory for deleting one key, before any is freed: its `Change`, in a vector that may grow and be sorted,
/// and its hash for the Bloom filter of the MVCC history on disk.
const KEY_DELETION_BYTES: u64 = 48;
/// Temporary memory for deleting one key that is attached to a lease. A slow entry is applied to a clone of the store,
/// and the keys of a lease are scattered over the store's trees, so at worst all tree nodes are copied.
const LEASED_KEY_DELETION_BYTES: u64 = 128;
/// As [`LEASED_KEY_DELETION_BYTES`], for each lease, including the removal of its record from the disk.
const LEASE_DELETION_BYTES: u64 = 256;

impl Store {
    /// The additional memory that one log entry needs to delete all keys. Takes constant time.
    pub(crate) fn memory_to_delete_all_keys(&self) -> u64 {
        let leased_keys = self.leases.attached_count() as u64;
        // A lease counts only if it has a key, so the number of leased keys caps the number of leases.
        KEY_DELETION_BYTES * self.key_count()
            + LEASED_KEY_DELETION_BYTES * leased_keys
            + LEASE_DELETION_BYTES * self.lease_count().min(leased_keys)
    }

    /// Estimates the share of [`memory_to_delete_all_keys`](Self::memory_to_delete_all_keys) that the next entry needs.
    pub(super) fn memory_for_deletions_in(&self, entry: &CommittedEntry) -> u64 {
        let keys = self.key_count().max(1);
        // The average memory per key, times the number of deletions that the entry's whole cost would amount to.
        self.memory_to_delete_all_keys().div_ceil(keys) * keys.min(self.cost_of(entry) / DELETED_KEY_COST)
    }

    /// Whether the next entry is slow to apply. Very cheap for puts, and for a store with few keys.
    pub(super) fn is_slow_to_apply(&self, entry: &CommittedEntry) -> bool {
        self.key_count() > SMALL_STORE_KEYS_MAX && self.cost_of(entry) > FAST_ENTRY_COST_MAX
    }

    /// The extra cost of an entry: that of its commands, plus the deletions for the leases that expire at its store
    /// time.
    fn cost_of(&self, entry: &CommittedEntry) -> u64 {
        let EntryContent::Commands { store_time, commands } = &entry.content else { return 0 };
        let mut cost = DELETED_KEY_COST * self.leases.count_keys_expiring_by(*store_time);
        for command in commands {
            // `may_cost_extra` does not cover lease reviews, which delete keys too.
            cost += match may_cost_extra(command) {
                true => self.extra_cost(command),
                false => DELETED_KEY_COST * self.keys_deleted_by_lease_review(command),
            };
        }
        cost
    }

    /// The number of keys that an encoded lease review deletes; 0 for any other command.
    fn keys_deleted_by_lease_review(&self, command: &[u8]) -> u64 {
        /// The protobuf tag of `Command.lease_review`: field 15, length-delimited.
        const LEASE_REVIEW_TAG: u8 = 15 << 3 | 2;
        if command.first() != Some(&LEASE_REVIEW_TAG) {
            return 0;
        }
        let Some(Ok((_, Field::Bytes(review)))) = Fields::of(command).next() else { return 0 };
        let decisions = v1::LeaseReview::decode(review).unwrap_or_default().leases;
        // A new deadline of 0 means that the review expires the lease.
        let expired = decisions.iter().filter(|reviewed| reviewed.renewed_deadline_ns == 0);
        expired.filter_map(|reviewed| self.lease(LeaseId(reviewed.lease))).map(|lease| lease.key_count).sum()
    }
}
