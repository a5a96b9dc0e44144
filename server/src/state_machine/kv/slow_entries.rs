//! Finds out beforehand which entries take long to apply: those that compare or delete very many keys. They are applied
//! on a thread where they delay no heartbeat and no read, with the same result.

use d_engine_proto::LeaseId;
use d_engine_proto::fields::{Field, Fields};
use d_engine_proto::v1;
use prost::Message;

use super::cost::{DELETED_KEY_COST, may_cost_extra};
use super::store::Store;
use crate::state_machine::{CommittedEntry, EntryContent};

/// A store with no more keys is not worth an estimate.
const KEYS_MAX: u64 = 10_000;

/// An entry with a greater [extra cost](super::cost) takes milliseconds.
const COST_MAX: u64 = 200_000;

/// Memory that deleting a key takes before any is freed: its change, in a vector that may grow and be sorted, and its
/// hash for the Bloom filter of the history.
const KEY_DELETION_BYTES: u64 = 48;
/// A slow entry is applied to a copy of the store. The keys of a lease are scattered over its trees, so at worst all
/// their nodes are copied. This is for each attached key.
const ATTACHED_DELETION_BYTES: u64 = 128;
/// The same for each lease, with the removal of its record.
const LEASE_DELETION_BYTES: u64 = 256;

impl Store {
    /// The memory that one log entry needs to delete all keys, besides the store's own. Costs nothing.
    pub(crate) fn deletion_bytes(&self) -> u64 {
        let attached = self.leases.attached_count() as u64;
        KEY_DELETION_BYTES * self.key_count()
            + ATTACHED_DELETION_BYTES * attached
            + LEASE_DELETION_BYTES * self.lease_count().min(attached)
    }

    /// Estimates the share of [`deletion_bytes`](Self::deletion_bytes) that the next entry needs.
    pub(super) fn deletion_bytes_of(&self, entry: &CommittedEntry) -> u64 {
        let keys = self.key_count().max(1);
        self.deletion_bytes().div_ceil(keys) * keys.min(self.cost_of(entry) / DELETED_KEY_COST)
    }

    /// Whether the next entry takes long. Costs next to nothing for puts, and for a store of few keys.
    pub(super) fn takes_long(&self, entry: &CommittedEntry) -> bool {
        self.key_count() > KEYS_MAX && self.cost_of(entry) > COST_MAX
    }

    fn cost_of(&self, entry: &CommittedEntry) -> u64 {
        let EntryContent::Commands { store_time, commands } = &entry.content else { return 0 };
        let mut cost = DELETED_KEY_COST * self.leases.keys_due(*store_time);
        for command in commands {
            cost += match may_cost_extra(command) {
                true => self.extra_cost(command),
                false => DELETED_KEY_COST * self.keys_ended_by_review(command),
            };
        }
        cost
    }

    fn keys_ended_by_review(&self, command: &[u8]) -> u64 {
        /// The tag of `Command.lease_review`.
        const REVIEW: u8 = 15 << 3 | 2;
        if command.first() != Some(&REVIEW) {
            return 0;
        }
        let Some(Ok((_, Field::Bytes(review)))) = Fields::of(command).next() else { return 0 };
        let leases = v1::LeaseReview::decode(review).unwrap_or_default().leases;
        let over = leases.iter().filter(|reviewed| reviewed.renewed_deadline_ns == 0);
        over.filter_map(|reviewed| self.lease(LeaseId(reviewed.lease))).map(|lease| lease.key_count).sum()
    }
}
