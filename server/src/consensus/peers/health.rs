//! What keeps this node from leading well. The same list makes a leader transfer leadership, and tells the leader which
//! follower to avoid.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_common::without;
use d_engine_proto::v1;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use super::network::Peers;
use crate::consensus::election::{LAG_ROUND, LeaderLag, Obstacle, responsive_members};
use crate::consensus::failure::Poison;
use crate::consensus::log::{Raft, Stalls};
use crate::consensus::snapshots::Snapshots;

/// The parts of a node that can be an obstacle. Clones share them.
#[derive(Clone)]
pub(crate) struct Health {
    pub(crate) peers: Peers,
    pub(crate) stalls: Stalls,
    pub(crate) lag: Arc<Mutex<LeaderLag>>,
    /// Weak, so that no task keeps a directory locked after the node has stopped.
    pub(crate) snapshots: Weak<Snapshots>,
    pub(crate) poison: Poison,
}

impl Health {
    /// The obstacles that this node has now. A stalled disk comes last, because a leader may overlook it.
    pub(super) fn obstacles(&self) -> impl Iterator<Item = Obstacle> + use<> {
        let Peers { latency, priorities, failover, replication, .. } = &self.peers;
        let lags = self.lag.lock().is_slow();
        let is_stalled = latency.writes.lock().pending_for() >= latency.timings.election_max;
        let obstacles = [
            self.stalls.apply_problem().map(|_| Obstacle::HungStateMachine),
            lags.then_some(Obstacle::Lag),
            latency.quorum_is_slow().then_some(Obstacle::SlowLinks),
            (!failover.may_campaign()).then_some(Obstacle::Restarted),
            self.poison.failure().borrow().is_some().then_some(Obstacle::Failed),
            replication.problem().map(|_| Obstacle::Replication),
            self.snapshots.upgrade().filter(|it| it.is_current_damaged()).map(|_| Obstacle::CorruptSnapshot),
            priorities.obstacle(),
            is_stalled.then_some(Obstacle::StalledDisk),
        ];
        obstacles.into_iter().flatten()
    }

    /// What this node reports about itself in the response to a hello.
    pub(crate) fn candidacy(&self) -> v1::Candidacy {
        v1::Candidacy {
            priority: self.peers.priorities.of(self.peers.local.node_id),
            obstacle: self.obstacles().next().map(|obstacle| obstacle.to_string()).unwrap_or_default(),
            applied_index: self.stalls.applied_index(),
            reachable: self.peers.priorities.reachable(),
        }
    }

    /// Compares this node's progress with that of the other voters, until openraft stops.
    pub(crate) async fn measure_lag(self, raft: Raft) {
        // No round waits for a response: one slow voter would make all of them look slow.
        let (mut asked, mut reports) = (Vec::new(), FuturesUnordered::new());
        while let Some((last_index, committed, mut voters)) = self.progress(&raft) {
            let needs_reports = {
                let mut lag = self.lag.lock();
                lag.observe(last_index, self.stalls.applied_index());
                if voters.is_empty() {
                    lag.start_over();
                }
                lag.needs_reports(committed)
            };
            voters.retain(|id| needs_reports && !asked.contains(id));
            reports.extend(voters.iter().map(|id| self.applied_by(*id, committed)));
            asked.append(&mut voters);
            let collecting = async {
                while let Some((id, applied, round_trip)) = reports.next().await {
                    asked.retain(|other| *other != id);
                    self.lag.lock().note_report(applied, round_trip);
                }
            };
            let _ = tokio::join!(tokio::time::timeout(LAG_ROUND, collecting), tokio::time::sleep(LAG_ROUND));
        }
    }

    /// The last and the last committed entry, and the other voters that respond to this node as their leader. `None`
    /// once openraft has stopped.
    fn progress(&self, raft: &Raft) -> Option<(u64, u64, Vec<u32>)> {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.as_ref().ok()?;
        let responsive = responsive_members(&metrics, &self.peers.latency).unwrap_or_default();
        let voters = metrics.membership_config.voter_ids();
        let voters = voters.filter(|id| *id != metrics.id && responsive.contains_key(id)).collect();
        Some((metrics.last_log_index.unwrap_or(0), metrics.local_committed.as_ref().map_or(0, |id| id.index()), voters))
    }

    /// A voter, the last index that it has applied, and the round trip to it. The index is 0 if it does not respond.
    async fn applied_by(&self, id: u32, committed: u64) -> (u32, u64, Duration) {
        // An earlier release does not report its progress, and is assumed to work.
        let applied = self.peers.ask_member(id).await.map_or(0, |hello| hello.applied_index.unwrap_or(committed));
        let round_trip = self.peers.latency.slow_round_trip(id).filter(|_| !without!("report-delay"));
        (id, applied, round_trip.unwrap_or_default())
    }
}
