//! Applies the writes of one command. All its changes get the same revision, and a rejected command changes nothing.

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::{LeaseId, Revision, v1};

use super::budget::ResponseBudget;
use super::command::{CompareAndSwap, LeaseAttachment, RangeQuery, Txn, Write};
use super::counter::Increment;
use super::error::KvError;
use super::interval::KeyInterval;
use super::leases::Leases;
use super::read::{self, KeySource, WriteResponse};
use super::store::Store;
use crate::limits::BATCH_COMMANDS_MAX;
use crate::state_machine::StoreTime;
use crate::storage::versions::{Change, KeyVersion, StoreState, VersionNumbers};

/// Changes the store at one revision. Keys and leases always change together: a lease lists a key exactly if the
/// key's current `KeyVersion` names that lease.
pub(super) struct RevisionWriter<'a> {
    pub(super) store: &'a mut Store,
    pub(super) revision: Revision,
    /// The changes of the whole log entry so far, including those of its earlier commands.
    pub(super) changes: &'a mut Vec<Change>,
}

impl RevisionWriter<'_> {
    /// Writes a key, and returns the lease that it is now attached to. An error leaves the store unchanged.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], attachment: LeaseAttachment) -> Result<LeaseId, KvError> {
        if let LeaseAttachment::Lease(lease) = attachment {
            self.store.leases.check_attachable(lease)?;
        }
        let Store { keys, leases, state, .. } = &mut *self.store;
        let change = keys.put(key, |existing| {
            let (create_revision, version) = match existing {
                Some(existing) => (existing.create_revision, existing.version + 1),
                None => (self.revision, 1),
            };
            let is_reattached = !matches!(attachment, LeaseAttachment::Unchanged);
            if let Some(existing) = existing.filter(|_| is_reattached) {
                detach(leases, existing);
            }
            let lease = match attachment {
                LeaseAttachment::None => LeaseId(0),
                LeaseAttachment::Lease(lease) => lease,
                LeaseAttachment::ImplicitLease { ttl_ms } => {
                    let is_implicit = true;
                    open_lease(leases, state, ttl_ms, is_implicit)
                }
                LeaseAttachment::Unchanged => existing.map_or(LeaseId(0), |existing| existing.lease),
            };
            if lease != LeaseId(0) && is_reattached {
                leases.attach(lease, Bytes::copy_from_slice(key));
            }
            let numbers = VersionNumbers { create_revision, mod_revision: self.revision, version, lease };
            KeyVersion::new(key, value, numbers)
        });
        let lease = change.written().lease;
        self.changes.push(change);
        Ok(lease)
    }

    /// Adds to a counter, and returns its new value. An error leaves the store unchanged.
    fn increment(&mut self, increment: &Increment) -> Result<i64, v1::CommandError> {
        let stored = self.store.keys.get(&increment.key).map(KeyVersion::value);
        let attachment =
            if stored.is_some() { LeaseAttachment::Unchanged } else { LeaseAttachment::new(0, increment.ttl_ms) };
        let value = increment.add_to(stored)?;
        self.put(&increment.key, value.to_string().as_bytes(), attachment)?;
        Ok(value)
    }

    fn delete(&mut self, key: &[u8]) -> bool {
        let Some(existing) = self.store.keys.remove(key) else { return false };
        detach(&mut self.store.leases, &existing);
        self.changes.push(Change::deletion(key, self.revision, Some(existing)));
        true
    }

    pub(super) fn delete_range(&mut self, interval: &KeyInterval) -> u64 {
        let count = self.store.keys.count(interval);
        let tombstone = self.prepare_deletions(count);
        let Store { keys, leases, .. } = &mut *self.store;
        keys.remove_interval(interval, |existing| {
            detach(leases, &existing);
            self.changes.push(Change::shared_deletion(&tombstone, existing));
        });
        count as u64
    }

    /// Reserves capacity for `count` [shared deletions](Change::shared_deletion), and returns their tombstone.
    fn prepare_deletions(&mut self, count: usize) -> KeyVersion {
        // Also reserve for the entry's other commands (at most `BATCH_COMMANDS_MAX`), so that one further put does not
        // double the capacity of a vector with millions of changes.
        self.changes.reserve(if count > BATCH_COMMANDS_MAX { count + BATCH_COMMANDS_MAX } else { count });
        KeyVersion::tombstone(&[], self.revision)
    }

    fn existing_key_value(&self, key: &[u8], budget: &mut ResponseBudget) -> Result<Option<v1::KeyValue>, KvError> {
        self.store.keys.get(key).map(|existing| budget.charge_and_convert(existing)).transpose()
    }

    pub(super) fn compare_and_swap(
        &mut self,
        swap: &CompareAndSwap,
        budget: &mut ResponseBudget,
    ) -> Result<v1::CompareAndSwapResponse, KvError> {
        let existing = self.store.keys.get(&swap.key);
        let succeeded = existing.map(KeyVersion::value) == swap.expected.as_deref();
        let current = if succeeded { None } else { self.existing_key_value(&swap.key, budget)? };
        if succeeded {
            self.put(&swap.key, &swap.value, swap.attachment)?;
        }
        Ok(v1::CompareAndSwapResponse { header: None, succeeded, current })
    }

    /// Executes a transaction. If it fails after a write, the store is rolled back to a copy-on-write clone.
    pub(super) fn txn(&mut self, txn: Txn, budget: &mut ResponseBudget) -> Result<v1::TxnResponse, v1::CommandError> {
        let first_txn_change = self.changes.len();
        let store_before = (txn.may_need_rollback() && guard!("txn-rollback")).then(|| self.store.clone());
        let result = read::execute_txn(self, txn, budget);
        if let (Err(_), Some(store)) = (&result, store_before) {
            *self.store = store;
            self.changes.truncate(first_txn_change);
        }
        self.keep_last_change_per_key(first_txn_change);
        result
    }

    /// Reduces the changes from index `since` on to the last change of each key, sorted by key. A key that was put and
    /// then deleted leaves a deletion: the transaction's response may show the new revision, so the store must advance
    /// to it, which takes at least one change.
    pub(super) fn keep_last_change_per_key(&mut self, since: usize) {
        // Work in place, since there may be millions of changes.
        let changes = &mut self.changes[since..];
        if changes.is_sorted_by(|a, b| a.key() < b.key()) {
            return;
        }
        changes.sort_by(|a, b| a.key().cmp(b.key()));
        let mut last_kept = 0;
        for next in 1..changes.len() {
            if changes[next].key() == changes[last_kept].key() {
                let later = changes[next].clone();
                changes[last_kept].end_as(&later);
            } else {
                last_kept += 1;
                changes.swap(last_kept, next);
            }
        }
        self.changes.truncate(since + last_kept + 1);
    }

    pub(super) fn grant_lease(&mut self, ttl_ms: u64, requested_id: Option<LeaseId>) -> Result<LeaseId, KvError> {
        let Store { leases, state, .. } = &mut *self.store;
        let is_implicit = false;
        let Some(lease) = requested_id else { return Ok(open_lease(leases, state, ttl_ms, is_implicit)) };
        if leases.contains(lease) {
            return Err(KvError::LeaseExists { lease });
        }
        state.last_lease = state.last_lease.max(lease);
        leases.open(lease, ttl_ms, StoreTime(state.store_time), is_implicit);
        Ok(lease)
    }

    pub(super) fn end_lease_and_delete_keys(&mut self, lease: LeaseId) -> Result<u64, KvError> {
        let count = self.store.leases.close(lease).ok_or(KvError::LeaseNotFound { lease })?;
        let tombstone = self.prepare_deletions(usize::try_from(count).unwrap_or(0));
        while let Some(key) = self.store.leases.pop_key_of_closed_lease(lease) {
            self.changes
                .extend(self.store.keys.remove(&key).map(|existing| Change::shared_deletion(&tombstone, existing)));
        }
        Ok(count)
    }
}

