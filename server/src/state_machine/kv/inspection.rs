//! Hooks through which the simulation inspects the store, to compare it with a model.

use std::sync::OnceLock;

use bytes::Bytes;
use d_engine_proto::{LeaseId, SessionId, v1};

use super::apply::ApplyOutput;
use super::budget::key_value;
use super::store::Store;
use crate::state_machine::CommittedEntry;
use crate::storage::versions::Change;

/// Called whenever a store has applied an entry. The store is still locked.
pub static ON_APPLIED: OnceLock<fn(Applied)> = OnceLock::new();

/// An applied entry and its results.
#[derive(Debug)]
pub struct Applied {
    /// The entry.
    pub entry: CommittedEntry,
    /// An encoded `CommandReply` for each command.
    pub replies: Vec<Bytes>,
    /// The changes of keys, in order.
    pub changes: Vec<Change>,
    /// The state after the entry.
    pub store: Store,
}

impl Store {
    /// Validates the store and calls [`ON_APPLIED`]. Scans the whole store, so only a simulation can afford it for each
    /// entry.
    pub(super) fn inspect(&self, entry: &CommittedEntry, output: &ApplyOutput) {
        assert_eq!(self.validate(), Ok(()), "after entry {}", entry.position.index);
        if let Some(on_applied) = ON_APPLIED.get() {
            let (replies, changes) = (output.answers.clone(), output.changes.clone());
            on_applied(Applied { entry: entry.clone(), replies, changes, store: self.clone() });
        }
    }

    /// All keys, in order.
    #[must_use]
    pub fn key_values(&self) -> Vec<v1::KeyValue> {
        self.keys.iter().map(key_value).collect()
    }

    /// An encoded `StoredLease` for each lease.
    #[must_use]
    pub fn lease_records(&self) -> Vec<(LeaseId, Vec<u8>)> {
        self.leases.records().collect()
    }

    /// An encoded `StoredSession` for each session.
    #[must_use]
    pub fn session_records(&self) -> Vec<(SessionId, Vec<u8>)> {
        self.sessions.records().collect()
    }

    /// An encoded `StoredAccess` for the authentication mode, each user and each role, with its ID.
    #[must_use]
    pub fn access_records(&self) -> Vec<(u64, Vec<u8>)> {
        self.auth_store().records()
    }

    /// The history rules, and the summary of the changes that they keep.
    #[must_use]
    pub fn stored_journal(&self) -> Option<&v1::StoredJournal> {
        self.state.journal.as_deref()
    }
}
