//! Creates the data directory of a new node, from a backup or from a survivor's data. The new data is staged below
//! `restoring`, and then moved into place:
//!
//! ```text
//! data/restoring/state     the backup, or a copy of the survivor's state or snapshot with its log replayed
//! data/restoring/log       a copy of the survivor's log until it is replayed; then a new log, which is empty after
//!                          the restored entry and holds the node's identity (node ID, incarnation and cluster ID)
//! data/log, data/state     the targets of the final renames; a node does not start while `restoring` exists
//! ```

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use d_engine_common::reached;
use d_engine_proto::{Epoch, NodeId, Revision};

use super::{Archive, BackupError, io_error};
use crate::clock::unix_time;
use crate::consensus::{
    Member, Membership, ReplayError, begin_alone, has_interrupted_snapshot_installation, latest_membership,
    newest_intact_snapshot, record_recovery_source, replay, replay_onto_snapshot,
};
use crate::state_machine::kv::{
    KvStateMachine, SNAPSHOT_VERSIONS_DIRECTORY, StoreImporter, is_clock_ahead, revision_at,
};
use crate::state_machine::{StateMachine, is_custom_state_machine};
use crate::storage::layout::{
    FORMER_INCARNATIONS_FILE, LOG_DIRECTORY, SNAPSHOT_DIRECTORY, STATE_DIRECTORY, WorkingCopy,
    effective_data_directory, etcd_marker, read_divergence_marker,
};
use crate::storage::log_engine::{LogEngine, open_existing_log, open_log};
use crate::storage::owner_file::SnapshotOwner;
use crate::storage::versions::{self, StoreState, VersionStore};
use crate::storage::{Durability, Identity, StorageOperation, create_dir_durably};

/// The directory in which the log and the state are staged until they are complete.
pub(super) const STAGING_DIRECTORY: &str = "restoring";

/// The node that a backup is restored into.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// Its data directory: empty, or not there yet.
    pub data_directory: PathBuf,
    /// Its node ID.
    pub node_id: NodeId,
    /// Where peers reach it, host:port.
    pub peer_address: String,
    /// Where clients reach it, host:port.
    pub client_address: String,
    /// The engine of its log.
    pub log_engine: LogEngine,
    /// How far its revision jumps. A custom state machine has no revision.
    pub revision_jump: RevisionJump,
}

impl NewNode {
    /// The node's entry in the membership, with a new incarnation.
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

/// How far a restore raises the revision. Fencing tokens are revisions, so it must pass every one that was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionJump {
    /// To the clock's revision, which is also past those of earlier restores. Fails if the clock is behind the data.
    Clock,
    /// To the clock's revision or, if the clock is behind the data, by `REVISION_GAP` or more. In both cases by at least
    /// this number.
    AtLeast(u64),
}

impl RevisionJump {
    /// The lowest revision from which data that ends at `last` may continue at this Unix time.
    pub(crate) fn revision_min(self, last: Revision, unix_time: Duration) -> Result<Revision, BackupError> {
        match self {
            Self::Clock if is_clock_ahead(revision_at(unix_time).get(), last.get()) => Ok(last),
            Self::Clock => Err(BackupError::ClockBehind { revision: last }),
            Self::AtLeast(bump) => {
                let (revision, max) = (Revision(last.get().saturating_add(bump)), StoreImporter::REVISION_MAX);
                if bump > 0 && revision > max { Err(BackupError::BumpTooLarge { revision, max }) } else { Ok(revision) }
            }
        }
    }
}

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster.
    pub cluster_id: u64,
    /// The new restore epoch, which increases with every restore.
    pub epoch: Epoch,
    /// The last revision of the backup.
    pub revision_before: Revision,
    /// The revision that the store begins with; older ones are compacted.
    pub revision: Revision,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases. Each restarts with its full TTL.
    pub leases: u64,
}

/// Creates a new node from the archive in a file, as [`restore_archive`] does.
///
/// # Errors
/// As [`restore_archive`].
pub fn restore(archive: &Path, node: &NewNode) -> Result<Restored, BackupError> {
    restore_archive(Archive::open(archive)?, node)
}

/// Creates a new node from an archive, after verifying every byte.
///
/// # Errors
/// [`BackupError`]. The directory is then left empty.
pub fn restore_archive(archive: Archive, node: &NewNode) -> Result<Restored, BackupError> {
    create_single_node_cluster(node, |state_dir| {
        fs::create_dir(state_dir).map_err(io_error("create", state_dir))?;
        archive.unpack(state_dir)?;
        KvStateMachine::open(state_dir).map_err(BackupError::from)
    })
}