fn open_lease(leases: &mut Leases, state: &mut StoreState, ttl_ms: u64, is_implicit: bool) -> LeaseId {
    state.last_lease = LeaseId(state.last_lease.get() + 1);
    leases.open(state.last_lease, ttl_ms, StoreTime(state.store_time), is_implicit);
    state.last_lease
}

fn detach(leases: &mut Leases, existing: &KeyVersion) {
    if existing.lease != LeaseId(0) {
        leases.detach(existing.lease, Bytes::copy_from_slice(existing.key()));
    }
}

impl KeySource for RevisionWriter<'_> {
    /// A [`KvError`] or a [`CounterError`](super::counter::CounterError).
    type Error = v1::CommandError;

    fn get(&self, key: &[u8]) -> Result<Option<KeyVersion>, Self::Error> {
        Ok(KeySource::get(&&self.store.keys, key)?)
    }

    fn range(&self, query: &RangeQuery, budget: &mut ResponseBudget) -> Result<v1::RangeResponse, Self::Error> {
        Ok(KeySource::range(&&self.store.keys, query, budget)?)
    }

    fn write(&mut self, write: Write, budget: &mut ResponseBudget) -> Result<WriteResponse, Self::Error> {
        Ok(match write {
            Write::Put { key, value, attachment, return_previous } => {
                let previous = if return_previous { self.existing_key_value(&key, budget)? } else { None };
                let lease = self.put(&key, &value, attachment)?.get();
                WriteResponse::Put(v1::PutResponse { header: None, previous, lease })
            }
            Write::Delete { key, return_previous } => {
                let previous = if return_previous { self.existing_key_value(&key, budget)? } else { None };
                let deleted = self.delete(&key);
                WriteResponse::Delete(v1::DeleteResponse { header: None, deleted, previous })
            }
            Write::DeleteRange { interval, return_previous } => {
                let mut previous = Vec::new();
                if return_previous {
                    for existing in self.store.keys.scan_interval(&interval) {
                        previous.push(budget.charge_and_convert(existing)?);
                    }
                }
                let deleted = self.delete_range(&interval);
                WriteResponse::DeleteRange(v1::DeleteRangeResponse { header: None, deleted, previous })
            }
            Write::Increment(increment) => {
                // The engine fills in `remaining_ms`. Sessions cache this reply as part of the replicated state, so its
                // encoding must be the same in every release.
                let value = self.increment(&increment)?;
                WriteResponse::Increment(v1::IncrementResponse { header: None, value, remaining_ms: None })
            }
        })
    }
}
