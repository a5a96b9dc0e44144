//! Transfers leadership to another voter.
//!
//! The leader gives up its leader lease before it asks the successor, and gets no lease for the rest of the term, even
//! if the transfer fails: the leader cannot tell whether the successor is still campaigning. openraft accepts no writes
//! for the rest of that term either, so a leader whose transfer failed has to
//! [retry](LeadershipTransfer::retry_or_step_down), or step down. The membership task triggers that retry.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::{guard, reached};
use d_engine_proto::NodeId;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use super::leadership::{LeaderInfo, Leadership};
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::cluster::{ClusterView, Peer, PeerTable, describe_lag};
use crate::consensus::log::{LogWriteTimes, Raft};
use crate::consensus::types::{NO_NODE_ID, RaftVote};
use crate::limits::LEARNER_LAG_ENTRIES_MAX;
use crate::metrics::Metrics;

/// The most time that a transfer allows for one fsync and one round trip. The measured time is capped, because a disk
/// that hung once may be fast by now.
const SYNC_AND_ROUND_TRIP_MAX: Duration = Duration::from_secs(2);

/// Why leadership was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotLeader,
    /// The requested successor is not a voter.
    #[error("node {id} is not a voter, so it cannot become the leader: specify a voter, or let the leader choose one")]
    NoVoter {
        /// The node.
        id: NodeId,
    },
    /// No other voter both responds and is up to date.
    #[error(
        "no other voter is reachable and caught up, so leadership cannot be transferred: start the voters that are \
         down, or add a voter"
    )]
    Nobody,
    /// The requested successor does not respond, or lags.
    #[error("node {id} cannot become the leader now: it {}", describe_lag(*behind))]
    NotReady {
        /// The node.
        id: NodeId,
        /// How many log entries the node lacks; `None`: it does not respond.
        behind: Option<u64>,
    },
    /// The successor did not take over in time. The leader keeps trying.
    #[error(
        "node {to} did not become the leader within {}ms; the leader keeps looking for a successor",
        patience.as_millis()
    )]
    NotTaken {
        /// The successor.
        to: NodeId,
        /// How long the leader waited.
        patience: Duration,
    },
    /// The node is stopping.
    #[error("the node is shutting down")]
    Stopped,
}

/// Checks that `to` can take over from this leader. Without `to`, chooses the best successor. With `is_retry`, priority
/// and health are ignored: after a failed transfer, writes are paused until any voter takes over.
fn choose_successor(view: &ClusterView, to: Option<u32>, is_retry: bool) -> Result<u32, TransferError> {
    // openraft accepts no writes until the successor has the whole log, so the successor must not lack much.
    let has_caught_up = |id: &u32| lag_if_responding(view, *id).is_some_and(|behind| behind <= LEARNER_LAG_ENTRIES_MAX);
    let Some(to) = to else {
        let priority = |id: &u32| view.peers.get(id).and_then(Peer::priority_if_healthy).filter(|_| !is_retry);
        let rank = |id: &u32| (Reverse(priority(id)), view.lags.get(id).copied(), *id);
        return view.other_voters().filter(has_caught_up).min_by_key(rank).ok_or(TransferError::Nobody);
    };
    if !view.voters().contains(&to) {
        return Err(TransferError::NoVoter { id: NodeId(to) });
    }
    if to == view.me || has_caught_up(&to) {
        return Ok(to);
    }
    Err(TransferError::NotReady { id: NodeId(to), behind: lag_if_responding(view, to) })
}

/// How many entries a voter lacks. One that has just stopped is still live, and a transfer to it would pause writes. So
/// it must also have responded to the last request.
fn lag_if_responding(view: &ClusterView, id: u32) -> Option<u64> {
    let responds = view.voters().contains(&id) && view.peers.get(&id).is_some_and(Peer::responded_to_last_request);
    view.lags.get(&id).copied().filter(|_| responds)
}

#[derive(Clone)]
pub(crate) struct LeadershipTransfer {
    pub(crate) raft: Raft,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) table: Arc<PeerTable>,
    pub(crate) log_write_times: Arc<Mutex<LogWriteTimes>>,
    pub(crate) timings: Timings,
    pub(crate) metrics: Arc<Metrics>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Initiator {
    UnreachableNode,
    Node,
    Operator,
}

impl LeadershipTransfer {
    /// Transfers leadership to `to`, and waits, for a bounded time, until any voter has won. Without `to`, chooses
    /// among the caught-up voters: by leader priority first, and then the most up-to-date.
    pub(crate) async fn run(&self, to: Option<u32>) -> Result<LeaderInfo, TransferError> {
        self.run_for(Initiator::Node, to).await
    }

