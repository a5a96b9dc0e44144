//! Who campaigns at once when the leader's process has ended.
//!
//! openraft lets every member wait for a random time after the leader's lease, so that they do not campaign against
//! each other, and so that a leader on a busy machine has a second chance. But a process that has ended will not come
//! back, and the system closes its connections; one that is paused or cut off keeps them. So if the leader's stream
//! broke, and nothing was heard of it since, the members take turns as soon as its lease has ended:
//! ```text
//! leader 1 is killed ─┬──── its lease ────┬─ 2 campaigns ─ a heartbeat later ─ 3 campaigns ─ ... ─ chance decides
//!                     └ its streams break ┘
//! ```
//! They ask for a pre-vote first, which disturbs no leader that the others still hear.
//!
//! Voters of higher leader priority take the earlier turns. If the leader only falls silent, they campaign just before
//! the shortest random time.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::{oneshot, watch};

use super::priorities::{Priorities, Ranking};
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::failure::Poison;
use crate::consensus::log::Raft;
use crate::consensus::types::{RaftVote, Types, server_state};

/// The members hear the last of the leader at different moments. Until the lease has ended for enough of them, the
/// first one asks so many times in the time of a heartbeat.
const REQUESTS_PER_HEARTBEAT: u32 = 4;

/// Lets this node campaign, at all and in its turn.
pub(crate) struct Succession {
    raft: Raft,
    node_id: u32,
    timings: Timings,
    priorities: Arc<Priorities>,
    may_campaign: AtomicBool,
    /// The leader whose stream broke last.
    broken: watch::Sender<Option<RaftVote>>,
}

impl Succession {
    pub(crate) fn start(
        raft: Raft,
        node_id: u32,
        timings: Timings,
        priorities: Arc<Priorities>,
        poison: &Poison,
    ) -> Arc<Self> {
        let (broken, breaks) = watch::channel(None);
        let succession =
            Arc::new(Self { raft, node_id, timings, priorities, may_campaign: AtomicBool::new(false), broken });
        tokio::spawn(poison.guard("leader failover", succession.clone().run(breaks)));
        succession
    }

    /// Whether this node may campaign from now on. To be called again whenever its role changes.
    pub(crate) fn allow(&self, may_campaign: bool) {
        self.may_campaign.store(may_campaign, Ordering::Release);
        // openraft lets a leader campaign once its transfer has taken an election timeout. If that leader won, it would
        // serve nothing in the new term either: see `transfer`.
        let leads = server_state(&self.raft).borrow_watched().state == ServerState::Leader;
        self.raft.runtime_config().elect(may_campaign && !leads);
    }

    pub(crate) fn may_campaign(&self) -> bool {
        self.may_campaign.load(Ordering::Acquire)
    }

    /// Returns what has to be dropped together with the stream on which `leader` sends entries.
    pub(crate) fn follow(self: &Arc<Self>, leader: RaftVote) -> StreamOfLeader {
        StreamOfLeader { succession: Arc::clone(self), leader }
    }

    async fn run(self: Arc<Self>, mut breaks: watch::Receiver<Option<RaftVote>>) {
        let (mut node, mut ranking) = (server_state(&self.raft), self.priorities.subscribe());
        loop {
            let has_priority = self.priorities.of(self.node_id) > 0;
            tokio::select! {
                // Their senders live as long as this task.
                _ = breaks.changed() => {}
                _ = ranking.changed() => continue,
                None = self.campaign_early(), if has_priority => return,
                changed = WatchReceiver::changed(&mut node) => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            }
            let leader = *breaks.borrow_and_update();
            if let Some(leader) = leader
                && self.succeed(leader, Moment::now()).await.is_err()
            {
                return;
            }
        }
    }

    /// Campaigns when it is this node's turn, unless `leader` is heard again or another member campaigns.
    async fn succeed(&self, leader: RaftVote, broke: Moment) -> Result<(), Fatal<Types>> {
        let Timings { election_min, election_max, heartbeat, .. } = self.timings;
        while let Some((heard, turn)) = self.turn(leader).await? {
            let lease_ends = heard + election_max;
            let begin = lease_ends + heartbeat * turn;
            let now = Moment::now();
            // From then on, openraft campaigns by itself.
            if heard > broke || now > lease_ends + election_min {
                break;
            }
            // openraft's lease ends after this moment.
            let pause = begin.since(now) + Duration::from_millis(1);
            if begin >= now {
                tokio::time::sleep(pause).await;
                continue;
            }
            if self.may_campaign() {
                self.raft.trigger().elect(true).await?;
            }
            tokio::time::sleep(heartbeat / REQUESTS_PER_HEARTBEAT).await;
        }
        Ok(())
    }

    /// Whenever the leader falls silent, campaigns before the voters of lower priority can. Returns `None` when openraft
    /// has stopped, and `Some` if this node has no head start in the current term and membership.
    async fn campaign_early(&self) -> Option<()> {
        let Timings { election_min, election_max, heartbeat, .. } = self.timings;
        loop {
            let (node_id, timings, ranking) = (self.node_id, self.timings, self.priorities.ranking());
            let (answer, answered) = oneshot::channel();
            // Not `with_raft_state`: that logs an error if this future is dropped.
            let asked = self.raft.external_request(move |state| {
                let (vote, heard) = (state.vote_ref(), state.vote_last_modified());
                let leader = vote.leader_id().voted_for;
                let voters: Vec<u32> = state.membership_state.effective().voter_ids().collect();
                let head_start = head_start(leader, node_id, &voters, &ranking, timings);
                let _ = answer.send(heard.filter(|_| vote.committed).zip(head_start));
            });
            asked.await.ok()?;
            let Some((heard, head_start)) = answered.await.ok()? else { return Some(()) };
            let (now, others_begin) = (Moment::now(), heard.0 + election_max + election_min);
            let pause = if now > others_begin {
                // openraft campaigns by itself, unless the leader is heard again.
                election_max
            } else if others_begin.since(now) > head_start {
                others_begin.since(now) - head_start
            } else {
                if self.may_campaign() {
                    self.raft.trigger().elect(true).await.ok()?;
                }
                heartbeat / REQUESTS_PER_HEARTBEAT
            };
            tokio::time::sleep(pause.max(Duration::from_millis(1))).await;
        }
    }

