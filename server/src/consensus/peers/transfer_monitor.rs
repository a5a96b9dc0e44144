//! Decides when a leader transfers leadership automatically, and to which voter.
//!
//! A slow disk or link causes no error. The other members hear from their leader and hold no election, yet every client
//! waits:
//! ```text
//! leader A                                   voters B and C
//! heartbeats, entry X ─────────────────────► on both disks: committed and applied
//! has not stored and applied X, so cannot respond to a write, or to a read that must reflect X
//! ```
//! So a leader with a [health problem](super::health) transfers leadership to a voter without that problem. These
//! problems cause a transfer:
//!
//! - `ApplyLag`: the leader's disk or state machine is slow, so other voters apply entries long before it does.
//! - `SlowLinks`: the leader's round trips to a quorum are slow.
//! - `Unreachable`: no voter can open a connection to the leader.
//! - `ReplicationStalled`: the leader's log entries reach no quorum.
//! - `CorruptSnapshot`: the leader's snapshot is corrupt, and a member needs it.
//!
//! Each member also has a configured leader priority. A healthy leader transfers leadership to a voter of higher
//! priority. While the leader is healthy and no voter has a higher priority, this task sends no requests.
//!
//! If the disk is hung, openraft blocks during the transfer, when it stores its vote for the successor. By then this
//! node has suspended its leader lease, and so rejects leader-only requests without asking openraft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::{guard, reached};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;

use super::health::NodeHealth;
use crate::clock::Moment;
use crate::consensus::cluster::{ClusterView, HealthProblem, Peer, Report};
use crate::consensus::election::{
    Ineligible, LAG_SAMPLE_INTERVAL, LeadershipTransfer, MANUAL_TRANSFER_HOLD, PrioritySelector, SuccessorCandidate,
    SuccessorRequirements, TransferBackoff, TransferError, TransferReason,
};
use crate::consensus::types::LogId;
use crate::limits::LEARNER_LAG_ENTRIES_MAX;

/// How long the links must be slow, or incoming connections must fail, before a transfer. By then, the other voters
/// have noticed whether they have the same problem. Also the pause after a transfer that could not begin.
const NETWORK_PROBLEM_MIN: Duration = Duration::from_secs(10);

/// The pause between two searches for a successor, while no voter would be a better leader.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The monitor's state, which is reset when the term or the membership changes.
#[derive(Default)]
struct MonitorState {
    /// The term and the membership to which this state belongs.
    scope: (u64, Option<LogId>),
    /// For how long each problem has lasted. Each iteration of the task's loop adds `LAG_SAMPLE_INTERVAL`.
    problems: BTreeMap<HealthProblem, Duration>,
    /// The earliest time at which to search for a successor again.
    next_search: Moment,
    /// When the voters of higher priority were last checked, and the last index and commit index at that time.
    last_priority_check: Option<(Moment, u64, u64)>,
    /// Selects a successor among the voters of higher priority, and tracks for how long each has been eligible.
    selector: PrioritySelector,
    /// The last logged reason why each voter of higher priority cannot lead, so that it is not logged again.
    ineligible: BTreeMap<u32, Ineligible>,
    /// The last logged warning, so that it is not repeated.
    last_warning: String,
    /// Whether it was logged that priorities are ignored after a manual transfer.
    has_logged_priorities_ignored: bool,
}

/// The task that transfers leadership.
pub(crate) struct TransferMonitor {
    /// Reports this node's health problems, and gives access to its peers.
    health: NodeHealth,
    /// Carries out a transfer. Also gives access to openraft, the leader lease, link latencies and leader priorities.
    transfer: LeadershipTransfer,
    /// The pause after each transfer, before another one for the same reason.
    backoff: TransferBackoff,
    state: MonitorState,
}

impl TransferMonitor {
    pub(crate) fn new(health: NodeHealth, transfer: LeadershipTransfer) -> Self {
        Self { health, transfer, backoff: TransferBackoff::default(), state: MonitorState::default() }
    }

