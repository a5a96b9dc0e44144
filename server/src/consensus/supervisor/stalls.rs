//! Detects that this node's disk or state machine is hung, whatever the node's role. If the only node of a cluster
//! hangs, or a quorum does, no other member can take over, and only this report tells the operator why no client is
//! served.

use std::time::Duration;

use super::notice::Notice;
use super::{Action, Observation, TICK};
use crate::limits::LOG_STALL_MAX;

#[derive(Default)]
pub(super) struct StallMonitor {
    is_disk_hung: bool,
    /// The next entry to apply, if it is committed and on disk, so that only the state machine can delay it.
    pending_index: Option<u64>,
    waited: Duration,
    pub(super) hung_index: Option<u64>,
}

impl StallMonitor {
    pub(super) fn tick(&mut self, view: &Observation, actions: &mut Vec<Action>) {
        let was_disk_hung = std::mem::replace(&mut self.is_disk_hung, view.pending_write >= LOG_STALL_MAX);
        if self.is_disk_hung && !was_disk_hung {
            actions.push(Action::Log(Notice::HungDisk));
        }
        let pending =
            Some(view.applied_index + 1).filter(|next| *next <= view.cluster.committed_index.min(view.durable_index));
        self.waited = if pending == self.pending_index { self.waited + TICK } else { Duration::ZERO };
        self.pending_index = pending;
        if let Some(index) = pending.filter(|_| self.waited >= LOG_STALL_MAX && pending != self.hung_index) {
            self.hung_index = pending;
            actions.push(Action::Log(Notice::HungStateMachine { index }));
        }
    }
}

pub(super) fn describe_hung_state_machine(index: u64) -> String {
    format!(
        "the state machine is hung: it has not applied log entry {index} within {LOG_STALL_MAX:?}; check its disk, or \
         the application's StateMachine::apply"
    )
}