/// Creates a new node from a surviving member's data: its state, or a snapshot that it was about to install, and its
/// whole log. Writes that it had not received are lost. Uncommitted writes in its log are kept, as if they had been
/// acknowledged.
///
/// The survivor must be stopped. Its directory is only read. A survivor is rejected if a consistency check has marked
/// it as diverged from the other members.
///
/// # Errors
/// [`BackupError`]. The new node's directory is then left empty.
pub fn recover(survivor: &Path, node: &NewNode) -> Result<Restored, BackupError> {
    if read_divergence_marker(survivor).is_some() {
        return Err(BackupError::Diverged { path: survivor.to_owned() });
    }
    force_recover(survivor, node)
}

/// As [`recover`], even if the survivor is marked as diverged: it may be the last copy, or the only correct one.
///
/// # Errors
/// As [`recover`].
pub fn force_recover(survivor: &Path, node: &NewNode) -> Result<Restored, BackupError> {
    let survivor = &effective_data_directory(survivor);
    let (log_dir, snapshots_dir) = (survivor.join(LOG_DIRECTORY), survivor.join(SNAPSHOT_DIRECTORY));
    let custom_machine_error = |name: &str| BackupError::Custom { path: survivor.clone(), name: name.to_owned() };
    let owner = SnapshotOwner::read(&snapshots_dir);
    if let Some(owner) = owner.as_ref().filter(|owner| is_custom_state_machine(&owner.state_machine)) {
        return Err(custom_machine_error(&owner.state_machine));
    }
    fs::metadata(&log_dir).map_err(io_error("open", &log_dir))?;
    create_single_node_cluster(node, |state_dir| {
        reached!("restore/survivor");
        let staging = node.data_directory.join(STAGING_DIRECTORY);
        let copy = WorkingCopy::copy_log(survivor, &staging)?.and_copy_state()?;
        // Without an owner file and a history, the data may belong to a custom state machine. Two checks detect that.
        let may_be_custom = owner.is_none() && !versions::is_versions_directory(state_dir);
        // First check: every snapshot of the key-value store has a subdirectory with the history.
        let newer_than = None;
        if may_be_custom
            && newest_intact_snapshot(&snapshots_dir, newer_than)?
                .is_some_and(|saved| !saved.join(SNAPSHOT_VERSIONS_DIRECTORY).exists())
        {
            return Err(custom_machine_error(""));
        }
        let copied_log = staging.join(LOG_DIRECTORY);
        let (kv, identity, membership) =
            replay_survivor(state_dir, &copied_log, &snapshots_dir).map_err(|error| match error {
                ReplayError::Storage(error) => BackupError::Storage(copy.with_original_paths(error)),
                source @ ReplayError::Entry { .. } => BackupError::Replay { path: log_dir, source },
            })?;
        // Second check: the key-value store rejects each command of a custom state machine, so it has applied entries
        // but has no keys.
        if may_be_custom && kv.applied().position.is_some() && kv.current().key_count() == 0 {
            return Err(custom_machine_error(""));
        }
        fs::remove_dir_all(&copied_log).map_err(io_error("remove", &copied_log))?;
        // The new node reports the survivor's incarnation in its hellos, which makes the other old members stop, so
        // that the old cluster does not serve beside the new one.
        if let Some(identity) = identity {
            let root = &node.data_directory;
            record_recovery_source(root, survivor, identity, membership).map_err(io_error("write into", root))?;
        }
        Ok(kv)
    })
}

/// Opens a survivor's state, or a newer snapshot from `snapshots_dir`, and replays its log. Also returns the
/// survivor's identity and its latest membership.
fn replay_survivor(
    state_dir: &Path,
    log_dir: &Path,
    snapshots_dir: &Path,
) -> Result<(KvStateMachine, Option<Identity>, Membership), ReplayError> {
    let engine = open_existing_log(log_dir)?;
    let applied = VersionStore::open_newest(state_dir)?.recovered().position;
    let newer_snapshot = newest_intact_snapshot(snapshots_dir, applied)?;
    if let Some(newer_snapshot) = &newer_snapshot {
        reached!("restore/survivor-snapshot");
        versions::install(state_dir, &newer_snapshot.join(SNAPSHOT_VERSIONS_DIRECTORY))?;
    }
    let kv = KvStateMachine::open(state_dir)?;
    // The state comes from a snapshot if one was installed above, or if the survivor crashed while it installed one.
    // The log may then end before the snapshot or conflict with it. `replay_onto_snapshot` skips such a log.
    let is_snapshot = newer_snapshot.is_some() || has_interrupted_snapshot_installation(snapshots_dir, applied);
    if is_snapshot { replay_onto_snapshot(&*engine, &kv) } else { replay(&*engine, &kv) }?;
    let membership = latest_membership(&*engine, &kv.applied())?;
    Ok((kv, engine.state()?.identity, membership))
}

