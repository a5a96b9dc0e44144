//! Exports a checkpoint of d-engine's store as a file in etcd's snapshot format: a bbolt database, followed by its
//! SHA-256. The bucket `key` holds the history in revision order, and other buckets hold leases, users, roles and
//! metadata. One more bucket, which etcd ignores, holds the [`BackupExtension`].
//!
//! The file names no etcd version, because etcd rejects a file whose version is newer than its own. It lists no
//! members, because `etcdutl snapshot restore` adds them.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use d_engine_proto::{Revision, etcd, v1};
use prost::Message;

use super::auth::EtcdAuth;
use super::bolt::writer::{BoltWriter, PageLayout};
use super::extension::{self, BackupExtension, Fingerprint};
use super::source::EtcdLease;
use crate::backup::{Archive, Backup, BackupError, BackupOutput, io_error};
use crate::storage::versions::{
    CheckpointReader, KeyVersion, RecordKey, SortedRuns, StoreState, VersionNumbers, VersionStore,
};

/// The result of [`convert_to_etcd`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Converted {
    /// The size of the snapshot.
    pub bytes: u64,
    /// Warnings about data that etcd cannot use, as whole sentences.
    pub warnings: Vec<String>,
}

/// Verifies a backup, and writes it to `out` as `etcdctl snapshot save` would. Unpacks it into the empty directory
/// `scratch`, which the caller removes. Blocks.
///
/// # Errors
/// If the backup is corrupt or of a newer version, or `scratch` or `out` cannot be written. `out` is then incomplete.
pub fn convert_to_etcd(archive: Archive, scratch: &Path, out: impl Write) -> Result<Converted, BackupError> {
    let manifest = archive.manifest().clone();
    archive.unpack(scratch)?;
    // Rejects a format that this version does not know.
    drop(VersionStore::open(scratch)?);
    let mut out = Sha256Writer { out, digest: Context::new(&SHA256), bytes: 0 };
    let warnings = export(&CheckpointReader::open(scratch, scratch)?, &manifest, &mut out)?;
    let Sha256Writer { mut out, digest, bytes } = out;
    out.write_all(digest.finish().as_ref()).and_then(|()| out.flush()).map_err(write_error)?;
    Ok(Converted { bytes: bytes + SHA256_OUTPUT_LEN as u64, warnings })
}

/// Writes a backup as etcd's database, without the checksum that makes it a snapshot. Blocks.
pub(crate) fn write_etcd_database(backup: &Backup, out: &mut dyn BackupOutput) -> Result<(), BackupError> {
    for warning in export(&backup.open_for_export()?, backup.manifest(), out)? {
        tracing::info!("saved a snapshot in etcd's format: {warning}");
    }
    Ok(())
}

/// Writes the database and returns warnings. It takes two passes, because a bbolt file begins with its layout (the root
/// page and the page count), which is known only once all pages are laid out.
fn export(
    checkpoint: &CheckpointReader,
    manifest: &v1::ArchiveManifest,
    out: &mut dyn BackupOutput,
) -> Result<Vec<String>, BackupError> {
    let sorted = checkpoint
        .sort_by_revision(|version| out.check_open().map(|()| key_value(version).encoded_len()).map_err(write_error))?;
    let unknown_layout = None;
    let (layout, _) = write(checkpoint, &sorted, manifest, unknown_layout, io::sink())?;
    out.set_size(layout.bytes());
    let (written_layout, warnings) = write(checkpoint, &sorted, manifest, Some(layout), out)?;
    match written_layout == layout {
        true => Ok(warnings),
        false => Err(write_error(io::Error::other("the store's files changed while they were being read"))),
    }
}

