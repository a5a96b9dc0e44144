//! Keeps a node from starting empty while its data directory holds data in subdirectories that this start does not
//! open. An embedding application may choose the directories of its log and its state machine, but a restore and the
//! default startup always use the subdirectories `log` and `state`. For example, an operator restores into `db/log` and
//! `db/state`, and the application then opens `db/storage` and `db/state_machine`. Without this check, the node would
//! serve a new, empty cluster.

use std::path::{Path, PathBuf};

use d_engine_common::text;

use super::{NodeError, StateMachineKind};
use crate::state_machine::is_custom_state_machine;
use crate::storage::layout::{BACKUP_STAGING_DIRECTORY, SNAPSHOT_DIRECTORY, STATE_DIRECTORY};
use crate::storage::log_engine::open_log;
use crate::storage::owner_file::SnapshotOwner;
use crate::storage::versions::{VersionStore, is_versions_directory};
use crate::storage::{StorageEngine, StorageError, StorageState, is_log_directory};

/// Fails if the data directory `root` has data that the given log and state machine would ignore. Also fails if a
/// custom state machine has run in `root` but there is no log. Blocks.
///
/// `log` is the open log; `None` if the application supplied none and the built-in one does not exist yet. `machine` is
/// the state machine that the application supplied, which is already open. Without one, the node opens `state` after
/// this check.
///
/// An open log or key-value store holds the lock on its directory, and the search passes over locked directories. So
/// the log and the store that this start has opened are never reported as overlooked, wherever they are.
pub(super) fn reject_overlooked_data(
    root: &Path,
    log: Option<&dyn StorageEngine>,
    machine: Option<&StateMachineKind>,
) -> Result<(), NodeError> {
    let owner = SnapshotOwner::read(&root.join(SNAPSHOT_DIRECTORY));
    // A log without a cluster ID counts as empty.
    let log_is_empty = !log.map(StorageEngine::state).transpose()?.as_ref().is_some_and(has_cluster_id);
    // The owner file normally keeps a custom state machine from starting on a key-value store's directory. A store that
    // was just restored has no owner file yet, so this case is detected by the data in `state`.
    let may_ignore_restored_store = owner.is_none() && matches!(machine, Some(StateMachineKind::Custom(_)));
    let found = if log_is_empty {
        // The built-in store will open `state`, or a numbered directory such as `state.2` after a snapshot was
        // installed. Neither is overlooked, but they are not locked yet, so both are skipped by name. If the
        // application supplied a state machine, the node does not open `state`, so it is searched like any other.
        let will_be_opened = |path: &Path| machine.is_none() && path.with_extension("") == root.join(STATE_DIRECTORY);
        find_unopened_data(root, will_be_opened)
    } else {
        // The log belongs to a cluster, so the node does not start empty. Only the restored store is left to check.
        Some(root.join(STATE_DIRECTORY)).filter(|state| may_ignore_restored_store && has_unopened_data(state))
    };
    let problem = match (found, owner) {
        (Some(found), _) => format!("has a node's data in {}, which this start does not use", text::path(&found)),
        // A custom state machine has run here, but this start has no log and would create an empty one.
        (None, Some(SnapshotOwner { state_machine, .. }))
            if log.is_none() && is_custom_state_machine(&state_machine) =>
        {
            format!("belongs to a node with the state machine {state_machine:?}, but has no directory `log`")
        }
        (None, _) => return Ok(()),
    };
    let remedy = "open the log and the state machine where the data is (`d-engine snapshot restore` writes `log` and \
                  `state`, which `start_with` opens); to start empty, use an empty directory";
    Err(NodeError::data_directory(root, problem, remedy))
}

/// Finds a log or a key-value store that has data and is not open. Searches `root` and its direct children, except the
/// temporary files of a backup and the paths for which `skipped` returns `true`. Blocks.
pub(super) fn find_unopened_data(root: &Path, skipped: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let children = root.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<_> =
        children.filter(|path| !path.ends_with(BACKUP_STAGING_DIRECTORY)).chain([root.to_owned()]).collect();
    paths.sort();
    paths.into_iter().find(|path| !skipped(path) && has_unopened_data(path))
}

/// Whether `path` holds a log or a key-value store that has data and is not open. A start that failed may leave an
/// empty log or store behind, so the directory is opened to see its content. If it is locked, it is already open. If it
/// is unreadable for any other reason, it counts as having data.
fn has_unopened_data(path: &Path) -> bool {
    let has_data = if is_log_directory(path) {
        open_log(None, path).and_then(|log| log.state()).map(|state| has_cluster_id(&state))
    } else if is_versions_directory(path) {
        // A store has data if it has applied an entry.
        VersionStore::open(path).map(|store| store.recovered().position.is_some())
    } else {
        Ok(false)
    };
    has_data.unwrap_or_else(|error| !matches!(error, StorageError::Locked { .. }))
}

fn has_cluster_id(log: &StorageState) -> bool {
    log.identity.is_some_and(|identity| identity.cluster_id.is_some())
}
