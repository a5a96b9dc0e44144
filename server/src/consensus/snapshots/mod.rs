//! The snapshots of a node. Each is a directory of files with a manifest.
//!
//! ```text
//! snapshots/OWNER                 the node that writes here: see `ownership`
//! snapshots/snapshot-INDEX-ID     a complete snapshot: MANIFEST, and the state machine's files below state/
//! snapshots/building              a snapshot that is being built; after a crash, the next start removes it
//! snapshots/receiving             a snapshot that is being received; after a crash, the transfer resumes from it
//! ```
//! There is one current snapshot, and a second while the current snapshot is being replaced. A replaced snapshot that
//! is still being sent is removed when the transfer ends. The current snapshot is never older than the last entry
//! purged from the log. It is never newer than the *state* (the state machine's applied data), except between its
//! arrival from the leader and its installation: after a crash in between, the next start [installs](recovery) it.
//!
//! The manifest's checksums may have been computed over a file that was already corrupt. So both the sender and the
//! receiver verify the checksums of the key-value store's records inside the files. Building a snapshot does not verify
//! them, because most snapshots are never sent.

mod catch_up;
mod incoming;
mod manifest;
mod outgoing;
mod ownership;
mod recovery;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

pub(crate) use catch_up::SnapshotCatchUpTracker;
pub(crate) use incoming::{IncomingSnapshot, ReceiveError};
pub(crate) use manifest::Manifest;
pub(crate) use outgoing::OutgoingSnapshot;
pub(crate) use ownership::check_and_claim_ownership;
pub(crate) use recovery::{
    has_interrupted_snapshot_installation, log_contains, newest_intact_snapshot, recover_at_startup,
};

use crate::state_machine::kv::verify_snapshot;
use crate::state_machine::{AppliedState, StateMachine, check_applied_state};
use crate::storage::crash_points;
use crate::storage::layout::LOG_DIRECTORY;
use crate::storage::{
    FileIoGate, LogPosition, StorageError, create_dir_durably, descriptors, disk_space, durable_file, io_error,
    restrict_to_owner,
};

const COMPLETE_PREFIX: &str = "snapshot-";
const BUILDING_DIRECTORY: &str = "building";
const RECEIVING_DIRECTORY: &str = "receiving";
/// A marker file that exists in a snapshot while it is being installed. If the state is ahead of the log at startup,
/// the marker tells an interrupted installation apart from a log that has lost its end.
const INSTALLING_MARKER: &str = "INSTALLING";
const SNAPSHOT_STATE_DIRECTORY: &str = "state";

#[derive(Debug)]
pub(crate) struct Snapshot {
    directory: PathBuf,
    manifest: Manifest,
    is_corrupt: AtomicBool,
    /// Whether a transfer has verified the snapshot's records. The manifest's checksums detect any later corruption.
    is_verified: Mutex<bool>,
    /// Bytes that the snapshot did not share with the state machine by hard links when it was built. That is all bytes
    /// if the state machine writes new files for a snapshot.
    never_shared_bytes: AtomicU64,
}