    /// Runs until openraft stops.
    pub(crate) async fn run(mut self) {
        while self.transfer.raft.metrics().borrow_watched().running_state.is_ok() {
            if let Some(view) = self.view() {
                let scope = (view.term, view.membership_log_id);
                if self.state.scope != scope {
                    self.state = MonitorState { scope, ..MonitorState::default() };
                }
                let has_attempted_transfer = self.check_health(&view).await;
                if !has_attempted_transfer {
                    self.check_priorities(&view).await;
                }
            }
            tokio::time::sleep(LAG_SAMPLE_INTERVAL).await;
        }
    }

    fn view(&self) -> Option<ClusterView> {
        let view = ClusterView::read(&self.transfer.raft, &self.transfer.table);
        (view.leads && !self.transfer.leadership.is_lease_suspended(view.term)).then_some(view)
    }

    /// Transfers leadership if a health problem calls for it. Returns whether a transfer was attempted.
    async fn check_health(&mut self, view: &ClusterView) -> bool {
        let problems = self.health.problems().chain(self.is_unreachable(view).then_some(HealthProblem::Unreachable));
        let previous_durations = std::mem::take(&mut self.state.problems);
        self.state.problems = problems
            .map(|problem| {
                (problem, previous_durations.get(&problem).copied().unwrap_or_default() + LAG_SAMPLE_INTERVAL)
            })
            .collect();
        let due =
            self.state.problems.iter().filter(|(problem, lasted)| self.is_transfer_due(view, **problem, **lasted));
        let mut due: Vec<HealthProblem> = due.map(|(problem, _)| *problem).collect();
        if due.is_empty() || Moment::now() < self.state.next_search {
            return false;
        }
        // These voters have already reported fast links to a quorum without this leader, and asking again would take
        // another slow round trip.
        let faster = self.transfer.table.with_quorums(|quorums| quorums.faster_voters());
        let faster =
            view.other_live_voters().filter(|id| faster.contains(id) && due.contains(&HealthProblem::SlowLinks));
        if let Some(successor) = faster.max_by_key(|id| self.transfer.table.get(*id, Peer::priority_if_healthy)) {
            self.transfer_for_problem(view, HealthProblem::SlowLinks, successor).await;
            return true;
        }
        let candidates = self.fetch_reports(view, view.other_live_voters()).await;
        self.state.next_search = Moment::now() + SEARCH_PAUSE;
        // The problem may have gone meanwhile.
        let Some(view) = self.view().filter(|latest| latest.term == view.term) else { return false };
        // `is_unreachable` relies on the voters' responses to the periodic hellos, which are rare if the leader lease
        // is long. So check its result against the responses that have just arrived.
        let is_reachable = candidates.iter().any(|voter| voter.report.is_connected_to(view.me));
        due.retain(|problem| *problem != HealthProblem::Unreachable || !is_reachable);
        // The requirements only rank the candidates here, and demand no minimum index.
        let (last_index, committed_index) = (0, 0);
        let required = self.requirements(&view, last_index, committed_index);
        for problem in due {
            let better = candidates.iter().filter(|voter| self.is_better_leader(&view, problem, voter));
            if let Some(successor) = better.max_by_key(|voter| voter.rank(&required)) {
                self.transfer_for_problem(&view, problem, successor.id).await;
                return true;
            } else if let Some(member) =
                view.member_needing_snapshot().filter(|_| problem == HealthProblem::CorruptSnapshot)
            {
                self.warn(format!(
                    "member {member} needs a snapshot, this node's snapshot is corrupt, and no other voter can take \
                     over. Start the voters that are down. If there are none, keep this node running, export the keys \
                     with `d-engine kv export`, and import them into a new cluster"
                ));
            }
        }
        false
    }

