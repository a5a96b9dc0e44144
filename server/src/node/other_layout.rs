//! Keeps a node from starting empty while its data directory holds data in subdirectories that this start does not
//! open. An application chooses where its log and its state are, but a restore and the other start functions use the
//! subdirectories `log` and `state`:
//! ```text
//! restore into db/log and db/state ── start with db/storage and db/state_machine ── a new, empty cluster serves
//! ```

use std::path::{Path, PathBuf};

use d_engine_common::text;

use super::{Machine, NodeError};
use crate::state_machine::is_custom_state_machine;
use crate::storage::layout::{BACKUP_DIRECTORY, SNAPSHOT_DIRECTORY, STATE_DIRECTORY};
use crate::storage::log_engine::open_log;
use crate::storage::owner_file::SnapshotOwner;
use crate::storage::versions::{VersionStore, is_history_directory};
use crate::storage::{StorageEngine, StorageError, StorageState, is_log_directory};

/// Checks the components with which a node is about to start in `root`. `None` stands for a built-in component that is
/// not open yet, which for the log means that it does not exist. Blocks.
pub(super) fn reject_overlooked_data(
    root: &Path,
    log: Option<&dyn StorageEngine>,
    machine: Option<&Machine>,
) -> Result<(), NodeError> {
    let owner = SnapshotOwner::read(&root.join(SNAPSHOT_DIRECTORY));
    let is_empty = !log.map(StorageEngine::state).transpose()?.as_ref().is_some_and(has_cluster);
    // A restored key-value store has no owner file yet. That file names the state machine, and would otherwise cause a
    // start with a custom state machine to be rejected.
    let may_be_restored = owner.is_none() && matches!(machine, Some(Machine::Custom(_)));
    let found = if is_empty {
        // The built-in store may be in `state`, or in a successor such as `state.2`, so all of these are skipped.
        find_unopened_data(root, |path| machine.is_none() && path.with_extension("") == root.join(STATE_DIRECTORY))
    } else {
        Some(root.join(STATE_DIRECTORY)).filter(|state| may_be_restored && has_unopened_data(state))
    };
    let problem = match (found, owner) {
        (Some(found), _) => format!("has a node's data in {}, which this start does not use", text::path(&found)),
        (None, Some(SnapshotOwner { state_machine, .. }))
            if log.is_none() && is_custom_state_machine(&state_machine) =>
        {
            format!("belongs to a node with the state machine {state_machine:?}, but has no directory `log`")
        }
        (None, _) => return Ok(()),
    };
    Err(NodeError::Access {
        key: "cluster.db_root_dir",
        path: root.to_owned(),
        problem,
        remedy: "open the log and the state machine where the data is (`d-engine snapshot restore` writes `log` and \
                 `state`, which `start_with` opens); to start empty, use an empty directory",
    })
}

/// A log or a store with data, at or directly below `root`, that is neither open nor `skipped`. Blocks.
pub(super) fn find_unopened_data(root: &Path, skipped: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let below = root.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<_> = below.filter(|path| !path.ends_with(BACKUP_DIRECTORY)).chain([root.to_owned()]).collect();
    paths.sort();
    paths.into_iter().find(|path| !skipped(path) && has_unopened_data(path))
}

/// A rejected start leaves empty directories behind, so only their content counts. An unreadable directory counts as
/// having data.
fn has_unopened_data(path: &Path) -> bool {
    let has_data = if is_log_directory(path) {
        open_log(None, path).and_then(|log| log.state()).map(|state| has_cluster(&state))
    } else if is_history_directory(path) {
        VersionStore::open(path).map(|store| store.recovered().position.is_some())
    } else {
        Ok(false)
    };
    has_data.unwrap_or_else(|error| !matches!(error, StorageError::Locked { .. }))
}

fn has_cluster(log: &StorageState) -> bool {
    log.identity.is_some_and(|identity| identity.cluster_id.is_some())
}