/// Removes the users and roles from a data directory that was just restored, to regain access without the password of
/// `root`. The node must be stopped.
///
/// # Errors
/// [`BackupError`]
pub fn forget_users(data_directory: &Path) -> Result<(), BackupError> {
    Ok(KvStateMachine::open(&effective_data_directory(data_directory).join(STATE_DIRECTORY))?.clear_users()?)
}

/// Rejects a data directory whose restore was interrupted.
pub(crate) fn reject_unfinished_restore(data_directory: &Path) -> Result<(), BackupError> {
    match data_directory.join(STAGING_DIRECTORY).exists() {
        true => Err(BackupError::Unfinished { path: data_directory.to_owned() }),
        false => Ok(()),
    }
}

/// Creates the data directory of `node` as a new cluster. `fill` creates and opens the state at the given path.
fn create_single_node_cluster(
    node: &NewNode,
    fill: impl FnOnce(&Path) -> Result<KvStateMachine, BackupError>,
) -> Result<Restored, BackupError> {
    create_data_directory(&node.data_directory, node.log_engine, |state_dir| bootstrap_cluster(node, fill(state_dir)?))
}

/// Creates the data directory `root`, which must be empty or not exist. `fill` creates the state at the given path,
/// closes it, and returns the log's initial writes together with its own result. After an error, `root` is empty.
pub(crate) fn create_data_directory<T, E: From<BackupError>>(
    root: &Path,
    log_engine: LogEngine,
    fill: impl FnOnce(&Path) -> Result<(Vec<StorageOperation>, T), E>,
) -> Result<T, E> {
    create_dir_durably(root).map_err(io_error("create", root))?;
    for entry in fs::read_dir(root).map_err(io_error("list", root))? {
        let found = entry.map_err(io_error("list", root))?.file_name().to_string_lossy().into_owned();
        let path = root.join(&found);
        // The etcd marker may stay, unless a node's data is nested in it.
        let is_only_marker = etcd_marker::is_marker_directory(&path) && effective_data_directory(&path) == path;
        // File systems create `lost+found` at the root of a volume.
        if found != "lost+found" && !is_only_marker {
            return Err(BackupError::NotEmpty { path: root.to_owned(), found }.into());
        }
    }
    let staging = root.join(STAGING_DIRECTORY);
    fs::create_dir(&staging).map_err(io_error("create", &staging))?;
    let built = fill(&staging.join(STATE_DIRECTORY)).and_then(|(operations, result)| {
        commit_staging(root, &staging, log_engine, &operations)?;
        Ok(result)
    });
    if built.is_err() {
        // Removes the partial restore. If that fails too, only the first error is reported.
        for partial in [&root.join(LOG_DIRECTORY), &root.join(STATE_DIRECTORY), &staging] {
            let _ = fs::remove_dir_all(partial);
        }
        let _ = fs::remove_file(root.join(FORMER_INCARNATIONS_FILE));
    }
    built
}

/// Makes `node` the only voter of a new cluster in a new restore epoch. Returns the initial writes to the node's log.
fn bootstrap_cluster(node: &NewNode, kv: KvStateMachine) -> Result<(Vec<StorageOperation>, Restored), BackupError> {
    let before = kv.current();
    let StoreState { position, revision: revision_before, .. } = *before.state();
    let now = unix_time();
    let revision_min = node.revision_jump.revision_min(revision_before, now)?;
    let bootstrap = begin_alone(node.node_id, node.new_member(), position);
    let state = kv.begin_epoch(now, revision_min, bootstrap.position, bootstrap.membership)?;
    let after = kv.current();
    let restored = Restored {
        cluster_id: bootstrap.cluster_id,
        epoch: state.epoch,
        revision_before,
        revision: state.revision,
        keys: after.key_count(),
        leases: after.lease_count(),
    };
    Ok((bootstrap.operations, restored))
}

fn commit_staging(
    root: &Path,
    staging: &Path,
    engine: LogEngine,
    operations: &[StorageOperation],
) -> Result<(), BackupError> {
    let log = staging.join(LOG_DIRECTORY);
    open_log(Some(engine), &log)?.write(operations, Durability::Fsync)?;
    for directory in [LOG_DIRECTORY, STATE_DIRECTORY] {
        fs::rename(staging.join(directory), root.join(directory)).map_err(io_error("move into", root))?;
    }
    // Keeps etcd from starting on this directory with an empty store.
    etcd_marker::ensure_exists(root)?;
    sync_directory(root)?;
    // From here on the node may start.
    fs::remove_dir(staging).map_err(io_error("remove", staging))?;
    sync_directory(root)
}

pub(super) fn sync_directory(directory: &Path) -> Result<(), BackupError> {
    File::open(directory).and_then(|handle| handle.sync_all()).map_err(io_error("sync", directory))
}
