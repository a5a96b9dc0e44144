//! Makes the data directory of a fresh node.
//!
//! ```text
//! data/restoring/state     the backup, or a copy of the survivor's state or snapshot with its log replayed
//! data/restoring/log       a copy of the survivor's log until it is replayed; then an identity of its own, and a log
//!                          that is empty after the restored entry
//! data/log, data/state     renamed to; a node refuses to start while `restoring` is there
//! ```
//! [`KvStateMachine::begin_epoch`] describes what changes in the state.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use d_engine_common::reached;
use d_engine_proto::{Epoch, NodeId, Revision};

use super::{Archive, BackupError, io_error};
use crate::clock::unix_time;
use crate::consensus::{
    Member, Membership, ReplayError, begin_alone, latest_membership, newest_intact, remember_survivor, replay,
    replay_onto_snapshot, was_restored,
};
use crate::state_machine::kv::{KvStateMachine, VERSIONS};
use crate::state_machine::{StateMachine, is_custom};
use crate::storage::layout::{
    FORMER_INCARNATIONS_FILE, LOG_DIRECTORY, SNAPSHOT_DIRECTORY, STATE_DIRECTORY, WorkingCopy, divergence, etcd_marker,
    node_directory,
};
use crate::storage::log_engine::{LogEngine, open_log};
use crate::storage::owner_file::Owner;
use crate::storage::versions::{self, StoreState, VersionStore};
use crate::storage::{Durability, Identity, StorageOperation, create_durably};

/// Holds the directories until they are complete.
pub(super) const UNFINISHED: &str = "restoring";

/// The node that a backup is restored into.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// Its data directory: empty, or not there yet.
    pub data_directory: PathBuf,
    /// Its number.
    pub node_id: NodeId,
    /// Where peers reach it, host:port.
    pub peer_address: String,
    /// Where clients reach it, host:port.
    pub client_address: String,
    /// The engine of its log.
    pub log_engine: LogEngine,
}

impl NewNode {
    /// Its entry in the membership, with a new incarnation.
    pub(super) fn new_member(&self) -> Member {
        Member {
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
            application_address: String::new(),
            incarnation: fastrand::u64(1..),
            promotable: false,
        }
    }
}

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster.
    pub cluster_id: u64,
    /// The new restore epoch.
    pub epoch: Epoch,
    /// The last revision of the backup.
    pub revision_before: Revision,
    /// The revision that the store begins with; older ones are compacted.
    pub revision: Revision,
    /// Keys in it.
    pub keys: u64,
    /// Leases in it, each with its full time to live ahead.
    pub leases: u64,
}

/// Makes a fresh node from the archive in a file, as [`restore_archive`] does.
///
/// # Errors
/// As [`restore_archive`].
pub fn restore(archive: &Path, node: &NewNode) -> Result<Restored, BackupError> {
    restore_archive(Archive::open(archive)?, node)
}

/// Makes a fresh node from an archive, every byte of which is checked first.
///
/// # Errors
/// [`BackupError`]; the directory is empty then, as it was.
pub fn restore_archive(archive: Archive, node: &NewNode) -> Result<Restored, BackupError> {
    build(node, |state| {
        fs::create_dir(state).map_err(io_error("create", state))?;
        archive.unpack(state)?;
        KvStateMachine::open(state).map_err(BackupError::from)
    })
}

/// Makes a fresh node from what a survivor holds: its state, or a snapshot that it was about to install, and its whole
/// log. Writes that it had not received are lost. Writes that it had received but no majority had are kept, as if they
/// had been acknowledged.
///
/// The survivor must not run. Its directory is only read. One whose state was found to be wrong is refused.
///
/// # Errors
/// [`BackupError`]; the directory of the new node is empty then, as it was.
pub fn recover(survivor: &Path, node: &NewNode) -> Result<Restored, BackupError> {
    if divergence(survivor).is_some() {
        return Err(BackupError::Diverged { path: survivor.to_owned() });
    }
    force_recover(survivor, node)
}

/// As [`recover`], even if the survivor is marked as diverged: it may be the last copy, or the only correct one.
///
/// # Errors
/// As [`recover`].
pub fn force_recover(survivor: &Path, node: &NewNode) -> Result<Restored, BackupError> {
    let survivor = &node_directory(survivor);
    let (log, snapshots) = (survivor.join(LOG_DIRECTORY), survivor.join(SNAPSHOT_DIRECTORY));
    let custom = |name: &str| BackupError::Custom { path: survivor.clone(), name: name.to_owned() };
    let owner = Owner::read(&snapshots);
    if let Some(owner) = owner.as_ref().filter(|owner| is_custom(&owner.state_machine)) {
        return Err(custom(&owner.state_machine));
    }
    fs::metadata(&log).map_err(io_error("open", &log))?;
    build(node, |state| {
        reached!("restore/survivor");
        let unfinished = node.data_directory.join(UNFINISHED);
        let copy = WorkingCopy::of_log(survivor, &unfinished)?.with_state()?;
        // Releases up to 0.4.0 record no owner. The store would reject each of an application's commands, and stay empty.
        let may_be_custom = owner.is_none() && !versions::is_history(state);
        if may_be_custom && newest_intact(&snapshots, None)?.is_some_and(|saved| !saved.join(VERSIONS).exists()) {
            return Err(custom(""));
        }
        let copied_log = unfinished.join(LOG_DIRECTORY);
        let (kv, identity, membership) = catch_up(state, &copied_log, &snapshots).map_err(|error| match error {
            ReplayError::Storage(error) => BackupError::Storage(copy.name_original(error)),
            source @ ReplayError::Entry { .. } => BackupError::Replay { path: log, source },
        })?;
        if may_be_custom && kv.applied().position.is_some() && kv.current().key_count() == 0 {
            return Err(custom(""));
        }
        fs::remove_dir_all(&copied_log).map_err(io_error("remove", &copied_log))?;
        if let Some(identity) = identity {
            let root = &node.data_directory;
            remember_survivor(root, survivor, identity, membership).map_err(io_error("write into", root))?;
        }
        Ok(kv)
    })
}