/// Writes the database. Without a `layout`, this is the first pass, which only computes the layout and reads no values.
fn write(
    checkpoint: &CheckpointReader,
    sorted: &SortedRuns,
    manifest: &v1::ArchiveManifest,
    layout: Option<PageLayout>,
    out: impl Write,
) -> Result<(PageLayout, Vec<String>), BackupError> {
    // No `..`: a new field must be exported, or left out on purpose.
    let StoreState {
        revision,
        compacted,
        last_lease,
        last_session,
        // etcd has no history rules, so they and their journal are not exported.
        journal: _,
        // The manifest has the epoch.
        epoch: _,
        // A restore begins a new log, in a new cluster.
        position: _,
        store_time: _,
        membership: _,
        // Exported as the feature level.
        uses_etcd_commands: _,
        uses_auth: _,
        uses_counters: _,
        uses_journal: _,
    } = *checkpoint.state();
    let mut writer = BoltWriter::begin(out, layout.unwrap_or_default()).map_err(write_error)?;

    let (mut change_count, mut last_revision, mut sub_revision) = (0, Revision(0), 0);
    checkpoint.for_each(sorted, |change| {
        sub_revision = if change.revision == last_revision { sub_revision + 1 } else { 0 };
        (change_count, last_revision) = (change_count + 1, change.revision);
        let value = match layout {
            Some(_) => key_value(&checkpoint.read(&change)?).encode_to_vec(),
            None => vec![0; change.size],
        };
        writer.put(revision_key(last_revision, sub_revision, change.is_deletion), value).map_err(write_error)
    })?;
    // etcdutl takes the store's revision from the last entry of this bucket, even with `--bump-revision`. So if the
    // current revision is greater than that of the last change, an empty tombstone records it. Revision 1 needs
    // none, because an empty etcd store starts there.
    if revision > last_revision.max(Revision(1)) {
        let (sub_revision, is_deletion) = (0, true);
        writer.put(revision_key(revision, sub_revision, is_deletion), Vec::new()).map_err(write_error)?;
    }
    writer.end_bucket("key").map_err(write_error)?;

    let invalid = |error: prost::DecodeError| write_error(io::Error::other(error));
    let (mut fingerprint, mut auth_records) = (Fingerprint::new(change_count, last_revision), BTreeMap::new());
    checkpoint.for_each_record(|key, record| match key {
        RecordKey::Lease(id) => {
            // etcd reads only `id` and `ttl`. A restored lease begins its TTL again.
            let v1::StoredLease { ttl_ms, of_one_key, deadline_ns: _, kept: _ } =
                v1::StoredLease::decode(record).map_err(invalid)?;
            let (id, ttl) = (id.get().cast_signed(), ttl_ms.div_ceil(1000).cast_signed());
            let (key, value) = (id.to_be_bytes().to_vec(), EtcdLease { id, ttl, ttl_ms, of_one_key }.encode_to_vec());
            fingerprint.add(&key, &value);
            writer.put(key, value).map_err(write_error)
        }
        RecordKey::Access(user_or_role_id) => {
            auth_records.insert(user_or_role_id, record.to_vec());
            Ok(())
        }
        // Client sessions are not exported, because every restore ends them.
        RecordKey::Session(_) => Ok(()),
    })?;
    writer.end_bucket("lease").map_err(write_error)?;

    let (auth, auth_revision) = EtcdAuth::from_store_records(auth_records.values()).map_err(invalid)?;
    let mut buckets = auth.to_buckets(auth_revision);
    buckets.iter().flat_map(|(_, entries)| entries).for_each(|(key, value)| fingerprint.add(key.as_bytes(), value));
    let extension = BackupExtension {
        format: extension::FORMAT,
        manifest: v1::ArchiveManifest { files: Vec::new(), ..manifest.clone() },
        fingerprint: fingerprint.finish(),
        last_lease: last_lease.get(),
        last_session: last_session.get(),
        feature_level: checkpoint.state().feature_level().number(),
        access: auth_records,
    };
    buckets.push((extension::BUCKET, [(extension::KEY, extension.encode_to_vec())].into()));
    // etcd records the last compaction that it began and the last that it finished. Equal values mean none is pending.
    let (sub_revision, is_deletion) = (0, false);
    let compactions = ["finishedCompactRev", "scheduledCompactRev"]
        .map(|key| (key, revision_key(compacted, sub_revision, is_deletion)));
    buckets.push(("meta", compactions.into_iter().filter(|_| compacted > Revision(0)).collect()));
    buckets.extend(["alarm", "cluster", "members", "members_removed"].map(|name| (name, BTreeMap::new())));
    for (name, entries) in buckets {
        let written = entries.into_iter().try_for_each(|(key, value)| writer.put(key.into(), value));
        written.and_then(|()| writer.end_bucket(name)).map_err(write_error)?;
    }
    Ok((writer.finish().map_err(write_error)?, Vec::from_iter(auth.passwords_not_exported_warning())))
}

/// etcd's key for a change in the bucket `key`: the revision, the sub-revision and a tombstone mark.
fn revision_key(revision: Revision, sub_revision: u64, is_deletion: bool) -> Vec<u8> {
    let mark: &[u8] = if is_deletion { b"t" } else { b"" };
    [&revision.get().to_be_bytes()[..], b"_", &sub_revision.to_be_bytes(), mark].concat()
}

fn key_value(version: &KeyVersion) -> etcd::KeyValue {
    let (key, value) = version.to_bytes();
    if version.is_deletion() {
        return etcd::KeyValue { key, ..etcd::KeyValue::default() };
    }
    let VersionNumbers { create_revision, mod_revision, version, lease } = **version;
    etcd::KeyValue {
        key,
        value,
        create_revision: create_revision.get().cast_signed(),
        mod_revision: mod_revision.get().cast_signed(),
        version: version.cast_signed(),
        lease: lease.get().cast_signed(),
    }
}

fn write_error(error: io::Error) -> BackupError {
    io_error("save", Path::new("the snapshot"))(error)
}

struct Sha256Writer<W> {
    out: W,
    digest: Context,
    /// The size of the database without its checksum, as `export` announces it through `set_size`.
    bytes: u64,
}

impl<W: Write> Write for Sha256Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|written| self.digest.update(&bytes[..*written]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<W: Write> BackupOutput for Sha256Writer<W> {
    fn set_size(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    fn check_open(&self) -> io::Result<()> {
        Ok(())
    }
}
