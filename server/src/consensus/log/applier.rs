//! Applies committed entries to the state machine, and returns its answers to the callers.
//!
//! An entry is applied only once it is durable in the local log. A quorum may commit it sooner, but a state machine
//! that is ahead of its own log after a crash could not be replayed. Under `MemFirst`, a power failure can still cause
//! that, and `consensus::start` handles the case.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use d_engine_common::{guard, reached};
use d_engine_proto::LogIndex;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use super::store::Log;
use crate::consensus::failure::{FatalError, StartError};
use crate::consensus::snapshots::{Snapshot, SnapshotStore};
use crate::consensus::types::{
    BatchResponses, LogId, Payload, RaftMembership, SnapshotMeta, StoredMembership, TypeConfig, entry, to_log_id,
    to_log_position,
};
use crate::limits::SLOW_CALL;
use crate::metrics::Metrics;
use crate::state_machine::{CommittedEntry, EntryContent, StateDigest, StateMachine, StoreTime};
use crate::storage::{LogPosition, StorageError, crash_points};

pub(crate) type Raft = openraft::Raft<TypeConfig, Applier>;
pub(crate) type RaftSnapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<Snapshot>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyProgress {
    pub(crate) position: Option<LogPosition>,
    pub(crate) store_time: StoreTime,
}

pub(crate) struct Applier {
    state_machine: Arc<dyn StateMachine>,
    log: Log,
    durable: watch::Receiver<Option<LogPosition>>,
    applied: watch::Sender<ApplyProgress>,
    snapshots: Arc<SnapshotStore>,
    metrics: Arc<Metrics>,
    fatal_error: FatalError,
    /// The end of the log at startup. A *consistency check* is an entry after which every member computes a digest of
    /// its state, for the leader to compare. Checks up to this position are only being replayed, and no leader waits
    /// for their result, so no digest is computed for them.
    replay_end: Option<LogPosition>,
    pub(crate) digests: watch::Sender<Option<(LogIndex, StateDigest)>>,
}

impl Applier {
    pub(crate) fn new(
        state_machine: Arc<dyn StateMachine>,
        log: Log,
        applied: watch::Sender<ApplyProgress>,
        snapshots: Arc<SnapshotStore>,
        metrics: Arc<Metrics>,
        fatal_error: FatalError,
    ) -> Self {
        let durable = log.watch_durable_position();
        let (replay_end, digests) = (*durable.borrow(), watch::Sender::default());
        Self { state_machine, log, durable, applied, snapshots, metrics, fatal_error, replay_end, digests }
    }

    /// Stops the node with the typed error, because openraft would pass on only its text.
    fn fail(&self, error: StorageError) -> io::Error {
        let error = Arc::new(error);
        self.fatal_error.fail(StartError::Storage(error.clone()));
        io::Error::other(error)
    }

    async fn install_step(&self, step: impl FnOnce() -> Result<(), StorageError> + Send + 'static) -> io::Result<()> {
        let gate = self.snapshots.file_io_gate.clone();
        let done = crate::work::spawn_blocking(move || gate.try_acquire().and_then(|_permit| step())).await;
        done.map_err(io::Error::other)?.map_err(|error| self.fail(error))
    }

    fn builder(&self) -> CurrentSnapshotProvider {
        CurrentSnapshotProvider(self.snapshots.clone())
    }

