//! d-engine's additions to a snapshot in etcd's format (a bbolt file), which make it a complete backup: one record in a
//! separate bucket, and two fields of each lease (its exact TTL, and whether a put with a TTL created it). etcd ignores
//! them.
//!
//! etcd also never removes them:
//! ```text
//! d-engine saves ──► etcd is restored, and a user is deleted ──► etcd saves ──► d-engine is restored
//! ```
//! The second snapshot still has the record, with that user. So the record is used only if no etcd has run on the file,
//! and the data that etcd reads is unchanged.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{Context, SHA256};
use d_engine_proto::{Revision, v1};
use prost::Message;

use super::MigrationError;
use super::bolt::BoltDb;
use crate::feature_level::FeatureLevel;

pub(super) const BUCKET: &str = "d-engine";
pub(super) const KEY: &str = "backup";
/// The record's format version. Raise it for any change that an older release must not ignore.
pub(super) const FORMAT: u32 = 1;
/// The largest valid restore epoch, lease ID or session ID. It is far above any real value, and far enough from an
/// overflow for the restored cluster to keep counting.
const COUNTER_MAX: u64 = 3 << 62;

/// The record in d-engine's bucket. Client sessions are left out, because every restore ends them.
#[derive(Message)]
#[prost(skip_debug)]
pub(super) struct BackupExtension {
    #[prost(uint32, tag = "1")]
    pub(super) format: u32,
    /// The backup's manifest, without its list of files.
    #[prost(message, required, tag = "2")]
    pub(super) manifest: v1::ArchiveManifest,
    // The `Fingerprint` of the data that etcd reads, as d-engine wrote it.
    #[prost(bytes = "vec", tag = "3")]
    pub(super) fingerprint: Vec<u8>,
    // The last lease ID and the last session ID that the cluster had assigned.
    #[prost(uint64, tag = "4")]
    pub(super) last_lease: u64,
    #[prost(uint64, tag = "5")]
    pub(super) last_session: u64,
    #[prost(uint32, tag = "6")]
    pub(super) feature_level: u32,
    /// The store's records of users and roles, by the numeric ID of the user or role.
    #[prost(btree_map = "uint64, bytes", tag = "7")]
    pub(super) access: BTreeMap<u64, Vec<u8>>,
}

/// Omits the password hashes.
impl std::fmt::Debug for BackupExtension {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Extension").field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

impl BackupExtension {
    /// Reads the record. Returns `None` if the file has no record, or if an etcd has run on the file, which shows in
    /// the cluster version that etcd writes.
    pub(super) fn read(bolt: &BoltDb) -> Result<Option<Self>, MigrationError> {
        let (Some(record), None) = (bolt.get(BUCKET, KEY)?, bolt.get("cluster", "clusterVersion")?) else {
            return Ok(None);
        };
        let extension = Self::decode(record).map_err(|_| bolt.corruption_error("d-engine's record is invalid"))?;
        if extension.format > FORMAT || extension.feature_level > FeatureLevel::LATEST.number() {
            return Err(MigrationError::Unsupported {
                path: bolt.path().to_owned(),
                what: format!("d-engine {} wrote it in a newer format", extension.manifest.version.escape_debug()),
                remedy: "use that version, or a newer one",
            });
        }
        if extension.manifest.epoch.max(extension.last_lease).max(extension.last_session) > COUNTER_MAX {
            return Err(bolt.corruption_error("d-engine's record has an invalid epoch or ID"));
        }
        Ok(Some(extension))
    }

    /// Whether the file, whose history has this length and last revision, still matches the fingerprint.
    pub(super) fn matches_fingerprint(
        &self,
        bolt: &BoltDb,
        change_count: u64,
        last_revision: Revision,
    ) -> Result<bool, MigrationError> {
        let mut fingerprint = Fingerprint::new(change_count, last_revision);
        for bucket in ["lease", "auth", "authRoles", "authUsers"] {
            bolt.for_each(bucket, |key, value, _| {
                fingerprint.add(&key, &value);
                Ok(())
            })?;
        }
        Ok(fingerprint.finish() == self.fingerprint)
    }
}

/// A hash of the history's length and last revision, and of the leases, users and roles. It changes with every write by
/// etcd, but not with a restore by `etcdutl`.
pub(super) struct Fingerprint(Context);

impl Fingerprint {
    pub(super) fn new(change_count: u64, last_revision: Revision) -> Self {
        let mut fingerprint = Self(Context::new(&SHA256));
        fingerprint.add(&change_count.to_be_bytes(), &last_revision.get().to_be_bytes());
        fingerprint
    }

    /// Hashes one key and value of a bucket. The calls must be in the order in which
    /// [`BackupExtension::matches_fingerprint`] reads the buckets.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        for part in [key, value] {
            self.0.update(&(part.len() as u64).to_be_bytes());
            self.0.update(part);
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.0.finish().as_ref().to_vec()
    }
}
