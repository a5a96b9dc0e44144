//! Reports that this node's disk or state machine is hung, whatever the node's role. If the only node of a cluster
//! hangs, or a quorum does, no other member can take over, and only this report tells the operator why no client is
//! served.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::reached;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::applier::{ApplyProgress, Raft};
use super::store::Log;
use super::write_times::LogWriteTimes;
use crate::limits::LOG_STALL_MAX;
use crate::storage::LogPosition;

/// The pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Detects a hung disk or state machine on this node. Clones share the state.
#[derive(Clone)]
pub(crate) struct StallMonitor {
    /// How far the state machine has applied the log.
    applied: watch::Receiver<ApplyProgress>,
    /// The last log entry on this node's disk.
    durable: watch::Receiver<Option<LogPosition>>,
    log_write_times: Arc<Mutex<LogWriteTimes>>,
    /// The index of the last entry that the state machine did not apply within `LOG_STALL_MAX`.
    hung_index: Arc<Mutex<Option<u64>>>,
}

impl StallMonitor {
    pub(crate) fn new(log: &Log, applied: watch::Receiver<ApplyProgress>) -> Self {
        let (durable, log_write_times) = (log.watch_durable_position(), Arc::clone(&log.write_times));
        Self { applied, durable, log_write_times, hung_index: Arc::default() }
    }

    /// Describes a hung state machine; `None` as soon as it makes progress again.
    pub(crate) fn apply_problem(&self) -> Option<String> {
        let index = self.hung_index.lock().filter(|index| *index == self.applied_index() + 1)?;
        Some(format!(
            "the state machine is hung: it has not applied log entry {index} within {LOG_STALL_MAX:?}; check its \
             disk, or the application's StateMachine::apply"
        ))
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.applied.borrow().position.map_or(0, |position| position.index.get())
    }

    pub(crate) fn durable_index(&self) -> u64 {
        self.durable.borrow().map_or(0, |position| position.index.get())
    }

    /// Runs until the log is closed.
    pub(crate) async fn run(self, raft: Raft) {
        // Time is counted in check intervals, so that a pause of the whole process does not count.
        let (mut previously_pending, mut waited, mut disk_was_hung) = (None, Duration::ZERO, false);
        // `has_changed` fails once the log is closed.
        while self.durable.has_changed().is_ok() {
            let disk_is_hung = self.log_write_times.lock().pending_write_duration() >= LOG_STALL_MAX;
            if disk_is_hung && !disk_was_hung {
                tracing::warn!(
                    "the disk of the Raft log is hung: a write has been pending for {LOG_STALL_MAX:?}, and this node \
                     acknowledges no writes until it completes; check the disk, and the network if the storage is \
                     remote"
                );
            }
            disk_was_hung = disk_is_hung;

            let committed = raft.metrics().borrow_watched().local_committed.as_ref().map_or(0, |id| id.index());
            // The next entry to apply, if it is committed and on disk, so that only the state machine can delay it.
            let pending = Some(self.applied_index() + 1).filter(|next| *next <= committed.min(self.durable_index()));
            waited = if pending == previously_pending { waited + CHECK_INTERVAL } else { Duration::ZERO };
            previously_pending = pending;
            if let Some(index) = pending.filter(|_| waited >= LOG_STALL_MAX) {
                let is_new = self.hung_index.lock().replace(index) != Some(index);
                if let Some(problem) = self.apply_problem().filter(|_| is_new) {
                    reached!("log/hung-state-machine");
                    tracing::warn!("{problem}");
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
