//! Detects members that get this leader's heartbeats but no log entries.
//!
//! Heartbeats are small and need no disk, so they prove little:
//! ```text
//! leader A, with a wrong MTU           voters B and C
//! heartbeats ────────────────────────► arrive: no voter campaigns, and every member is ready
//! an entry of 3 kB ─────╳              no write is ever committed again
//! ```
//! A leadership transfer helps only if the network is the cause, and the other voters are a quorum. A quorum with hung
//! disks could elect no leader, and this leader at least serves reads.
//!
//! After such a transfer, the former leader's network still loses large packets, so it must not be ready as a follower
//! either. A member is *stalled* when its leader detects the problem, and *starved* when it does so itself.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::notice::Notice;
use super::{Action, Observation};
use crate::clock::Moment;
use crate::consensus::cluster::{ClusterView, Peer};
use crate::consensus::peers::StallCause;

/// How long a member may accept no entries before it is diagnosed, in multiples of the base timeout.
const STALLED_AFTER_TIMEOUTS: u32 = 3;
/// How long a diagnosis stays valid, in the same unit.
const DIAGNOSIS_VALID_TIMEOUTS: u32 = 10;
/// How long a follower may wait for the next committed entry and still be ready, in the same unit.
const STARVED_AFTER_TIMEOUTS: u32 = 5;

/// Why this node is not ready although heartbeats arrive.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ReplicationProblem {
    Starved,
    NoQuorum { stalled: BTreeMap<u32, StallCause>, others_can_elect: bool },
}

impl fmt::Display for ReplicationProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starved => f.write_str(
                "this node is behind: it receives the leader's heartbeats but no log entries; the link is slow or \
                 loses large packets, or a snapshot is on its way",
            ),
            Self::NoQuorum { stalled, .. } => {
                let causes: Vec<String> = stalled.iter().map(|(id, cause)| format!("member {id}: {cause}")).collect();
                write!(f, "this leader cannot replicate log entries to a quorum ({})", causes.join(". "))
            }
        }
    }
}

/// A live member that lacks entries.
struct LaggingMember {
    /// The member's match index, and since when it has not changed.
    matched: u64,
    since: Moment,
    /// Set once the member counts as stalled: the cause, and when it was found.
    cause: Option<(StallCause, Moment)>,
}

#[derive(Default)]
pub(super) struct ReplicationMonitor {
    base_timeout: Duration,
    lagging: BTreeMap<u32, LaggingMember>,
    /// Members are diagnosed together, and nothing is concluded meanwhile: a transfer must not rest on some of them.
    is_diagnosing: bool,
    /// This follower's last index, and since when it has waited there for a committed entry.
    stuck_at: Option<(u64, Moment)>,
    pub(super) problem: Option<ReplicationProblem>,
}

impl ReplicationMonitor {
    pub(super) fn new(base_timeout: Duration) -> Self {
        Self { base_timeout, ..Self::default() }
    }

    pub(super) fn transfer_would_help(&self) -> bool {
        matches!(self.problem, Some(ReplicationProblem::NoQuorum { others_can_elect: true, .. }))
    }

    pub(super) fn tick(&mut self, now: Moment, view: &Observation, actions: &mut Vec<Action>) {
        let cluster = &view.cluster;
        if self.is_diagnosing {
            return;
        }
        if !cluster.leads {
            self.lagging.clear();
            self.problem = self.is_starved(now, view).then_some(ReplicationProblem::Starved);
            return;
        }
        self.stuck_at = None;
        self.lagging.retain(|id, member| match_index_if_lagging(cluster, *id) == Some(member.matched));
        for (id, matched) in cluster.lags.keys().filter_map(|id| Some((*id, match_index_if_lagging(cluster, *id)?))) {
            self.lagging.entry(id).or_insert(LaggingMember { matched, since: now, cause: None });
        }
        let stalled = self.lagging.iter().filter_map(|(id, member)| Some((*id, member.cause.clone()?.0)));
        let problem = leaders_problem(cluster, stalled.collect());
        if problem != self.problem {
            actions.extend(problem.clone().map(|problem| Action::Log(Notice::Replication(problem))));
            self.problem = problem;
        }
        let due = self
            .lagging
            .iter()
            .filter(|(id, member)| cluster.peers.get(id).is_some_and(|peer| self.needs_diagnosis(now, member, peer)));
        let due: Vec<u32> = due.map(|(id, _)| *id).collect();
        self.is_diagnosing = !due.is_empty();
        actions.extend(self.is_diagnosing.then_some(Action::Diagnose(due)));
    }

