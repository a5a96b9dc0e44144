//! Snapshot recovery at startup: finishes installing a snapshot that arrived before a crash, and replaces a snapshot
//! that is older than the last purged entry. *The state* is the state machine's, and `engine` stores the log.
//!
//! A snapshot is installed in three steps. Their order lets the next start finish the installation after any crash, and
//! leaves the log intact if the state machine cannot restore the snapshot:
//!
//! ```text
//! 1. the snapshot is complete   after a crash: log and state are older, so the start performs steps 2 and 3
//! 2. the state is restored      after a crash: the log may end before the state, so the start performs step 3
//! 3. the log is purged          after a crash: nothing is left to do
//! ```
//!
//! A leader sends the snapshot to followers that need purged entries, so the snapshot must cover all purged entries.
//! Otherwise this could happen, where the numbers are log indexes:
//! ```text
//! purged up to 17, snapshot of 10, follower at 12     needs 13, is sent 10, needs 13, is sent 10, ...
//! ```

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use d_engine_common::{reached, text};
use d_engine_proto::LogIndex;

use super::manifest::{Manifest, corrupt_snapshot_error};
use super::{INSTALLING_MARKER, SNAPSHOT_STATE_DIRECTORY, Snapshot, SnapshotStore, remove_directory};
use crate::state_machine::StateMachine;
use crate::state_machine::kv::verify_snapshot;
use crate::storage::{Durability, LogPosition, StorageEngine, StorageError, StorageOperation, StorageState, io_error};

/// Installs the current snapshot if the state is older, and builds a new snapshot if the current snapshot is older than
/// the last purged entry. Blocks.
///
/// # Errors
/// [`StorageError::Corrupt`] if the node cannot recover from its data. Otherwise, the error of the log or the state
/// machine.
pub(crate) fn recover_at_startup(
    snapshots: &SnapshotStore,
    engine: &dyn StorageEngine,
    state_machine: &dyn StateMachine,
) -> Result<(), StorageError> {
    finish_installation(snapshots, engine, state_machine)?;
    let log = engine.state()?;
    let applied = state_machine.applied().position;
    // If the log ends before the state, openraft purges it up to the state.
    let log_ends_before_state = log.last.max(log.purged).map(|end| end.index) < applied.map(|applied| applied.index);
    let purged = if log_ends_before_state { applied } else { log.purged };
    // If the state still lacks purged entries, the node cannot recover: only a snapshot could have supplied them. If a
    // snapshot was unreadable, that is the more precise error.
    if let Some(purged) = purged.filter(|purged| applied.is_none_or(|applied| applied.index < purged.index)) {
        if let Some((_, error)) = snapshots.unreadable.first() {
            return Err(error.clone());
        }
        let message =
            format!("the log begins after entry {}, and no snapshot covers the earlier entries", purged.index);
        return Err(corrupt_snapshot_error(&snapshots.root, message));
    }
    for (directory, error) in &snapshots.unreadable {
        tracing::warn!(%error, "removing a snapshot that cannot be read");
        remove_directory(directory)?;
    }
    let Some(purged) = purged else { return Ok(()) };
    if snapshots.current().is_none_or(|current| current.position().index < purged.index) {
        reached!("snapshot/rebuilt-at-start");
        tracing::info!(
            purged = purged.index.get(),
            "building a snapshot, because no existing snapshot covers all purged log entries"
        );
        snapshots.build(state_machine)?;
    }
    Ok(())
}

/// The state directory of the newest intact snapshot in `root`, if that snapshot is newer than `after`. `root` belongs
/// to a stopped node from which a cluster is recovered. It may hold the only copy of the data, so this function changes
/// nothing in it. Blocks.
pub(crate) fn newest_intact_snapshot(root: &Path, after: Option<LogPosition>) -> Result<Option<PathBuf>, StorageError> {
    let entries = match fs::read_dir(root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(|error| io_error("list", root, &error))?,
    };
    let newest = entries
        .filter_map(|entry| {
            let directory = entry.ok()?.path();
            Some((Manifest::read(&directory).ok()?, directory))
        })
        .filter(|(manifest, directory)| after < Some(manifest.position()) && verify(manifest, directory).is_ok())
        .max_by_key(|(manifest, _)| manifest.position());
    Ok(newest.map(|(_, directory)| directory.join(SNAPSHOT_STATE_DIRECTORY)))
}

