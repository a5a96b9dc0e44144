//! Reads and validates etcd's database. A snapshot is that database, followed by its SHA-256.
//!
//! | bucket | key | value |
//! | --- | --- | --- |
//! | `key` | revision, `_`, sub-revision (position within the revision), and `t` for a deletion | `mvccpb.KeyValue` |
//! | `lease` | ID | `leasepb.Lease` |
//! | `meta` | `consistent_index`, `scheduledCompactRev`, `finishedCompactRev`, `storageVersion` | |
//! | `cluster` | `clusterVersion` | |
//! | `alarm` | `etcdserverpb.AlarmMember` | |
//!
//! Numbers outside of messages are big-endian, with eight bytes.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use bytes::{Buf, Bytes};
use d_engine_proto::{Revision, etcd, limits, v1};
use prost::Message;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::auth::EtcdAuth;
use super::bolt::BoltDb;
use super::extension::BackupExtension;
use super::{MigrationError, Pass, Progress, wal};
use crate::backup::io_error;
use crate::storage::layout::{STATE_DIRECTORY, effective_data_directory, etcd_marker};

/// The newest etcd whose format is known, as major and minor version.
const VERSION_MAX: (u32, u32) = (3, 7);
/// A database's size is a multiple of this many bytes. etcd recognizes an appended checksum by the remainder.
const SECTOR_BYTES: u64 = 512;
const CHECKSUM_BYTES: u64 = SHA256_OUTPUT_LEN as u64;

/// The directory that contains `snap/db`, if `path` is an etcd data directory or its `member` directory. `None` if a
/// d-engine node also has data there, because that data is newer.
#[must_use]
pub fn etcd_member_directory(path: &Path) -> Option<PathBuf> {
    etcd_marker::find_etcd_member_directory(path)
        .filter(|_| !effective_data_directory(path).join(STATE_DIRECTORY).exists())
}

/// The description of a snapshot that d-engine has written in etcd's format; `None` for any other file, or one that
/// cannot be read. Verifies nothing. Blocks.
#[must_use]
pub fn backup_manifest(path: &Path) -> Option<v1::ArchiveManifest> {
    let bolt = BoltDb::open(File::open(path).ok()?, path, path.metadata().ok()?.len()).ok()?;
    Some(BackupExtension::read(&bolt).ok()??.manifest)
}

/// An etcd database whose keys, leases, users and roles have all been read and found well-formed.
#[derive(Debug)]
pub struct EtcdData {
    pub(super) bolt: BoltDb,
    pub(super) summary: Summary,
    pub(super) leases: BTreeMap<i64, EtcdLease>,
    /// d-engine's own backup metadata. Set if d-engine has written the file, and no etcd has changed it.
    pub(super) extension: Option<BackupExtension>,
    /// Whether `etcdutl snapshot restore --bump-revision` has raised the revision, and no etcd has run since.
    pub(super) is_revision_bumped: bool,
    pub(super) auth: EtcdAuth,
    /// The current keys whose lease does not exist, with their revisions. In etcd, they never expire.
    pub(super) keys_with_missing_lease: HashMap<Box<[u8]>, i64>,
}

/// A summary of an etcd database.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Summary {
    /// The version of the etcd cluster, such as `3.5`, if the database records it.
    pub version: Option<String>,
    /// The current revision.
    pub revision: Revision,
    /// The oldest revision that can be read; 0 if etcd has never compacted.
    pub compacted: Revision,
    /// The last Raft entry that the database records as applied.
    pub index: u64,
    /// Current keys.
    pub keys: u64,
    /// Puts and deletions in the history, including the current keys.
    pub changes: u64,
    /// Leases.
    pub leases: u64,
    /// Users.
    pub users: u64,
    /// Roles.
    pub roles: u64,
    /// Whether authentication is enabled.
    pub auth_enabled: bool,
    /// Whether etcd had found that the data of its members differs.
    pub corruption_alarm: bool,
    /// The size of the file.
    pub bytes: u64,
    /// The state of its checksum.
    pub checksum: Checksum,
}

/// The state of a file's SHA-256.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Checksum {
    /// It matches.
    Verified,
    /// The caller chose not to verify it.
    Skipped,
    /// The file has none, like the database in a data directory.
    #[default]
    Missing,
}

/// `leasepb.Lease`
#[derive(Message)]
pub(super) struct EtcdLease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    /// In seconds.
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
    /// The exact TTL. This field and the next are d-engine's additions, and are valid only with a [`BackupExtension`].
    #[prost(uint64, tag = "1001")]
    pub(super) ttl_ms: u64,
    /// Whether a put with a TTL has created this lease for its key.
    #[prost(bool, tag = "1002")]
    pub(super) of_one_key: bool,
}

pub(super) enum VersionEvent {
    Put(etcd::KeyValue),
    Delete(Bytes),
}