    async fn apply_entry(&self, position: LogPosition, payload: &Payload) -> io::Result<(StoreTime, BatchResponses)> {
        if let Payload::Normal(batch) = payload {
            self.snapshots.count_applied_bytes(batch.bytes());
        }
        let previous_time = self.applied.borrow().store_time;
        let (store_time, content) =
            entry::decode_for_state_machine(payload, previous_time).map_err(io::Error::other)?;
        let commands = if let EntryContent::Commands { commands, .. } = &content { commands.len() } else { 0 };
        let entry = CommittedEntry { position, content };
        let answers = if self.state_machine.may_block(&entry) {
            // Applied on another thread, because this thread may be the only one that sends heartbeats.
            let (state_machine, started) = (self.state_machine.clone(), Instant::now());
            let answers = crate::work::spawn_blocking(move || state_machine.apply(&entry)).await;
            let elapsed = started.elapsed();
            if elapsed >= SLOW_CALL {
                tracing::warn!(
                    index = position.index.get(),
                    ?elapsed,
                    "a log entry was slow to apply; later writes waited"
                );
            }
            answers.map_err(io::Error::other)?
        } else {
            self.state_machine.apply(&entry)
        };
        let answers = answers.map_err(|error| self.fail(error))?;
        if answers.len() < commands {
            tracing::error!(
                commands,
                answers = answers.len(),
                "StateMachine::apply must return one answer per command"
            );
        }
        if commands == 0 && matches!(payload, Payload::Normal(_)) && Some(position) > self.replay_end {
            let state_machine = self.state_machine.clone();
            let digest = crate::work::spawn_blocking(move || state_machine.state_digest()).await;
            self.digests.send_replace(digest.map_err(io::Error::other)?.map(|digest| (position.index, digest)));
        }
        Ok((store_time, BatchResponses(answers)))
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = Arc<Snapshot>;
    type SnapshotBuilder = CurrentSnapshotProvider;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.state_machine.applied();
        let membership = applied.membership.as_ref().map(|(position, bytes)| (*position, &bytes[..]));
        let membership = stored_membership(membership)?;
        Ok((applied.position.map(to_log_id), membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let entry = self.log.restore_payload(entry).await?;
            let position = to_log_position(&entry.log_id);
            let is_durable = |durable: &Option<_>| guard!("own-disk", *durable >= Some(position));
            self.durable.wait_for(is_durable).await.map_err(io::Error::other)?;
            #[cfg(simulation)]
            crate::work::simulate_apply_stall().await;
            let (store_time, answers) = self.apply_entry(position, &entry.payload).await?;
            // Readers that wait for this entry are woken before the writer gets its response, so that a client that has
            // the response to a write finds the write applied.
            self.applied.send_replace(ApplyProgress { position: Some(position), store_time });
            if let Some(responder) = responder {
                responder.send(answers);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<CurrentSnapshotProvider> {
        // With `force`, openraft needs a snapshot for replication, and does not accept `None`.
        (force || self.snapshots.current().is_some()).then(|| self.builder())
    }

    async fn get_snapshot_builder(&mut self) -> CurrentSnapshotProvider {
        self.builder()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: Arc<Snapshot>) -> Result<(), io::Error> {
        reached!("snapshot/received");
        #[cfg(simulation)]
        crate::work::simulate_install_latency().await;
        let started = Instant::now();
        let position = snapshot.position();
        // For the order of the steps, see `snapshots::recovery`.
        let (state_machine, to_restore, to_finish) = (self.state_machine.clone(), snapshot.clone(), snapshot.clone());
        self.install_step(move || to_restore.restore_into(&*state_machine)).await?;
        crash_points::reach("install/restored").map_err(io::Error::other)?;
        self.log.purge_durably(position).await?;
        reached!("snapshot/installed");
        crash_points::reach("install/purged").map_err(io::Error::other)?;
        self.install_step(move || to_finish.end_installation()).await?;
        let elapsed = started.elapsed();
        self.metrics.snapshot_installed(elapsed);
        tracing::info!(index = position.index.get(), ?elapsed, "installed a snapshot");
        self.snapshots.set_current(snapshot);
        let store_time = self.state_machine.applied().store_time;
        self.applied.send_replace(ApplyProgress { position: Some(position), store_time });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        self.snapshots.current().map(to_raft_snapshot).transpose()
    }
}

/// Gives openraft the current snapshot, and builds none. Log compaction builds snapshots, and so does startup if the
/// log is purged and no snapshot exists.
pub(crate) struct CurrentSnapshotProvider(Arc<SnapshotStore>);

impl RaftSnapshotBuilder<TypeConfig> for CurrentSnapshotProvider {
    type SnapshotData = Arc<Snapshot>;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        to_raft_snapshot(self.0.current().ok_or_else(|| io::Error::other("there is no snapshot"))?)
    }
}

pub(crate) fn to_raft_snapshot(snapshot: Arc<Snapshot>) -> io::Result<RaftSnapshot> {
    let manifest = snapshot.manifest();
    let last_membership = stored_membership(manifest.membership())?;
    let meta = SnapshotMeta { last_log_id: Some(to_log_id(manifest.position())), last_membership };
    Ok(RaftSnapshot { meta, snapshot })
}

fn stored_membership(membership: Option<(LogPosition, &[u8])>) -> io::Result<StoredMembership> {
    Ok(match membership {
        Some((position, bytes)) => {
            StoredMembership::new(Some(to_log_id(position)), entry::decode_membership(bytes).map_err(io::Error::other)?)
        }
        None => StoredMembership::new(None, RaftMembership::default()),
    })
}
