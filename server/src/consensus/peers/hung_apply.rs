//! A leader whose state machine hangs transfers leadership to a voter whose state machine works.
//!
//! As with a hung log (`election::hung_disk`), the followers hear their leader, and yet no client is served. But a
//! command may be equally slow on every member, so the successor must have applied the entry that hangs here.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::reached;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::network::Peers;
use crate::consensus::election::{Role, Transfer};
use crate::consensus::log::Applied;
use crate::consensus::types::to_position;
use crate::limits::LOG_STALL_MAX;
use crate::storage::LogPosition;

/// Pause between two checks.
const ROUND: Duration = Duration::from_millis(500);

/// Whether the state machine is hung. Clones share it.
#[derive(Clone)]
pub(crate) struct ApplyStall {
    applied: watch::Receiver<Applied>,
    /// The index of the last entry that was found to hang.
    hung: Arc<Mutex<Option<u64>>>,
}

impl ApplyStall {
    pub(crate) fn new(applied: watch::Receiver<Applied>) -> Self {
        Self { applied, hung: Arc::default() }
    }

    /// `None` as soon as the state machine makes progress again.
    pub(crate) fn problem(&self) -> Option<String> {
        let index = self.hung.lock().filter(|index| *index == self.next_index())?;
        Some(format!(
            "the state machine is hung: it has not applied log entry {index} within {LOG_STALL_MAX:?}; check its \
             disk, or the application's StateMachine::apply"
        ))
    }

    fn next_index(&self) -> u64 {
        self.applied.borrow().position.map_or(0, |position| position.index.get() + 1)
    }
}

/// The task that watches the state machine.
pub(crate) struct HungApply {
    pub(crate) stall: ApplyStall,
    pub(crate) peers: Peers,
    pub(crate) transfer: Transfer,
    /// The last entry on the log's disk. The state machine is not given later ones.
    pub(crate) durable: watch::Receiver<Option<LogPosition>>,
}

impl HungApply {
    /// Runs until the log is closed.
    pub(crate) async fn run(self) {
        // Counted in rounds, so that a pause of the whole process does not count.
        let (mut last, mut waited) = (None, Duration::ZERO);
        while self.durable.has_changed().is_ok() {
            let pending = self.pending();
            waited = if pending == last { waited + ROUND } else { Duration::ZERO };
            last = pending;
            if let Some(index) = pending.filter(|_| waited >= LOG_STALL_MAX) {
                let is_new = self.stall.hung.lock().replace(index) != Some(index);
                if let Some(problem) = self.stall.problem().filter(|_| is_new) {
                    reached!("log/hung-state-machine");
                    tracing::warn!("{problem}");
                }
                self.transfer_past(index).await;
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    /// The index of the entry that waits only for the state machine.
    fn pending(&self) -> Option<u64> {
        let committed = self.transfer.raft.metrics().borrow_watched().local_committed.as_ref().map(to_position)?;
        let available = committed.index.min((*self.durable.borrow())?.index);
        Some(self.stall.next_index()).filter(|next| *next <= available.get())
    }

    /// If this node leads, transfers leadership to a voter that has applied the entry `index`.
    async fn transfer_past(&self, index: u64) {
        let leadership = &self.transfer.leadership;
        // After a failed transfer, the membership manager tries again.
        if leadership.role() != Role::Leader || leadership.lease_was_given_up(leadership.term().get()) {
            return;
        }
        let membership = self.transfer.raft.metrics().borrow_watched().membership_config.clone();
        let others: Vec<u32> = membership.voter_ids().filter(|id| *id != self.peers.local.node_id).collect();
        let asked = others.into_iter().map(async |id| {
            let address = self.peers.address_of(id, membership.membership().get_node(&id)?);
            let hello = self.peers.hello(id, &address, Vec::new(), None).await.ok()?;
            // An earlier release does not report its progress, and is assumed to work.
            hello.applied_index.is_none_or(|applied| applied >= index).then_some((hello.applied_index, id))
        });
        let furthest = join_all(asked).await.into_iter().flatten().max();
        if let Some((_, successor)) = furthest.filter(|_| self.pending() == Some(index)) {
            // This node learns of its successor only when its state machine continues.
            let _ = self.transfer.run(Some(successor)).await;
        }
    }
}
