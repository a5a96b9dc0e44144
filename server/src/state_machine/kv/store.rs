//! The current state of the store, and the reads that it answers.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::{LeaseId, LogIndex, Revision, v1};

use super::access::Access;
use super::budget::{AnswerBudget, EntryBudget};
use super::command::RangeQuery;
use super::error::KvError;
use super::interval::Interval;
use super::invariants::Violation;
use super::keys::{Keys, bytes_of};
use super::leases::{ATTACHED_BYTES, LeaseView, Leases};
use super::page::Page;
use super::sessions::Sessions;
use crate::state_machine::StoreTime;
use crate::storage::versions::{KeyVersion, RecordKey, StoreState};

/// The keys and everything else that entries change. A clone is cheap and independent: readers get one.
#[derive(Clone, Default)]
pub struct Store {
    /// Every version's revisions lie within the store's: created <= modified <= current revision.
    pub(super) keys: Keys,
    /// A key is attached to a lease exactly if its version says so.
    pub(super) leases: Leases,
    pub(super) sessions: Sessions,
    /// Shared until it changes.
    pub(super) access: Arc<Access>,
    /// `compacted <= revision`; no lease and no session has a greater id than the last one given.
    pub(super) state: StoreState,
    /// The last entry of this run that asked for a comparison with other members. No part of the state.
    pub(super) checked: Option<LogIndex>,
    /// What is left for the plans of the entry being applied.
    pub(super) budget: EntryBudget,
    /// Bytes of the large answers that the entry being applied has given, apart from those to plans.
    pub(super) answered: u64,
    /// How many leases and sessions the entry being applied has ended because they were due; 0 between entries.
    pub(super) expired: usize,
}

/// Shows no key and no value.
impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (revision, keys) = (self.revision(), self.key_count());
        f.debug_struct("Store").field("revision", &revision).field("keys", &keys).finish_non_exhaustive()
    }
}

impl Store {
    /// Restores a store from what was written of it, apart from its keys.
    ///
    /// # Errors
    /// When a record cannot be decoded, or breaks a rule.
    pub(super) fn restore(state: StoreState, records: &[(RecordKey, Bytes)]) -> Result<Self, Violation> {
        let mut store = Self { state, ..Self::default() };
        for (key, record) in records {
            match key {
                RecordKey::Lease(lease) => store.leases.restore(*lease, record)?,
                RecordKey::Session(session) => store.sessions.restore(*session, record)?,
                RecordKey::Access(number) => Arc::make_mut(&mut store.access).restore(*number, record)?,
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

    /// What [`restore_key`](Self::restore_key) adds to the store's [size](Self::bytes).
    pub(super) fn bytes_of_key(version: &KeyVersion) -> u64 {
        let attached = if version.lease == LeaseId(0) { 0 } else { ATTACHED_BYTES + version.key().len() };
        (bytes_of(version) + attached) as u64
    }

    /// Revision of the last change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.state.revision
    }

    /// The oldest revision that can be read.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.state.compacted
    }

    /// Number of keys that exist.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// The total length of the keys, without their values.
    pub(crate) fn key_bytes(&self) -> u64 {
        self.keys.key_bytes() as u64
    }

    /// The store's size, which is about the memory that it takes: its keys with their values, its leases, its sessions
    /// and its users. Costs nothing.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        (self.keys.bytes() + self.leases.bytes() + self.sessions.bytes() + self.access.bytes()) as u64
    }

    /// Number of leases, those that puts made included.
    #[must_use]
    pub fn lease_count(&self) -> u64 {
        self.leases.len() as u64
    }

    /// Number of sessions.
    #[must_use]
    pub fn session_count(&self) -> u64 {
        self.sessions.len() as u64
    }

    /// How far entries are applied.
    #[must_use]
    pub fn state(&self) -> &StoreState {
        &self.state
    }

    /// The last entry since the start after which members compare their states.
    #[must_use]
    pub fn checked(&self) -> Option<LogIndex> {
        self.checked
    }

    /// When the next lease or session is due. It ends with the first entry at this store time or later; a lease that
    /// the leader keeps ends, or turns out to have been renewed, with the leader's next review.
    #[must_use]
    pub fn due(&self) -> Option<StoreTime> {
        self.ends_next().into_iter().chain(self.leases.next_review()).min()
    }

    /// As [`due`](Self::due), apart from leases that the leader keeps.
    pub(crate) fn ends_next(&self) -> Option<StoreTime> {
        self.next_due().map(|(deadline, _)| deadline)
    }

    /// The next lease or session to end, apart from leases that the leader keeps, with its deadline. Of those that are
    /// due at once, leases come before sessions and smaller ids before greater ones.
    pub(super) fn next_due(&self) -> Option<(StoreTime, RecordKey)> {
        let lease = self.leases.next_due().map(|(deadline, id)| (deadline, RecordKey::Lease(id)));
        let session = self.sessions.next_due().map(|(deadline, id)| (deadline, RecordKey::Session(id)));
        lease.into_iter().chain(session).min()
    }

    /// The leases that the leader keeps, in the order of their deadlines.
    pub(crate) fn to_review(&self) -> impl Iterator<Item = LeaseView<'_>> {
        self.leases.to_review()
    }

    /// A lease, whether granted or made by a put.
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<LeaseView<'_>> {
        self.leases.view(id)
    }

    /// Whether a put made this lease for its key, so that it ends with the next write of the key.
    pub(crate) fn is_lease_of_one_key(&self, id: LeaseId) -> bool {
        self.leases.own_ttl_ms(id).is_some()
    }

    /// The greatest id that a lease ever had. Whoever leaves the choice of the id to the store gets the next one.
    #[must_use]
    pub fn last_lease(&self) -> LeaseId {
        self.state.last_lease
    }

    /// The leases that were granted and have a greater id than `after`, in the order of ids. Those made by puts are
    /// left out.
    pub fn leases(&self, after: LeaseId) -> impl Iterator<Item = LeaseView<'_>> {
        self.leases.granted_after(after)
    }

    /// The current version of a key.
    #[must_use]
    pub(crate) fn version(&self, key: &[u8]) -> Option<&KeyVersion> {
        self.keys.get(key)
    }

    /// Whether a key exists and has a lease of its own, which a put made for its time to live.
    pub(crate) fn has_time_to_live(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|held| self.leases.own_ttl_ms(held.lease).is_some())
    }

    /// The value of a key.
    #[must_use]
    pub(crate) fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.keys.get(key).map(KeyVersion::to_value)
    }

    /// The keys from `start` (inclusive) to `end` (exclusive; empty: to the last), with their values.
    pub(crate) fn pairs(&self, start: Bytes, end: Bytes) -> Vec<(Bytes, Bytes)> {
        let interval = Interval { start, end: (!end.is_empty()).then_some(end) };
        self.keys.interval(&interval).map(KeyVersion::to_bytes).collect()
    }

    /// As [`range`](Self::range), for callers that encode the answer themselves, without copying every key.
    pub(crate) fn page(&self, request: &v1::RangeRequest) -> Result<Page, KvError> {
        self.keys.page(&RangeQuery::new(request)?, &mut AnswerBudget::default())
    }
}
