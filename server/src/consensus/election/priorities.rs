//! The leader priorities of the members, as far as this node knows them.
//!
//! A priority is a preference, and safety never depends on it. It is neither stored nor replicated: each member reports
//! its own in its responses to the regular hellos, so a restart changes it. A member with priority 0 reports nothing,
//! and neither does one of a release without priorities.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_proto::v1;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::clock::Moment;

/// How long a leader that an operator has chosen ignores priorities.
pub(crate) const MANUAL_TRANSFER_HOLD: Duration = Duration::from_secs(300);

/// The priority of each member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ranking(BTreeMap<u32, u32>);

impl Ranking {
    /// 0 for a member that has reported none.
    pub(crate) fn of(&self, id: u32) -> u32 {
        self.0.get(&id).copied().unwrap_or(0)
    }
}

impl FromIterator<(u32, u32)> for Ranking {
    /// Takes pairs of an id and a priority.
    fn from_iter<I: IntoIterator<Item = (u32, u32)>>(priorities: I) -> Self {
        Self(priorities.into_iter().collect())
    }
}

/// What this node knows about priorities, and about who is healthy enough to use one.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    /// Includes this node. A member that is down keeps its last priority.
    ranking: watch::Sender<Ranking>,
    /// The other members that responded to their last hello, each with whether it reported no obstacle to leading.
    responding: Mutex<BTreeMap<u32, bool>>,
    /// When a heartbeat from this node to each member last failed.
    failed_heartbeats: Mutex<BTreeMap<u32, Moment>>,
    /// The term in which an operator last asked this node to transfer leadership, and the successor.
    manual_transfer: Mutex<Option<(u64, u32)>>,
    /// The term in which this node leads because an operator chose it, and since when.
    chosen: Mutex<Option<(u64, Moment)>>,
    pub(crate) is_disk_full: AtomicBool,
    pub(crate) is_stopping: AtomicBool,
}

impl Priorities {
    pub(crate) fn set(&self, id: u32, priority: u32) {
        self.ranking.send_if_modified(|ranking| {
            let is_new = ranking.of(id) != priority;
            if is_new {
                ranking.0.insert(id, priority);
            }
            is_new
        });
    }

    pub(crate) fn of(&self, id: u32) -> u32 {
        self.ranking.borrow().of(id)
    }

    pub(crate) fn ranking(&self) -> Ranking {
        self.ranking.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Ranking> {
        self.ranking.subscribe()
    }

    /// To be called with what a member has reported in its response to a hello.
    pub(crate) fn note_response(&self, id: u32, candidacy: Option<&v1::Candidacy>) {
        self.set(id, candidacy.map_or(0, |candidacy| candidacy.priority));
        self.responding.lock().insert(id, candidacy.is_none_or(|candidacy| candidacy.obstacle.is_empty()));
    }

    pub(crate) fn note_no_response(&self, id: u32) {
        self.responding.lock().remove(&id);
    }

    pub(crate) fn note_failed_heartbeat(&self, id: u32, now: Moment) {
        self.failed_heartbeats.lock().insert(id, now);
    }

    pub(crate) fn last_failed_heartbeat(&self, id: u32) -> Option<Moment> {
        self.failed_heartbeats.lock().get(&id).copied()
    }

    /// Forgets the nodes that are no longer members. This node, `me`, may not be one yet.
    pub(crate) fn keep_only(&self, me: u32, is_member: impl Fn(u32) -> bool) {
        self.responding.lock().retain(|id, _| is_member(*id));
        self.failed_heartbeats.lock().retain(|id, _| is_member(*id));
        self.ranking.send_modify(|ranking| ranking.0.retain(|id, _| *id == me || is_member(*id)));
    }

    /// The other members that responded to their last hello.
    pub(crate) fn reachable(&self) -> Vec<u32> {
        self.responding.lock().keys().copied().collect()
    }

    /// The priorities of the healthy ones among these possible successors. Empty if all have the same priority.
    pub(super) fn of_successors(&self, successors: &BTreeSet<u32>) -> BTreeMap<u32, u32> {
        let ranking = self.ranking();
        let mut priorities: BTreeMap<u32, u32> = successors.iter().map(|id| (*id, ranking.of(*id))).collect();
        let differ = priorities.values().min() != priorities.values().max();
        let responding = self.responding.lock();
        priorities.retain(|id, _| differ && responding.get(id) == Some(&true));
        priorities
    }

    /// Why this node should not become the leader, as far as other parts of the node have reported it.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        if self.is_stopping.load(Ordering::Relaxed) {
            return Some("it is shutting down");
        }
        self.is_disk_full.load(Ordering::Relaxed).then_some("its disk is full")
    }

    pub(super) fn note_manual_transfer(&self, term: u64, successor: u32) {
        *self.manual_transfer.lock() = Some((term, successor));
    }

    pub(crate) fn is_manual_transfer(&self, term: u64, successor: u32) -> bool {
        *self.manual_transfer.lock() == Some((term, successor))
    }

    /// To be called when an operator has chosen this node to lead in `term`.
    pub(crate) fn note_chosen(&self, term: u64, now: Moment) {
        *self.chosen.lock() = Some((term, now));
    }

    /// Whether this node, as the leader of `term`, still ignores priorities because an operator chose it.
    pub(crate) fn is_chosen(&self, term: u64, now: Moment) -> bool {
        self.chosen.lock().is_some_and(|(chosen, since)| chosen == term && now.since(since) < MANUAL_TRANSFER_HOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_healthy_successors_are_ranked_and_only_if_priorities_differ() {
        let (priorities, successors) = (Priorities::default(), BTreeSet::from([2, 3]));
        let report = |id, priority, obstacle: &str| {
            let candidacy = v1::Candidacy { priority, obstacle: obstacle.to_owned(), ..v1::Candidacy::default() };
            priorities.note_response(id, Some(&candidacy));
        };
        report(2, 5, "");
        report(3, 5, "its disk is full");
        assert_eq!(priorities.of_successors(&successors), BTreeMap::new());
        report(3, 9, "its disk is full");
        assert_eq!(priorities.of_successors(&successors), BTreeMap::from([(2, 5)]));
        report(3, 9, "");
        priorities.note_response(2, None);
        assert_eq!(priorities.of_successors(&successors), BTreeMap::from([(2, 0), (3, 9)]), "2 has restarted");
        priorities.note_no_response(3);
        assert_eq!(priorities.of_successors(&successors), BTreeMap::from([(2, 0)]));
    }

    #[test]
    fn operators_choice_holds_for_one_term_and_a_limited_time() {
        let (priorities, start) = (Priorities::default(), Moment::default());
        assert!(!priorities.is_chosen(7, start));
        priorities.note_chosen(7, start);
        assert!(priorities.is_chosen(7, start + MANUAL_TRANSFER_HOLD / 2));
        assert!(!priorities.is_chosen(8, start));
        assert!(!priorities.is_chosen(7, start + MANUAL_TRANSFER_HOLD));
    }
}
