//! The task that feeds the [`Supervisor`], and carries out its actions without waiting for them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::reached;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep};

use super::backoff::TransferReason;
use super::health::NodeHealth;
use super::transfers::TransferOutcome;
use super::{Action, Event, Observation, Supervisor, TICK};
use crate::clock::Moment;
use crate::consensus::cluster::{ClusterView, HealthProblem, Report};
use crate::consensus::election::{LeadershipTransfer, TransferError};
use crate::consensus::peers::{Connectivity, Peers, diagnose_stall};

pub(crate) struct SupervisorTask {
    pub(crate) peers: Peers,
    pub(crate) connectivity: Arc<Connectivity>,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) transfer: LeadershipTransfer,
}

impl SupervisorTask {
    /// Runs until openraft has stopped and the log is closed.
    pub(crate) async fn run(self, mut supervisor: Supervisor) {
        let (mut in_progress, mut tick) = (FuturesUnordered::new(), pin!(sleep(Duration::ZERO)));
        loop {
            let event = tokio::select! {
                biased;
                Some(result) = in_progress.next() => result,
                () = &mut tick => {
                    tick.as_mut().reset(Instant::now() + TICK);
                    Event::Tick
                }
            };
            let now = Moment::now();
            let view = self.observe(now);
            if !view.cluster.is_running && !self.health.is_log_open() {
                return;
            }
            for action in supervisor.step(now, &view, event) {
                match action {
                    Action::FetchAppliedIndex(id) => in_progress.push(self.fetch_applied_index(id).boxed()),
                    Action::FetchReports(ids) => in_progress.push(self.fetch_reports(ids).boxed()),
                    Action::Diagnose(ids) => in_progress.push(self.diagnose(ids).boxed()),
                    Action::Transfer { successor, reason } => {
                        in_progress.push(self.transfer(successor, reason).map(Event::TransferEnded).boxed());
                    }
                    Action::Publish(findings) => *self.health.findings.lock() = findings,
                    Action::Log(notice) => notice.log(&self.peers),
                }
            }
        }
    }

    fn observe(&self, now: Moment) -> Observation {
        let (cluster, leadership) =
            (ClusterView::read(&self.transfer.raft, &self.peers.table), &self.transfer.leadership);
        Observation {
            applied_index: self.health.applied_index(),
            durable_index: self.health.durable_index(),
            pending_write: self.health.pending_write(),
            slow_disk_append_time: self.transfer.slow_disk_append_time(),
            is_snapshot_corrupt: self.health.is_snapshot_corrupt(),
            hellos_received: self.connectivity.hellos_received(),
            leader_silent_for: leadership.leader_silent_for(),
            has_caught_up: leadership.has_caught_up(),
            has_lease: leadership.lease_is_valid(),
            has_lost_quorum: leadership.has_lost_quorum(),
            is_lease_suspended: leadership.is_lease_suspended(cluster.term),
            is_chosen_by_operator: leadership.manual_transfer.holds(cluster.term, now),
            cluster,
        }
    }

    async fn fetch_applied_index(&self, id: u32) -> Event {
        Event::AppliedIndex { id, index: self.peers.probe_member(id).await.map_or(0, |hello| hello.applied_index()) }
    }

    async fn fetch_reports(&self, ids: Vec<u32>) -> Event {
        let fetch = |id: u32| async move {
            let report = Report::parse(&self.peers.probe_member(id).await?, Moment::now());
            self.peers.table.update(id, |peer| peer.record_hello(report.clone()));
            Some((id, report))
        };
        Event::Reports(join_all(ids.into_iter().map(fetch)).await.into_iter().flatten().collect())
    }

    async fn diagnose(&self, ids: Vec<u32>) -> Event {
        let diagnose = |id: u32| async move { Some((id, diagnose_stall(&self.peers, id).await?)) };
        Event::Diagnoses(join_all(ids.into_iter().map(diagnose)).await.into_iter().flatten().collect())
    }

    /// This can take long. If the disk is hung, openraft blocks when it stores its vote for the successor. By then the
    /// leader lease is suspended, so this node rejects leader-only requests without asking openraft.
    async fn transfer(&self, successor: u32, reason: TransferReason) -> TransferOutcome {
        match reason {
            TransferReason::HealthProblem(HealthProblem::ReplicationStalled | HealthProblem::CorruptSnapshot) => {}
            TransferReason::HealthProblem(_) => {
                reached!("transfer/slow-leader");
            }
            TransferReason::Priority(_) => {
                reached!("transfer/priority");
            }
        }
        let result = match reason {
            TransferReason::HealthProblem(HealthProblem::Unreachable) => {
                self.transfer.run_while_unreachable(successor).await
            }
            _ => self.transfer.run(Some(successor)).await,
        };
        let has_taken_over = match result {
            Ok(leader) => leader.leader_id == successor,
            Err(TransferError::NotTaken { .. }) => false,
            Err(TransferError::NotLeader | TransferError::Stopped) => return TransferOutcome::NotLeader,
            Err(error) => {
                tracing::warn!(%error, "cannot transfer leadership");
                return TransferOutcome::Rejected;
            }
        };
        if matches!(reason, TransferReason::Priority(_)) {
            self.transfer.metrics.count_priority_transfer(has_taken_over);
            if !has_taken_over {
                reached!("transfer/priority-failed");
                tracing::warn!("member {successor} did not take over leadership despite its higher leader priority");
            }
        }
        TransferOutcome::Began
    }
}
