//! The conditions for a leader's successor. A leader with a health problem prefers an eligible successor. A healthy
//! leader insists on one that has been eligible for [`ELIGIBLE_FOR`], because a failed transfer pauses writes for a
//! whole election.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::backoff::{TransferBackoff, TransferReason};
use crate::clock::Moment;
use crate::consensus::cluster::{HealthProblem, Report};
use crate::limits::LEARNER_LAG_ENTRIES_MAX;

const ELIGIBLE_FOR: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Ineligible {
    #[error("it does not respond")]
    Unresponsive,
    #[error("{0}")]
    Reported(HealthProblem),
    #[error("it has not caught up with the log")]
    Behind,
    #[error("it cannot reach voter {0}")]
    Partitioned(u32),
    #[error("leadership was transferred to it less than {}s ago", .0.as_secs())]
    Backoff(Duration),
}

#[derive(Clone, Debug)]
pub(super) struct SuccessorRequirements {
    /// The successor must have stored the log up to the leader's last index at its previous check, about an election
    /// timeout ago. A transfer would give the successor just as long to catch up.
    pub(super) last_index: u64,
    /// The successor must have applied this index: the leader's commit index at that same check.
    pub(super) committed_index: u64,
    /// The voters that respond to the leader, including the leader. The successor must reach all of them, so that a
    /// transfer leaves none of them without a leader.
    pub(super) voters: BTreeSet<u32>,
    /// Set if the leader's own disk is slow. A voter that reports a stalled disk is then still eligible, provided that
    /// it has reached the two indexes above.
    pub(super) allows_slow_disk: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SuccessorCandidate {
    pub(super) id: u32,
    /// Empty if the voter does not respond.
    pub(super) report: Report,
    /// The voter's match index, and how many entries it lacks now. `None` if the voter does not respond.
    pub(super) match_index_and_lag: Option<(u64, u64)>,
}

impl SuccessorCandidate {
    /// The candidate with the greatest key is the best successor.
    pub(super) fn rank(&self, required: &SuccessorRequirements) -> impl Ord + use<> {
        let has_caught_up = self.match_index_and_lag.is_some_and(|(_, behind)| behind <= LEARNER_LAG_ENTRIES_MAX);
        (has_caught_up, self.check(required).is_ok(), self.report.priority, self.report.applied_index)
    }

    pub(super) fn has_stalled_disk(&self) -> bool {
        self.report.problem == Some(HealthProblem::StalledDisk)
    }

