//! The current state of the key-value store, and its read methods.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::{LeaseId, LogIndex, Revision, v1};

use super::access::AuthStore;
use super::budget::{EtcdTxnBudget, ResponseBudget};
use super::command::RangeQuery;
use super::error::KvError;
use super::interval::KeyInterval;
use super::invariants::InvariantViolation;
use super::keys::{KeyTree, memory_bytes_of};
use super::leases::{ATTACHED_BYTES, LeaseView, Leases};
use super::page::RangePage;
use super::sessions::Sessions;
use crate::state_machine::StoreTime;
use crate::storage::versions::{KeyVersion, RecordKey, StoreState};

/// The keys, leases, sessions, users, and revision and ID counters that log entries change. A clone is a cheap,
/// independent snapshot for readers.
#[derive(Clone, Default)]
pub struct Store {
    /// Invariant for every key: creation revision <= modification revision <= the store's revision.
    pub(super) keys: KeyTree,
    /// A key is attached to a lease exactly if its version says so.
    pub(super) leases: Leases,
    pub(super) sessions: Sessions,
    pub(super) auth_store: Arc<AuthStore>,
    /// The applied position and the counters. Invariants: `compacted <= revision`, and no lease or session has an ID
    /// above the last one assigned.
    pub(super) state: StoreState,
    /// The last entry, since the node started, that requested a consistency check. Not part of the replicated state.
    pub(super) last_check_index: Option<LogIndex>,
    pub(super) etcd_txn_budget: EtcdTxnBudget,
    /// Bytes of the current entry's responses that count toward `ENTRY_ANSWERS_BYTES_MAX`, which limits the memory for
    /// one entry's responses. Small responses and those to etcd transactions do not count.
    pub(super) large_response_bytes: u64,
    /// The number of leases and sessions that the current entry has expired; 0 between entries. Once it reaches a
    /// limit, the remaining ones that are due wait for a later entry.
    pub(super) expired_in_entry: usize,
    /// Whether the current entry has erased history; `false` between entries.
    pub(super) has_erased: bool,
}

/// Shows no key and no value.
impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (revision, keys) = (self.revision(), self.key_count());
        f.debug_struct("Store").field("revision", &revision).field("keys", &keys).finish_non_exhaustive()
    }
}

impl Store {
    /// Restores a store from its persisted counters and its encoded records. The keys are added afterwards.
    pub(super) fn restore(state: StoreState, records: &[(RecordKey, Bytes)]) -> Result<Self, InvariantViolation> {
        let mut store = Self { state, ..Self::default() };
        for (key, record) in records {
            match key {
                RecordKey::Lease(lease) => store.leases.restore(*lease, record)?,
                RecordKey::Session(session) => store.sessions.restore(*session, record)?,
                RecordKey::Access(id) => Arc::make_mut(&mut store.auth_store).restore(*id, record)?,
            }
        }
        Ok(store)
    }

    /// Adds the current version of a key, in any order, to a store that is being restored.
    pub(super) fn restore_key(&mut self, version: KeyVersion) {
        if version.lease != LeaseId(0) {
            self.leases.attach(version.lease, Bytes::copy_from_slice(version.key()));
        }
        self.keys.insert(version);
    }

    /// The bytes that [`restore_key`](Self::restore_key) adds to the store's [size](Self::bytes).
    pub(super) fn bytes_of_key(version: &KeyVersion) -> u64 {
        let lease_bytes = if version.lease == LeaseId(0) { 0 } else { ATTACHED_BYTES + version.key().len() };
        (memory_bytes_of(version) + lease_bytes) as u64
    }

    /// Revision of the last change.
    #[must_use]
    pub(crate) fn revision(&self) -> Revision {
        self.state.revision
    }

    /// The oldest revision that can be read.
    #[must_use]
    pub(crate) fn compacted(&self) -> Revision {
        self.state.compacted
    }

    #[must_use]
    pub(crate) fn key_count(&self) -> u64 {
        self.keys.len() as u64
    }

    pub(crate) fn key_bytes(&self) -> u64 {
        self.keys.key_bytes() as u64
    }

