//! Decides when a leader transfers leadership automatically, and to which voter.
//!
//! A slow disk or link causes no error. The other members hear from their leader and hold no election, yet every client
//! waits:
//! ```text
//! leader A                                   voters B and C
//! heartbeats, entry X ─────────────────────► on both disks: committed and applied
//! has not stored and applied X, so cannot respond to a write, or to a read that must reflect X
//! ```
//! So a leader with a health problem transfers leadership to a voter without that problem. A healthy leader transfers
//! it to a voter of higher priority. Either way, it first fetches the voters' reports. While the leader is healthy and
//! no voter has a higher priority, it sends no requests.

use std::collections::BTreeMap;
use std::time::Duration;

use d_engine_common::guard;

use super::backoff::{TransferBackoff, TransferReason};
use super::eligibility::{Ineligible, PrioritySelector, SuccessorCandidate, SuccessorRequirements};
use super::lag::LeaderLag;
use super::notice::Notice;
use super::replication::ReplicationMonitor;
use super::{Action, Observation, TICK};
use crate::clock::Moment;
use crate::consensus::cluster::{ClusterView, HealthProblem, Peer, Report};
use crate::consensus::types::LogId;
use crate::limits::LEARNER_LAG_ENTRIES_MAX;

/// How long the links must be slow, or incoming connections must fail, before a transfer. By then, the other voters
/// have noticed whether they have the same problem. Also the pause after a transfer that was rejected.
const NETWORK_PROBLEM_MIN: Duration = Duration::from_secs(10);

/// The pause between two searches for a successor, while no voter would be a better leader.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum TransferOutcome {
    /// Writes were paused, whether or not the successor took over.
    Began,
    /// The successor was not ready.
    Rejected,
    NotLeader,
}

/// The inputs of a decision.
pub(super) struct Evidence<'a> {
    pub(super) now: Moment,
    pub(super) view: &'a Observation,
    pub(super) lag: &'a LeaderLag,
    pub(super) replication: &'a ReplicationMonitor,
}

/// The action whose result the policy waits for. `before` is the cluster when the reports were requested.
enum Pending {
    Search { before: ClusterView, due: Vec<HealthProblem> },
    PriorityCheck { before: ClusterView, last_index: u64, committed_index: u64 },
    Transfer(TransferReason),
}

#[derive(Default)]
pub(super) struct TransferPolicy {
    pending: Option<Pending>,
    backoff: TransferBackoff,
    hellos_received: u64,
    state: ScopedState,
}

/// The state that is reset when the term or the membership changes.
#[derive(Default)]
struct ScopedState {
    scope: (u64, Option<LogId>),
    slow_links_for: Duration,
    unreachable_for: Duration,
    next_search: Moment,
    /// When the voters of higher priority were last checked, and the last index and commit index at that time.
    last_priority_check: Option<(Moment, u64, u64)>,
    selector: PrioritySelector,
    // These keep messages from being logged again.
    ineligible: BTreeMap<u32, Ineligible>,
    last_warning: Option<Notice>,
    has_logged_priorities_ignored: bool,
}

impl TransferPolicy {
    pub(super) fn tick(&mut self, evidence: &Evidence<'_>, actions: &mut Vec<Action>) {
        let cluster = &evidence.view.cluster;
        if self.pending.is_some() || !evidence.may_transfer_in(cluster.term) {
            return;
        }
        let scope = (cluster.term, cluster.membership_log_id);
        if self.state.scope != scope {
            self.state = ScopedState { scope, ..ScopedState::default() };
        }
        let due = self.due_problems(evidence);
        if due.is_empty() || evidence.now < self.state.next_search {
            return self.check_priorities(evidence, actions);
        }
        // These voters have already reported fast links, and asking again would take another slow round trip.
        let faster =
            if due.contains(&HealthProblem::SlowLinks) { cluster.quorums().faster_voters() } else { Vec::new() };
        let priority = |id: &u32| cluster.peers.get(id).and_then(Peer::priority_if_healthy);
        if let Some(successor) = cluster.other_live_voters().filter(|id| faster.contains(id)).max_by_key(priority) {
            return self.transfer_for_problem(evidence, HealthProblem::SlowLinks, successor, actions);
        }
        actions.push(Action::FetchReports(cluster.other_live_voters().collect()));
        self.pending = Some(Pending::Search { before: cluster.clone(), due });
    }