/// Opens a survivor's state, or a newer one of its `snapshots`, and replays its log. Also returns who it was.
fn catch_up(
    state: &Path,
    log: &Path,
    snapshots: &Path,
) -> Result<(KvStateMachine, Option<Identity>, Membership), ReplayError> {
    let engine = open_log(None, log)?;
    let held = VersionStore::open_newest(state)?.recovered().position;
    let newer = newest_intact(snapshots, held)?;
    if let Some(newer) = &newer {
        reached!("restore/survivor-snapshot");
        // It gets the plain name when the state is opened.
        versions::install(state, &newer.join(VERSIONS))?;
    }
    let kv = KvStateMachine::open(state)?;
    let is_snapshot = newer.is_some() || was_restored(snapshots, held);
    if is_snapshot { replay_onto_snapshot(&*engine, &kv) } else { replay(&*engine, &kv) }?;
    let membership = latest_membership(&*engine, &kv.applied())?;
    Ok((kv, engine.state()?.identity, membership))
}

/// Removes the users and roles from a data directory that was just restored: the way back in without the password of
/// `root`. The node must not run.
///
/// # Errors
/// [`BackupError`]
pub fn forget_users(data_directory: &Path) -> Result<(), BackupError> {
    Ok(KvStateMachine::open(&node_directory(data_directory).join(STATE_DIRECTORY))?.clear_users()?)
}

/// Refuses a data directory whose restore was interrupted.
///
/// # Errors
/// [`BackupError::Unfinished`].
pub(crate) fn refuse_unfinished(data_directory: &Path) -> Result<(), BackupError> {
    match data_directory.join(UNFINISHED).exists() {
        true => Err(BackupError::Unfinished { path: data_directory.to_owned() }),
        false => Ok(()),
    }
}

fn build(
    node: &NewNode,
    fill: impl FnOnce(&Path) -> Result<KvStateMachine, BackupError>,
) -> Result<Restored, BackupError> {
    create_node(&node.data_directory, node.log_engine, |state| begin(node, fill(state)?))
}

/// Creates the data directory `root`, which must be empty or not exist. `fill` creates the directory of the state that
/// it is given, closes it, and returns the first writes of the log with its result. After an error, `root` is empty.
pub(crate) fn create_node<T, E: From<BackupError>>(
    root: &Path,
    log_engine: LogEngine,
    fill: impl FnOnce(&Path) -> Result<(Vec<StorageOperation>, T), E>,
) -> Result<T, E> {
    create_durably(root).map_err(io_error("create", root))?;
    for entry in fs::read_dir(root).map_err(io_error("list", root))? {
        let found = entry.map_err(io_error("list", root))?.file_name().to_string_lossy().into_owned();
        let path = root.join(&found);
        let is_only_marker = etcd_marker::is_marker(&path) && node_directory(&path) == path;
        // The first is a file system's own directory at the top of a volume.
        if found != "lost+found" && !is_only_marker {
            return Err(BackupError::NotEmpty { path: root.to_owned(), found }.into());
        }
    }
    let unfinished = root.join(UNFINISHED);
    fs::create_dir(&unfinished).map_err(io_error("create", &unfinished))?;
    let built = fill(&unfinished.join(STATE_DIRECTORY)).and_then(|(operations, result)| {
        finish(root, &unfinished, log_engine, &operations)?;
        Ok(result)
    });
    if built.is_err() {
        // Removes what was begun. If that fails too, the first error is the one that counts.
        for begun in [&root.join(LOG_DIRECTORY), &root.join(STATE_DIRECTORY), &unfinished] {
            let _ = fs::remove_dir_all(begun);
        }
        let _ = fs::remove_file(root.join(FORMER_INCARNATIONS_FILE));
    }
    built
}

fn begin(node: &NewNode, kv: KvStateMachine) -> Result<(Vec<StorageOperation>, Restored), BackupError> {
    let before = kv.current();
    let StoreState { position, revision: revision_before, .. } = *before.state();
    let beginning = begin_alone(node.node_id, node.new_member(), position);
    let state = kv.begin_epoch_at(unix_time(), beginning.position, beginning.membership)?;
    let after = kv.current();
    let restored = Restored {
        cluster_id: beginning.cluster_id,
        epoch: state.epoch,
        revision_before,
        revision: state.revision,
        keys: after.key_count(),
        leases: after.lease_count(),
    };
    Ok((beginning.operations, restored))
}

fn finish(
    root: &Path,
    unfinished: &Path,
    engine: LogEngine,
    operations: &[StorageOperation],
) -> Result<(), BackupError> {
    let log = unfinished.join(LOG_DIRECTORY);
    open_log(Some(engine), &log)?.write(operations, Durability::Fsync)?;
    for directory in [LOG_DIRECTORY, STATE_DIRECTORY] {
        fs::rename(unfinished.join(directory), root.join(directory)).map_err(io_error("move into", root))?;
    }
    etcd_marker::write(root)?;
    sync(root)?;
    // From here on the node may start.
    fs::remove_dir(unfinished).map_err(io_error("remove", unfinished))?;
    sync(root)
}

pub(super) fn sync(directory: &Path) -> Result<(), BackupError> {
    File::open(directory).and_then(|handle| handle.sync_all()).map_err(io_error("sync", directory))
}
