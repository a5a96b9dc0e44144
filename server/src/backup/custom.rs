//! Disaster recovery for an application's custom state machine: restores a new node from a backup or from a surviving
//! member's data, using only the methods of the `StateMachine` trait.
//!
//! The state machine and the log may keep their files anywhere, so they cannot be staged and renamed like the key-value
//! store's. Instead, `STAGING_DIRECTORY` marks the restore as incomplete: a node does not start while that directory
//! exists. It also serves as scratch space.
//!
//! In a recovery, the state is rebuilt from the survivor's snapshot and log, which suffice because the snapshot covers
//! at least the purged part of the log.

use std::fs;
use std::path::Path;

use d_engine_proto::{LogIndex, Term};

use super::restore::{STAGING_DIRECTORY, sync_directory};
use super::{Archive, BackupError, NewNode, io_error};
use crate::consensus::{
    ReplayError, begin_single_node_cluster_with_snapshot, latest_membership, newest_intact_snapshot,
    record_recovery_source, replay_onto_snapshot,
};
use crate::state_machine::{
    AppliedState, KV_STORE_NAME, StateMachine, StoreTime, are_state_machines_compatible, check_applied_state,
};
use crate::storage::layout::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY, WorkingCopy, record_closed_by_default};
use crate::storage::log_engine::{open_existing_log, open_log};
use crate::storage::owner_file::SnapshotOwner;
use crate::storage::{Durability, LogPosition, StorageEngine, lock_directory};

/// The parts of the new node. The caller has locked its directory, and has checked that the directory, the state
/// machine and the log are empty.
pub(crate) struct RestoreTarget<'a> {
    pub(crate) node: NewNode,
    pub(crate) state_machine: &'a dyn StateMachine,
    /// `None`: a new log is created in the data directory.
    pub(crate) log: Option<&'a dyn StorageEngine>,
}

