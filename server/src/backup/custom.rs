//! Restores a new node with a custom state machine, using only the methods of the `StateMachine` trait.
//!
//! The state machine and the log may keep their files anywhere, so they cannot be staged and renamed like the key-value
//! store's. Only the directory `restoring` keeps a node from starting on a partial restore.
//!
//! A surviving member's own state is not needed: its snapshot covers at least the purged part of its log.

use std::fs;
use std::path::Path;

use d_engine_proto::{LogIndex, Term};

use super::restore::{STAGING_DIRECTORY, sync};
use super::{Archive, BackupError, NewNode, io_error};
use crate::consensus::{
    ReplayError, begin_with_snapshot, latest_membership, newest_intact, remember_survivor, replay_onto_snapshot,
};
use crate::state_machine::{AppliedState, KEY_VALUE, StateMachine, StoreTime, are_compatible, check_applied};
use crate::storage::layout::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY, WorkingCopy};
use crate::storage::log_engine::open_log;
use crate::storage::owner_file::Owner;
use crate::storage::{Durability, LogPosition, StorageEngine, lock_directory};

/// The parts of the new node. The caller has locked its directory, and has checked that all of them are empty.
pub(crate) struct Target<'a> {
    pub(crate) node: NewNode,
    pub(crate) machine: &'a dyn StateMachine,
    /// `None`: a new log is created in the data directory.
    pub(crate) log: Option<&'a dyn StorageEngine>,
}

impl Target<'_> {
    /// As [`restore`](fn@super::restore).
    pub(crate) fn restore(&self, file: &Path) -> Result<(), BackupError> {
        let archive = Archive::open(file)?;
        self.check_name(file, archive.custom_state_machine().ok_or_else(|| kv_store_needs_cli(file))?)?;
        let manifest = archive.manifest();
        let position = Some(LogPosition { term: Term(manifest.term), index: LogIndex(manifest.index) });
        let store_time = StoreTime::from_nanos(manifest.store_time_ns);
        self.bootstrap(file, |scratch| {
            archive.unpack_any(scratch)?;
            self.machine.restore(scratch)?;
            let found = self.machine.applied();
            let expected = AppliedState { position, store_time, ..found.clone() };
            Ok(check_applied("StateMachine::restore", &found, &expected)?)
        })
    }

    /// As [`force_recover`](super::force_recover). Without a `log`, it uses the one in the survivor's directory.
    pub(crate) fn recover(&self, survivor: &Path, log: Option<&dyn StorageEngine>) -> Result<(), BackupError> {
        if matches!(survivor.join(SNAPSHOT_DIRECTORY).try_exists(), Ok(false)) {
            return Err(mismatch(survivor, "it has no directory `snapshots`: pass a member's cluster.db_root_dir"));
        }
        let _stopped = lock_directory(&survivor.join(SNAPSHOT_DIRECTORY))?;
        self.bootstrap(survivor, |scratch| {
            if let Some(log) = log {
                return self.replay_survivor(survivor, log);
            }
            if !survivor.join(LOG_DIRECTORY).is_dir() {
                return Err(mismatch(survivor, "it has no directory `log`: pass its log to `Restore::survivor_log`"));
            }
            let copy = WorkingCopy::of_log(survivor, scratch)?;
            let log = open_log(None, &scratch.join(LOG_DIRECTORY)).map_err(|error| copy.name_original(error))?;
            self.replay_survivor(survivor, &*log)
        })
    }

    fn replay_survivor(&self, survivor: &Path, log: &dyn StorageEngine) -> Result<(), BackupError> {
        let snapshots = survivor.join(SNAPSHOT_DIRECTORY);
        let owner = Owner::read(&snapshots);
        let identity = log.state()?.identity;
        let identity = identity.filter(|log| owner.as_ref().is_none_or(|owner| owner.incarnation == log.incarnation));
        let identity = identity.ok_or_else(|| {
            mismatch(survivor, "the log is empty or another node's: pass the survivor's to `Restore::survivor_log`")
        })?;
        owner.map_or(Ok(()), |owner| self.check_name(survivor, &owner.state_machine))?;
        if let Some(snapshot) = newest_intact(&snapshots, None)? {
            self.machine.restore(&snapshot)?;
        }
        replay_onto_snapshot(log, self.machine).map_err(|error| match error {
            ReplayError::Storage(error) => BackupError::Storage(error),
            source @ ReplayError::Entry { .. } => BackupError::Replay { path: survivor.to_owned(), source },
        })?;
        let (root, membership) = (&self.node.data_directory, latest_membership(log, &self.machine.applied())?);
        remember_survivor(root, survivor, identity, membership).map_err(io_error("write into", root))
    }

    /// Bootstraps a new cluster from the state that `fill` loads into the state machine. `fill` gets an empty scratch
    /// directory.
    fn bootstrap(&self, source: &Path, fill: impl FnOnce(&Path) -> Result<(), BackupError>) -> Result<(), BackupError> {
        let Self { node, machine, log } = self;
        let root = &node.data_directory;
        let staging = root.join(STAGING_DIRECTORY);
        fs::create_dir(&staging).map_err(io_error("create", &staging))?;
        sync(root)?;
        let filled = fill(&staging);
        let Some(last) = machine.applied().position else {
            // Nothing has changed, so the operator can try another source. Only the first error is reported.
            let _ = fs::remove_dir_all(&staging);
            return filled.and(Err(mismatch(source, "it has no log entries: use another member or a backup")));
        };
        filled?;
        let snapshots = root.join(SNAPSHOT_DIRECTORY);
        let operations = begin_with_snapshot(node.node_id, node.new_member(), last, *machine, &snapshots)?.operations;
        match log {
            Some(log) => log.write(&operations, Durability::Fsync)?,
            None => {
                open_log(Some(node.log_engine), &root.join(LOG_DIRECTORY))?.write(&operations, Durability::Fsync)?;
            }
        }
        sync(root)?;
        // From here on the node may start.
        fs::remove_dir_all(&staging).map_err(io_error("remove", &staging))?;
        sync(root)
    }

    fn check_name(&self, source: &Path, found: &str) -> Result<(), BackupError> {
        match self.machine.state_machine_name() {
            name if are_compatible(name, found) => Ok(()),
            _ if found == KEY_VALUE => Err(kv_store_needs_cli(source)),
            name => Err(mismatch(source, format!("it was written by the state machine {found:?}, not by {name:?}"))),
        }
    }
}

/// The error for the key-value store's data. Restoring that also needs a new restore epoch, which the CLI sets.
pub(crate) fn kv_store_needs_cli(source: &Path) -> BackupError {
    mismatch(
        source,
        "`Restore` is only for custom state machines: restore the key-value store with `d-engine snapshot restore`",
    )
}

pub(crate) fn mismatch(source: &Path, problem: impl Into<String>) -> BackupError {
    BackupError::Mismatch { path: source.to_owned(), problem: problem.into() }
}