    fn check(&self, required: &SuccessorRequirements) -> Result<(), Ineligible> {
        let (matched, behind) = self.match_index_and_lag.ok_or(Ineligible::Unresponsive)?;
        let is_tolerated = required.allows_slow_disk && self.has_stalled_disk();
        if let Some(problem) = self.report.problem.filter(|_| !is_tolerated) {
            return Err(Ineligible::Reported(problem));
        }
        let has_applied = self.report.applied_index >= required.committed_index;
        if matched < required.last_index || behind > LEARNER_LAG_ENTRIES_MAX || !has_applied {
            return Err(Ineligible::Behind);
        }
        let unreachable = required.voters.iter().find(|id| **id != self.id && !self.report.reachable.contains(id));
        unreachable.map_or(Ok(()), |id| Err(Ineligible::Partitioned(*id)))
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SuccessorDecision {
    pub(super) successor: Option<u32>,
    pub(super) ineligible: BTreeMap<u32, Ineligible>,
}

#[derive(Debug, Default)]
pub(super) struct PrioritySelector {
    /// By node ID: the process ID of each eligible voter, and since when it has been eligible. A restart begins the
    /// wait again.
    eligible: BTreeMap<u32, (u64, Moment)>,
}

impl PrioritySelector {
    /// Chooses the eligible candidate with the highest priority, once it has been eligible for long enough. During that
    /// wait, no other candidate is chosen, because leadership would then have to be transferred twice.
    /// Among equal priorities, the candidate that has been eligible for longest wins, and then the lowest ID.
    pub(super) fn decide(
        &mut self,
        now: Moment,
        required: &SuccessorRequirements,
        candidates: &[SuccessorCandidate],
        backoff: &TransferBackoff,
    ) -> SuccessorDecision {
        let previous = std::mem::take(&mut self.eligible);
        let (mut ineligible, mut ranked) = (BTreeMap::new(), Vec::new());
        for candidate in candidates {
            let (id, process) = (candidate.id, candidate.report.process);
            if let Err(reason) = candidate.check(required) {
                ineligible.insert(id, reason);
                continue;
            }
            let same_process = previous.get(&id).filter(|(earlier_process, _)| *earlier_process == process);
            let since = same_process.map_or(now, |(_, since)| *since);
            self.eligible.insert(id, (process, since));
            match backoff.current_pause(now, TransferReason::Priority(id)) {
                Some(pause) => drop(ineligible.insert(id, Ineligible::Backoff(pause))),
                None => ranked.push((Reverse(candidate.report.priority), since, id)),
            }
        }
        let best = ranked.into_iter().min().filter(|(_, since, _)| now.since(*since) >= ELIGIBLE_FOR);
        SuccessorDecision { successor: best.map(|(.., id)| id), ineligible }
    }

    pub(super) fn reset(&mut self) {
        self.eligible.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requirements of leader 1.
    fn required() -> SuccessorRequirements {
        SuccessorRequirements {
            last_index: 500,
            committed_index: 490,
            voters: [1, 2, 3].into(),
            allows_slow_disk: false,
        }
    }

    /// A voter that meets `required()`: its match index is 500, and it lacks only 3 newer entries.
    fn healthy(id: u32, priority: u32) -> SuccessorCandidate {
        let reachable = [1, 2, 3].into_iter().filter(|other| *other != id).collect();
        let report = Report { priority, applied_index: 490, reachable, ..Report::default() };
        SuccessorCandidate { id, report, match_index_and_lag: Some((500, 3)) }
    }

    fn unresponsive(id: u32, priority: u32) -> SuccessorCandidate {
        SuccessorCandidate { match_index_and_lag: None, ..healthy(id, priority) }
    }

    /// Checks once a second, and returns the second and the successor of each transfer. The leader stays the same, as
    /// if every transfer failed or was undone.
    fn transfers(seconds: u64, candidates: impl Fn(u64) -> Vec<SuccessorCandidate>) -> Vec<(u64, u32)> {
        let (mut selector, mut backoff) = (PrioritySelector::default(), TransferBackoff::default());
        let check = |second| {
            let now = Moment::default() + Duration::from_secs(second);
            let successor = selector.decide(now, &required(), &candidates(second), &backoff).successor?;
            selector.reset();
            backoff.note_transfer(now, TransferReason::Priority(successor));
            Some((second, successor))
        };
        (0..seconds).filter_map(check).collect()
    }

    #[test]
    fn only_a_healthy_caught_up_and_connected_voter_is_eligible() {
        type Change = fn(&mut SuccessorCandidate);
        let cases: [(Change, Result<(), Ineligible>); 8] = [
            (|_| {}, Ok(())),
            (|voter| voter.match_index_and_lag = None, Err(Ineligible::Unresponsive)),
            (
                |voter| voter.report.problem = Some(HealthProblem::FullDisk),
                Err(Ineligible::Reported(HealthProblem::FullDisk)),
            ),
            (|voter| voter.match_index_and_lag = Some((499, 1)), Err(Ineligible::Behind)),
            (|voter| voter.match_index_and_lag = Some((500, LEARNER_LAG_ENTRIES_MAX + 1)), Err(Ineligible::Behind)),
            (|voter| voter.report.applied_index = 489, Err(Ineligible::Behind)),
            (|voter| voter.report.reachable = vec![1], Err(Ineligible::Partitioned(3))),
            (|voter| voter.report.reachable = vec![3], Err(Ineligible::Partitioned(1))),
        ];
        for (change, expected) in cases {
            let mut voter = healthy(2, 1);
            change(&mut voter);
            assert_eq!(voter.check(&required()), expected, "{voter:?}");
            assert_eq!(transfers(20, |_| vec![voter.clone()]).len(), usize::from(expected.is_ok()), "{voter:?}");
        }
    }

    #[test]
    fn voter_unreachable_from_leader_does_not_block_transfer() {
        let mut voter = healthy(2, 1);
        voter.report.reachable = vec![1];
        assert_eq!(voter.check(&SuccessorRequirements { voters: [1, 2].into(), ..required() }), Ok(()));
    }

    #[test]
    fn highest_priority_gets_leadership_after_an_uninterrupted_delay() {
        /// A name, the candidates at each second, and the second and the target of the transfer.
        type Case = (&'static str, fn(u64) -> Vec<SuccessorCandidate>, Option<(u64, u32)>);
        let up_if = |is_up, id, priority| if is_up { healthy(id, priority) } else { unresponsive(id, priority) };
        let cases: [Case; 5] = [
            ("no candidate", |_| vec![], None),
            ("highest", |_| vec![healthy(2, 1), healthy(3, 2)], Some((10, 3))),
            ("tie", |_| vec![healthy(2, 1), healthy(3, 1)], Some((10, 2))),
            ("highest is down", |_| vec![healthy(2, 1), unresponsive(3, 2)], Some((10, 2))),
            (
                "crash loop",
                |second| {
                    vec![SuccessorCandidate {
                        report: Report { process: second / 8, ..healthy(2, 1).report },
                        ..healthy(2, 1)
                    }]
                },
                None,
            ),
        ];
        for (name, timeline, first) in cases {
            assert_eq!(transfers(100, timeline).first().copied(), first, "{name}");
        }
        assert_eq!(transfers(100, |second| vec![up_if(second % 9 != 0, 2, 1)]), [], "flapping");
        assert_eq!(transfers(20, |second| vec![healthy(2, 1), up_if(second >= 5, 3, 2)]), [(15, 3)], "one transfer");
        let beside_flapping = transfers(20, |second| vec![healthy(2, 1), up_if(second % 9 != 0, 3, 2)]);
        assert_eq!(beside_flapping, [(18, 2)]);
    }

    #[test]
    fn eligible_voter_ranks_before_a_higher_priority() {
        let mut full = healthy(3, 9);
        full.report.problem = Some(HealthProblem::FullDisk);
        let voters = [unresponsive(4, 9), full, healthy(2, 0), healthy(2, 1)];
        assert!(voters.is_sorted_by(|worse, better| worse.rank(&required()) < better.rank(&required())));
    }

    #[test]
    fn next_priority_is_tried_while_highest_is_in_backoff() {
        assert_eq!(transfers(30, |_| vec![healthy(2, 1), healthy(3, 2)]), [(10, 3), (21, 2)]);
    }
}
