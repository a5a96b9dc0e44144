//! Reads the keys of a backup without a node.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::Revision;

use super::{Archive, BackupError};
use crate::state_machine::kv::KvStateMachine;

/// The keys that a backup has in one range.
#[derive(Debug)]
#[non_exhaustive]
pub struct Contents {
    /// The last revision of the backup.
    pub revision: Revision,
    /// In byte order.
    pub keys: Vec<SavedKey>,
}

/// A key in a backup.
#[derive(Debug)]
#[non_exhaustive]
pub struct SavedKey {
    /// The key.
    pub key: Bytes,
    /// Its value at the backup's revision.
    pub value: Bytes,
    /// Whether it has a lease or a TTL.
    pub expires: bool,
    /// The full TTL of a key that was written with one.
    pub ttl: Option<Duration>,
}

impl Contents {
    /// Verifies the archive, unpacks it into the empty directory `scratch`, and returns the keys from `start`
    /// (inclusive) to `end` (exclusive; empty: unbounded). Blocks, and meanwhile holds all current keys in memory.
    ///
    /// # Errors
    /// [`BackupError`] if the archive is corrupt or that of a custom state machine, or if `scratch` cannot hold it.
    pub fn read(archive: Archive, scratch: &Path, start: Bytes, end: Bytes) -> Result<Self, BackupError> {
        archive.unpack(scratch)?;
        let store = KvStateMachine::open(scratch)?.current();
        let saved = |(key, value): (Bytes, Bytes)| {
            let lease = store.current_version(&key).and_then(|version| store.lease(version.lease));
            let ttl = lease.as_ref().filter(|lease| store.is_implicit_lease(lease.id)).map(|lease| lease.ttl);
            SavedKey { key, value, expires: lease.is_some(), ttl }
        };
        let keys = store.key_value_pairs(start, end).into_iter().map(saved).collect();
        Ok(Self { revision: store.revision(), keys })
    }
}