    /// As [`run`](Self::run), for an operator. For a while, the successor does not pass leadership on to a voter with a
    /// higher leader priority.
    pub(crate) async fn run_for_operator(&self, to: Option<u32>) -> Result<LeaderInfo, TransferError> {
        self.run_for(Initiator::Operator, to).await
    }

    /// As [`run`](Self::run), for a leader to which no voter can connect. The other members serve nothing until that
    /// leader is replaced, so this transfer may pause writes for as long as a successor with a slow disk needs.
    pub(crate) async fn run_while_unreachable(&self, to: u32) -> Result<LeaderInfo, TransferError> {
        self.run_for(Initiator::UnreachableNode, Some(to)).await
    }

    /// After a failed transfer, ends the term that this node leads with `vote`. Returns whether the term has ended.
    pub(crate) async fn retry_or_step_down(&self, vote: RaftVote) -> bool {
        let any_successor = None;
        match self.run(any_successor).await {
            Err(TransferError::Nobody) => self.step_down(vote).await,
            transferred => transferred.is_ok(),
        }
    }

    /// Steps down without a successor, because this node may be the only one that can win an election.
    async fn step_down(&self, vote: RaftVote) -> bool {
        tracing::info!("no other voter can take over the leadership: starting a new term");
        // openraft has no command for this, but a leader steps down for the candidate of its own transfer. So this node
        // sends itself such a vote request, from `NO_NODE_ID`: no member has that ID, so the vote only raises the term.
        let Ok(last_log_id) = self.raft.with_raft_state(|state| state.log_ids.last().copied()).await else {
            return false;
        };
        let next_term = RaftVote::new(vote.leader_id().term + 1, NO_NODE_ID);
        let request = VoteRequest { vote: next_term, last_log_id, leadership_transfer_from: Some(vote) };
        self.raft.vote(request).await.is_ok_and(|response| response.vote_granted)
    }

    async fn run_for(&self, initiator: Initiator, to: Option<u32>) -> Result<LeaderInfo, TransferError> {
        let result = self.transfer(initiator, to).await;
        match &result {
            Ok(info) if to.is_some_and(|to| to != info.leader_id) => {
                let has_succeeded = false;
                self.metrics.leadership_transfer(has_succeeded);
            }
            // Not counted: this node was not the leader, or it is the leader afterwards.
            Err(TransferError::NotLeader) => {}
            Ok(info) if info.leader_id == *self.raft.node_id() => {}
            transferred => self.metrics.leadership_transfer(transferred.is_ok()),
        }
        result
    }

    async fn transfer(&self, initiator: Initiator, to: Option<u32>) -> Result<LeaderInfo, TransferError> {
        let me = *self.raft.node_id();
        let deadline = Moment::now() + self.timings.liveness_timeout();
        let (term, successor) = loop {
            let view = self.leader_view()?;
            match choose_successor(&view, to, self.leadership.transfer_has_failed(view.term)) {
                Ok(successor) => break (view.term, successor),
                Err(TransferError::NoVoter { id }) => return Err(TransferError::NoVoter { id }),
                Err(error) if Moment::now() >= deadline || view.other_voters().next().is_none() => return Err(error),
                Err(_) => tokio::time::sleep(self.timings.heartbeat).await,
            }
        };
        if successor == me {
            if initiator == Initiator::Operator {
                self.leadership.manual_transfer.note_chosen(term, Moment::now());
            }
            return Ok(LeaderInfo { leader_id: me, term });
        }
        if initiator == Initiator::Operator {
            self.leadership.manual_transfer.note_requested(term, successor);
        }
        tracing::info!(successor, "transferring leadership");
        // The lease of `term` stays suspended for good. That of any later term is suspended until this returns.
        let _no_lease_meanwhile = (guard!("transfer")).then(|| self.leadership.suspend_lease(term));
        self.wait_for_successor_to_catch_up(initiator, term, successor).await?;
        let mut leader_changes = self.leadership.subscribe();
        self.raft.trigger().transfer_leader(successor).await.map_err(|_| TransferError::Stopped)?;
        let timeout = self.timeout();
        let elected = leader_changes.wait_for(|info| info.is_some_and(|info| info.term > term));
        match tokio::time::timeout(timeout, elected).await {
            Ok(Ok(info)) => (*info).ok_or(TransferError::Stopped),
            Ok(Err(_)) => Err(TransferError::Stopped),
            Err(_) => Err(TransferError::NotTaken { to: NodeId(successor), patience: timeout }),
        }
    }

