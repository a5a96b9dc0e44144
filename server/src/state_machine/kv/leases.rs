//! Leases, their deadlines, and the keys attached to them. [`RevisionWriter`](super::revision_writer::RevisionWriter)
//! deletes the keys of a lease that ends.
//!
//! A lease expires when the store time of an entry reaches its deadline. After its first renewal, the leader renews a
//! lease in memory, without log entries. The API and the disk format call such a lease `kept`. Its replicated deadline
//! is only the earliest possible expiry, and reaching it expires nothing by itself. Instead the leader proposes a
//! *review*: a command that, for each such lease, either sets a later deadline or expires the lease.
//!
//! A lease's record on disk omits the attached keys, because each key's own version names its lease.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::{LeaseId, v1};
use imbl::{OrdMap, OrdSet};
use prost::Message;

use super::error::KvError;
use super::invariants::InvariantViolation;
use crate::limits::EXPIRIES_PER_ENTRY_MAX;
use crate::state_machine::StoreTime;
use crate::storage::versions::{Record, RecordKey, RecordValue};

/// Memory use of a lease: 300 bytes, measured with 60 000 leases in a restarted node, and 40 for the renewals that the
/// leader tracks.
const LEASE_BYTES: usize = 340;
/// Memory overhead of an attached key, besides the copy of its bytes in [`Leases`]. Measured as for [`LEASE_BYTES`].
pub(super) const ATTACHED_BYTES: usize = 100;

/// All leases. Cloning is cheap, because clones share their trees, as for [`KeyTree`](super::keys::KeyTree).
#[derive(Clone, Default)]
pub(super) struct Leases {
    by_id: OrdMap<LeaseId, Lease>,
    /// Every attached key, with its lease. All leases share one set, because most have a single key, for which a
    /// separate set would waste memory.
    attached: OrdSet<(LeaseId, Bytes)>,
    attached_bytes: usize,
    /// The deadline of every lease that the leader does not renew in memory.
    deadlines: OrdSet<(StoreTime, LeaseId)>,
    /// The deadline of every lease that the leader renews in memory, which is when the lease needs a review.
    in_memory_deadlines: OrdSet<(StoreTime, LeaseId)>,
    /// The leases whose record the current entry has changed, possibly with duplicates. Empty between entries.
    dirty: Vec<LeaseId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) ttl_ms: u64,
    pub(super) deadline: StoreTime,
    /// Whether this is the implicit lease of a put with a TTL. It ends with the key's next put or deletion, and no
    /// other key is ever attached to it.
    pub(super) is_implicit: bool,
    /// Whether the leader renews the lease in memory. Never set for an implicit lease.
    pub(super) renewed_in_memory: bool,
    /// Derived from the keys, and not stored in the record.
    pub(super) key_count: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct LeaseView<'a> {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    /// When the lease expires; if the leader renews it in memory, the earliest possible expiry.
    pub(crate) deadline: StoreTime,
    /// Whether the leader renews the lease in its memory, and decides when it expires.
    pub(crate) kept: bool,
    pub(crate) key_count: u64,
    leases: &'a Leases,
}

impl fmt::Debug for LeaseView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, ttl, deadline, kept, key_count, .. } = self;
        let mut builder = f.debug_struct("LeaseView");
        builder.field("id", id).field("ttl", ttl).field("deadline", deadline).field("kept", kept);
        builder.field("key_count", key_count).finish_non_exhaustive()
    }
}

impl<'a> LeaseView<'a> {
    /// The attached keys, in byte order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.leases.keys_of(self.id)
    }
}

impl Leases {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Approximate memory use of all leases. Takes constant time.
    pub(super) fn bytes(&self) -> usize {
        self.by_id.len() * LEASE_BYTES + self.attached.len() * ATTACHED_BYTES + self.attached_bytes
    }

    pub(super) fn contains(&self, id: LeaseId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn view(&self, id: LeaseId) -> Option<LeaseView<'_>> {
        self.by_id.get(&id).map(|lease| self.view_of(id, lease))
    }