    pub(super) fn note_diagnoses(
        &mut self,
        now: Moment,
        cluster: &ClusterView,
        causes: BTreeMap<u32, StallCause>,
        actions: &mut Vec<Action>,
    ) {
        self.is_diagnosing = false;
        for (id, cause) in causes {
            // A member that has died or recovered meanwhile says nothing about packets or disks.
            let matched = match_index_if_lagging(cluster, id);
            let Some(member) = self.lagging.get_mut(&id).filter(|member| Some(member.matched) == matched) else {
                continue;
            };
            if member.cause.replace((cause.clone(), now)).is_none_or(|(before, _)| before != cause) {
                actions.push(Action::Log(Notice::Stalled { id, cause }));
            }
        }
    }

    /// The transfer of a snapshot is exempt, because it has timeouts of its own.
    fn needs_diagnosis(&self, now: Moment, member: &LaggingMember, peer: &Peer) -> bool {
        let has_lasted = |since: Moment, timeouts: u32| now.since(since) >= timeouts * self.base_timeout;
        has_lasted(member.since, STALLED_AFTER_TIMEOUTS)
            && peer.replication_failed_at >= Some(member.since)
            && !peer.is_storing_snapshot
            && member.cause.as_ref().is_none_or(|(_, found)| has_lasted(*found, DIAGNOSIS_VALID_TIMEOUTS))
    }

    /// Whether this follower has waited too long for a committed entry, although it hears from its leader and its disk
    /// is idle. A node that has not caught up since it started is expected to be behind.
    fn is_starved(&mut self, now: Moment, view: &Observation) -> bool {
        let last = view.cluster.last_index;
        let is_stuck = view.cluster.cluster_committed_index > last
            && view.durable_index >= last
            && view.leader_silent_for < view.cluster.timings.liveness_timeout()
            && view.has_caught_up;
        let since = self.stuck_at.filter(|(index, _)| *index == last).map_or(now, |(_, since)| since);
        self.stuck_at = is_stuck.then_some((last, since));
        is_stuck && now.since(since) >= STARVED_AFTER_TIMEOUTS * self.base_timeout
    }
}

/// `None` if entries reach a quorum, or if no quorum is live at all, which the expired leader lease already reports.
fn leaders_problem(cluster: &ClusterView, stalled: BTreeMap<u32, StallCause>) -> Option<ReplicationProblem> {
    let is_live_quorum = |counts: &dyn Fn(u32) -> bool| cluster.is_quorum(|id| cluster.is_live(id) && counts(id));
    if !is_live_quorum(&|_| true) || is_live_quorum(&|id| !stalled.contains_key(&id)) {
        return None;
    }
    // A voter must store its vote, so a voter that stores nothing cannot help to elect a leader.
    let others_can_elect = is_live_quorum(&|id| id != cluster.me && stalled.get(&id) != Some(&StallCause::NotStored));
    Some(ReplicationProblem::NoQuorum { stalled, others_can_elect })
}

fn match_index_if_lagging(cluster: &ClusterView, id: u32) -> Option<u64> {
    cluster.lags.get(&id).filter(|behind| **behind > 0).map(|behind| cluster.last_index.saturating_sub(*behind))
}

#[cfg(test)]
mod tests {
    use super::StallCause::{LargePacketsLost as Lost, NotStored};
    use super::*;

    #[test]
    fn leader_without_a_quorum_for_entries_transfers_only_if_the_others_can_elect_a_successor() {
        // The number of voters, the live members, the stalled ones, and whether a transfer helps, if there is a problem.
        for (voters, live, stalled, expected) in [
            (3, vec![1, 2, 3], vec![(2, Lost)], None),
            (3, vec![1, 2, 4], vec![(4, Lost)], None),
            (3, vec![1, 2, 3], vec![(2, Lost), (3, Lost)], Some(true)),
            (5, vec![1, 2, 3, 4], vec![(2, Lost), (3, Lost)], Some(true)),
            (3, vec![1, 2], vec![(2, Lost)], Some(false)),
            (3, vec![1, 2, 3], vec![(2, NotStored), (3, NotStored)], Some(false)),
            (3, vec![1, 2, 3], vec![(2, Lost), (3, NotStored)], Some(false)),
        ] {
            let cluster =
                ClusterView { lags: live.iter().map(|id| (*id, 1)).collect(), ..ClusterView::of_leader(voters) };
            let stalled = BTreeMap::from_iter(stalled);
            let expected = expected
                .map(|others_can_elect| ReplicationProblem::NoQuorum { stalled: stalled.clone(), others_can_elect });
            assert_eq!(leaders_problem(&cluster, stalled), expected, "{live:?}");
        }
    }
}
