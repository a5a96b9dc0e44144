//! The first phase of a start: checks that the data directory, the log and the state belong together.

use std::sync::Arc;

use d_engine_proto::{LogIndex, NodeId};

use super::{ConsensusConfig, raft_error};
use crate::config::consensus::Persistence;
use crate::consensus::election::DiskRollbackTracker;
use crate::consensus::failure::{StartError, StopRecord};
use crate::consensus::log::conflict;
use crate::consensus::snapshots::{self, SnapshotStore};
use crate::state_machine::StateMachine;
use crate::storage::{Durability, Identity, LogPosition, StorageEngine, StorageOperation, StorageState};

/// The node's stored data, checked and repaired.
pub(super) struct Recovered {
    pub(super) identity: Identity,
    pub(super) log: StorageState,
    pub(super) snapshots: Arc<SnapshotStore>,
    pub(super) stop_record: StopRecord,
    pub(super) rollback: Arc<DiskRollbackTracker>,
}

pub(super) async fn recover(
    config: &ConsensusConfig,
    engine: &Arc<dyn StorageEngine>,
    state_machine: &Arc<dyn StateMachine>,
) -> Result<Recovered, StartError> {
    let (snapshots, identity, stop_record) = check_and_recover(config, engine, state_machine).await?;
    let log = engine.state().map_err(Arc::new)?;
    let (directory, log_end) = (config.data_directory(), log.last.max(log.purged));
    let rollback =
        DiskRollbackTracker::load(config.persistence, directory, identity.incarnation, log_end, &config.file_io_gate)
            .await?;
    Ok(Recovered { identity, log, snapshots, stop_record, rollback })
}

/// Checks that the log and the snapshots belong to this node, and finishes a snapshot installation that a crash
/// interrupted.
async fn check_and_recover(
    config: &ConsensusConfig,
    engine: &Arc<dyn StorageEngine>,
    state_machine: &Arc<dyn StateMachine>,
) -> Result<(Arc<SnapshotStore>, Identity, StopRecord), StartError> {
    let (engine, state_machine, file_io_gate) = (engine.clone(), state_machine.clone(), config.file_io_gate.clone());
    let (directory, persistence, node_id) = (config.snapshot_directory.clone(), config.persistence, config.node_id);
    let data_directory = config.data_directory().to_owned();
    let recovering = crate::work::spawn_blocking(move || {
        let _io_guard = file_io_gate.try_acquire().map_err(Arc::new)?;
        // From now on, the whole log counts as durable, including entries that a killed process did not sync.
        engine.sync().map_err(Arc::new)?;
        let state = engine.state().map_err(Arc::new)?;
        let snapshots = SnapshotStore::open(&directory, file_io_gate.clone()).map_err(Arc::new)?;
        let applied = state_machine.applied().position;
        // An installation restores the state before it purges the log, so a crash in between leaves a valid mismatch.
        if !snapshots.has_interrupted_installation(applied) {
            check_log_matches_state(&*engine, &state, applied, persistence)?;
        }
        if state.identity.is_none() && snapshots.current().is_some() {
            return Err(StartError::OtherNodesSnapshots { path: directory });
        }
        let identity = claim_directory(&*engine, &state, node_id)?;
        let stop_record = StopRecord {
            directory: data_directory,
            node_id: node_id.get(),
            incarnation: identity.incarnation,
            file_io_gate: file_io_gate.clone(),
        };
        stop_record.check(identity.cluster_id)?;
        snapshots::check_and_claim_ownership(&snapshots, identity, &*engine, &*state_machine)?;
        snapshots::recover_at_startup(&snapshots, &*engine, &*state_machine).map_err(Arc::new)?;
        Ok((Arc::new(snapshots), identity, stop_record))
    });
    recovering.await.map_err(raft_error)?
}

/// Checks that state machine and log belong together.
///
/// A state machine that is ahead of its log cannot be replayed. Under `DiskFirst`, this means that the log directory
/// was lost. Under `MemFirst`, a power failure can cause it too. The applied entries were committed, so openraft
/// restarts the log after them, as after a snapshot.
fn check_log_matches_state(
    engine: &dyn StorageEngine,
    state: &StorageState,
    applied: Option<LogPosition>,
    persistence: Persistence,
) -> Result<(), StartError> {
    let Some(applied) = applied else { return Ok(()) };
    let end = state.last.max(state.purged);
    if end.is_none_or(|end| end.index < applied.index) {
        let last = end.map_or(LogIndex(0), |end| end.index);
        // A log that was ever used has a vote, which is fsynced under every policy.
        if state.vote.is_none() || persistence == Persistence::DiskFirst {
            return Err(StartError::StateWithoutLog { applied: applied.index, last });
        }
        tracing::warn!(
            applied = applied.index.get(),
            log = last.get(),
            "the end of the log was lost, which a power failure can cause with MemFirst; the entries that this node \
             had applied are kept"
        );
    }
    let next = LogIndex(applied.index.get().saturating_add(1));
    let entry = engine.read(applied.index, next, 0).map_err(Arc::new)?.pop().map(|entry| entry.position);
    // If the log lacks the applied entry, the log's last position is compared instead.
    match entry.or(end).filter(|found| conflict::conflicts(applied, *found)) {
        Some(LogPosition { index, term: found }) => {
            Err(StartError::StateOfAnotherLog { index, applied: applied.term, found })
        }
        None => Ok(()),
    }
}

/// Checks that the directory belongs to this node. A new directory gets an incarnation, a random ID, before anything
/// else happens. So does a directory that was started under another node ID and never belonged to a cluster: it has no
/// entries and no vote.
fn claim_directory(engine: &dyn StorageEngine, state: &StorageState, node_id: NodeId) -> Result<Identity, StartError> {
    let log_is_unused = StorageState { identity: None, ..state.clone() } == StorageState::default();
    match state.identity {
        Some(identity) if identity.node_id == node_id => Ok(identity),
        Some(identity) if identity.cluster_id.is_some() || !log_is_unused => {
            Err(StartError::OtherNodesDirectory { expected: node_id, found: identity.node_id })
        }
        _ => {
            let identity = Identity { node_id, incarnation: fastrand::u64(1..), cluster_id: None };
            engine.write(&[StorageOperation::SaveIdentity(identity)], Durability::Fsync).map_err(Arc::new)?;
            Ok(identity)
        }
    }
}