    /// Whether a health problem that has persisted for `lasted` calls for a transfer now. A transfer is urgent, and
    /// ignores the backoff, if this leader serves no requests at all.
    fn is_transfer_due(&self, view: &ClusterView, problem: HealthProblem, lasted: Duration) -> bool {
        let peers = &self.health.peers;
        let (is_due, is_urgent) = match problem {
            // Due if another voter has applied an entry and this node is overdue with it: that entry is too old, or
            // the accumulated lag has reached `LOG_STALL_MAX`. Urgent if one entry alone has waited for that long.
            HealthProblem::ApplyLag => {
                let lag = self.health.lag.lock();
                (lag.overdue_entry().is_some() && guard!("slow-leader"), lag.is_hung())
            }
            // Due at once if this leader's round trips to a quorum outlast its lease, and a voter reports fast links to
            // a quorum without this leader.
            HealthProblem::SlowLinks => (
                lasted >= NETWORK_PROBLEM_MIN
                    || !peers.table.with_quorums(|quorums| quorums.faster_voters()).is_empty(),
                self.transfer.leadership.has_lost_quorum(),
            ),
            HealthProblem::Unreachable => (lasted >= NETWORK_PROBLEM_MIN && guard!("unreachable-leader"), false),
            // Due only if the other voters could elect a leader among themselves.
            HealthProblem::ReplicationStalled => (peers.replication.transfer_would_help(), false),
            HealthProblem::CorruptSnapshot => (view.member_needing_snapshot().is_some(), false),
            // These problems either lead to `ApplyLag`, or are handled by other parts of the node.
            HealthProblem::HungStateMachine
            | HealthProblem::StalledDisk
            | HealthProblem::Restarted
            | HealthProblem::Failed
            | HealthProblem::Stopping
            | HealthProblem::FullDisk => (false, false),
        };
        is_due
            && (is_urgent
                || self.backoff.current_pause(Moment::now(), TransferReason::HealthProblem(problem)).is_none())
    }

    /// Whether a voter would lead without this problem.
    fn is_better_leader(&self, view: &ClusterView, problem: HealthProblem, voter: &SuccessorCandidate) -> bool {
        match problem {
            // The overdue entry is the entry that this leader has been too slow to apply. The voter must have applied
            // it. If this node's disk lacks that entry, it was committed without this node, which also proves that the
            // other voters are a quorum.
            HealthProblem::ApplyLag => {
                let lag = self.health.lag.lock();
                // A voter with a stalled disk is acceptable only if this node is hung, and not merely slow.
                lag.overdue_entry().is_some_and(|index| voter.report.raft_applied_index >= index)
                    && (lag.is_hung() || !voter.has_stalled_disk())
            }
            // The voter reports fast links to a quorum, and this leader's links to a quorum are still slow.
            HealthProblem::SlowLinks => voter.report.has_fast_quorum && view.quorums().are_slow(),
            // The voter must have connections to a quorum. This node can connect to the voter, so the voter, once it
            // leads, will not find itself `Unreachable` and transfer leadership again.
            HealthProblem::Unreachable => view.is_quorum(|id| voter.report.is_connected_to(id)),
            // The voter lacks entries, so it cannot take over at once. But openraft sends no more heartbeats after a
            // transfer has begun, and so the other voters elect a leader among themselves.
            HealthProblem::ReplicationStalled => self.health.peers.replication.transfer_would_help(),
            // `match_index_and_lag` is the voter's match index, and the number of entries that the voter lacks.
            HealthProblem::CorruptSnapshot => voter
                .match_index_and_lag
                .is_some_and(|(_, behind)| behind <= view.retained_entries().min(LEARNER_LAG_ENTRIES_MAX)),
            _ => false,
        }
    }

