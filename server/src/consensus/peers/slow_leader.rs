//! A leader that keeps lagging behind its own quorum transfers leadership. `election::leader_lag` decides when.
//!
//! A slow or hung disk or state machine is no error. The other members hear their leader and elect no other, and yet
//! every client waits:
//! ```text
//! leader A                                   voters B and C
//! heartbeats, entry X ─────────────────────► on both disks: committed and applied
//! has yet to store and apply X: responds to no write, and to no read that has to show it
//! ```
//! The successor is a voter that has applied X. If A's disk lacks X, that also proves that the others are a quorum.
//!
//! openraft blocks once it waits for the disk to store the vote for the successor. By then this node has given up its
//! lease, and rejects requests for a leader by itself: see `Leadership::lease_was_given_up`.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d_engine_common::quorum::Quorum;
use d_engine_common::{reached, without};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;

use super::network::Peers;
use crate::consensus::election::{LAG_ROUND, LeaderLag, Transfer, TransferError, responsive_members};
use crate::consensus::log::Stalls;

/// The task that compares this node with the other voters.
pub(crate) struct SlowLeader {
    pub(crate) peers: Peers,
    pub(crate) transfer: Transfer,
    pub(crate) stalls: Stalls,
}

struct View {
    last_index: u64,
    committed: u64,
    /// The other voters that respond; none unless this node leads.
    voters: Vec<u32>,
}

impl SlowLeader {
    /// Runs until openraft stops.
    pub(crate) async fn run(self) {
        let (mut lag, mut applied_by) = (LeaderLag::default(), BTreeMap::new());
        // No round waits for a response: one slow voter would make all of them look slow.
        let (mut asked, mut reports) = (BTreeSet::new(), FuturesUnordered::new());
        while let Some(View { last_index, committed, voters }) = self.view() {
            let reachable = self.reachable_instead(&voters);
            let better_connected = reachable.or_else(|| self.better_connected(&voters));
            lag.observe(last_index, self.stalls.applied_index(), better_connected.is_some());
            self.stalls.is_still_slow.store(lag.is_still_slow(), Ordering::Relaxed);
            applied_by.retain(|id, _| voters.contains(id));
            if voters.is_empty() {
                lag.start_over();
            }
            let overdue = lag.overdue_entry();
            let furthest = applied_by.iter().map(|(id, applied)| (*applied, self.peers.priorities.of(*id), *id)).max();
            if let Some((index, (applied, _, successor))) = overdue.zip(furthest)
                && applied >= index
            {
                let part = if self.stalls.durable_index() < index { "Raft log's disk" } else { "state machine" };
                self.transfer_to(successor, part, &mut lag).await;
            } else if let Some(successor) = better_connected.filter(|_| lag.has_slow_links()) {
                let part = if reachable.is_some() { "network for incoming connections" } else { "network" };
                self.transfer_to(successor, part, &mut lag).await;
            } else if overdue.is_some() || lag.needs_reports(committed) {
                reports.extend(voters.into_iter().filter(|id| asked.insert(*id)).map(|id| self.ask(id, committed)));
            }
            let mut round = pin!(tokio::time::sleep(LAG_ROUND));
            loop {
                tokio::select! {
                    biased;
                    Some((id, applied)) = reports.next() => {
                        asked.remove(&id);
                        applied_by.insert(id, applied);
                        let round_trip = self.peers.latency.slow_round_trip(id).filter(|_| !without!("report-delay"));
                        lag.note_report(applied, round_trip.unwrap_or_default());
                    }
                    () = &mut round => break,
                }
            }
        }
    }

    /// `None` once openraft has stopped.
    fn view(&self) -> Option<View> {
        let leadership = &self.transfer.leadership;
        // After a failed transfer, the membership manager tries again.
        let may_transfer = !leadership.lease_was_given_up(leadership.term().get()) && !without!("slow-leader");
        let metrics = self.transfer.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.as_ref().ok()?;
        let responsive = responsive_members(&metrics, self.transfer.timings.liveness_timeout()).unwrap_or_default();
        let voters = metrics.membership_config.get_joint_config().last().into_iter().flatten().copied();
        Some(View {
            last_index: metrics.last_log_index.unwrap_or(0),
            committed: metrics.local_committed.as_ref().map_or(0, |id| id.index()),
            voters: voters.filter(|id| may_transfer && *id != metrics.id && responsive.contains_key(id)).collect(),
        })
    }

    /// A voter that has fast links to a quorum, if this node has not.
    fn better_connected(&self, voters: &[u32]) -> Option<u32> {
        if voters.is_empty() || !self.peers.latency.quorum_is_slow() {
            return None;
        }
        let hellos = self.peers.last_hellos.lock();
        voters.iter().copied().find(|id| hellos.get(id).is_some_and(|(hello, _)| hello.has_fast_quorum))
    }

    /// A voter that is connected to a quorum, if no voter can connect to this node, as behind a firewall. This node reaches
    /// that voter, so the same rule does not move leadership again.
    fn reachable_instead(&self, voters: &[u32]) -> Option<u32> {
        // A voter also reports no connection if only one of its connections is congested.
        if self.peers.connectivity.take_was_called() || voters.is_empty() || without!("unreachable-leader") {
            return None;
        }
        let membership = Arc::clone(&self.transfer.raft.metrics().borrow_watched().membership_config);
        let hellos = self.peers.last_hellos.lock();
        let reaches = |from: u32, to: u32| {
            hellos.get(&from).is_some_and(|(hello, _)| hello.connected.iter().any(|it| it.id == to))
        };
        if voters.iter().any(|id| reaches(*id, self.peers.local.node_id)) {
            return None;
        }
        voters.iter().copied().find(|id| Quorum::is_reached_in(membership.get_joint_config(), |to| reaches(*id, to)))
    }

    /// A voter with the last index that it has applied; 0 if it does not respond.
    async fn ask(&self, id: u32, committed: u64) -> (u32, u64) {
        let Some(address) = self.peers.address_of_id(id) else { return (id, 0) };
        let hello = self.peers.hello(id, &address, Vec::new(), None).await;
        // An earlier release does not report its progress, and is assumed to work.
        (id, hello.map_or(0, |hello| hello.applied_index.unwrap_or(committed)))
    }

    async fn transfer_to(&self, successor: u32, part: &str, lag: &mut LeaderLag) {
        reached!("transfer/slow-leader");
        tracing::warn!("this leader lags behind its quorum: its {part} is slow or hung; member {successor} takes over");
        // This node may learn of its successor only when the slow part continues.
        match self.transfer.run(Some(successor)).await {
            Ok(_) | Err(TransferError::NotTaken { .. }) => lag.note_transfer(),
            Err(_) => lag.start_over(),
        }
    }
}