/// Whether the stopped node that owns `root` crashed between steps 2 and 3 of an installation, so that its log may end
/// before `applied`. Changes nothing in `root`. Blocks.
pub(crate) fn has_interrupted_snapshot_installation(root: &Path, applied: Option<LogPosition>) -> bool {
    fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path()).any(|directory| {
        directory.join(INSTALLING_MARKER).exists()
            && Manifest::read(&directory).is_ok_and(|manifest| applied == Some(manifest.position()))
    })
}

/// Installs the current snapshot if the state is older. A corrupt snapshot is discarded if the log still has the
/// entries that the state needs.
fn finish_installation(
    snapshots: &SnapshotStore,
    engine: &dyn StorageEngine,
    state_machine: &dyn StateMachine,
) -> Result<(), StorageError> {
    let applied = state_machine.applied().position;
    if let Some(snapshot) = snapshots.current().filter(|_| snapshots.has_interrupted_installation(applied)) {
        // The state was restored before the crash, so only step 3 is left.
        reached!("snapshot/purge-at-start");
        return purge_to(&snapshot, engine);
    }
    let Some(snapshot) = snapshots.current().filter(|snapshot| applied < Some(snapshot.position())) else {
        return Ok(());
    };
    let log = engine.state()?;
    let is_needed = log.purged.is_some_and(|purged| applied.is_none_or(|applied| applied.index < purged.index));
    if let Err(error) = verify(&snapshot.manifest, &snapshot.directory) {
        if is_needed {
            return Err(error);
        }
        tracing::warn!(%error, "discarding a corrupt snapshot: the log still has the entries that this node needs");
        return snapshots.discard_current();
    }
    let position = snapshot.position();
    reached!("snapshot/installed-at-start");
    tracing::info!(index = position.index.get(), "restoring a snapshot, because the state machine is behind it");
    snapshot.restore_into(state_machine).inspect_err(|error| {
        if !is_needed {
            tracing::error!(
                %error,
                "cannot restore a snapshot, and the log is unchanged: correct the cause, or move {} away to start \
                 without the snapshot",
                text::path(&snapshot.directory)
            );
        }
    })?;
    purge_to(&snapshot, engine)
}

/// Verifies a snapshot's files against its manifest, and then the checksums of the key-value store's records in them.
fn verify(manifest: &Manifest, directory: &Path) -> Result<(), StorageError> {
    manifest.verify(directory).and_then(|()| verify_snapshot(&directory.join(SNAPSHOT_STATE_DIRECTORY)))
}

fn purge_to(snapshot: &Snapshot, engine: &dyn StorageEngine) -> Result<(), StorageError> {
    engine.write(&purge_operations(engine, &engine.state()?, snapshot.position())?, Durability::Fsync)?;
    snapshot.end_installation()
}

/// The writes that make a log begin after `position`. The later entries are kept only if the log has an entry with
/// that term and index. Otherwise, `TruncateAfter(None)` drops all entries.
fn purge_operations(
    engine: &dyn StorageEngine,
    log: &StorageState,
    position: LogPosition,
) -> Result<Vec<StorageOperation>, StorageError> {
    let purge = StorageOperation::PurgeTo(position);
    if log.purged.is_some_and(|purged| purged.index >= position.index) {
        return Ok(Vec::new());
    }
    Ok(if log_contains(engine, position)? { vec![purge] } else { vec![StorageOperation::TruncateAfter(None), purge] })
}

/// Whether the log has the entry with this term and index, and so continues from that position.
pub(crate) fn log_contains(engine: &dyn StorageEngine, position: LogPosition) -> Result<bool, StorageError> {
    let next = LogIndex(position.index.get() + 1);
    Ok(engine.read(position.index, next, 0)?.first().map(|record| record.position) == Some(position))
}