    /// Whether no voter can connect to this node, as behind a firewall.
    fn is_unreachable(&self, view: &ClusterView) -> bool {
        // Each voter's hello response lists the members to which it is connected. A voter also omits this node if just
        // one of its connections to this node is congested. So any hello request that has reached this node since the
        // last call overrules those lists.
        if self.health.peers.connectivity.take_has_received_hello() || view.other_live_voters().next().is_none() {
            return false;
        }
        !view
            .other_live_voters()
            .any(|id| self.transfer.table.get(id, |peer| peer.report().is_some_and(|it| it.is_connected_to(view.me))))
    }

    async fn transfer_for_problem(&mut self, view: &ClusterView, problem: HealthProblem, successor: u32) {
        self.warn(self.transfer_log_message(view, problem, successor));
        self.transfer_to(successor, TransferReason::HealthProblem(problem)).await;
    }

    fn transfer_log_message(&self, view: &ClusterView, problem: HealthProblem, successor: u32) -> String {
        let part = match problem {
            // The entry that this leader is late to apply is not even on its disk yet.
            HealthProblem::ApplyLag
                if Some(self.health.stalls.durable_index()) < self.health.lag.lock().overdue_entry() =>
            {
                "Raft log's disk"
            }
            HealthProblem::ApplyLag => "state machine",
            HealthProblem::SlowLinks => "network",
            HealthProblem::Unreachable => "network for incoming connections",
            HealthProblem::ReplicationStalled => {
                return "this leader's log entries reach no quorum; transferring leadership".into();
            }
            HealthProblem::CorruptSnapshot => {
                return format!(
                    "member {} needs a snapshot, and this node's snapshot is corrupt; transferring leadership. Check \
                     this node's disk; if the node raises the alarm `corruption`, replace it once that member has \
                     caught up",
                    view.member_needing_snapshot().unwrap_or_default()
                );
            }
            other => return format!("transferring leadership, because {other}"),
        };
        reached!("transfer/slow-leader");
        format!("this leader lags behind its quorum: its {part} is slow or hung; member {successor} takes over")
    }

    /// Transfers leadership to a voter of higher priority, if one is ready to lead.
    async fn check_priorities(&mut self, view: &ClusterView) {
        let (priorities, now) = (Arc::clone(&self.transfer.table), Moment::now());
        let is_preferred = |id: &u32| priorities.priority_of(*id) > priorities.priority_of(view.me);
        if !view.other_voters().any(|id| view.priority_of(id) > view.own_priority) {
            return self.state.selector.reset();
        }
        if self.transfer.leadership.manual_transfer.holds(view.term, now) {
            if !std::mem::replace(&mut self.state.has_logged_priorities_ignored, true) {
                tracing::info!(
                    "leader priorities are ignored for {MANUAL_TRANSFER_HOLD:?} after a manual leadership transfer"
                );
            }
            return self.state.selector.reset();
        }
        // A successor must have reached the indexes that this leader had at the previous check. So the checks are as
        // far apart as the time that a transfer would give a voter to store and apply an entry: the minimum election
        // timeout, plus the time of an append if this node's disk is slow.
        let interval = self.transfer.timings.election_min + self.transfer.slow_disk_append_time().unwrap_or_default();
        let this_check = (now, view.last_index, view.committed_index);
        let (checked_at, last_index, committed_index) = *self.state.last_priority_check.get_or_insert(this_check);
        if now.since(checked_at) < interval {
            return;
        }
        self.state.last_priority_check = Some(this_check);
        let reports = self.fetch_reports(view, view.other_voters().filter(is_preferred)).await;
        // `fetch_reports` records the priority that each voter reports, which may have changed. So filter again.
        let candidates: Vec<SuccessorCandidate> = reports.into_iter().filter(|voter| is_preferred(&voter.id)).collect();
        let required = self.requirements(view, last_index, committed_index);
        let decision = self.state.selector.decide(Moment::now(), &required, &candidates, &self.backoff);
        for (id, reason) in decision.ineligible.iter().filter(|(id, it)| self.state.ineligible.get(id) != Some(it)) {
            tracing::info!(
                reason = reason.to_string(),
                "member {id} has a higher leader priority, but cannot lead yet"
            );
        }
        self.state.ineligible = decision.ineligible;
        // Without a lease, this leader has no quorum or is transferring leadership already.
        let may_transfer = self.transfer.leadership.lease_is_valid()
            && self.view().is_some_and(|latest| latest.term == view.term && !latest.is_membership_changing())
            && !self.transfer.leadership.manual_transfer.holds(view.term, Moment::now());
        let Some(successor) = decision.successor.filter(|_| may_transfer) else { return };
        let (priority, own_priority) = (priorities.priority_of(successor), priorities.priority_of(view.me));
        reached!("transfer/priority");
        tracing::info!(priority, own_priority, "member {successor} has a higher leader priority and is ready to lead");
        self.state.selector.reset();
        if let Some(has_taken_over) = self.transfer_to(successor, TransferReason::Priority(successor)).await {
            self.transfer.metrics.count_priority_transfer(has_taken_over);
            if !has_taken_over {
                reached!("transfer/priority-failed");
                tracing::warn!("member {successor} did not take over leadership despite its higher leader priority");
            }
        }
    }

