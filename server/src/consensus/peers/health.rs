//! The [`HealthProblem`]s that make this node a poor leader. A leader that has such a problem transfers
//! leadership. A follower reports its problem to the leader, which then avoids that follower as a successor.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::v1;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::network::Peers;
use crate::consensus::cluster::{ClusterView, HealthProblem};
use crate::consensus::election::{LAG_SAMPLE_INTERVAL, LeaderLag};
use crate::consensus::failure::FatalError;
use crate::consensus::log::{LogWriteTimes, Raft, StallMonitor};
use crate::consensus::snapshots::SnapshotStore;

/// The components of a node that can report a health problem. Clones share them.
#[derive(Clone)]
pub(crate) struct NodeHealth {
    /// The connections to the other members, and what this node knows about those members.
    pub(crate) peers: Peers,
    /// Knows this node's applied index, and whether its state machine is hung.
    pub(crate) stalls: StallMonitor,
    /// Measures how far this node's state machine lags behind those of the other voters.
    pub(crate) lag: Arc<Mutex<LeaderLag>>,
    /// Weak, so that no task keeps a directory locked after the node has stopped.
    pub(crate) snapshots: Weak<SnapshotStore>,
    /// Holds the node's fatal error, if it has one.
    pub(crate) fatal_error: FatalError,
    pub(crate) log_write_times: Arc<Mutex<LogWriteTimes>>,
    pub(crate) is_disk_full: Arc<AtomicBool>,
    pub(crate) is_stopping: Arc<AtomicBool>,
}

impl NodeHealth {
    /// This node's health problems. A stalled disk comes last, because a hello response reports only the first
    /// problem, and a leader may still choose a successor whose only problem is a stalled disk.
    pub(super) fn problems(&self) -> impl Iterator<Item = HealthProblem> + use<> {
        let Peers { table, failover, replication, .. } = &self.peers;
        let has_apply_lag = self.lag.lock().is_slow();
        // A write to the Raft log has been pending for a whole election timeout.
        let is_disk_stalled = self.log_write_times.lock().pending_write_duration() >= table.timings.election_max;
        let problems = [
            self.stalls.apply_problem().map(|_| HealthProblem::HungStateMachine),
            has_apply_lag.then_some(HealthProblem::ApplyLag),
            // This node reaches a quorum only over slow links, or another voter reaches one faster.
            table.with_quorums(|quorums| quorums.are_slow()).then_some(HealthProblem::SlowLinks),
            // A node may not campaign just after a restart, or after its disk was rolled back.
            (!failover.may_campaign()).then_some(HealthProblem::Restarted),
            self.fatal_error.failure().borrow().is_some().then_some(HealthProblem::Failed),
            // This node cannot commit entries as the leader, or receives none as a follower.
            replication.problem().map(|_| HealthProblem::ReplicationStalled),
            self.snapshots.upgrade().filter(|it| it.is_current_corrupt()).map(|_| HealthProblem::CorruptSnapshot),
            self.is_stopping.load(Ordering::Relaxed).then_some(HealthProblem::Stopping),
            self.is_disk_full.load(Ordering::Relaxed).then_some(HealthProblem::FullDisk),
            is_disk_stalled.then_some(HealthProblem::StalledDisk),
        ];
        problems.into_iter().flatten()
    }

    /// This node's fitness to lead, for the response to a hello. The field `obstacle` has its first health problem.
    pub(crate) fn health_report(&self) -> v1::Candidacy {
        v1::Candidacy {
            priority: self.peers.table.priority_of(self.peers.local.node_id),
            obstacle: self.problems().next().map(|problem| problem.to_string()).unwrap_or_default(),
            applied_index: self.stalls.applied_index(),
            reachable: self.peers.table.with_peers(|peers| {
                peers.iter().filter(|(_, peer)| peer.responded_to_last_hello()).map(|(id, _)| *id).collect()
            }),
        }
    }

    /// While this node leads, measures whether it applies entries later than the other voters do, until openraft stops.
    ///
    /// Each round of `LAG_SAMPLE_INTERVAL` samples the last log entry, to time it from append to apply. The other
    /// voters are asked for their applied indexes only if both conditions of `needs_applied_indexes` hold:
    /// - This node is slow by itself: a sampled entry is still not applied a round later, or the last sampled entry
    ///   that it applied took at least 400 ms (`SLOW_ENTRY`).
    /// - A sampled entry is committed but not applied here, and no other voter has reported it as applied yet.
    pub(crate) async fn measure_lag(self, raft: Raft) {
        // A voter's apply time is the age of the entry when the voter's response is recorded. So a round does not wait
        // for all responses: one slow voter would hold up the reports of the fast voters, which would then look slow
        // too. `pending` has the voters whose response has not arrived yet, and may arrive in a later round.
        let (mut pending, mut requests) = (Vec::new(), FuturesUnordered::new());
        while let Some((last_index, committed, mut voters)) = self.sample_raft(&raft) {
            let needs_applied_indexes = {
                let mut lag = self.lag.lock();
                lag.observe(last_index, self.stalls.applied_index());
                // This node does not lead, or no other voter responds: clear the accumulated lag.
                if voters.is_empty() {
                    lag.reset();
                }
                lag.needs_applied_indexes(committed)
            };
            voters.retain(|id| needs_applied_indexes && !pending.contains(id));
            requests.extend(voters.iter().map(|id| self.fetch_applied_index(*id)));
            pending.append(&mut voters);
            let collecting = async {
                while let Some((id, applied, round_trip)) = requests.next().await {
                    pending.retain(|other| *other != id);
                    // Needs no voter ID: only the fastest voter counts, which is the first to report an entry.
                    self.lag.lock().note_voter_applied(applied, round_trip);
                }
            };
            // The round lasts the whole interval, even if all responses arrive early.
            let _ = tokio::join!(
                tokio::time::timeout(LAG_SAMPLE_INTERVAL, collecting),
                tokio::time::sleep(LAG_SAMPLE_INTERVAL)
            );
        }
    }

    /// The last index, the commit index, and the other voters that respond to this node as their leader. `None` once
    /// openraft has stopped.
    fn sample_raft(&self, raft: &Raft) -> Option<(u64, u64, Vec<u32>)> {
        let view = ClusterView::read(raft, &self.peers.table);
        let is_voter = |id: &u32| *id != view.me && view.voter_sets.iter().any(|voters| voters.contains(id));
        let voters = view.lags.keys().copied().filter(is_voter).collect();
        view.is_running.then_some((view.last_index, view.committed_index, voters))
    }

    /// Returns a voter's ID, its applied index (0 if it does not respond), and the round trip to it (zero unless its
    /// link is slow). The lag measurement subtracts the round trip, so that a distant voter does not seem slow to
    /// apply.
    async fn fetch_applied_index(&self, id: u32) -> (u32, u64, Duration) {
        let applied = self.peers.probe_member(id).await.map_or(0, |hello| hello.applied_index());
        let round_trip =
            self.peers.table.get(id, |peer| peer.latency.round_trip_if_slow()).filter(|_| guard!("report-delay"));
        (id, applied, round_trip.unwrap_or_default())
    }
}
