//! The members' leader priorities, as far as this node knows them. Leadership moves to the healthy voter with the
//! highest priority.
//!
//! A priority is a preference, and safety never depends on it. It is neither stored nor replicated: each member reports
//! its own priority in its responses to the periodic hello requests, so a restart can change it. With its priority, a
//! member reports any health problem, such as a full disk, that makes it a poor leader. The protocol calls this report
//! `Candidacy`, and the problem `obstacle`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_proto::v1;
use parking_lot::Mutex;

use super::eligibility::HealthProblem;
use crate::clock::Moment;

/// How long a leader that an operator has chosen ignores priorities. Otherwise it would transfer leadership back to a
/// voter with a higher priority, and so undo the operator's choice.
pub(crate) const MANUAL_TRANSFER_HOLD: Duration = Duration::from_secs(300);

/// The members' leader priorities, and which members are healthy enough to lead.
#[derive(Debug, Default)]
pub(crate) struct LeaderPriorities {
    /// Each member's priority by node ID, including this node's. A member that is down keeps its last priority.
    priorities: Mutex<BTreeMap<u32, u32>>,
    /// The other members that responded to their last hello, each with whether it reported no health problem.
    responding: Mutex<BTreeMap<u32, bool>>,
    /// The term in which an operator last asked this node to transfer leadership, and the successor's node ID. The
    /// transfer request tells the successor that an operator chose it, and the successor records that in `chosen`.
    manual_transfer: Mutex<Option<(u64, u32)>>,
    /// The term in which this node leads because an operator chose it, and since when.
    chosen: Mutex<Option<(u64, Moment)>>,
    /// Whether this node's own disk is full.
    pub(crate) is_disk_full: AtomicBool,
    /// Whether this node has begun to shut down.
    pub(crate) is_stopping: AtomicBool,
}

impl LeaderPriorities {
    pub(crate) fn set_priority(&self, id: u32, priority: u32) {
        self.priorities.lock().insert(id, priority);
    }

    /// A member's priority; 0 if it has reported none.
    pub(crate) fn priority_of(&self, id: u32) -> u32 {
        self.priorities.lock().get(&id).copied().unwrap_or(0)
    }

    /// Records a member's response to a hello request. `candidacy` has the member's priority and health problem.
    pub(crate) fn note_hello_response(&self, id: u32, candidacy: Option<&v1::Candidacy>) {
        self.set_priority(id, candidacy.map_or(0, |candidacy| candidacy.priority));
        self.responding.lock().insert(id, candidacy.is_some_and(|candidacy| candidacy.obstacle.is_empty()));
    }

    /// Records that a hello request got no response. The member keeps its priority, but no longer counts as healthy.
    pub(crate) fn note_no_response(&self, id: u32) {
        self.responding.lock().remove(&id);
    }

    /// Removes the nodes that are no longer members. Keeps this node, `me`, which may not be a member yet.
    pub(crate) fn retain_members(&self, me: u32, is_member: impl Fn(u32) -> bool) {
        self.responding.lock().retain(|id, _| is_member(*id));
        self.priorities.lock().retain(|id, _| *id == me || is_member(*id));
    }

    /// The other members that responded to their last hello.
    pub(crate) fn reachable_peers(&self) -> Vec<u32> {
        self.responding.lock().keys().copied().collect()
    }

    /// The priority of a member, if it responded to its last hello and reported no health problem.
    pub(crate) fn priority_if_healthy(&self, id: u32) -> Option<u32> {
        let is_healthy = self.responding.lock().get(&id) == Some(&true);
        is_healthy.then(|| self.priority_of(id))
    }

    /// Why this node should not become the leader, according to `is_stopping` and `is_disk_full`, which other parts of
    /// the node set.
    pub(crate) fn flagged_health_problem(&self) -> Option<HealthProblem> {
        if self.is_stopping.load(Ordering::Relaxed) {
            return Some(HealthProblem::Stopping);
        }
        self.is_disk_full.load(Ordering::Relaxed).then_some(HealthProblem::FullDisk)
    }

    pub(super) fn note_manual_transfer(&self, term: u64, successor: u32) {
        *self.manual_transfer.lock() = Some((term, successor));
    }

    /// Whether the transfer to `successor` in `term` was requested by an operator.
    pub(crate) fn is_manual_transfer(&self, term: u64, successor: u32) -> bool {
        *self.manual_transfer.lock() == Some((term, successor))
    }

    /// Records that an operator has chosen this node to lead in `term`.
    pub(crate) fn note_chosen_by_operator(&self, term: u64, now: Moment) {
        *self.chosen.lock() = Some((term, now));
    }

    /// Whether this node, as the leader of `term`, still ignores priorities because an operator chose it.
    pub(crate) fn is_chosen_by_operator(&self, term: u64, now: Moment) -> bool {
        self.chosen.lock().is_some_and(|(chosen_term, at)| chosen_term == term && now.since(at) < MANUAL_TRANSFER_HOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_of_unhealthy_member_is_ignored() {
        let priorities = LeaderPriorities::default();
        let after_report = |obstacle: &str| {
            let candidacy = v1::Candidacy { priority: 5, obstacle: obstacle.to_owned(), ..v1::Candidacy::default() };
            priorities.note_hello_response(2, Some(&candidacy));
            priorities.priority_if_healthy(2)
        };
        assert_eq!([after_report("its disk is full"), after_report("")], [None, Some(5)]);
        priorities.note_no_response(2);
        assert_eq!((priorities.priority_if_healthy(2), priorities.priority_of(2)), (None, 5));
    }

    #[test]
    fn manual_transfer_hold_ends_with_term_or_timeout() {
        let (priorities, start) = (LeaderPriorities::default(), Moment::default());
        assert!(!priorities.is_chosen_by_operator(7, start));
        priorities.note_chosen_by_operator(7, start);
        assert!(priorities.is_chosen_by_operator(7, start + MANUAL_TRANSFER_HOLD / 2));
        assert!(!priorities.is_chosen_by_operator(8, start));
        assert!(!priorities.is_chosen_by_operator(7, start + MANUAL_TRANSFER_HOLD));
    }
}
