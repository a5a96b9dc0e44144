//! The heartbeats by which a leader confirms `ReadIndex` reads.
//!
//! openraft sends a member its next heartbeat only after the response to the last heartbeat, so under load a read would
//! wait for two round trips. These heartbeats are pipelined instead, on one stream per voter. They do not renew the
//! leader lease, because openraft does not see the responses.
//!
//! While one quorum responds within `HEDGE_DELAY`, the other voters get no such heartbeats. In a cluster that spans
//! availability zones, no quorum responds that quickly, so all voters always get these heartbeats.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::{guard, reached};
use futures_util::{StreamExt, TryFutureExt};
use openraft::raft::AppendError;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::raft_network::RaftNetwork;
use super::wire::append_result_from_wire;
use crate::consensus::failure::FatalError;
use crate::consensus::types::{Member, RaftVote};
use crate::limits::READ_ROUNDS_MAX;

/// A quorum that responds within this time is quick. If it later takes longer, the heartbeat is hedged to the other
/// voters.
const HEDGE_DELAY: Duration = Duration::from_millis(1);

/// How long a quick quorum is preferred. Then all voters are asked again, in case others have become quicker.
const PREFERENCE_TIME: Duration = Duration::from_millis(100);

/// One round of heartbeats. A voter's task sends the voter's ID here when the voter acknowledges its heartbeat.
type RoundAckSender = mpsc::Sender<u32>;

/// The streams to the other voters, for one term and one membership. Dropping this value closes them.
pub(crate) struct ReadIndexHeartbeats {
    voters: Vec<(u32, mpsc::Sender<RoundAckSender>)>,
    /// The voters to ask first, and until when.
    preferred: Mutex<Option<(Vec<u32>, Instant)>>,
}

impl ReadIndexHeartbeats {
    pub(crate) fn start(
        network: &Arc<RaftNetwork>,
        vote: RaftVote,
        voters: impl Iterator<Item = (u32, Member)>,
        fatal_error: &FatalError,
    ) -> Self {
        let start = |(id, member)| {
            let (queue, queued) = mpsc::channel(READ_ROUNDS_MAX);
            let voter = VoterHeartbeatTask { network: Arc::clone(network), id, member, vote };
            tokio::spawn(fatal_error.guard("read confirmation", voter.serve(queued)));
            (id, queue)
        };
        Self { voters: voters.map(start).collect(), preferred: Mutex::default() }
    }

    /// Whether a quorum acknowledges heartbeats that are sent from now on. Waits for as long as a quorum is still
    /// possible, so the caller must set a timeout. `is_quorum` gets the IDs of the other voters that have acknowledged
    /// so far, and must count the leader itself.
    pub(crate) async fn confirm(&self, is_quorum: impl Fn(&[u32]) -> bool) -> bool {
        let began = Instant::now();
        let (round, mut acknowledgements) = mpsc::channel(self.voters.len().max(1));
        let mut quorum = pin!(async {
            let mut voters = Vec::new();
            while !is_quorum(&voters) {
                voters.push(acknowledgements.recv().await?);
            }
            Some(voters)
        });
        let preferred = self.preferred.lock().clone().filter(|(_, until)| began < *until);
        let preferred = preferred.map(|(voters, _)| voters).unwrap_or_default();
        if !preferred.is_empty() {
            self.send(&round, |id| preferred.contains(&id));
            if let Ok(voters) = timeout(HEDGE_DELAY, &mut quorum).await {
                reached!("read/quickest-quorum");
                return voters.is_some();
            }
            reached!("read/hedged");
            // Only in the simulation: confirms without a quorum, to show that the tests detect this bug.
            if !guard!("quickest-quorum") {
                return true;
            }
            *self.preferred.lock() = None;
        }
        self.send(&round, |id| !preferred.contains(&id));
        // Without this sender, `quorum` ends with `None` once no voter's task can acknowledge the round any more.
        drop(round);
        let Some(voters) = quorum.await else { return false };
        if began.elapsed() < HEDGE_DELAY {
            *self.preferred.lock() = Some((voters, began + PREFERENCE_TIME));
        }
        true
    }

    fn send(&self, round: &RoundAckSender, is_selected: impl Fn(u32) -> bool) {
        for (_, voter) in self.voters.iter().filter(|(id, _)| is_selected(*id)) {
            let _ = voter.try_send(round.clone());
        }
    }
}

struct VoterHeartbeatTask {
    network: Arc<RaftNetwork>,
    id: u32,
    member: Member,
    vote: RaftVote,
}