    pub(super) fn note_reports(
        &mut self,
        evidence: &Evidence<'_>,
        reports: &BTreeMap<u32, Report>,
        actions: &mut Vec<Action>,
    ) {
        match self.pending.take() {
            Some(Pending::Search { before, due }) => {
                self.state.next_search = evidence.now + SEARCH_PAUSE;
                if evidence.may_transfer_in(before.term) {
                    self.choose_for_health(
                        evidence,
                        due,
                        &candidates(&before, before.other_live_voters(), reports),
                        actions,
                    );
                }
            }
            Some(Pending::PriorityCheck { before, last_index, committed_index }) => {
                // A report may have changed a voter's priority.
                let cluster = &evidence.view.cluster;
                let preferred = preferred_voters(&before).filter(|id| cluster.priority_of(*id) > cluster.own_priority);
                let required = SuccessorRequirements { last_index, committed_index, ..evidence.requirements(&before) };
                self.choose_by_priority(
                    evidence,
                    before.term,
                    &required,
                    &candidates(&before, preferred, reports),
                    actions,
                );
            }
            other => self.pending = other,
        }
    }

    pub(super) fn note_outcome(&mut self, now: Moment, outcome: TransferOutcome) {
        match (self.pending.take(), outcome) {
            (Some(Pending::Transfer(reason)), TransferOutcome::Began) => self.backoff.note_transfer(now, reason),
            (_, TransferOutcome::Rejected) => self.state.next_search = now + NETWORK_PROBLEM_MIN,
            _ => {}
        }
    }

    /// The health problems that call for a transfer now. The others either lead to `ApplyLag`, or are handled by other
    /// parts of the node.
    fn due_problems(&mut self, evidence: &Evidence<'_>) -> Vec<HealthProblem> {
        let Evidence { now, view, lag, replication } = *evidence;
        let (quorums, is_unreachable) = (view.cluster.quorums(), self.is_unreachable(view));
        let count = |lasted: &mut Duration, persists: bool| {
            *lasted = if persists { *lasted + TICK } else { Duration::ZERO };
            *lasted >= NETWORK_PROBLEM_MIN
        };
        let has_slow_links =
            count(&mut self.state.slow_links_for, quorums.are_slow()) || !quorums.faster_voters().is_empty();
        let is_unreachable = count(&mut self.state.unreachable_for, is_unreachable) && guard!("unreachable-leader");
        let lacks_snapshot = view.is_snapshot_corrupt && view.cluster.member_needing_snapshot().is_some();
        // Each problem, whether a transfer is due, and whether this leader serves nothing, which overrides the backoff.
        let rules = [
            (HealthProblem::ApplyLag, lag.overdue_entry().is_some() && guard!("slow-leader"), lag.is_hung()),
            (HealthProblem::SlowLinks, has_slow_links, view.has_lost_quorum),
            (HealthProblem::Unreachable, is_unreachable, false),
            (HealthProblem::ReplicationStalled, replication.transfer_would_help(), false),
            (HealthProblem::CorruptSnapshot, lacks_snapshot, false),
        ];
        let is_paused = |problem| self.backoff.current_pause(now, TransferReason::HealthProblem(problem)).is_some();
        let due =
            rules.into_iter().filter(|&(problem, is_due, is_urgent)| is_due && (is_urgent || !is_paused(problem)));
        due.map(|(problem, ..)| problem).collect()
    }

    /// Whether no voter can connect to this node, as behind a firewall. A voter also reports no connection if just one
    /// of its connections is congested, so any hello that has arrived since the last call overrules the reports.
    fn is_unreachable(&mut self, view: &Observation) -> bool {
        let cluster = &view.cluster;
        let is_connected =
            |id| cluster.peers.get(&id).and_then(Peer::report).is_some_and(|it| it.is_connected_to(cluster.me));
        std::mem::replace(&mut self.hellos_received, view.hellos_received) == view.hellos_received
            && cluster.other_live_voters().next().is_some()
            && !cluster.other_live_voters().any(is_connected)
    }