    /// The leases with an ID greater than `after`, sorted by ID. Skips implicit leases, which were never granted.
    pub(super) fn granted_after(&self, after: LeaseId) -> impl Iterator<Item = LeaseView<'_>> {
        let granted =
            self.by_id.range((Bound::Excluded(after), Bound::Unbounded)).filter(|(_, lease)| !lease.is_implicit);
        granted.map(|(id, lease)| self.view_of(*id, lease))
    }

    fn view_of(&self, id: LeaseId, lease: &Lease) -> LeaseView<'_> {
        let Lease { ttl_ms, deadline, renewed_in_memory: kept, key_count, .. } = *lease;
        LeaseView { id, ttl: Duration::from_millis(ttl_ms), deadline, kept, key_count, leases: self }
    }

    fn keys_of(&self, id: LeaseId) -> impl Iterator<Item = &Bytes> + use<'_> {
        let attached = self.attached.range((Bound::Included((id, Bytes::new())), Bound::Unbounded));
        attached.take_while(move |(lease, _)| *lease == id).map(|(_, key)| key)
    }

    pub(super) fn first_key_from(&self, id: LeaseId, start: &[u8]) -> Option<&Bytes> {
        let from = Bound::Included((id, Bytes::copy_from_slice(start)));
        self.attached.range((from, Bound::Unbounded)).next().filter(|(lease, _)| *lease == id).map(|(_, key)| key)
    }

    /// The next lease to expire, with its deadline. Skips leases that the leader renews in memory.
    pub(super) fn next_to_expire(&self) -> Option<(StoreTime, LeaseId)> {
        self.deadlines.get_min().copied()
    }

    /// The number of keys that the next entry deletes by expiring their leases, if its store time is `now`. One entry
    /// expires at most `EXPIRIES_PER_ENTRY_MAX` leases, and leaves the rest to later entries.
    pub(super) fn count_keys_expiring_by(&self, now: StoreTime) -> u64 {
        if self.next_to_expire().is_none_or(|(deadline, _)| deadline > now) {
            return 0;
        }
        let due = self.deadlines.iter().take(EXPIRIES_PER_ENTRY_MAX).take_while(|(deadline, _)| *deadline <= now);
        due.filter_map(|(_, id)| self.by_id.get(id)).map(|lease| lease.key_count).sum()
    }

    pub(super) fn next_in_memory_lease_deadline(&self) -> Option<StoreTime> {
        self.in_memory_deadlines.get_min().map(|(deadline, _)| *deadline)
    }

    /// The leases that the leader renews in memory, in the order of their deadlines.
    pub(super) fn leases_renewed_in_memory(&self) -> impl Iterator<Item = LeaseView<'_>> {
        self.in_memory_deadlines.iter().filter_map(|(_, id)| self.view(*id))
    }

    fn deadlines_of(&mut self, lease: &Lease) -> &mut OrdSet<(StoreTime, LeaseId)> {
        if lease.renewed_in_memory { &mut self.in_memory_deadlines } else { &mut self.deadlines }
    }

    /// Creates a lease with an unused ID.
    pub(super) fn open(&mut self, id: LeaseId, ttl_ms: u64, now: StoreTime, is_implicit: bool) {
        let deadline = now.after_ms(ttl_ms);
        self.by_id.insert(id, Lease { ttl_ms, deadline, is_implicit, renewed_in_memory: false, key_count: 0 });
        self.deadlines.insert((deadline, id));
        self.dirty.push(id);
    }

    /// Renews a lease for its full TTL, and returns the TTL; `None` if the lease does not exist. With `in_memory`, the
    /// leader renews the lease in memory from now on, unless the lease is implicit.
    pub(super) fn renew(&mut self, id: LeaseId, now: StoreTime, in_memory: bool) -> Option<u64> {
        let before = *self.by_id.get(&id)?;
        let renewed_in_memory = before.renewed_in_memory || (in_memory && !before.is_implicit);
        self.change(id, before, Lease { deadline: now.after_ms(before.ttl_ms), renewed_in_memory, ..before });
        Some(before.ttl_ms)
    }

    /// Whether a review applies to this lease: the leader renews the lease in memory, and its deadline is still
    /// `reviewed`, the deadline that the leader saw when it proposed the review.
    pub(super) fn is_renewed_in_memory_with_deadline(&self, id: LeaseId, reviewed: StoreTime) -> bool {
        self.by_id
            .get(&id)
            .is_some_and(|lease| lease.renewed_in_memory && guard!("review-deadline", lease.deadline == reviewed))
    }

    /// Sets a new deadline, at most one TTL after `now`.
    pub(super) fn extend(&mut self, id: LeaseId, deadline: StoreTime, now: StoreTime) {
        if let Some(before) = self.by_id.get(&id).copied() {
            let deadline = deadline.min(now.after_ms(before.ttl_ms));
            self.change(id, before, Lease { deadline, ..before });
        }
    }

    fn change(&mut self, id: LeaseId, before: Lease, after: Lease) {
        if after != before {
            self.deadlines_of(&before).remove(&(before.deadline, id));
            self.deadlines_of(&after).insert((after.deadline, id));
            self.by_id.insert(id, after);
            self.dirty.push(id);
        }
    }

    /// Ends a lease and returns the number of its keys, which the caller must [take](Self::pop_key_of_closed_lease);
    /// `None`: there is no such lease.
    pub(super) fn close(&mut self, id: LeaseId) -> Option<u64> {
        let lease = self.by_id.remove(&id)?;
        self.deadlines_of(&lease).remove(&(lease.deadline, id));
        self.dirty.push(id);
        Some(lease.key_count)
    }

    pub(super) fn pop_key_of_closed_lease(&mut self, id: LeaseId) -> Option<Bytes> {
        let key = self.keys_of(id).next()?.clone();
        self.remove_attached(id, key.clone());
        Some(key)
    }

    /// Checks that keys may be attached to the lease: it must exist, and must not be implicit.
    pub(super) fn check_attachable(&self, id: LeaseId) -> Result<(), KvError> {
        match self.by_id.get(&id) {
            Some(lease) if !lease.is_implicit => Ok(()),
            _ => Err(KvError::LeaseNotFound { lease: id }),
        }
    }

    /// The TTL of an implicit lease; `None` for any other lease.
    pub(super) fn implicit_lease_ttl_ms(&self, id: LeaseId) -> Option<u64> {
        self.by_id.get(&id).filter(|lease| lease.is_implicit).map(|lease| lease.ttl_ms)
    }

    /// Attaches a key that is attached to no lease.
    pub(super) fn attach(&mut self, id: LeaseId, key: Bytes) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.key_count += 1;
        }
        self.attached_bytes += key.len();
        self.attached.insert((id, key));
    }

    /// Detaches a key from its lease. An implicit lease ends with that.
    pub(super) fn detach(&mut self, id: LeaseId, key: Bytes) {
        self.remove_attached(id, key);
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.key_count -= 1;
            if lease.is_implicit {
                self.close(id);
            }
        }
    }

    fn remove_attached(&mut self, id: LeaseId, key: Bytes) {
        if let Some((_, key)) = self.attached.remove(&(id, key)) {
            self.attached_bytes -= key.len();
        }
    }

    /// Takes the records that the current entry has changed, sorted by ID. A record without a value removes an ended
    /// lease from the disk.
    pub(super) fn take_dirty_records(&mut self) -> impl Iterator<Item = Record> + use<'_> {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.sort_unstable();
        dirty.dedup();
        dirty.into_iter().map(|id| {
            let value = self.by_id.get(&id).map(|lease| Arc::new(*lease) as Arc<dyn RecordValue>);
            Record { key: RecordKey::Lease(id), value }
        })
    }

    /// The record of every lease, sorted by ID.
    pub(super) fn records(&self) -> impl Iterator<Item = (LeaseId, Vec<u8>)> + '_ {
        self.by_id.iter().map(|(id, lease)| (*id, lease.encode()))
    }

    /// Restores a lease from its record. Its keys are attached later.
    pub(super) fn restore(&mut self, id: LeaseId, record: &Bytes) -> Result<(), InvariantViolation> {
        let stored = v1::StoredLease::decode(record.clone())
            .map_err(|error| InvariantViolation::Record { key: RecordKey::Lease(id), message: error.to_string() })?;
        let v1::StoredLease { ttl_ms, deadline_ns, of_one_key: is_implicit, kept: renewed_in_memory } = stored;
        let deadline = StoreTime::from_nanos(deadline_ns);
        let lease = Lease { ttl_ms, deadline, is_implicit, renewed_in_memory, key_count: 0 };
        self.deadlines_of(&lease).insert((deadline, id));
        self.by_id.insert(id, lease);
        Ok(())
    }

    /// Checks the invariants that hold between entries; an error states the rule that should have held. `last_id` is
    /// the greatest ID assigned so far.
    pub(super) fn validate(&self, now: StoreTime, last_id: LeaseId) -> Result<(), InvariantViolation> {
        let mut key_count = 0;
        for (id, lease) in &self.by_id {
            let violation =
                |rule| Err(InvariantViolation::Record { key: RecordKey::Lease(*id), message: String::from(rule) });
            if *id == LeaseId(0) || *id > last_id {
                return violation("its id was given");
            }
            if lease.key_count != self.keys_of(*id).count() as u64 {
                return violation("it counts the keys attached to it");
            }
            if lease.is_implicit && lease.key_count != 1 {
                return violation("one made by a put has one key");
            }
            let deadlines = if lease.renewed_in_memory { &self.in_memory_deadlines } else { &self.deadlines };
            if lease.deadline > now.after_ms(lease.ttl_ms) || !deadlines.contains(&(lease.deadline, *id)) {
                return violation("it is due when its deadline says, within its time to live");
            }
            if lease.renewed_in_memory && lease.is_implicit {
                return violation("one made by a put is not left to the leader");
            }
            key_count += lease.key_count;
        }
        let deadline_count = self.deadlines.len() + self.in_memory_deadlines.len();
        let bytes_match = self.attached.iter().map(|(_, key)| key.len()).sum::<usize>() == self.attached_bytes;
        if deadline_count != self.by_id.len()
            || self.attached.len() as u64 != key_count
            || !bytes_match
            || !self.dirty.is_empty()
        {
            return Err(InvariantViolation::LeaseMissing);
        }
        Ok(())
    }

    pub(super) fn is_attached(&self, id: LeaseId, key: &[u8]) -> bool {
        self.attached.contains(&(id, Bytes::copy_from_slice(key)))
    }

    pub(super) fn attached_count(&self) -> usize {
        self.attached.len()
    }
}

impl RecordValue for Lease {
    fn encode(&self) -> Vec<u8> {
        let Self { ttl_ms, deadline, is_implicit, renewed_in_memory: kept, key_count: _ } = *self;
        v1::StoredLease { ttl_ms, deadline_ns: deadline.as_nanos(), of_one_key: is_implicit, kept }.encode_to_vec()
    }
}