impl Snapshot {
    fn new(directory: PathBuf, manifest: Manifest) -> Arc<Self> {
        Arc::new(Self {
            directory,
            manifest,
            is_corrupt: AtomicBool::new(false),
            is_verified: Mutex::new(false),
            never_shared_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub(crate) fn position(&self) -> LogPosition {
        self.manifest.position()
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.directory.join(SNAPSHOT_STATE_DIRECTORY)
    }

    /// Restores the state machine from this snapshot. The caller then purges the log, and
    /// [ends](Self::end_installation) the installation. Blocks.
    pub(crate) fn restore_into(&self, state_machine: &dyn StateMachine) -> Result<(), StorageError> {
        let write_marker = || durable_file::overwrite(&self.directory.join(INSTALLING_MARKER), "");
        descriptors::retry_on_fd_exhaustion(write_marker)
            .map_err(|error| io_error("write to", &self.directory, &error))?;
        state_machine.restore(&self.state())?;
        let found = state_machine.applied();
        let membership = self.manifest.membership().map(|(position, members)| (position, members.to_vec().into()));
        // The manifest has no store time, so any restored store time is accepted.
        let expected = AppliedState { position: Some(self.position()), membership, store_time: found.store_time };
        check_applied_state("StateMachine::restore", &found, &expected)
    }

    pub(crate) fn end_installation(&self) -> Result<(), StorageError> {
        let marker = self.directory.join(INSTALLING_MARKER);
        fs::remove_file(&marker).map_err(|error| io_error("remove", &marker, &error))
    }

    fn verify_once(&self) -> Result<(), StorageError> {
        let mut is_verified = self.is_verified.lock();
        if !*is_verified {
            verify_snapshot(&self.state())?;
            *is_verified = true;
        }
        Ok(())
    }

    pub(crate) fn is_corrupt(&self) -> bool {
        self.is_corrupt.load(Ordering::Relaxed)
    }

    /// Whether this snapshot can stand in for a new snapshot of the same state: it is intact, and pins no space that
    /// the state machine has freed. Blocks.
    fn is_reusable(&self) -> bool {
        !self.is_corrupt() && self.stale_bytes() == 0
    }

    /// Bytes that the state machine has freed since the snapshot was built, and that only the snapshot still holds. The
    /// next snapshot frees them on disk. Blocks.
    pub(crate) fn stale_bytes(&self) -> u64 {
        self.unshared_bytes().saturating_sub(self.never_shared_bytes.load(Ordering::Relaxed))
    }

    /// Bytes of the files that have no other hard link.
    fn unshared_bytes(&self) -> u64 {
        let metadata = self.manifest.files().iter().map(|file| fs::metadata(self.directory.join(&file.path)));
        metadata.filter_map(Result::ok).filter(|file| file.nlink() == 1).map(|file| file.len()).sum()
    }
}

/// The directory of snapshots. Its methods block on the disk, unless they say otherwise.
#[derive(Debug)]
pub(crate) struct SnapshotStore {
    root: PathBuf,
    pub(crate) file_io_gate: FileIoGate,
    current: Mutex<Option<Arc<Snapshot>>>,
    /// Replaced snapshots. A transfer holds a clone of the `Arc`, so a reference count of 1 means that none is sending
    /// the snapshot.
    replaced: Mutex<Vec<Arc<Snapshot>>>,
    /// Snapshots that had no readable manifest at startup. One of them may be the only copy of an in-memory state, so
    /// they stay until [`recover_at_startup`] knows that the node does not need them.
    unreadable: Vec<(PathBuf, StorageError)>,
    building: Mutex<()>,
    incoming: Mutex<Option<IncomingSnapshot>>,
    /// The ID of the last snapshot that was already corrupt at the sender. If a leader offers that snapshot again,
    /// this node rejects it without receiving it again.
    id_corrupt_at_leader: Mutex<Option<u64>>,
    is_state_corrupt: AtomicBool,
    build_failure: Mutex<Option<String>>,
    next_transfer_number: AtomicU64,
    applied_bytes: AtomicU64,
}

impl SnapshotStore {
    /// Opens the directory, creating it if necessary. The newest complete snapshot with a readable manifest becomes the
    /// current snapshot. Older snapshots are removed, and so is an unfinished build. A partial transfer stays, and so
    /// do files that d-engine did not create.
    pub(crate) fn open(root: &Path, file_io_gate: FileIoGate) -> Result<Self, StorageError> {
        create_dir_durably(root).map_err(|error| io_error("create", root, &error))?;
        restrict_to_owner(root);
        let mut newest: Option<Arc<Snapshot>> = None;
        let mut unreadable = Vec::new();
        // Of two snapshots of the same entry, the one that is being installed is kept. The other may have been built
        // during the installation.
        let rank = |manifest: &Manifest, path: &Path| (manifest.position(), path.join(INSTALLING_MARKER).exists());
        let entries = fs::read_dir(root).map_err(|error| io_error("list", root, &error))?;
        for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name == BUILDING_DIRECTORY {
                remove_directory(&path)?;
            }
            if !is_snapshot_name(&name) || !path.is_dir() {
                continue;
            }
            match Manifest::read(&path) {
                Ok(manifest)
                    if newest
                        .as_ref()
                        .is_none_or(|newest| rank(&newest.manifest, &newest.directory) < rank(&manifest, &path)) =>
                {
                    if let Some(older) = newest.replace(Snapshot::new(path, manifest)) {
                        remove_directory(&older.directory)?;
                    }
                }
                Ok(_) => remove_directory(&path)?,
                Err(error) => unreadable.push((path, error)),
            }
        }
        Ok(Self {
            root: root.into(),
            file_io_gate,
            current: Mutex::new(newest),
            replaced: Mutex::default(),
            unreadable,
            building: Mutex::new(()),
            incoming: Mutex::new(None),
            id_corrupt_at_leader: Mutex::default(),
            is_state_corrupt: AtomicBool::new(false),
            build_failure: Mutex::default(),
            next_transfer_number: AtomicU64::new(0),
            applied_bytes: AtomicU64::new(0),
        })
    }

    /// Ends the transfer to this node, which keeps a file open between its chunks.
    pub(crate) fn close_incoming(&self) {
        *self.incoming.lock() = None;
    }

    /// Whether an installation was interrupted after it had restored the state, so that the log may end before
    /// `applied`.
    pub(crate) fn has_interrupted_installation(&self, applied: Option<LogPosition>) -> bool {
        self.current().is_some_and(|current| {
            applied == Some(current.position()) && current.directory.join(INSTALLING_MARKER).exists()
        })
    }

    /// Removes the current snapshot. Only for startup, which builds another snapshot if the log needs one.
    fn discard_current(&self) -> Result<(), StorageError> {
        self.current.lock().take().map_or(Ok(()), |snapshot| remove_directory(&snapshot.directory))
    }

    /// The current snapshot. Does not block.
    pub(crate) fn current(&self) -> Option<Arc<Snapshot>> {
        self.current.lock().clone()
    }

    /// Whether sending the current snapshot has found it corrupt. Does not block.
    pub(crate) fn is_current_corrupt(&self) -> bool {
        self.current().is_some_and(|current| current.is_corrupt())
    }

    /// Whether no snapshot can be built because the state is corrupt. Does not block.
    pub(crate) fn is_state_corrupt(&self) -> bool {
        self.is_state_corrupt.load(Ordering::Relaxed)
    }

    /// Why the last build failed, unless there has been a snapshot since. Does not block.
    pub(crate) fn build_failure(&self) -> Option<String> {
        self.build_failure.lock().clone()
    }

    /// Builds a snapshot of the applied state, and makes it the current snapshot. Returns the current snapshot instead
    /// if that is intact, equally new, and holds no space that the state has freed. The next build removes the files of
    /// a failed build.
    pub(crate) fn build(&self, state_machine: &dyn StateMachine) -> Result<Option<Arc<Snapshot>>, StorageError> {
        self.try_build(state_machine).inspect_err(|error| {
            *self.build_failure.lock() = Some(error.to_string());
            if matches!(error, StorageError::Corrupt { .. }) {
                self.is_state_corrupt.store(true, Ordering::Relaxed);
            }
        })
    }

    fn try_build(&self, state_machine: &dyn StateMachine) -> Result<Option<Arc<Snapshot>>, StorageError> {
        let _io_guard = self.file_io_gate.try_acquire()?;
        let _building = self.building.lock();
        let applied = state_machine.applied().position.filter(|applied| *applied != manifest::NO_POSITION);
        let Some(applied) = applied else { return Ok(None) };
        let current = self.current().filter(|current| current.position() >= applied && current.is_reusable());
        if current.is_some() {
            return Ok(current);
        }
        let directory = self.root.join(BUILDING_DIRECTORY);
        remove_directory(&directory)?;
        let state = directory.join(SNAPSHOT_STATE_DIRECTORY);
        let created = fs::create_dir(&directory).and_then(|()| fs::create_dir(&state));
        created.map_err(|error| io_error("create", &state, &error))?;
        crash_points::reach("build/begun")?;
        let saved = state_machine.save(&state)?;
        crash_points::reach("build/saved")?;
        let Some(position) = saved.position else { return Ok(None) };
        let manifest = {
            // Dropped at the end of this block: `remove_unused` below keeps a snapshot that is still referenced.
            let earlier = self.current();
            Manifest::describe_directory(&directory, earlier.as_deref(), position, saved.membership.as_ref())?
        };
        if self.is_current_corrupt() {
            // The state machine may share the corrupt file by a hard link, and then so does the new snapshot.
            verify_snapshot(&state)?;
        }
        manifest.write(&directory)?;
        crash_points::reach("build/described")?;
        let snapshot = self.rename_to_complete(&directory, manifest)?;
        snapshot.never_shared_bytes.store(snapshot.unshared_bytes(), Ordering::Relaxed);
        crash_points::reach("build/renamed")?;
        self.set_current(snapshot.clone());
        self.remove_incoming(position)?;
        self.remove_unused()?;
        crash_points::reach("build/swept")?;
        Ok(Some(snapshot))
    }

    /// Renames a directory whose files and manifest are durable to the name of a complete snapshot.
    fn rename_to_complete(&self, directory: &Path, manifest: Manifest) -> Result<Arc<Snapshot>, StorageError> {
        let complete = self.root.join(snapshot_name(manifest.position().index.get(), manifest.id()));
        let renamed = fs::rename(directory, &complete).and_then(|()| durable_file::sync_parent(&complete));
        renamed.map_err(|error| io_error("rename", directory, &error))?;
        Ok(Snapshot::new(complete, manifest))
    }

    /// Makes a complete snapshot the current snapshot, unless the current snapshot is newer. Does not block.
    pub(crate) fn set_current(&self, snapshot: Arc<Snapshot>) {
        let mut current = self.current.lock();
        let is_newer = |current: &Arc<Snapshot>| current.position() > snapshot.position();
        let replaced = if current.as_ref().is_some_and(is_newer) { Some(snapshot) } else { current.replace(snapshot) };
        self.replaced.lock().extend(replaced);
        self.is_state_corrupt.store(false, Ordering::Relaxed);
        *self.build_failure.lock() = None;
    }

    /// Marks a complete snapshot that is not the current snapshot for removal. Does not block.
    pub(crate) fn mark_for_removal(&self, snapshot: Arc<Snapshot>) {
        self.replaced.lock().push(snapshot);
    }

    /// Whether a replaced snapshot is no longer being sent. Does not block.
    pub(crate) fn has_unused(&self) -> bool {
        self.replaced.lock().iter().any(|snapshot| Arc::strong_count(snapshot) == 1)
    }

    /// Removes the replaced snapshots that are no longer being sent. The caller holds a guard of `file_io_gate`.
    pub(crate) fn remove_unused(&self) -> Result<(), StorageError> {
        let unused = {
            let mut replaced = self.replaced.lock();
            let (unused, used) = replaced.drain(..).partition(|snapshot| Arc::strong_count(snapshot) == 1);
            *replaced = used;
            unused
        };
        let unused: Vec<Arc<Snapshot>> = unused;
        unused.iter().try_for_each(|snapshot| remove_directory(&snapshot.directory))
    }

    /// Free bytes on the log's disk, or on the snapshots' disk if the application keeps the log elsewhere.
    pub(crate) fn log_disk_free_bytes(&self) -> Result<u64, StorageError> {
        Ok(disk_space(&self.root.with_file_name(LOG_DIRECTORY)).or_else(|_| disk_space(&self.root))?.free_bytes)
    }

    /// Counts the payload bytes of an entry that was applied. Does not block.
    pub(crate) fn count_applied_bytes(&self, bytes: usize) {
        self.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Payload bytes applied since the start. Does not block.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }
}

fn snapshot_name(index: u64, id: u64) -> String {
    format!("{COMPLETE_PREFIX}{index:020}-{id:016x}")
}

/// Whether this is exactly the name of a complete snapshot. A copy under another name was not made by d-engine.
fn is_snapshot_name(name: &str) -> bool {
    let parse_index_and_id = || {
        let (index, id) = name.strip_prefix(COMPLETE_PREFIX)?.split_once('-')?;
        Some((index.parse::<u64>().ok()?, u64::from_str_radix(id, 16).ok()?))
    };
    parse_index_and_id().is_some_and(|(index, id)| snapshot_name(index, id) == name)
}

fn remove_directory(directory: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", directory, &error)),
        _ => Ok(()),
    }
}