    /// The size of the store, which approximates its memory use: keys with their values, leases, sessions and users.
    /// Takes constant time.
    #[must_use]
    pub(crate) fn bytes(&self) -> u64 {
        (self.keys.bytes() + self.leases.bytes() + self.sessions.bytes() + self.auth_store.bytes()) as u64
    }

    /// Number of leases, including the implicit leases of keys with a TTL.
    #[must_use]
    pub(crate) fn lease_count(&self) -> u64 {
        self.leases.len() as u64
    }

    #[must_use]
    pub(crate) fn session_count(&self) -> u64 {
        self.sessions.len() as u64
    }

    /// The applied position, the revisions and the other counters of the store.
    #[must_use]
    pub fn state(&self) -> &StoreState {
        &self.state
    }

    #[must_use]
    pub(crate) fn checked(&self) -> Option<LogIndex> {
        self.last_check_index
    }

    /// The next deadline of a lease or session. Only a log entry at or after this store time can expire it.
    #[must_use]
    pub(crate) fn due(&self) -> Option<StoreTime> {
        self.next_expiry().into_iter().chain(self.leases.next_in_memory_lease_deadline()).min()
    }

    /// As [`due`](Self::due), apart from leases that the leader renews in memory.
    pub(crate) fn next_expiry(&self) -> Option<StoreTime> {
        self.next_to_expire().map(|(deadline, _)| deadline)
    }

    /// The next lease or session to expire, with its deadline. Skips leases that the leader renews in memory. For equal
    /// deadlines, leases come before sessions, and smaller IDs before greater ones.
    pub(super) fn next_to_expire(&self) -> Option<(StoreTime, RecordKey)> {
        let lease = self.leases.next_to_expire().map(|(deadline, id)| (deadline, RecordKey::Lease(id)));
        let session = self.sessions.next_to_expire().map(|(deadline, id)| (deadline, RecordKey::Session(id)));
        lease.into_iter().chain(session).min()
    }

    pub(crate) fn leases_renewed_in_memory(&self) -> impl Iterator<Item = LeaseView<'_>> {
        self.leases.leases_renewed_in_memory()
    }

    #[must_use]
    pub(crate) fn lease(&self, id: LeaseId) -> Option<LeaseView<'_>> {
        self.leases.view(id)
    }

    /// Whether this is the implicit lease of a put with a TTL, which ends with the next write of its key.
    pub(crate) fn is_implicit_lease(&self, id: LeaseId) -> bool {
        self.leases.implicit_lease_ttl_ms(id).is_some()
    }

    /// The greatest lease ID ever used. A grant without an ID gets the next one.
    #[must_use]
    pub(crate) fn last_lease(&self) -> LeaseId {
        self.state.last_lease
    }

    /// The granted leases with an ID greater than `after`, sorted by ID. Skips the implicit leases of keys with a TTL.
    pub(crate) fn leases(&self, after: LeaseId) -> impl Iterator<Item = LeaseView<'_>> {
        self.leases.granted_after(after)
    }

    #[must_use]
    pub(crate) fn current_version(&self, key: &[u8]) -> Option<&KeyVersion> {
        self.keys.get(key)
    }

    /// Whether a key exists and was put with a TTL, so that it has an implicit lease.
    pub(crate) fn key_has_ttl(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|existing| self.leases.implicit_lease_ttl_ms(existing.lease).is_some())
    }

    #[must_use]
    pub(crate) fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.keys.get(key).map(KeyVersion::to_value)
    }

    /// The keys from `start` (inclusive) to `end` (exclusive; empty: unbounded), with their values.
    pub(crate) fn key_value_pairs(&self, start: Bytes, end: Bytes) -> Vec<(Bytes, Bytes)> {
        let interval = KeyInterval { start, end: (!end.is_empty()).then_some(end) };
        self.keys.scan_interval(&interval).map(KeyVersion::to_bytes).collect()
    }

    /// Reads one page of a range, as [`range`](Self::range) does, for callers that encode the response themselves,
    /// without copying every key.
    pub(crate) fn page(&self, request: &v1::RangeRequest) -> Result<RangePage, KvError> {
        self.keys.page(&RangeQuery::new(request)?, &mut ResponseBudget::default())
    }
}
