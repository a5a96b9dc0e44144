//! The snapshots of a node: a directory of files each, with a manifest of what they are. May use `failure`
//! and `types`.
//!
//! ```text
//! snapshots/OWNER                 the node that writes here: see `ownership`
//! snapshots/snapshot-INDEX-ID     whole: MANIFEST and, below state/, what the state machine wrote
//! snapshots/building              until it is renamed; the next start removes what a crash leaves of it
//! snapshots/receiving             likewise, but after a crash a transfer goes on with it
//! ```
//! There is one current snapshot, and one more while it is being replaced. A replaced snapshot that is still being sent
//! is removed when the transfer ends. The current one is never older than what the log was purged to, and never newer
//! than the state, except between its arrival and its installation: after a crash in between, the next start
//! [installs](recovery) it.
//!
//! The manifest's checksums may have been computed over a file that was already corrupt. So the sender and the receiver
//! both verify the store's own checksums, as either may be an older version. A build does not: most snapshots are never
//! sent.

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

pub(crate) use catch_up::CatchUps;
pub(crate) use incoming::{Incoming, ReceiveError};
pub(crate) use manifest::Manifest;
pub(crate) use outgoing::Outgoing;
pub(crate) use ownership::claim;
pub(crate) use recovery::newest_sound;
pub(crate) use recovery::{holds, recover, was_restored};

use crate::state_machine::kv::verify_snapshot;
use crate::state_machine::{AppliedState, StateMachine, check_applied};
use crate::storage::crash_points;
use crate::storage::layout::LOG_DIRECTORY;
use crate::storage::{
    FileAccess, LogPosition, StorageError, create_durably, descriptors, disk_space, durable_file, io_error,
};

const WHOLE: &str = "snapshot-";
const BUILDING: &str = "building";
const RECEIVING: &str = "receiving";
/// The file in a snapshot that tells an interrupted installation from a log that has lost its end.
const INSTALLING: &str = "INSTALLING";
/// Directory of the state machine's files.
const STATE: &str = "state";

/// A whole snapshot on disk.
#[derive(Debug)]
pub(crate) struct Snapshot {
    directory: PathBuf,
    manifest: Manifest,
    /// Whether a file turned out to be corrupt.
    is_damaged: AtomicBool,
    /// Whether a transfer has verified its records. The manifest shows any later corruption.
    is_verified: Mutex<bool>,
    /// Bytes that it did not share with the state machine when it was built: all, if the state machine writes its files
    /// anew.
    never_shared: AtomicU64,
}

impl Snapshot {
    fn new(directory: PathBuf, manifest: Manifest) -> Arc<Self> {
        Arc::new(Self {
            directory,
            manifest,
            is_damaged: AtomicBool::new(false),
            is_verified: Mutex::new(false),
            never_shared: AtomicU64::new(0),
        })
    }

    pub(crate) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub(crate) fn position(&self) -> LogPosition {
        self.manifest.position()
    }

    /// What the state machine wrote.
    pub(crate) fn state(&self) -> PathBuf {
        self.directory.join(STATE)
    }

    /// Switches the state to this snapshot. Purge the log next, and then [end](Self::end_installation) it. Blocks.
    pub(crate) fn restore_into(&self, state_machine: &dyn StateMachine) -> Result<(), StorageError> {
        let mark = || durable_file::overwrite(&self.directory.join(INSTALLING), "");
        descriptors::retry(mark).map_err(|error| io_error("write to", &self.directory, &error))?;
        state_machine.restore(&self.state())?;
        let found = state_machine.applied();
        let membership = self.manifest.membership().map(|(position, members)| (position, members.to_vec().into()));
        // The manifest has no store time.
        let expected = AppliedState { position: Some(self.position()), membership, store_time: found.store_time };
        check_applied("StateMachine::restore", &found, &expected)
    }

    /// Records that the log is purged to this snapshot. Blocks.
    pub(crate) fn end_installation(&self) -> Result<(), StorageError> {
        let marker = self.directory.join(INSTALLING);
        fs::remove_file(&marker).map_err(|error| io_error("remove", &marker, &error))
    }

