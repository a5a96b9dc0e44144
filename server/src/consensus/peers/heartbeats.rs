//! The heartbeats by which a leader confirms reads.
//!
//! openraft sends a member its next heartbeat only when the last one has been answered, so under load a read would wait
//! for two round trips. These heartbeats are pipelined instead, on one stream per voter. They do not renew the leader
//! lease, because openraft does not see the responses.

use std::collections::VecDeque;
use std::pin::pin;

use futures_util::{StreamExt, TryFutureExt};
use openraft::raft::AppendError;
use tokio::sync::mpsc;

use super::network::Peers;
use super::wire::append_result_from_wire;
use crate::consensus::failure::Poison;
use crate::consensus::types::{Member, RaftVote};
use crate::limits::READ_ROUNDS_MAX;

/// Receives the ids of the voters that acknowledge one round of heartbeats.
type Round = mpsc::Sender<u32>;

/// The streams to the other voters, for one term and one membership. Dropping this closes them.
pub(crate) struct Heartbeats(Vec<mpsc::Sender<Round>>);

impl Heartbeats {
    pub(crate) fn start(
        peers: &Peers,
        vote: RaftVote,
        voters: impl Iterator<Item = (u32, Member)>,
        poison: &Poison,
    ) -> Self {
        let start = |(id, member)| {
            let (rounds, queued) = mpsc::channel(READ_ROUNDS_MAX);
            let voter = Voter { peers: peers.clone(), id, member, vote };
            tokio::spawn(poison.guard("read confirmation", voter.serve(queued)));
            rounds
        };
        Self(voters.map(start).collect())
    }

    /// Sends each voter a heartbeat. The result yields those that acknowledge it, and ends when no other can. A voter
    /// that has left many heartbeats unanswered is skipped.
    pub(crate) fn send(&self) -> mpsc::Receiver<u32> {
        let (round, acknowledged) = mpsc::channel(self.0.len().max(1));
        for voter in &self.0 {
            let _ = voter.try_send(round.clone());
        }
        acknowledged
    }
}

struct Voter {
    peers: Peers,
    id: u32,
    member: Member,
    /// The leader's.
    vote: RaftVote,
}

impl Voter {
    async fn serve(self, mut queued: mpsc::Receiver<Round>) {
        while let Some(first) = queued.recv().await {
            self.serve_stream(first, &mut queued).await;
        }
    }

    /// Returns `None` when the stream breaks or the queue is closed. The unanswered rounds end with their stream, so a
    /// response is never taken for that to a later heartbeat.
    async fn serve_stream(&self, first: Round, queued: &mut mpsc::Receiver<Round>) -> Option<()> {
        let (beats, outgoing) = mpsc::channel(READ_ROUNDS_MAX);
        let mut responses =
            pin!(self.peers.heartbeats(self.id, &self.member, self.vote, outgoing).try_flatten_stream());
        beats.try_send(()).ok()?;
        let mut unanswered = VecDeque::from([first]);
        loop {
            tokio::select! {
                biased;
                response = responses.next() => {
                    let result = append_result_from_wire(response?.ok()?, self.peers.local.node_id).ok()?;
                    let round = unanswered.pop_front()?;
                    if !matches!(result, Err(AppendError::HigherVote(_))) {
                        // The round may have its quorum already.
                        let _ = round.try_send(self.id);
                    }
                }
                round = queued.recv() => {
                    let round = round?;
                    if unanswered.len() < READ_ROUNDS_MAX {
                        unanswered.push_back(round);
                        beats.try_send(()).ok()?;
                    }
                }
            }
        }
    }
}