    /// How long a voter with a disk like this node's needs to store an entry that arrives just after an fsync has
    /// begun: twice the duration of this node's last write. `None` if the minimum election timeout suffices.
    pub(crate) fn slow_disk_append_time(&self) -> Option<Duration> {
        let time = 2 * self.log_write_times.lock().last_write_duration.min(SYNC_AND_ROUND_TRIP_MAX);
        (time > self.timings.election_min && guard!("slow-successor")).then_some(time)
    }

    /// On slow disks, waits for the successor to store the log, because openraft allows only the minimum election
    /// timeout for that. An unreachable leader waits whatever the speed of its own disk. The wait is bounded, and the
    /// transfer goes ahead even if the successor still lags.
    async fn wait_for_successor_to_catch_up(
        &self,
        initiator: Initiator,
        term: u64,
        successor: u32,
    ) -> Result<(), TransferError> {
        let time = if initiator == Initiator::UnreachableNode {
            Some(2 * SYNC_AND_ROUND_TRIP_MAX)
        } else {
            self.slow_disk_append_time()
        };
        let Some(time) = time.filter(|_| guard!("transfer-drain")) else { return Ok(()) };
        let deadline = Moment::now() + time;
        loop {
            // The transfer must not continue in a later term, because it has given up only the lease of `term`.
            let view = self.leader_view().ok().filter(|view| view.term == term).ok_or(TransferError::NotLeader)?;
            if lag_if_responding(&view, successor) == Some(0) {
                reached!("transfer/successor-caught-up");
                return Ok(());
            }
            if Moment::now() >= deadline {
                return Ok(());
            }
            tokio::time::sleep(self.timings.heartbeat).await;
        }
    }

    fn leader_view(&self) -> Result<ClusterView, TransferError> {
        Some(ClusterView::read(&self.raft, &self.table)).filter(|view| view.leads).ok_or(TransferError::NotLeader)
    }

    fn timeout(&self) -> Duration {
        let last_write = self.log_write_times.lock().last_write_duration;
        // Four election timeouts, plus seven fsyncs with a round trip each: the successor and a voter each store two
        // votes and that entry, which makes six fsyncs, and a seventh may already be in progress.
        4 * self.timings.election_max + 7 * (last_write + self.table.quorum_round_trip()).min(SYNC_AND_ROUND_TRIP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::cluster::Report;

    /// Voters 1 to 3, led by 1. `responding` has (entries behind, ID), and `priorities` has (ID, priority) if healthy.
    fn voters(responding: [(u64, u32); 2], priorities: &[(u32, u32)]) -> ClusterView {
        let mut view = ClusterView::of_leader(3);
        for (behind, id) in responding {
            view.lags.insert(id, behind);
            view.peers.entry(id).or_default().latency.note_round_trip(
                Moment::default(),
                Moment::default(),
                Duration::MAX,
            );
        }
        for &(id, priority) in priorities {
            view.peers.entry(id).or_default().record_hello(Report { priority, ..Report::default() });
        }
        view
    }

    #[test]
    fn successor_is_the_healthy_caught_up_voter_with_the_highest_priority() {
        let choose = |ready, priorities: &[(u32, u32)]| choose_successor(&voters(ready, priorities), None, false);
        assert_eq!(choose([(0, 2), (5, 3)], &[]), Ok(2));
        assert_eq!(choose([(0, 2), (5, 3)], &[(2, 0), (3, 1)]), Ok(3));
        assert_eq!(choose([(0, 2), (LEARNER_LAG_ENTRIES_MAX + 1, 3)], &[(2, 0), (3, 1)]), Ok(2));
        assert_eq!(choose([(5, 2), (0, 3)], &[(2, 0)]), Ok(2), "3 is not healthy");
        assert_eq!(choose_successor(&voters([(0, 2), (0, 3)], &[(2, 0), (3, 1)]), Some(2), false), Ok(2));
        assert_eq!(choose_successor(&voters([(0, 2), (5, 3)], &[(2, 0), (3, 1)]), None, true), Ok(2), "a retry");
    }

    #[test]
    fn lagging_voter_is_never_chosen_as_successor() {
        const TOO_FAR: u64 = LEARNER_LAG_ENTRIES_MAX + 1;
        let choose = |ready: [(u64, u32); 2], to| choose_successor(&voters(ready, &[]), to, false);
        assert_eq!(choose([(TOO_FAR, 2), (TOO_FAR, 3)], None), Err(TransferError::Nobody));
        assert_eq!(choose([(TOO_FAR, 2), (5, 3)], None), Ok(3));
        let rejected = TransferError::NotReady { id: NodeId(2), behind: Some(TOO_FAR) };
        assert_eq!(choose([(TOO_FAR, 2), (5, 3)], Some(2)), Err(rejected));
    }
}
