//! Hashes of the key-value store, which members compare to detect corruption or divergence.
//!
//! [`Store::hash`] covers everything that members must agree on. Hashing may take long, so it runs on a clone while the
//! store keeps serving, and never as part of applying an entry.

use std::hash::Hasher;

use bytes::Bytes;
use prost::Message;
use siphasher::sip::SipHasher13;

use super::budget::key_value;
use super::error::ReadError;
use super::interval::KeyInterval;
use super::past::PastStore;
use super::store::Store;
use crate::storage::versions::{KeyVersion, StoreState, VersionNumbers};

/// The version of the algorithm of [`Store::hash`], which members publish with each hash as its `kind`. Hashes of
/// different versions cannot be compared, so every change to the algorithm needs a new number.
pub(crate) const STATE_HASH_KIND: u32 = 1;

impl Store {
    /// The hash of this state.
    #[must_use]
    pub fn hash(&self) -> u64 {
        let mut hasher = SipHasher13::new();
        // No `..`: a new field must be hashed, or left out on purpose. These are local, or last only for one entry.
        let Self {
            keys,
            leases,
            sessions,
            auth_store,
            state,
            last_check_index: _,
            etcd_txn_budget: _,
            large_response_bytes: _,
            expired_in_entry: _,
            has_erased: _,
        } = self;
        // The membership and the feature levels describe the cluster, and not what the store contains.
        let StoreState {
            position,
            store_time,
            revision,
            compacted,
            last_lease,
            last_session,
            epoch,
            journal,
            membership: _,
            uses_etcd_commands: _,
            uses_auth: _,
            uses_counters: _,
            uses_journal: _,
        } = state;
        if let Some(position) = position {
            hasher.write_u64(position.term.get());
            hasher.write_u64(position.index.get());
        }
        for number in [
            u64::try_from(store_time.as_nanos()).unwrap_or(u64::MAX),
            epoch.get(),
            revision.get(),
            compacted.get(),
            last_lease.get(),
            last_session.get(),
        ] {
            hasher.write_u64(number);
        }
        hasher.write_u64(keys.len() as u64);
        for key_version in keys.iter() {
            let VersionNumbers { create_revision, mod_revision, version, lease } = **key_version;
            write_bytes(&mut hasher, key_version.key());
            write_bytes(&mut hasher, key_version.value());
            hasher.write_u64(create_revision.get());
            hasher.write_u64(mod_revision.get());
            hasher.write_u64(version);
            hasher.write_u64(lease.get());
        }
        hasher.write_u64(leases.len() as u64);
        for (id, record) in leases.records() {
            hasher.write_u64(id.get());
            write_bytes(&mut hasher, &record);
        }
        hasher.write_u64(sessions.len() as u64);
        for (id, record) in sessions.records() {
            hasher.write_u64(id.get());
            write_bytes(&mut hasher, &record);
        }
        for (id, record) in auth_store.records() {
            hasher.write_u64(id);
            write_bytes(&mut hasher, &record);
        }
        if let Some(summary) = journal.as_ref().filter(|summary| !summary.rules.is_empty()) {
            write_bytes(&mut hasher, &summary.encode_to_vec());
        }
        hasher.finish()
    }

    /// The hash of all keys, with their values and revisions. It does not include the revision at which they are read.
    #[must_use]
    pub(crate) fn hash_keys(&self) -> u32 {
        self.keys.iter().fold(0, append_key_to_hash)
    }
}

impl PastStore {
    pub(crate) fn hash_keys(&self) -> Result<u32, ReadError> {
        // The closure captures any error of the scan, so that `Compacted` replaces it if a compaction ran meanwhile.
        self.fail_if_compacted_meanwhile((|| {
            let mut cursor = self.scan(&KeyInterval { start: Bytes::new(), end: None })?;
            let mut hash = 0;
            while let Some(version) = self.next_scanned_version(&mut cursor)? {
                hash = append_key_to_hash(hash, &version);
            }
            Ok(hash)
        })())
    }
}

fn append_key_to_hash(hash: u32, version: &KeyVersion) -> u32 {
    crc32c::crc32c_append(hash, &key_value(version).encode_length_delimited_to_vec())
}

fn write_bytes(hasher: &mut SipHasher13, bytes: &[u8]) {
    hasher.write_u64(bytes.len() as u64);
    hasher.write(bytes);
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{LeaseId, Revision, SessionId, v1};

    use super::*;
    use crate::state_machine::StoreTime;
    use crate::storage::versions::VersionNumbers;

    const NUMBERS: VersionNumbers =
        VersionNumbers { create_revision: Revision(1), mod_revision: Revision(2), version: 2, lease: LeaseId(0) };

    fn version(key: &[u8], value: &[u8]) -> KeyVersion {
        KeyVersion::new(key, value, NUMBERS)
    }

    fn store() -> Store {
        let mut store = Store::default();
        store.restore_key(version(b"a", b"1"));
        store.restore_key(version(b"b", b"2"));
        // The last arguments: the lease is not implicit (created by a put with a TTL), and the session has no user.
        store.leases.open(LeaseId(7), 1000, StoreTime::default(), false);
        store.sessions.open(SessionId(3), 1000, StoreTime::default(), 0).unwrap();
        store
    }

    #[test]
    fn every_difference_changes_the_hash() {
        let hash = store().hash();
        assert_eq!(hash, store().hash(), "the same state, made anew");
        type Alteration = fn(&mut Store);
        let changes: [(&str, Alteration); 10] = [
            ("a value", |store| store.restore_key(version(b"b", b"3"))),
            ("where a key ends", |store| {
                store.keys.remove(b"a");
                store.restore_key(version(b"a1", b""));
            }),
            ("a key more", |store| store.restore_key(version(b"c", b""))),
            ("a version", |store| {
                store.keys.insert(KeyVersion::new(b"a", b"1", VersionNumbers { version: 1, ..NUMBERS }));
            }),
            ("a key's lease", |store| {
                store.restore_key(KeyVersion::new(b"a", b"1", VersionNumbers { lease: LeaseId(7), ..NUMBERS }));
            }),
            ("a lease", |store| _ = store.leases.close(LeaseId(7))),
            ("a deadline", |store| {
                store.sessions.renew(SessionId(3), StoreTime::default().after_ms(1), 0).unwrap();
            }),
            ("a user", |store| {
                let user = v1::UserPassword { user: "app".to_owned(), ..Default::default() };
                let change = v1::AccessChange { change: Some(v1::access_change::Change::AddUser(user)) };
                std::sync::Arc::make_mut(&mut store.auth_store).apply_change(&change).unwrap();
            }),
            ("the revision", |store| store.state.revision = Revision(9)),
            ("the time", |store| store.state.store_time = std::time::Duration::from_nanos(1)),
        ];
        for (what, change) in changes {
            let mut other = store();
            change(&mut other);
            assert_ne!(other.hash(), hash, "{what}");
        }
    }
}
