//! Takes a backup of a running state machine. A backup is first a copy of the state in a directory, and is then written
//! as one file. For the key-value store, the copy is a RocksDB checkpoint of the history.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Weak;

use d_engine_common::text;
use d_engine_proto::{NodeId, v1};
use parking_lot::RwLock;

use super::{BackupError, archive, io_error};
use crate::VERSION;
use crate::refusal::inode_shortage;
use crate::state_machine::kv::{KvStateMachine, Store};
use crate::state_machine::{StateMachine, StoreTime};
use crate::storage::disk_space;
use crate::storage::space::{SpaceBudget, VersionsUsage};
use crate::storage::versions::{CheckpointReader, CorruptionFlag, verify_checkpoint};
use crate::storage::{LogPosition, StorageError, file_checksum};

/// Writes a backup in one file format. Blocks.
pub(crate) type WriteBackupFn = fn(&Backup, &mut dyn BackupOutput) -> Result<(), BackupError>;

pub(crate) trait BackupOutput: Write {
    /// Sets the size of the file. Called before the first byte is written.
    fn set_size(&mut self, bytes: u64);

    /// Fails if the receiver no longer wants the backup.
    fn check_open(&self) -> io::Result<()>;
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) cluster_id: u64,
    pub(crate) node_id: NodeId,
    /// The wall-clock time, in milliseconds since 1970. Only for display: the engine never uses it.
    pub(crate) unix_ms: u64,
}

impl Origin {
    fn manifest(
        self,
        position: Option<LogPosition>,
        time: StoreTime,
        files: Vec<v1::ArchiveFile>,
    ) -> v1::ArchiveManifest {
        v1::ArchiveManifest {
            cluster_id: self.cluster_id,
            term: position.map_or(0, |position| position.term.get()),
            index: position.map_or(0, |position| position.index.get()),
            store_time_ns: time.as_nanos(),
            node_id: self.node_id.get(),
            version: VERSION.to_owned(),
            created_unix_ms: self.unix_ms,
            files,
            ..v1::ArchiveManifest::default()
        }
    }
}

/// A copy of the state as of one log entry. For the key-value store, it consists of hard links. Dropping it removes the
/// copy.
#[derive(Debug)]
pub(crate) struct Backup {
    directory: PathBuf,
    source: PathBuf,
    /// The live store. An export looks up key versions there first, to avoid random disk reads.
    store: Weak<RwLock<Store>>,
    /// The corruption flag of the live store, which shares its SST files with the copy.
    corruption: CorruptionFlag,
    manifest: v1::ArchiveManifest,
    /// The name of a custom state machine; `None` for the key-value store.
    custom: Option<&'static str>,
}

impl Backup {
    /// Copies the state of `kv` into the new directory `into`, on the same file system. Takes as long as a flush, or
    /// after an erasure as a defragmentation; the store can be used meanwhile.
    pub(crate) fn begin(kv: &KvStateMachine, into: &Path, origin: Origin) -> Result<Self, BackupError> {
        let versions = kv.versions();
        // The copy shares the store's files, so erased values must have left them.
        versions.wait_purged();
        // The counts in the manifest are approximate: the checkpoint may include a few later entries.
        let store_for_counts = kv.current();
        check_space(versions.path(), versions.usage())?;
        let (directory, source) = (into.to_owned(), versions.path().to_owned());
        let (store, corruption) = (kv.weak_store_handle(), versions.corruption_flag());
        // Built before the checkpoint, so that `Drop` removes the copy if a step below fails.
        let mut backup =
            Self { directory, source, store, corruption, manifest: v1::ArchiveManifest::default(), custom: None };
        let state = versions.checkpoint(into)?;
        let mut files = list_files(into, "").map_err(io_error("list", into))?;
        // Excludes RocksDB's info log and lock file.
        files.retain(|file| file.name != "LOG" && !file.name.starts_with("LOG.") && file.name != "LOCK");
        backup.manifest = v1::ArchiveManifest {
            epoch: state.epoch.get(),
            revision: state.revision.get(),
            compacted_revision: state.compacted.get(),
            keys: store_for_counts.key_count(),
            leases: store_for_counts.lease_count(),
            sessions: store_for_counts.session_count(),
            ..origin.manifest(state.position, StoreTime(state.store_time), files)
        };
        Ok(backup)
    }

    /// As [`begin`](Self::begin), for a custom state machine.
    pub(crate) fn begin_custom(machine: &dyn StateMachine, into: &Path, origin: Origin) -> Result<Self, BackupError> {
        fs::create_dir(into).map_err(io_error("create", into))?;
        let (directory, source, custom) = (into.to_owned(), into.to_owned(), Some(machine.state_machine_name()));
        let (store, corruption, manifest) = Default::default();
        let mut backup = Self { directory, source, store, corruption, manifest, custom };
        let saved = machine.save(into)?;
        let files = list_files(into, "").map_err(io_error("list", into))?;
        backup.manifest = origin.manifest(saved.position, saved.store_time, files);
        Ok(backup)
    }