impl VoterHeartbeatTask {
    async fn serve(self, mut queued: mpsc::Receiver<RoundAckSender>) {
        while let Some(first) = queued.recv().await {
            self.serve_stream(first, &mut queued).await;
        }
    }

    /// Sends one heartbeat per round on a new stream, until the stream breaks or the queue is closed. Always returns
    /// `None`: the `Option` only allows `?`. The unanswered rounds end with their stream, so a response is never
    /// mistaken for the response to a later heartbeat.
    async fn serve_stream(&self, first: RoundAckSender, queued: &mut mpsc::Receiver<RoundAckSender>) -> Option<()> {
        let (heartbeats, outgoing) = mpsc::channel(READ_ROUNDS_MAX);
        let mut responses =
            pin!(self.network.open_heartbeat_stream(self.id, &self.member, self.vote, outgoing).try_flatten_stream());
        heartbeats.try_send(()).ok()?;
        let mut unanswered = VecDeque::from([first]);
        loop {
            tokio::select! {
                biased;
                response = responses.next() => {
                    let result = append_result_from_wire(response?.ok()?, self.network.peers.local.node_id).ok()?;
                    let round = unanswered.pop_front()?;
                    // Even a log conflict confirms the leadership. Only a higher vote does not.
                    if !matches!(result, Err(AppendError::HigherVote(_))) {
                        let _ = round.try_send(self.id);
                    }
                }
                round = queued.recv() => {
                    let round = round?;
                    // At the limit, the round is dropped: this voter will not acknowledge it.
                    if unanswered.len() < READ_ROUNDS_MAX {
                        unanswered.push_back(round);
                        heartbeats.try_send(()).ok()?;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;
    use tokio::time::advance;

    use super::*;

    /// The leader of three voters, and the queues of the heartbeats that it sends to voters 2 and 3.
    struct Leader(ReadIndexHeartbeats, Vec<mpsc::Receiver<RoundAckSender>>);

    impl Leader {
        fn new() -> Self {
            let (senders, queues): (Vec<_>, _) = (0..2).map(|_| mpsc::channel(1)).unzip();
            Self(ReadIndexHeartbeats { voters: (2..).zip(senders).collect(), preferred: Mutex::default() }, queues)
        }

        /// Confirms a read that only `voter` acknowledges, after `delay`. Returns the voters that got a heartbeat
        /// immediately, before any hedging.
        async fn read(&mut self, voter: u32, delay: Duration) -> Vec<u32> {
            let mut read = pin!(self.0.confirm(|voters| !voters.is_empty()));
            assert!(poll!(&mut read).is_pending());
            let asked = (2..).zip(&self.1).filter(|(_, queue)| !queue.is_empty()).map(|(id, _)| id).collect();
            advance(delay).await;
            assert!(poll!(&mut read).is_pending(), "no voter has acknowledged this read");
            let rounds: Vec<_> = self.1.iter_mut().map(mpsc::Receiver::try_recv).collect();
            rounds[voter as usize - 2].as_ref().expect("the voter was asked").try_send(voter).unwrap();
            assert!(read.await);
            asked
        }
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_go_only_to_fastest_follower_until_preference_expires() {
        let mut leader = Leader::new();
        assert_eq!(leader.read(3, Duration::ZERO).await, [2, 3]);
        assert_eq!(leader.read(3, Duration::ZERO).await, [3]);
        advance(PREFERENCE_TIME).await;
        assert_eq!(leader.read(2, Duration::ZERO).await, [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_follower_delays_only_one_read() {
        let mut leader = Leader::new();
        leader.read(3, Duration::ZERO).await;
        assert_eq!(leader.read(2, 2 * HEDGE_DELAY).await, [3]);
        assert_eq!(leader.read(2, Duration::ZERO).await, [2, 3]);
        assert_eq!(leader.read(2, Duration::ZERO).await, [2]);
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_go_to_all_followers_when_latency_is_high() {
        let mut leader = Leader::new();
        for _ in 0..2 {
            assert_eq!(leader.read(3, 2 * HEDGE_DELAY).await, [2, 3]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn read_is_not_confirmed_when_all_streams_are_closed() {
        let mut leader = Leader::new();
        leader.read(3, Duration::ZERO).await;
        // Dropping the queues simulates the loss of all heartbeat streams.
        leader.1.clear();
        assert!(!leader.0.confirm(|voters| !voters.is_empty()).await);
    }
}