    /// The conditions for a successor, which must have stored `last_index` and applied `committed_index`.
    fn requirements(&self, view: &ClusterView, last_index: u64, committed_index: u64) -> SuccessorRequirements {
        let voters = view.other_live_voters().chain([view.me]).collect();
        SuccessorRequirements {
            last_index,
            committed_index,
            voters,
            // If this leader's own disk is slow, a stalled disk does not disqualify a successor.
            allows_slow_disk: self.transfer.slow_disk_append_time().is_some(),
        }
    }

    async fn fetch_reports(&self, view: &ClusterView, ids: impl Iterator<Item = u32>) -> Vec<SuccessorCandidate> {
        let fetch_report = async |id: u32| {
            let behind = *view.lags.get(&id)?;
            let report = Report::parse(&self.health.peers.probe_member(id).await?, Moment::now());
            self.transfer.table.update(id, |peer| peer.record_hello(report.clone()));
            Some(SuccessorCandidate {
                id,
                report,
                match_index_and_lag: Some((view.last_index.saturating_sub(behind), behind)),
            })
        };
        let ids: Vec<u32> = ids.collect();
        let reports = ids.iter().zip(join_all(ids.iter().copied().map(fetch_report)).await);
        reports.map(|(id, it)| it.unwrap_or_else(|| SuccessorCandidate { id: *id, ..Default::default() })).collect()
    }

    /// Returns whether `successor` has taken over; `None` if the transfer has not begun, so that no write was paused.
    /// The error `NotTaken` means that the transfer began, but no voter took over in time.
    async fn transfer_to(&mut self, successor: u32, reason: TransferReason) -> Option<bool> {
        // The transfer can take long: this node may learn of its successor only when its slow disk or state machine
        // resumes.
        let result = if matches!(reason, TransferReason::HealthProblem(HealthProblem::Unreachable)) {
            // Unlike `run`, this may pause writes for as long as a successor with a slow disk needs to catch up.
            self.transfer.run_while_unreachable(successor).await
        } else {
            self.transfer.run(Some(successor)).await
        };
        let has_taken_over = match result {
            Ok(leader) => leader.leader_id == successor,
            Err(TransferError::NotTaken { .. }) => false,
            Err(TransferError::NotLeader | TransferError::Stopped) => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot transfer leadership");
                self.state.next_search = Moment::now() + NETWORK_PROBLEM_MIN;
                return None;
            }
        };
        self.backoff.note_transfer(Moment::now(), reason);
        Some(has_taken_over)
    }

    /// Logs a warning, unless it repeats the previous one.
    fn warn(&mut self, warning: String) {
        if warning != self.state.last_warning {
            tracing::warn!("{warning}");
            self.state.last_warning = warning;
        }
    }
}