    pub(crate) fn manifest(&self) -> &v1::ArchiveManifest {
        &self.manifest
    }

    pub(crate) fn open_for_export(&self) -> Result<CheckpointReader, BackupError> {
        let store = Weak::clone(&self.store);
        Ok(CheckpointReader::open(&self.directory, &self.source)?
            .with_memory_lookup(move |key| store.upgrade()?.read().current_version(key).cloned()))
    }

    /// Writes the backup in `format`, and reports any corruption that this finds to the live store.
    pub(crate) fn write_as(&self, format: WriteBackupFn, out: &mut dyn BackupOutput) -> Result<(), BackupError> {
        format(self, out).inspect_err(|error| {
            if let BackupError::Storage(error) = error {
                self.corruption.set_if_corrupt(error);
            }
        })
    }

    pub(crate) fn write_archive(&self, mut out: &mut dyn BackupOutput) -> Result<(), BackupError> {
        out.set_size(self.archive_bytes());
        self.write(&mut out)
    }

    #[must_use]
    pub(crate) fn archive_bytes(&self) -> u64 {
        archive::encoded_length(&self.manifest, self.custom)
    }

    /// Writes the archive, and verifies all of a key-value store's copy. After an error, the archive is incomplete.
    pub(crate) fn write(&self, out: &mut impl Write) -> Result<(), BackupError> {
        if self.custom.is_some() {
            return archive::write(&self.manifest, self.custom, &self.directory, out, |_, _, _| Ok(()));
        }
        let is_table = |name: &str| Path::new(name).extension().is_some_and(|extension| extension == "sst");
        let stored_checksum = |name: &str| file_checksum::load_from_xattr(&self.directory.join(name));
        // An SST file from a RocksDB compaction has no stored checksum. Only RocksDB can verify such a file, and only
        // by reading all files.
        let has_unchecksummed_table =
            self.manifest.files.iter().any(|file| is_table(&file.name) && stored_checksum(&file.name).is_none());
        if has_unchecksummed_table || self.corruption.is_set() {
            verify_checkpoint(&self.directory, &self.source)?;
        }
        archive::write(&self.manifest, None, &self.directory, out, |name, file, actual| match stored_checksum(name) {
            Some(stored) if stored != actual => {
                let (what, message) = ("history".to_owned(), format!("checksum mismatch in {name}"));
                Err(StorageError::Corrupt { what, path: self.source.clone(), message }.into())
            }
            // RocksDB has verified this file, so the next backup can rely on this checksum.
            None if is_table(name) => {
                file_checksum::save_in_xattr(file, actual);
                Ok(())
            }
            _ => Ok(()),
        })
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            let directory = text::path(&self.directory);
            tracing::warn!(
                %directory,
                %error,
                "cannot remove the temporary copy of a backup; the next backup or restart removes it"
            );
        }
    }
}

/// Checks that the disk has space: a backup begins with a flush of the history, and a failed flush stops the node.
fn check_space(versions: &Path, usage: VersionsUsage) -> Result<(), BackupError> {
    // A file system that reports a size of 0 cannot be checked.
    let disk = disk_space(versions).ok().filter(|disk| disk.size_bytes > 0);
    let was_full = false;
    let full_disk = disk.filter(|disk| !SpaceBudget::for_disk(disk, usage, was_full).can_flush);
    let shortage =
        full_disk.map(|disk| format!("the node's disk has only {} bytes free: free some space", disk.free_bytes));
    let Some(shortage) = shortage.or_else(|| inode_shortage(versions)) else { return Ok(()) };
    let error =
        io::Error::new(io::ErrorKind::StorageFull, format!("{shortage}, or take the backup from another member"));
    Err(io_error("back up", versions)(error))
}

/// Removes the copy that a killed process has left behind. Its hard links keep files on the disk that the store has
/// deleted.
pub(crate) fn remove_leftover_backup_copy(directory: &Path) -> Result<(), BackupError> {
    // RocksDB first creates a checkpoint with the extension `.tmp`.
    for leftover in [directory, &directory.with_extension("tmp")] {
        match fs::remove_dir_all(leftover) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error("remove", leftover)(error)),
            _ => {}
        }
    }
    Ok(())
}

/// Lists the files below a directory recursively. Each name is `prefix` and the relative path.
fn list_files(directory: &Path, prefix: &str) -> io::Result<Vec<v1::ArchiveFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            files.extend(self::list_files(&entry.path(), &format!("{name}/"))?);
        } else {
            files.push(v1::ArchiveFile { name, bytes: fs::metadata(entry.path())?.len() });
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}
