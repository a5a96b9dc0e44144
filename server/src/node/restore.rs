//! Disaster recovery for a node with a custom state machine, which the CLI cannot do without the application's code.
//!
//! This file locks the new node's data directory and checks that the node is empty. `RestoreTarget` writes the data.

use std::path::{Path, PathBuf};

use d_engine_proto::NodeId;

use super::resources::lock_data_directory;
use super::{NodeError, StateMachineHandle, StateMachineKind, StorageHandle, check, other_layout};
use crate::backup::custom::{RestoreTarget, kv_store_needs_cli_error, mismatch_error};
use crate::backup::{BackupError, NewNode, RevisionJump};
use crate::config::{LogEngine, RaftNodeConfig};
use crate::state_machine::{ContractChecked, StateMachine};
use crate::storage::layout::{SNAPSHOT_DIRECTORY, effective_data_directory, read_divergence_marker};
use crate::storage::{StorageState, io_error};

/// Creates the data of one node from a backup or a surviving member, as `d-engine snapshot restore` does for the
/// key-value store. The node is the only voter of a new cluster: start it as usual, and then add empty nodes.
///
/// Stop all members of the old cluster first, and restore only one node.
#[derive(Debug)]
#[must_use = "nothing is restored until `run` is called"]
pub struct Restore {
    /// The backup file, or the survivor's data directory if `is_survivor` is set.
    source: PathBuf,
    is_survivor: bool,
    force: bool,
    survivor_log: Option<StorageHandle>,
    /// The new node's log; `None` for the built-in one.
    storage: Option<StorageHandle>,
}

impl Restore {
    /// Restores a file that `d-engine snapshot save` has written. All later writes are lost.
    pub fn from_backup(file: impl Into<PathBuf>) -> Self {
        Self { source: file.into(), is_survivor: false, force: false, survivor_log: None, storage: None }
    }

    /// Recovers from the `cluster.db_root_dir` of a stopped member, which is only read. Writes that the member had not
    /// received are lost. Writes that it had received are kept, even if they were never committed.
    pub fn from_survivor(data_directory: impl Into<PathBuf>) -> Self {
        Self { is_survivor: true, ..Self::from_backup(data_directory) }
    }

    /// Uses the survivor even if a consistency check has marked it as diverged.
    pub fn force(self) -> Self {
        Self { force: true, ..self }
    }

    /// Sets the survivor's log. The default is a built-in storage engine in `log`, in the survivor's directory.
    pub fn survivor_log(self, log: impl Into<StorageHandle>) -> Self {
        Self { survivor_log: Some(log.into()), ..self }
    }

    /// Sets the new node's empty log. Needed if the application passes a storage engine when it starts the node.
    pub fn storage_engine(self, storage: impl Into<StorageHandle>) -> Self {
        Self { storage: Some(storage.into()), ..self }
    }

    /// Restores into an empty state machine. `config` is the one with which the node will start, and may still list
    /// the old members. Blocks.
    ///
    /// # Errors
    /// In each of these cases: the node is running, the node has data, the source is corrupt, or the source belongs to
    /// another state machine. If the error comes after the state machine has changed, no node starts on the data
    /// directory: empty the directory and the state machine, and restore again.
    pub fn run(self, config: RaftNodeConfig, state_machine: impl Into<StateMachineHandle>) -> Result<(), NodeError> {
        match state_machine.into().0 {
            StateMachineKind::Custom(machine) => {
                self.lock_and_restore(new_node(config)?, &ContractChecked::new(machine))
            }
            StateMachineKind::Kv(_) => Err(kv_store_needs_cli_error(&self.source).into()),
        }
    }

    fn lock_and_restore(self, node: NewNode, machine: &dyn StateMachine) -> Result<(), NodeError> {
        let _lock = lock_data_directory(&node.data_directory)?;
        let snapshots = node.data_directory.join(SNAPSHOT_DIRECTORY);
        self.restore_with_lock_held(node, machine).inspect_err(|_| {
            // Taking the lock has created the snapshot directory. It is removed again if it is empty, because the error
            // may recommend the CLI, which needs an empty data directory.
            let _ = std::fs::remove_dir(&snapshots);
        })
    }

    fn restore_with_lock_held(self, node: NewNode, machine: &dyn StateMachine) -> Result<(), NodeError> {
        self.reject_existing_data(&node.data_directory, machine)?;
        let target = RestoreTarget { node, state_machine: machine, log: self.storage.as_ref().map(|log| &*log.0) };
        if !self.is_survivor {
            return Ok(target.restore(&self.source)?);
        }
        let is_marked_diverged = || read_divergence_marker(&self.source).is_some();
        if !self.force && is_marked_diverged() {
            let problem = "it is marked as diverged: use another member or a backup, or `Restore::force` if this is \
                           the best copy";
            return Err(mismatch_error(&self.source, problem).into());
        }
        Ok(target.recover(&self.source, self.survivor_log.as_ref().map(|log| &*log.0))?)
    }

    /// Fails if the new node has any snapshot, log or state. Its data directory `root` itself need not be empty: the
    /// application has opened its components, perhaps inside that directory.
    fn reject_existing_data(&self, root: &Path, machine: &dyn StateMachine) -> Result<(), NodeError> {
        // As at a node's start, this rejects a directory that is, for example, marked as diverged, half restored or
        // etcd's. The warning that it may return is ignored.
        check::data_directory_is_usable(root)?;
        let snapshots = root.join(SNAPSHOT_DIRECTORY);
        let mut entries = snapshots.read_dir().map_err(|error| io_error("list", &snapshots, &error))?.flatten();
        let found = entries.find(|entry| entry.file_name() != "lost+found").map(|entry| entry.path());
        // Also looks for a log or a store that has data and that the application has not opened.
        if let Some(found) = found.or_else(|| other_layout::find_unopened_data(root, |_| false)) {
            let found = found.strip_prefix(root).unwrap_or(&found).display().to_string();
            return Err(BackupError::NotEmpty { path: root.to_owned(), found }.into());
        }
        let log = self.storage.as_ref().map(|log| log.0.state()).transpose()?.unwrap_or_default();
        let log_has_data = log != StorageState::default();
        let has_applied_entries = || machine.applied().position.is_some();
        if log_has_data || has_applied_entries() {
            let problem = "the new node's log or state machine already has data: move their files away";
            return Err(mismatch_error(&self.source, problem).into());
        }
        Ok(())
    }
}

fn new_node(config: RaftNodeConfig) -> Result<NewNode, NodeError> {
    let mut config = config.validate().map_err(Box::new)?;
    config.make_paths_absolute();
    let cluster = config.cluster;
    let client_address = cluster.advertise_address.unwrap_or_default();
    let this_member = cluster.initial_cluster.into_iter().find(|member| member.id == cluster.node_id);
    Ok(NewNode {
        data_directory: effective_data_directory(&cluster.db_root_dir),
        node_id: NodeId(cluster.node_id),
        peer_address: this_member.map_or_else(|| client_address.clone(), |member| member.address),
        client_address,
        log_engine: config.raft.persistence.engine.unwrap_or(LogEngine::Segments),
        revision_jump: RevisionJump::Clock,
    })
}