    /// Verifies its records, unless that was done before. Blocks.
    fn verify_once(&self) -> Result<(), StorageError> {
        let mut is_verified = self.is_verified.lock();
        if !*is_verified {
            verify_snapshot(&self.state())?;
            *is_verified = true;
        }
        Ok(())
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Whether another snapshot of the same state would be no better. Blocks.
    fn is_reusable(&self) -> bool {
        !self.is_damaged() && self.stale_bytes() == 0
    }

    /// Bytes that the state machine has freed since, and only the snapshot still holds: the next one gives them back to
    /// the disk. Blocks.
    pub(crate) fn stale_bytes(&self) -> u64 {
        self.unshared_bytes().saturating_sub(self.never_shared.load(Ordering::Relaxed))
    }

    /// Bytes of the files that have no other hard link.
    fn unshared_bytes(&self) -> u64 {
        let metadata = self.manifest.files().iter().map(|file| fs::metadata(self.directory.join(&file.path)));
        metadata.filter_map(Result::ok).filter(|file| file.nlink() == 1).map(|file| file.len()).sum()
    }
}

/// The directory of snapshots. Its calls block on the disk, except those that say otherwise.
#[derive(Debug)]
pub(crate) struct Snapshots {
    root: PathBuf,
    pub(crate) access: FileAccess,
    current: Mutex<Option<Arc<Snapshot>>>,
    /// Replaced, and perhaps still being sent.
    replaced: Mutex<Vec<Arc<Snapshot>>>,
    /// Found at the start without a readable manifest. One may be the only copy of a state that lives in memory, so they
    /// stay until [`recover`] knows that the node can do without them.
    unreadable: Vec<(PathBuf, StorageError)>,
    /// Held while a snapshot is built.
    building: Mutex<()>,
    incoming: Mutex<Option<Incoming>>,
    /// The ID of the last snapshot that arrived as it was sent, but is corrupt. An older leader offers it again and again.
    rejected: Mutex<Option<u64>>,
    /// Whether a build has found corruption since the last snapshot.
    is_state_corrupt: AtomicBool,
    /// How many transfers to this node have begun.
    transfers: AtomicU64,
    /// Payload bytes applied since the start.
    applied_bytes: AtomicU64,
}

impl Snapshots {
    /// Opens the directory, creating it if there is none. The newest whole snapshot with a readable manifest becomes
    /// the current one. Older ones are removed, and so is one that was being built. What a transfer can go on with
    /// stays, and so does anything that somebody else keeps there.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn open(root: &Path, access: FileAccess) -> Result<Self, StorageError> {
        create_durably(root).map_err(|error| io_error("create", root, &error))?;
        let mut newest: Option<Arc<Snapshot>> = None;
        let mut unreadable = Vec::new();
        // A snapshot of the same entry may have been built during an installation.
        let rank = |manifest: &Manifest, path: &Path| (manifest.position(), path.join(INSTALLING).exists());
        let entries = fs::read_dir(root).map_err(|error| io_error("list", root, &error))?;
        for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name == BUILDING {
                remove(&path)?;
            }
            if !is_ours(&name) || !path.is_dir() {
                continue;
            }
            match Manifest::read(&path) {
                Ok(manifest)
                    if newest
                        .as_ref()
                        .is_none_or(|newest| rank(&newest.manifest, &newest.directory) < rank(&manifest, &path)) =>
                {
                    if let Some(older) = newest.replace(Snapshot::new(path, manifest)) {
                        remove(&older.directory)?;
                    }
                }
                Ok(_) => remove(&path)?,
                Err(error) => unreadable.push((path, error)),
            }
        }
        Ok(Self {
            root: root.into(),
            access,
            current: Mutex::new(newest),
            replaced: Mutex::default(),
            unreadable,
            building: Mutex::new(()),
            incoming: Mutex::new(None),
            rejected: Mutex::default(),
            is_state_corrupt: AtomicBool::new(false),
            transfers: AtomicU64::new(0),
            applied_bytes: AtomicU64::new(0),
        })
    }

    /// Ends the transfer to this node, which keeps a file open between its chunks.
    pub(crate) fn close_incoming(&self) {
        *self.incoming.lock() = None;
    }

    /// Whether an installation was interrupted after it had switched the state, so that the log may end before `applied`.
    pub(crate) fn is_restored(&self, applied: Option<LogPosition>) -> bool {
        self.current()
            .is_some_and(|current| applied == Some(current.position()) && current.directory.join(INSTALLING).exists())
    }

    /// Removes the current snapshot. Only for a start, which builds another one if the log needs it.
    fn discard_current(&self) -> Result<(), StorageError> {
        self.current.lock().take().map_or(Ok(()), |snapshot| remove(&snapshot.directory))
    }

    /// The current snapshot. Does not block.
    pub(crate) fn current(&self) -> Option<Arc<Snapshot>> {
        self.current.lock().clone()
    }

    /// Whether sending the current snapshot has found it corrupt. Does not block.
    pub(crate) fn is_current_damaged(&self) -> bool {
        self.current().is_some_and(|current| current.is_damaged())
    }

    /// Whether no snapshot can be built because the state is corrupt. Does not block.
    pub(crate) fn is_state_corrupt(&self) -> bool {
        self.is_state_corrupt.load(Ordering::Relaxed)
    }

    /// Builds a snapshot of what the state machine has applied, and makes it the current one; not if the current one is
    /// sound, as new, and holds no space that the state has freed. What a failed build leaves behind is removed by the next one.
    pub(crate) fn build(&self, state_machine: &dyn StateMachine) -> Result<Option<Arc<Snapshot>>, StorageError> {
        self.try_build(state_machine).inspect_err(|error| {
            if matches!(error, StorageError::Corrupt { .. }) {
                self.is_state_corrupt.store(true, Ordering::Relaxed);
            }
        })
    }

    fn try_build(&self, state_machine: &dyn StateMachine) -> Result<Option<Arc<Snapshot>>, StorageError> {
        let _access = self.access.enter()?;
        let _building = self.building.lock();
        let Some(applied) = state_machine.applied().position else { return Ok(None) };
        let current = self.current().filter(|current| current.position() >= applied && current.is_reusable());
        if current.is_some() {
            return Ok(current);
        }
        let directory = self.root.join(BUILDING);
        remove(&directory)?;
        let state = directory.join(STATE);
        let created = fs::create_dir(&directory).and_then(|()| fs::create_dir(&state));
        created.map_err(|error| io_error("create", &state, &error))?;
        crash_points::reach("build/begun")?;
        let saved = state_machine.save(&state)?;
        crash_points::reach("build/saved")?;
        let Some(position) = saved.position else { return Ok(None) };
        let manifest = {
            // Held no longer than this, or `sweep` would not remove it below.
            let earlier = self.current();
            Manifest::of(&directory, earlier.as_deref(), position, saved.membership.as_ref())?
        };
        if self.is_current_damaged() {
            // The state may share the corrupt file.
            verify_snapshot(&state)?;
        }
        manifest.write(&directory)?;
        crash_points::reach("build/described")?;
        let snapshot = self.finish(&directory, manifest)?;
        snapshot.never_shared.store(snapshot.unshared_bytes(), Ordering::Relaxed);
        crash_points::reach("build/renamed")?;
        self.replace(snapshot.clone());
        self.forget_incoming(position)?;
        self.sweep()?;
        crash_points::reach("build/swept")?;
        Ok(Some(snapshot))
    }

    /// Gives a directory whose files and manifest are durable the name of a whole snapshot.
    fn finish(&self, directory: &Path, manifest: Manifest) -> Result<Arc<Snapshot>, StorageError> {
        let whole = self.root.join(whole_name(manifest.position().index.get(), manifest.id()));
        let renamed = fs::rename(directory, &whole).and_then(|()| durable_file::sync_parent(&whole));
        renamed.map_err(|error| io_error("rename", directory, &error))?;
        Ok(Snapshot::new(whole, manifest))
    }

    /// Makes a whole snapshot the current one, unless the current one is newer. Does not block.
    pub(crate) fn replace(&self, snapshot: Arc<Snapshot>) {
        let mut current = self.current.lock();
        let is_newer = |current: &Arc<Snapshot>| current.position() > snapshot.position();
        let replaced = if current.as_ref().is_some_and(is_newer) { Some(snapshot) } else { current.replace(snapshot) };
        self.replaced.lock().extend(replaced);
        self.is_state_corrupt.store(false, Ordering::Relaxed);
    }

    /// Gives up a whole snapshot that is not the current one. Does not block.
    pub(crate) fn give_up(&self, snapshot: Arc<Snapshot>) {
        self.replaced.lock().push(snapshot);
    }

    /// Whether something was replaced and is not being sent any more. Does not block.
    pub(crate) fn has_unused(&self) -> bool {
        self.replaced.lock().iter().any(|snapshot| Arc::strong_count(snapshot) == 1)
    }

    /// Removes what was replaced and is not being sent any more. The caller has entered `access`.
    pub(crate) fn sweep(&self) -> Result<(), StorageError> {
        let unused = {
            let mut replaced = self.replaced.lock();
            let (unused, used) = replaced.drain(..).partition(|snapshot| Arc::strong_count(snapshot) == 1);
            *replaced = used;
            unused
        };
        let unused: Vec<Arc<Snapshot>> = unused;
        unused.iter().try_for_each(|snapshot| remove(&snapshot.directory))
    }

    /// Free bytes on the disk of the log, or on that of the snapshots if the application keeps the log elsewhere.
    pub(crate) fn free_log_bytes(&self) -> Result<u64, StorageError> {
        Ok(disk_space(&self.root.with_file_name(LOG_DIRECTORY)).or_else(|_| disk_space(&self.root))?.free_bytes)
    }

    /// Counts the payload bytes of an entry that was applied. Does not block.
    pub(crate) fn note_applied(&self, bytes: usize) {
        self.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Payload bytes applied since the start. Does not block.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }
}

/// Name of the directory of a whole snapshot.
fn whole_name(index: u64, id: u64) -> String {
    format!("{WHOLE}{index:020}-{id:016x}")
}

/// Whether this is exactly the name of a whole snapshot. A copy under another name belongs to somebody else.
fn is_ours(name: &str) -> bool {
    let numbers = || {
        let (index, id) = name.strip_prefix(WHOLE)?.split_once('-')?;
        Some((index.parse::<u64>().ok()?, u64::from_str_radix(id, 16).ok()?))
    };
    numbers().is_some_and(|(index, id)| whole_name(index, id) == name)
}

fn remove(directory: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", directory, &error)),
        _ => Ok(()),
    }
}