impl EtcdData {
    /// Reads a snapshot, or the `snap/db` of a member. `path` is used only in errors. If `verify` is set, checks the
    /// file's SHA-256, if it has one. Until the result is dropped, no etcd can start on that file. Blocks, and needs
    /// memory for the current keys without their values.
    ///
    /// # Errors
    /// If the file is in use, truncated or corrupt, or from an etcd after 3.7.
    pub fn open(file: File, path: &Path, verify: bool, progress: Progress<'_>) -> Result<Self, MigrationError> {
        // Other errors come from file systems without locks, on which etcd cannot run.
        if flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK) {
            return Err(MigrationError::InUse { path: path.to_owned() });
        }
        let file_bytes = file.metadata().map_err(io_error("read", path))?.len();
        let bolt = BoltDb::open(file, path, file_bytes)?;
        let checksum = match file_bytes % SECTOR_BYTES {
            0 => Checksum::Missing,
            _ if !verify => Checksum::Skipped,
            CHECKSUM_BYTES => verify_checksum(&bolt, file_bytes - CHECKSUM_BYTES, progress)?,
            _ => return Err(bolt.corruption_error("its last bytes are not a complete SHA-256 checksum")),
        };
        if bolt.bucket("key")?.is_none() || bolt.bucket("meta")?.is_none() {
            let what = "it is a bbolt database without etcd's buckets".to_owned();
            let remedy = "pass a file written by `etcdctl snapshot save`";
            return Err(MigrationError::Unsupported { path: path.to_owned(), what, remedy });
        }
        let version = version(&bolt)?;
        let (leases, auth) = (leases(&bolt)?, EtcdAuth::read(&bolt)?);
        // etcd finishes an interrupted compaction when it starts.
        let finished_compaction = Revision(meta_number(&bolt, "finishedCompactRev")?);
        let compacted = Revision(meta_number(&bolt, "scheduledCompactRev")?).max(finished_compaction);
        let mut summary = Summary {
            version,
            // An empty etcd has revision 1, and a compaction may have removed the last changes.
            revision: compacted.max(Revision(1)),
            compacted,
            index: meta_number(&bolt, "consistent_index")?,
            leases: leases.len() as u64,
            users: auth.user_count(),
            roles: auth.role_count(),
            auth_enabled: auth.is_enabled,
            corruption_alarm: has_corruption_alarm(&bolt)?,
            bytes: file_bytes,
            checksum,
            ..Summary::default()
        };
        // The current keys. The value is the key's revision if its lease does not exist, and `None` otherwise.
        let mut current: HashMap<Box<[u8]>, Option<i64>> = HashMap::new();
        let mut last_revision = Revision(0);
        for_each_version_event(&bolt, Pass::Validation, progress, |revision, event| {
            last_revision = revision;
            summary.changes += 1;
            match event {
                VersionEvent::Put(kv) => {
                    let is_orphan = kv.lease != 0 && !leases.contains_key(&kv.lease);
                    current.insert(kv.key[..].into(), is_orphan.then_some(kv.mod_revision));
                }
                VersionEvent::Delete(key) => drop(current.remove(&key[..])),
            }
            Ok(())
        })?;
        summary.keys = current.len() as u64;
        let keys_with_missing_lease =
            current.into_iter().filter_map(|(key, revision)| Some((key, revision?))).collect();
        let extension = match BackupExtension::read(&bolt)? {
            Some(extension) if extension.matches_fingerprint(&bolt, summary.changes, last_revision)? => Some(extension),
            _ => None,
        };
        summary.revision = summary.revision.max(last_revision);
        if let Some(BackupExtension { manifest, .. }) = &extension {
            summary.revision = summary.revision.max(Revision(manifest.revision));
        }
        Ok(Self {
            bolt,
            summary,
            leases,
            extension,
            // A bump by `etcdutl` schedules a compaction beyond the last change, which the next etcd would finish.
            is_revision_bumped: compacted > finished_compaction.max(last_revision),
            auth,
            keys_with_missing_lease,
        })
    }

    /// The description of the backup, if d-engine has written the file and no etcd has run on it.
    #[must_use]
    pub fn manifest(&self) -> Option<&v1::ArchiveManifest> {
        self.extension.as_ref().map(|extension| &extension.manifest)
    }

    /// A summary of the database's contents.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Counts the writes in the member's WAL `directory` that the database may lack. They include uncommitted entries
    /// and, for etcd 3.4, writes at the end of the WAL that changed nothing. Blocks.
    ///
    /// # Errors
    /// If the WAL is missing, incomplete, corrupt or unreadable.
    pub fn unapplied_writes(&self, directory: &Path) -> Result<u64, MigrationError> {
        wal::count_unapplied_writes(directory, self.summary.index, &self.leases.keys().copied().collect())
    }
}

