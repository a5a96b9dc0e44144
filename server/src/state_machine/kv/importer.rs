//! Builds a key-value store from an imported MVCC history, such as that in etcd's files. The history keeps its
//! revisions, versions and lease IDs. The import bypasses the Raft log.

use std::collections::BTreeMap;
use std::mem;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::v1::{self, access_change};
use d_engine_proto::{Epoch, LeaseId, Revision, SessionId};

use super::access::AccessError;
use super::store::Store;
use super::validation::RAISED_REVISION_MAX;
use crate::feature_level::FeatureLevel;
use crate::state_machine::StoreTime;
use crate::storage::versions::{Change, KeyVersion, Record, RecordKey, RecordValue, Submission, VersionStore};
use crate::storage::{LogPosition, StorageError};

/// Changes are submitted to the on-disk history once they hold this much memory and their revision is complete.
const SUBMISSION_BYTES: usize = 256 << 10;

/// A store under construction. The history is added first, then the leases and users.
pub(crate) struct StoreImporter {
    store: Store,
    versions: VersionStore,
    /// The changes that are not submitted yet, in revision order.
    changes: Vec<Change>,
    changes_bytes: usize,
    /// The on-disk records of the leases, users and roles, which `finish` writes.
    records: BTreeMap<RecordKey, Record>,
}

impl StoreImporter {
    /// The greatest revision that a store may begin with.
    pub(crate) const REVISION_MAX: Revision = Revision(RAISED_REVISION_MAX);

    /// Creates an empty store in a directory that does not exist yet.
    pub(crate) fn create(path: &Path) -> Result<Self, StorageError> {
        let versions = VersionStore::open(path)?;
        let mut store = Store::default();
        // Marks the commands of etcd's API as already in use. The first such command would otherwise wait for every
        // member to confirm that it supports them, which is unnecessary because this release creates all members.
        store.state.uses_etcd_commands = true;
        Ok(Self { store, versions, changes: Vec::new(), changes_bytes: 0, records: BTreeMap::new() })
    }

    /// Adds a put. Revisions must not decrease from one change to the next.
    pub(crate) fn put(&mut self, version: KeyVersion) -> Result<(), StorageError> {
        let before = self.store.keys.insert(version.clone());
        self.add(Change::put(version, before))
    }

    pub(crate) fn delete(&mut self, key: &[u8], revision: Revision) -> Result<(), StorageError> {
        let before = self.store.keys.remove(key);
        self.add(Change::deletion(key, revision, before))
    }

    fn add(&mut self, change: Change) -> Result<(), StorageError> {
        if change.revision() > self.store.revision() && self.changes_bytes >= SUBMISSION_BYTES {
            self.submit(Vec::new())?;
        }
        self.store.state.revision = change.revision();
        self.changes_bytes +=
            change.written().memory_bytes() + change.before.as_ref().map_or(0, KeyVersion::memory_bytes);
        self.changes.push(change);
        Ok(())
    }

    /// Sets the current revision, which no change may exceed, the oldest readable revision, and the restore epoch.
    pub(crate) fn set_revisions_and_epoch(
        &mut self,
        revision: Revision,
        compacted: Revision,
        epoch: Epoch,
    ) -> Result<(), StorageError> {
        self.submit(Vec::new())?;
        (self.store.state.revision, self.store.state.compacted) = (revision, compacted);
        self.store.state.epoch = epoch;
        Ok(())
    }

    /// Adds all leases, and attaches their keys. Each item has the ID, the TTL in milliseconds, and whether the lease
    /// is implicit. The store assigns new IDs after `last_lease_id`.
    pub(crate) fn add_leases(&mut self, granted: impl Iterator<Item = (LeaseId, u64, bool)>, last_lease_id: LeaseId) {
        let Store { keys, leases, state, .. } = &mut self.store;
        state.last_lease = last_lease_id;
        for (id, ttl_ms, is_implicit) in granted {
            leases.open(id, ttl_ms, StoreTime(state.store_time), is_implicit);
        }
        for version in keys.iter().filter(|version| version.lease != LeaseId(0)) {
            leases.attach(version.lease, Bytes::copy_from_slice(version.key()));
        }
        self.records.extend(leases.take_dirty_records().map(|record| (record.key, record)));
    }

    pub(crate) fn apply_auth_change(&mut self, change: access_change::Change) -> Result<(), AccessError> {
        self.store.state.uses_auth = true;
        let auth_store = Arc::make_mut(&mut self.store.auth_store);
        auth_store.apply_change(&v1::AccessChange { change: Some(change) })?;
        self.records.extend(auth_store.take_dirty_records().map(|record| (record.key, record)));
        Ok(())
    }

    /// Imports what only a d-engine backup has: the records of users and roles, the last session ID and the feature
    /// level.
    pub(crate) fn import_backup_metadata(
        &mut self,
        auth_records: &BTreeMap<u64, Vec<u8>>,
        last_session: SessionId,
        feature_level: u32,
    ) -> Result<(), StorageError> {
        let state = &mut self.store.state;
        state.last_session = last_session;
        FeatureLevel::ALL
            .iter()
            .filter(|level| level.number() <= feature_level)
            .for_each(|level| state.raise_feature_level(*level));
        for (record_id, record) in auth_records {
            let (key, record) = (RecordKey::Access(*record_id), Bytes::copy_from_slice(record));
            let restored = Arc::make_mut(&mut self.store.auth_store).restore(*record_id, &record);
            restored.map_err(|violation| self.versions.contradiction(violation.to_string()))?;
            self.records.insert(key, Record { key, value: Some(Arc::new(Verbatim(record))) });
        }
        Ok(())
    }

    pub(crate) fn hash(&self) -> u64 {
        self.store.hash()
    }

    /// Validates the store and makes it durable, as the state of a cluster whose log begins after `position`.
    pub(crate) fn finish(mut self, position: LogPosition, membership: Bytes) -> Result<(), StorageError> {
        self.store.state.position = Some(position);
        self.store.state.membership = Some((position, membership));
        self.store.validate().map_err(|violation| self.versions.contradiction(violation.to_string()))?;
        let records = mem::take(&mut self.records).into_values().collect();
        self.submit(records)?;
        self.versions.flush()
    }

    fn submit(&mut self, records: Vec<Record>) -> Result<(), StorageError> {
        let mut changes = mem::take(&mut self.changes);
        self.changes_bytes = 0;
        // The history has one change for each key and revision, in the order of keys.
        changes.sort_by(|a, b| (a.revision(), a.key()).cmp(&(b.revision(), b.key())));
        changes.dedup_by(|later, earlier| {
            let is_same = (later.revision(), later.key()) == (earlier.revision(), earlier.key());
            if is_same {
                // The merged change keeps the earlier change's previous version, and takes the later one's result.
                earlier.end_as(later);
            }
            is_same
        });
        self.versions.submit(Submission {
            changes: Arc::new(changes),
            records,
            kept: Vec::new(),
            state: self.store.state.clone(),
        })
    }
}

struct Verbatim(Bytes);

impl RecordValue for Verbatim {
    fn encode(&self) -> Vec<u8> {
        self.0.to_vec()
    }
}