    fn choose_for_health(
        &mut self,
        evidence: &Evidence<'_>,
        mut due: Vec<HealthProblem>,
        candidates: &[SuccessorCandidate],
        actions: &mut Vec<Action>,
    ) {
        let cluster = &evidence.view.cluster;
        // The periodic hellos are rare if the leader lease is long, so the fresh reports may disagree with them.
        let is_reachable = candidates.iter().any(|voter| voter.report.is_connected_to(cluster.me));
        due.retain(|problem| *problem != HealthProblem::Unreachable || !is_reachable);
        let required = evidence.requirements(cluster);
        for problem in due {
            let better = candidates.iter().filter(|voter| evidence.would_lead_without(problem, voter));
            if let Some(successor) = better.max_by_key(|voter| voter.rank(&required)) {
                return self.transfer_for_problem(evidence, problem, successor.id, actions);
            }
            if let Some(member) =
                cluster.member_needing_snapshot().filter(|_| problem == HealthProblem::CorruptSnapshot)
            {
                self.warn(Notice::CorruptSnapshot { member, has_successor: false }, actions);
            }
        }
    }

    fn check_priorities(&mut self, evidence: &Evidence<'_>, actions: &mut Vec<Action>) {
        let (now, view, cluster) = (evidence.now, evidence.view, &evidence.view.cluster);
        if preferred_voters(cluster).next().is_none() {
            return self.state.selector.reset();
        }
        if view.is_chosen_by_operator {
            if !std::mem::replace(&mut self.state.has_logged_priorities_ignored, true) {
                actions.push(Action::Log(Notice::PrioritiesIgnored));
            }
            return self.state.selector.reset();
        }
        // A successor must have reached the indexes that this leader had at the previous check. So the checks are as
        // far apart as the time that a transfer would give a voter to store and apply an entry.
        let interval = cluster.timings.election_min + view.slow_disk_append_time.unwrap_or_default();
        let this_check = (now, cluster.last_index, cluster.committed_index);
        let (checked_at, last_index, committed_index) = *self.state.last_priority_check.get_or_insert(this_check);
        if now.since(checked_at) >= interval {
            self.state.last_priority_check = Some(this_check);
            actions.push(Action::FetchReports(preferred_voters(cluster).filter(|id| cluster.is_live(*id)).collect()));
            self.pending = Some(Pending::PriorityCheck { before: cluster.clone(), last_index, committed_index });
        }
    }

    fn choose_by_priority(
        &mut self,
        evidence: &Evidence<'_>,
        term: u64,
        required: &SuccessorRequirements,
        candidates: &[SuccessorCandidate],
        actions: &mut Vec<Action>,
    ) {
        let (view, cluster) = (evidence.view, &evidence.view.cluster);
        let decision = self.state.selector.decide(evidence.now, required, candidates, &self.backoff);
        let changed = decision.ineligible.iter().filter(|(id, reason)| self.state.ineligible.get(id) != Some(reason));
        actions.extend(changed.map(|(&id, reason)| Action::Log(Notice::Ineligible { id, reason: reason.clone() })));
        self.state.ineligible = decision.ineligible;
        let may_transfer = evidence.may_transfer_in(term)
            && view.has_lease
            && !cluster.is_membership_changing()
            && !view.is_chosen_by_operator;
        if let Some(successor) = decision.successor.filter(|_| may_transfer) {
            let (priority, own_priority) = (cluster.priority_of(successor), cluster.own_priority);
            actions.push(Action::Log(Notice::HigherPriority { successor, priority, own_priority }));
            self.state.selector.reset();
            self.transfer(successor, TransferReason::Priority(successor), actions);
        }
    }

    fn transfer_for_problem(
        &mut self,
        evidence: &Evidence<'_>,
        problem: HealthProblem,
        successor: u32,
        actions: &mut Vec<Action>,
    ) {
        self.warn(evidence.explain(problem, successor), actions);
        self.transfer(successor, TransferReason::HealthProblem(problem), actions);
    }