    /// When `leader` was heard last, and how many voters come before this one. `None` if this node does not follow it
    /// any more, or is no voter.
    async fn turn(&self, leader: RaftVote) -> Result<Option<(Moment, u32)>, Fatal<Types>> {
        let (node_id, ranking) = (self.node_id, self.priorities.ranking());
        let turn = move |state: &openraft::RaftState<Types>| {
            let heard = state.vote_last_modified().filter(|_| *state.vote_ref() == leader)?;
            let voters = state.membership_state.effective().voter_ids();
            Some((heard.0, place(leader.leader_id().voted_for, node_id, voters, &ranking)?))
        };
        self.raft.with_raft_state(turn).await
    }
}

/// How many voters come before `node_id` when they take turns after `leader`: the highest priority first. Among equals,
/// the next larger id is first, and after the largest the smallest. `None` for a node that is not a voter.
fn place(leader: u32, node_id: u32, voters: impl Iterator<Item = u32>, ranking: &Ranking) -> Option<u32> {
    let distance = |id: u32| (Reverse(ranking.of(id)), id.wrapping_sub(leader).wrapping_sub(1));
    let (mut is_voter, mut before) = (false, 0);
    for voter in voters.filter(|voter| *voter != leader) {
        is_voter |= voter == node_id;
        before += u32::from(distance(voter) < distance(node_id));
    }
    is_voter.then_some(before)
}

/// How long before the shortest random election timeout `node_id` campaigns after `leader` has fallen silent. `None`
/// unless it is a voter with a higher priority than another of the leader's followers.
fn head_start(leader: u32, node_id: u32, voters: &[u32], ranking: &Ranking, timings: Timings) -> Option<Duration> {
    let priorities = voters.iter().filter(|id| **id != leader).map(|id| ranking.of(*id));
    let lowest = priorities.clone().min()?;
    let preferred = u32::try_from(priorities.filter(|priority| *priority > lowest).count()).ok()?;
    let turn = place(leader, node_id, voters.iter().copied(), ranking).filter(|turn| *turn < preferred)?;
    // All turns come after the end of the lease.
    Some(timings.heartbeat.min(timings.election_min / (preferred + 1)) * (preferred - turn))
}

/// Lives as long as the stream on which a leader sends entries.
pub(crate) struct StreamOfLeader {
    succession: Arc<Succession>,
    leader: RaftVote,
}

impl Drop for StreamOfLeader {
    fn drop(&mut self) {
        self.succession.broken.send_replace(Some(self.leader));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_voters_agree_on_who_comes_first() {
        let order = |leader, voters: &[u32]| {
            let mut order: Vec<_> = voters
                .iter()
                .filter_map(|id| Some((place(leader, *id, voters.iter().copied(), &Ranking::default())?, *id)))
                .collect();
            order.sort_unstable();
            order.into_iter().filter(|(_, id)| *id != leader).collect::<Vec<_>>()
        };
        assert_eq!(order(1, &[1, 2, 3]), [(0, 2), (1, 3)]);
        assert_eq!(order(2, &[1, 2, 3]), [(0, 3), (1, 1)]);
        assert_eq!(order(3, &[1, 2, 3, 9, 4]), [(0, 4), (1, 9), (2, 1), (3, 2)]);
        assert_eq!(place(1, 7, [1, 2, 3].into_iter(), &Ranking::default()), None, "a learner");
    }

    #[test]
    fn higher_priorities_campaign_first() {
        let ms = Duration::from_millis;
        let timings = Timings { lease: ms(300), election_min: ms(300), election_max: ms(450), heartbeat: ms(100) };
        // Node 1 leads. The priorities of nodes 1 to 5, and the turn and the head start in ms of nodes 2 to 5.
        for (priorities, turns, head_starts) in [
            ([0, 0, 0, 0, 0], [0, 1, 2, 3], [None; 4]),
            ([0, 7, 7, 7, 7], [0, 1, 2, 3], [None; 4]),
            ([9, 0, 0, 0, 0], [0, 1, 2, 3], [None; 4]),
            ([0, 0, 0, 0, 1], [1, 2, 3, 0], [None, None, None, Some(100)]),
            ([2, 0, 1, 2, 1], [3, 1, 0, 2], [None, Some(150), Some(225), Some(75)]),
        ] {
            let (ranking, voters): (Ranking, _) = ((1..).zip(priorities).collect(), [1, 2, 3, 4, 5]);
            assert_eq!([2, 3, 4, 5].map(|id| place(1, id, voters.into_iter(), &ranking).unwrap()), turns);
            let found = [2, 3, 4, 5].map(|id| head_start(1, id, &voters, &ranking, timings));
            assert_eq!(found, head_starts.map(|head_start| head_start.map(ms)), "{priorities:?}");
            assert_eq!(head_start(1, 1, &voters, &ranking, timings), None, "the leader");
            assert_eq!(head_start(1, 5, &[1, 2, 3], &ranking, timings), None, "a learner");
        }
    }
}