pub(super) fn for_each_version_event(
    bolt: &BoltDb,
    pass: Pass,
    progress: Progress<'_>,
    mut visit: impl FnMut(Revision, VersionEvent) -> Result<(), MigrationError>,
) -> Result<(), MigrationError> {
    let mut reported_bytes = 0;
    bolt.for_each("key", |position, value, read_bytes| {
        if read_bytes > reported_bytes {
            progress(pass, read_bytes, bolt.bytes());
            reported_bytes = read_bytes;
        }
        // 8 bytes of revision, `_`, 8 bytes of sub-revision, and `t` for a deletion.
        let is_deletion = position.get(17..) == Some(b"t");
        let is_valid = (position.len() == 17 || is_deletion) && position[8] == b'_';
        let revision = is_valid.then(|| (&position[..]).get_i64()).filter(|revision| *revision > 0);
        let revision = revision.ok_or_else(|| bolt.corruption_error("the history has an invalid revision"))?;
        // An empty value is not a change. `etcdutl snapshot restore --bump-revision` writes one at the new revision,
        // and schedules a compaction there.
        if value.is_empty() {
            return Ok(());
        }
        let invalid = || bolt.corruption_error(format!("a change of revision {revision} is invalid"));
        let kv = etcd::KeyValue::decode(value).ok().filter(|kv| !kv.key.is_empty()).ok_or_else(invalid)?;
        let is_consistent = kv.mod_revision == revision
            && (1..=revision).contains(&kv.create_revision)
            && (1..=revision - kv.create_revision + 1).contains(&kv.version);
        if !is_deletion && !is_consistent {
            return Err(invalid());
        }
        visit(
            Revision(revision.unsigned_abs()),
            if is_deletion { VersionEvent::Delete(kv.key) } else { VersionEvent::Put(kv) },
        )
    })
}

/// Rejects a key that etcd allows and d-engine does not.
pub(super) fn check_key_length(bolt: &BoltDb, key: &[u8]) -> Result<(), MigrationError> {
    if key.len() as u64 <= limits::KEY_BYTES_MAX {
        return Ok(());
    }
    let (start, bytes, limit) = (key[..64].escape_ascii(), key.len(), limits::KEY_BYTES_MAX);
    Err(MigrationError::Unsupported {
        path: bolt.path().to_owned(),
        what: format!("the key that begins with \"{start}\" has {bytes} bytes, but d-engine allows at most {limit}"),
        remedy: "delete it in etcd, compact the history after one more write, and take a new snapshot",
    })
}

fn verify_checksum(bolt: &BoltDb, bytes: u64, progress: Progress<'_>) -> Result<Checksum, MigrationError> {
    let read = |buffer: &mut [u8], at| bolt.file().read_exact_at(buffer, at).map_err(io_error("read", bolt.path()));
    let (mut digest, mut buffer, mut done) = (Context::new(&SHA256), vec![0; 1 << 20], 0);
    while done < bytes {
        buffer.truncate(usize::try_from(bytes - done).unwrap_or(usize::MAX));
        read(&mut buffer, done)?;
        digest.update(&buffer);
        done += buffer.len() as u64;
        progress(Pass::Checksum, done, bytes);
    }
    let mut stored = [0; SHA256_OUTPUT_LEN];
    read(&mut stored, bytes)?;
    match digest.finish().as_ref() == stored {
        true => Ok(Checksum::Verified),
        false => Err(bolt.corruption_error("its SHA-256 checksum does not match")),
    }
}

/// The number at the start of a value in the bucket `meta`; 0 if there is no such key.
fn meta_number(bolt: &BoltDb, name: &str) -> Result<u64, MigrationError> {
    let Some(mut value) = bolt.get("meta", name)? else { return Ok(0) };
    value.try_get_u64().map_err(|_| bolt.corruption_error(format!("its {name} is invalid")))
}

fn version(bolt: &BoltDb) -> Result<Option<String>, MigrationError> {
    // Only etcd 3.6 and later record the version of the format.
    let Some(stored) = bolt.get("meta", "storageVersion")?.or(bolt.get("cluster", "clusterVersion")?) else {
        return Ok(None);
    };
    let mut parts = str::from_utf8(&stored).unwrap_or_default().split('.').map(|number| number.parse::<u32>().ok());
    let Some((major, minor)) = parts.next().flatten().zip(parts.next().flatten()) else {
        return Err(bolt.corruption_error("its version is invalid"));
    };
    if (major, minor) > VERSION_MAX {
        let (known_major, known_minor) = VERSION_MAX;
        return Err(MigrationError::Unsupported {
            path: bolt.path().to_owned(),
            what: format!(
                "it is from etcd {major}.{minor}, and the newest known format is {known_major}.{known_minor}"
            ),
            remedy: "copy the running etcd with `d-engine import`",
        });
    }
    Ok(Some(format!("{major}.{minor}")))
}

fn leases(bolt: &BoltDb) -> Result<BTreeMap<i64, EtcdLease>, MigrationError> {
    let mut leases = BTreeMap::new();
    bolt.for_each("lease", |key, value, _| {
        let lease = EtcdLease::decode(value).ok().filter(|lease| lease.id != 0 && key[..] == lease.id.to_be_bytes());
        let lease = lease.ok_or_else(|| bolt.corruption_error("a lease is invalid"))?;
        leases.insert(lease.id, lease);
        Ok(())
    })?;
    Ok(leases)
}

fn has_corruption_alarm(bolt: &BoltDb) -> Result<bool, MigrationError> {
    let mut is_raised = false;
    bolt.for_each("alarm", |key, _, _| {
        is_raised |= etcd::AlarmMember::decode(key).is_ok_and(|member| member.alarm() == etcd::AlarmType::Corrupt);
        Ok(())
    })?;
    Ok(is_raised)
}
