//! Watches the health of this node and its peers, and decides when a leader transfers leadership.
//!
//! ```text
//!  ClusterView ─┐
//!  this node ───┴─► Observation ─► Supervisor::step ─► actions ─► SupervisorTask ─► requests, transfers, the log
//!                                         ▲                              │
//!                                         └─── a tick, or a result ──────┘
//! ```
//! [`Supervisor::step`] reads no clock, takes no lock and does no I/O. Only `task` and `health` touch the running node.
//! A mistake here can cost availability, but not consistency: no action grants a vote, extends a lease or changes the
//! membership.

mod backoff;
mod eligibility;
mod health;
mod lag;
mod liveness;
mod notice;
mod replication;
mod stalls;
mod task;
#[cfg(test)]
mod tests;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_common::guard;

use crate::clock::Moment;
use crate::consensus::cluster::{ClusterView, Report};
use crate::consensus::peers::StallCause;
use backoff::TransferReason;
pub(crate) use health::NodeHealth;
use lag::LeaderLag;
use liveness::UnresponsiveMembers;
use notice::Notice;
use replication::{ReplicationMonitor, ReplicationProblem};
use stalls::StallMonitor;
pub(crate) use task::SupervisorTask;
use transfers::{Evidence, TransferOutcome, TransferPolicy};

/// The pause between two ticks. A tick counts as this long however late it comes, and missed ticks are not made up. So
/// time that is counted in ticks excludes the pauses of this process, which must not look like slowness.
const TICK: Duration = Duration::from_millis(100);

/// The state of the cluster and of this node at one step.
struct Observation {
    cluster: ClusterView,
    applied_index: u64,
    /// The last entry on this node's disk.
    durable_index: u64,
    /// For how long the current write to the log has been in progress.
    pending_write: Duration,
    /// How long a voter with a disk like this node's needs to store an entry; `None` unless the disk is slow.
    slow_disk_append_time: Option<Duration>,
    is_snapshot_corrupt: bool,
    hellos_received: u64,
    leader_silent_for: Duration,
    has_caught_up: bool,
    has_lease: bool,
    has_lost_quorum: bool,
    /// Whether a transfer has begun in this term.
    is_lease_suspended: bool,
    is_chosen_by_operator: bool,
}

/// The occasion for a step: a tick, or the result of an action.
enum Event {
    Tick,
    /// The index is 0 if the voter did not respond.
    AppliedIndex {
        id: u32,
        index: u64,
    },
    /// The reports of the voters that have responded.
    Reports(BTreeMap<u32, Report>),
    /// The conclusive diagnoses.
    Diagnoses(BTreeMap<u32, StallCause>),
    TransferEnded(TransferOutcome),
}

/// An effect that the supervisor asks for. The first four each end in one [`Event`]. At most one of a kind is in
/// progress, and one `FetchAppliedIndex` for each voter.
#[derive(Debug, PartialEq)]
enum Action {
    FetchAppliedIndex(u32),
    FetchReports(Vec<u32>),
    Diagnose(Vec<u32>),
    Transfer { successor: u32, reason: TransferReason },
    Publish(Findings),
    Log(Notice),
}

/// The problems of this node that show only over time.
#[derive(Clone, Debug, Default, PartialEq)]
struct Findings {
    /// The last entry that the state machine did not apply in time.
    hung_index: Option<u64>,
    has_apply_lag: bool,
    replication: Option<ReplicationProblem>,
}

/// The memory of past observations.
pub(crate) struct Supervisor {
    stalls: StallMonitor,
    lag: LeaderLag,
    awaited_applied_indexes: BTreeSet<u32>,
    replication: ReplicationMonitor,
    transfers: TransferPolicy,
    unresponsive: UnresponsiveMembers,
    published: Findings,
}

impl Supervisor {
    /// `base_timeout` is the timeout of an ordinary request between members.
    pub(crate) fn new(leader_timeout: Duration, base_timeout: Duration) -> Self {
        Self {
            stalls: StallMonitor::default(),
            lag: LeaderLag::new(leader_timeout),
            awaited_applied_indexes: BTreeSet::new(),
            replication: ReplicationMonitor::new(base_timeout),
            transfers: TransferPolicy::default(),
            unresponsive: UnresponsiveMembers::default(),
            published: Findings::default(),
        }
    }

    fn step(&mut self, now: Moment, view: &Observation, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            // A stopping node still waits for its log, whose disk may hang.
            Event::Tick if !view.cluster.is_running => self.stalls.tick(view, &mut actions),
            _ if !view.cluster.is_running => {}
            Event::Tick => {
                self.stalls.tick(view, &mut actions);
                self.sample_lag(view, &mut actions);
                self.replication.tick(now, view, &mut actions);
                self.transfers
                    .tick(&Evidence { now, view, lag: &self.lag, replication: &self.replication }, &mut actions);
                self.note_unresponsive(now, &view.cluster, &mut actions);
            }
            Event::AppliedIndex { id, index } => {
                self.awaited_applied_indexes.remove(&id);
                let round_trip = view.cluster.peers.get(&id).and_then(|peer| peer.latency.round_trip_if_slow());
                self.lag.note_voter_applied(index, round_trip.filter(|_| guard!("report-delay")).unwrap_or_default());
            }
            Event::Reports(reports) => {
                let evidence = Evidence { now, view, lag: &self.lag, replication: &self.replication };
                self.transfers.note_reports(&evidence, &reports, &mut actions);
            }
            Event::Diagnoses(causes) => self.replication.note_diagnoses(now, &view.cluster, causes, &mut actions),
            Event::TransferEnded(outcome) => self.transfers.note_outcome(now, outcome),
        }
        let findings = Findings {
            hung_index: self.stalls.hung_index,
            has_apply_lag: self.lag.is_slow(),
            replication: self.replication.problem.clone(),
        };
        if findings != self.published {
            self.published = findings.clone();
            // First, so that an operator who reads a warning finds the node's status changed.
            actions.insert(0, Action::Publish(findings));
        }
        actions
    }

    /// Each voter is asked separately, because its apply time is the age of an entry when its response arrives. One
    /// slow voter would otherwise hold up the responses of the fast voters, which would then look slow too.
    fn sample_lag(&mut self, view: &Observation, actions: &mut Vec<Action>) {
        let cluster = &view.cluster;
        let mut voters: BTreeSet<u32> = cluster.voter_sets.iter().flatten().copied().collect();
        voters.retain(|id| *id != cluster.me && cluster.is_live(*id));
        self.lag.observe(cluster.last_index, view.applied_index);
        if voters.is_empty() {
            self.lag.reset();
        }
        if self.lag.needs_applied_indexes(cluster.committed_index) {
            voters.retain(|id| self.awaited_applied_indexes.insert(*id));
            actions.extend(voters.into_iter().map(Action::FetchAppliedIndex));
        }
    }

    fn note_unresponsive(&mut self, now: Moment, cluster: &ClusterView, actions: &mut Vec<Action>) {
        let (timeout, heard) =
            (cluster.timings.liveness_timeout(), cluster.last_heard.iter().map(|(id, at)| (*id, *at)));
        let changes = self.unresponsive.update(now, timeout, cluster.quorum_acknowledged, heard);
        actions.extend(changes.into_iter().map(|(id, responds)| Action::Log(Notice::Liveness { id, responds })));
    }
}