    fn transfer(&mut self, successor: u32, reason: TransferReason, actions: &mut Vec<Action>) {
        actions.push(Action::Transfer { successor, reason });
        self.pending = Some(Pending::Transfer(reason));
    }

    fn warn(&mut self, warning: Notice, actions: &mut Vec<Action>) {
        if self.state.last_warning.replace(warning.clone()).as_ref() != Some(&warning) {
            actions.push(Action::Log(warning));
        }
    }
}

impl Evidence<'_> {
    /// False once a transfer has begun in `term`, because the membership task retries a failed transfer.
    fn may_transfer_in(&self, term: u64) -> bool {
        self.view.cluster.leads && self.view.cluster.term == term && !self.view.is_lease_suspended
    }

    /// The conditions for a successor, without a minimum index.
    fn requirements(&self, cluster: &ClusterView) -> SuccessorRequirements {
        SuccessorRequirements {
            last_index: 0,
            committed_index: 0,
            voters: cluster.other_live_voters().chain([cluster.me]).collect(),
            allows_slow_disk: self.view.slow_disk_append_time.is_some(),
        }
    }

    fn would_lead_without(&self, problem: HealthProblem, voter: &SuccessorCandidate) -> bool {
        let cluster = &self.view.cluster;
        match problem {
            // If this node's disk lacks the overdue entry, it was committed without this node, which also proves that
            // the other voters are a quorum. A stalled disk is acceptable only if this node is hung, not merely slow.
            HealthProblem::ApplyLag => {
                self.lag.overdue_entry().is_some_and(|index| voter.report.raft_applied_index >= index)
                    && (self.lag.is_hung() || !voter.has_stalled_disk())
            }
            HealthProblem::SlowLinks => voter.report.has_fast_quorum && cluster.quorums().are_slow(),
            // This node can connect to the voter, so the voter will not find itself unreachable once it leads.
            HealthProblem::Unreachable => cluster.is_quorum(|id| voter.report.is_connected_to(id)),
            // The voter lacks entries, so it cannot take over at once. But openraft sends no more heartbeats after a
            // transfer has begun, and so the other voters elect a leader among themselves.
            HealthProblem::ReplicationStalled => self.replication.transfer_would_help(),
            HealthProblem::CorruptSnapshot => {
                let lag_max = cluster.retained_entries().min(LEARNER_LAG_ENTRIES_MAX);
                voter.match_index_and_lag.is_some_and(|(_, behind)| behind <= lag_max)
            }
            _ => false,
        }
    }

    fn explain(&self, problem: HealthProblem, successor: u32) -> Notice {
        let part = match problem {
            HealthProblem::ReplicationStalled => return Notice::EntriesReachNoQuorum,
            HealthProblem::CorruptSnapshot => {
                let member = self.view.cluster.member_needing_snapshot().unwrap_or_default();
                return Notice::CorruptSnapshot { member, has_successor: true };
            }
            HealthProblem::SlowLinks => "network",
            HealthProblem::Unreachable => "network for incoming connections",
            _ if Some(self.view.durable_index) < self.lag.overdue_entry() => "Raft log's disk",
            _ => "state machine",
        };
        Notice::SlowLeader { part, successor }
    }
}

/// The voters with a higher priority than this node.
fn preferred_voters(cluster: &ClusterView) -> impl Iterator<Item = u32> {
    cluster.other_voters().filter(|id| cluster.priority_of(*id) > cluster.own_priority)
}

fn candidates(
    cluster: &ClusterView,
    ids: impl Iterator<Item = u32>,
    reports: &BTreeMap<u32, Report>,
) -> Vec<SuccessorCandidate> {
    let candidate = |id| {
        let (report, lag) = (reports.get(&id), cluster.lags.get(&id));
        let match_index_and_lag = report.and(lag).map(|&behind| (cluster.last_index.saturating_sub(behind), behind));
        SuccessorCandidate { id, report: report.cloned().unwrap_or_default(), match_index_and_lag }
    };
    ids.map(candidate).collect()
}