impl RestoreTarget<'_> {
    /// Restores the node from a backup file, as [`restore`](fn@super::restore) does for the key-value store.
    pub(crate) fn restore(&self, file: &Path) -> Result<(), BackupError> {
        let archive = Archive::open(file)?;
        self.check_name(file, archive.custom_state_machine().ok_or_else(|| kv_store_needs_cli_error(file))?)?;
        let manifest = archive.manifest();
        let position = Some(LogPosition { term: Term(manifest.term), index: LogIndex(manifest.index) });
        let store_time = StoreTime::from_nanos(manifest.store_time_ns);
        self.bootstrap(file, |scratch| {
            archive.unpack_files(scratch)?;
            self.state_machine.restore(scratch)?;
            // The manifest has no membership to compare.
            let found = self.state_machine.applied();
            let expected = AppliedState { position, store_time, ..found.clone() };
            Ok(check_applied_state("StateMachine::restore", &found, &expected)?)
        })
    }

    /// Restores the node from a surviving member's data, as [`force_recover`](super::force_recover) does for the
    /// key-value store. If `log` is `None`, the log in the survivor's directory is used.
    pub(crate) fn recover(&self, survivor: &Path, log: Option<&dyn StorageEngine>) -> Result<(), BackupError> {
        if matches!(survivor.join(SNAPSHOT_DIRECTORY).try_exists(), Ok(false)) {
            let problem = "it has no directory `snapshots`: pass a member's cluster.db_root_dir";
            return Err(mismatch_error(survivor, problem));
        }
        let _survivor_lock = lock_directory(&survivor.join(SNAPSHOT_DIRECTORY))?;
        self.bootstrap(survivor, |scratch| {
            if let Some(log) = log {
                return self.replay_survivor(survivor, log);
            }
            if !survivor.join(LOG_DIRECTORY).is_dir() {
                let problem = "it has no directory `log`: pass its log to `Restore::survivor_log`";
                return Err(mismatch_error(survivor, problem));
            }
            let copy = WorkingCopy::copy_log(survivor, scratch)?;
            let log =
                open_existing_log(&scratch.join(LOG_DIRECTORY)).map_err(|error| copy.with_original_paths(error))?;
            self.replay_survivor(survivor, &*log)
        })
    }

    /// Loads the survivor's newest intact snapshot into the state machine, and applies the rest of `log`.
    fn replay_survivor(&self, survivor: &Path, log: &dyn StorageEngine) -> Result<(), BackupError> {
        let snapshots = survivor.join(SNAPSHOT_DIRECTORY);
        // The log must belong to the incarnation that wrote the snapshots.
        let owner = SnapshotOwner::read(&snapshots);
        let identity = log.state()?.identity;
        let identity =
            identity.filter(|identity| owner.as_ref().is_none_or(|owner| owner.incarnation == identity.incarnation));
        let problem = "the log is empty or another node's: pass the survivor's to `Restore::survivor_log`";
        let identity = identity.ok_or_else(|| mismatch_error(survivor, problem))?;
        owner.map_or(Ok(()), |owner| self.check_name(survivor, &owner.state_machine))?;
        let newer_than = None;
        if let Some(snapshot) = newest_intact_snapshot(&snapshots, newer_than)? {
            self.state_machine.restore(&snapshot)?;
        }
        // This applies nothing if the log ends before the snapshot or conflicts with it.
        replay_onto_snapshot(log, self.state_machine).map_err(|error| match error {
            ReplayError::Storage(error) => BackupError::Storage(error),
            source @ ReplayError::Entry { .. } => BackupError::Replay { path: survivor.to_owned(), source },
        })?;
        let (root, membership) = (&self.node.data_directory, latest_membership(log, &self.state_machine.applied())?);
        // The new node will report the survivor's incarnation in its hellos. An old member that gets such a hello from
        // the survivor's address stops, so that the old cluster does not keep serving beside the new one.
        record_recovery_source(root, survivor, identity, membership).map_err(io_error("write into", root))
    }

    /// Bootstraps a new cluster from the state that `fill` loads into the state machine. `fill` gets an empty scratch
    /// directory.
    fn bootstrap(&self, source: &Path, fill: impl FnOnce(&Path) -> Result<(), BackupError>) -> Result<(), BackupError> {
        let Self { node, state_machine, log } = self;
        let root = &node.data_directory;
        let staging = root.join(STAGING_DIRECTORY);
        fs::create_dir(&staging).map_err(io_error("create", &staging))?;
        sync_directory(root)?;
        let filled = fill(&staging);
        let Some(last) = state_machine.applied().position else {
            // The state machine is still empty, so remove the staging directory to let the operator try another source.
            // An error of `fill` takes precedence over the one below.
            let _ = fs::remove_dir_all(&staging);
            return filled.and(Err(mismatch_error(source, "it has no log entries: use another member or a backup")));
        };
        filled?;
        let snapshots = root.join(SNAPSHOT_DIRECTORY);
        // Members that join later get the restored state from the snapshot.
        let operations =
            begin_single_node_cluster_with_snapshot(node.node_id, node.new_member(), last, *state_machine, &snapshots)?
                .operations;
        match log {
            Some(log) => log.write(&operations, Durability::Fsync)?,
            None => {
                open_log(Some(node.log_engine), &root.join(LOG_DIRECTORY))?.write(&operations, Durability::Fsync)?;
            }
        }
        record_closed_by_default(root);
        sync_directory(root)?;
        // From here on the node may start.
        fs::remove_dir_all(&staging).map_err(io_error("remove", &staging))?;
        sync_directory(root)
    }

    /// Checks that this state machine can read `source`, which was written by the state machine named `found`.
    fn check_name(&self, source: &Path, found: &str) -> Result<(), BackupError> {
        match self.state_machine.state_machine_name() {
            name if are_state_machines_compatible(name, found) => Ok(()),
            _ if found == KV_STORE_NAME => Err(kv_store_needs_cli_error(source)),
            name => {
                Err(mismatch_error(source, format!("it was written by the state machine {found:?}, not by {name:?}")))
            }
        }
    }
}

/// The error for the key-value store's data, whose restore needs a new restore epoch, which only the CLI sets.
pub(crate) fn kv_store_needs_cli_error(source: &Path) -> BackupError {
    mismatch_error(
        source,
        "`Restore` is only for custom state machines: restore the key-value store with `d-engine snapshot restore`",
    )
}

pub(crate) fn mismatch_error(source: &Path, problem: impl Into<String>) -> BackupError {
    BackupError::Mismatch { path: source.to_owned(), problem: problem.into() }
}
