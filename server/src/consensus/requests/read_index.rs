//! Linearizable reads by `ReadIndex` (Raft dissertation, section 6.4). A confirmation gives the index up to which the
//! log has to be applied before the read is served, and the store time of the read: the read must show nothing that had
//! expired by then.
//!
//! The leader's commit index covers every completed write if the leader has committed an entry of its own term, and no
//! later leader was elected before the read began. The second condition holds if each member of a quorum still had the
//! leader's *vote* at some moment after the read began. As in openraft, a vote is the pair of a term and the node that
//! the member voted for or follows in that term. A later election needs one of those members, and a member's vote never
//! goes back to an earlier term. The moments need not be the same, and no clock is involved.
//!
//! The leader learns of the votes by heartbeats. A follower that asks for a read sends its own vote along, so where the
//! follower and the leader are a quorum, as with three voters, the leader responds at once:
//! ```text
//! follower B                                      leader A
//! the read begins
//! its vote is for A in term 5 ──────────────────► still leads in term 5; A and B are a quorum
//! applies up to the index     ◄────────────────── commit index
//! ```
//!
//! - **Learners** are part of no quorum, so the leader sends heartbeats for their reads.
//! - **Joint configurations** need a majority of each set of voters. The leader counts by the last configuration in its
//!   log. The log of the next leader has every entry that this leader has committed, and no entry that this leader
//!   lacks. So the next leader was elected by that configuration or by the previous configuration, and the quorums of
//!   those two intersect.
//! - **A leadership transfer** ends in an election like any other, which changes the votes of a quorum.
//! - **A member that lost its disk** has a new incarnation, and is not counted.
//! - **A rolled-back or cloned data directory** breaks the rule that a member's vote never goes back, whether the
//!   leader learns the vote by a heartbeat or from a follower's request (see `election::rolled_back` and
//!   `peers::identity`). A request must be no less safe than a heartbeat. So it counts only if it comes from the
//!   process that responds at the member's address, which is where a heartbeat would go, and only while a quorum has
//!   recently acknowledged the leader's heartbeats.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use d_engine_common::{guard, reached};
use d_engine_proto::LogIndex;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{ReadPolicy, ServerState};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::rounds::{ReadBatchError, ReadBatcher};
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::election::Leadership;
use crate::consensus::failure::FatalError;
use crate::consensus::log::Raft;
use crate::consensus::peers::{ConfirmedReadIndex, RaftNetwork, ReadIndexHeartbeats};
use crate::consensus::types::{LogId, Member, RaftVote, StoredMembership};
use crate::limits::READS_WAITING_MAX;

/// Why a read could not be confirmed. A retry is always safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// No leader is known here, or the one that was asked does not lead.
    #[error("no leader is known")]
    NoLeader,
    /// No quorum responded, or the request to the leader failed.
    #[error("leadership could not be confirmed: {reason}")]
    Unconfirmed {
        /// The cause.
        reason: String,
    },
    /// Too many reads wait for a confirmation.
    #[error("too many reads are waiting for the leader's confirmation: the limit is {waiting_max}")]
    Overloaded {
        /// The limit that was reached.
        waiting_max: usize,
    },
}

impl From<ReadBatchError> for ReadIndexError {
    fn from(error: ReadBatchError) -> Self {
        match error {
            ReadBatchError::Full => Self::Overloaded { waiting_max: READS_WAITING_MAX },
            ReadBatchError::Stopped => stopped(),
        }
    }
}

type ConfirmResult = Result<ConfirmedReadIndex, ReadIndexError>;

pub(crate) struct ReadIndexRequester {
    pub(crate) id: u32,
    pub(crate) incarnation: u64,
    pub(crate) process: u64,
    /// The member's vote at a moment after the reads began.
    pub(crate) vote: RaftVote,
}

pub(crate) struct ReadIndex {
    confirmer: Arc<Confirmer>,
    /// Concurrent reads share one confirmation, a *round*. A read joins a round that begins after it arrived.
    rounds_as_leader: ReadBatcher<ConfirmResult>,
    rounds_via_leader: ReadBatcher<ConfirmResult>,
}

impl ReadIndex {
    pub(crate) fn start(raft: Raft, network: Arc<RaftNetwork>, fatal_error: &FatalError) -> Self {
        let confirmer = Arc::new(Confirmer {
            raft,
            leadership: Arc::clone(&network.leadership),
            timings: network.peers.table.timings,
            network,
            fatal_error: fatal_error.clone(),
            heartbeats: Mutex::default(),
            #[cfg(simulation)]
            previous_vote: Mutex::default(),
        });
        let (as_leader, via_leader) = (Arc::clone(&confirmer), Arc::clone(&confirmer));
        let rounds_as_leader = ReadBatcher::start(fatal_error, move || Arc::clone(&as_leader).confirm_as_leader());
        let rounds_via_leader = ReadBatcher::start(fatal_error, move || Arc::clone(&via_leader).confirm_via_leader());
        Self { confirmer, rounds_as_leader, rounds_via_leader }
    }

    pub(crate) async fn confirm_for_member(&self, requester: ReadIndexRequester) -> ConfirmResult {
        if let Some(index) = self.confirmer.confirm_by_requester_vote(&requester).await? {
            return self.confirmer.with_store_time(index).await;
        }
        self.confirm_as_leader().await
    }

    pub(crate) async fn confirm_as_leader(&self) -> ConfirmResult {
        self.rounds_as_leader.join_next_round().await?
    }

    pub(crate) async fn confirm_via_leader(&self) -> ConfirmResult {
        self.rounds_via_leader.join_next_round().await?
    }
}

/// Raft's state on this node at one moment. openraft's metrics cannot be used instead, because they lag behind that
/// state.
struct LocalRaftState {
    id: u32,
    vote: RaftVote,
    leads: bool,
    committed: Option<LogId>,
    membership: Arc<StoredMembership>,
}

impl LocalRaftState {
    /// The commit index, if this node leads and has committed an entry of its own term.
    fn read_index(&self) -> Option<LogIndex> {
        let is_own_term = |id: &LogId| **id.committed_leader_id() == self.vote.leader_id().term;
        self.committed
            .filter(|id| self.leads && guard!("own-term-commit", is_own_term(id)))
            .map(|id| LogIndex(id.index()))
    }

    fn is_quorum_with(&self, others: &[u32]) -> bool {
        Quorum::is_reached_in(self.membership.get_joint_config(), |voter| voter == self.id || others.contains(&voter))
    }

    /// The member that `requester` claims to be, if it has the same vote as this node and the two are a quorum.
    fn completes_quorum(&self, requester: &ReadIndexRequester) -> Option<&Member> {
        let member =
            self.membership.get_node(&requester.id).filter(|member| member.incarnation == requester.incarnation);
        member.filter(|_| requester.vote == self.vote && guard!("reader-quorum", self.is_quorum_with(&[requester.id])))
    }
}

type OpenedFor = (RaftVote, Option<LogId>);

struct Confirmer {
    raft: Raft,
    network: Arc<RaftNetwork>,
    leadership: Arc<Leadership>,
    timings: Timings,
    fatal_error: FatalError,
    /// The streams on which the leader sends heartbeats for reads to the other voters. Dropping them closes them.
    heartbeats: Mutex<Option<(OpenedFor, Arc<ReadIndexHeartbeats>)>>,
    /// The vote at the previous read. The simulation sends it instead of the current vote, to show that this is unsafe.
    #[cfg(simulation)]
    previous_vote: Mutex<Option<RaftVote>>,
}

impl Confirmer {
    /// Fetches the current state from openraft's task. Closes the heartbeat streams if this node no longer leads.
    async fn state(&self) -> Result<LocalRaftState, ReadIndexError> {
        let id = *self.raft.node_id();
        let (leader, term) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_leader, metrics.current_term)
        };
        // A leader may transfer leadership because its disk is hung, and then openraft never responds.
        // The leader lease is suspended during a transfer, so the read is rejected without asking openraft.
        if leader == Some(id) && self.leadership.is_lease_suspended(term) {
            reached!("read/during-transfer");
            return Err(ReadIndexError::NoLeader);
        }
        let (sender, receiver) = oneshot::channel();
        // Not `with_raft_state`: that logs an error if this future is dropped.
        let request = self.raft.external_request(move |state| {
            let _ = sender.send(LocalRaftState {
                id,
                vote: *state.vote_ref(),
                leads: state.server_state == ServerState::Leader,
                committed: state.local_committed().copied(),
                membership: Arc::clone(state.membership_state.effective()),
            });
        });
        let response = async { request.await.ok().and(receiver.await.ok()) };
        let Ok(state) = tokio::time::timeout(self.timings.election_max, response).await else {
            return Err(ReadIndexError::Unconfirmed {
                reason: "this node is overloaded or its disk is hung".to_owned(),
            });
        };
        let state = state.ok_or_else(stopped)?;
        if !state.leads {
            *self.heartbeats.lock() = None;
        }
        Ok(state)
    }

    async fn confirm_via_leader(self: Arc<Self>) -> ConfirmResult {
        let state = self.state().await?;
        if state.leads {
            return self.confirm_with_state(&state).await;
        }
        #[cfg(simulation)]
        let state = match self.previous_vote.lock().replace(state.vote) {
            Some(vote) if !guard!("reader-vote") => LocalRaftState { vote, ..state },
            _ => state,
        };
        let leader_id = state.vote.leader_id().voted_for;
        let leader =
            state.membership.get_node(&leader_id).filter(|_| state.vote.is_committed() && leader_id != state.id);
        let leader = leader.ok_or(ReadIndexError::NoLeader)?;
        let response = self.network.peers.read_index(leader_id, leader, &state.vote, self.leadership.subscribe()).await;
        response.map_err(|status| ReadIndexError::Unconfirmed {
            reason: format!("leader {leader_id}: {}", status.message()),
        })
    }

    async fn confirm_as_leader(self: Arc<Self>) -> ConfirmResult {
        self.confirm_with_state(&self.state().await?).await
    }

    async fn confirm_with_state(&self, state: &LocalRaftState) -> ConfirmResult {
        let index = match state.read_index() {
            Some(index) if guard!("quorum", self.is_acknowledged(state, self.timings.heartbeat).await) => index,
            _ => self.confirm_slow_path().await?,
        };
        self.with_store_time(index).await
    }

    /// The read index, if `requester` and this node are a quorum that confirms the read without heartbeats.
    async fn confirm_by_requester_vote(
        &self,
        requester: &ReadIndexRequester,
    ) -> Result<Option<LogIndex>, ReadIndexError> {
        let state = self.state().await?;
        let (Some(index), Some(member)) = (state.read_index(), state.completes_quorum(requester)) else {
            return Ok(None);
        };
        // A valid leader lease shows that a quorum has recently acknowledged heartbeats (see the module comment).
        // When the simulation disables one of these guards, it expects a stale read. The lease check would prevent that
        // read, so it is skipped then.
        let disabled_guards = [!guard!("reader-quorum"), !guard!("reader-vote"), !guard!("own-term-commit")];
        let has_lease = disabled_guards.contains(&true) || self.leadership.lease_is_valid();
        // A clone of the member has the same ID and incarnation, but is not the process at the member's address.
        let address = self.network.peers.address_of(requester.id, member);
        let is_trusted = has_lease
            && self.network.peers.is_process_at(&address, requester.id, member.incarnation, requester.process).await
                == Ok(true);
        Ok(is_trusted.then_some(index))
    }

    /// Whether a quorum acknowledges heartbeats that are sent now, within `timeout` plus three round trips.
    async fn is_acknowledged(&self, state: &LocalRaftState, timeout: Duration) -> bool {
        let is_quorum_alone = state.is_quorum_with(&[]);
        if is_quorum_alone {
            return true;
        }
        // Without a valid leader lease, this leader has not heard from a quorum recently. It sends no heartbeats then,
        // because they would keep the members that it still reaches from electing a new leader.
        if !self.leadership.lease_is_valid() {
            return false;
        }
        let heartbeats = self.heartbeats(state);
        let quorum = heartbeats.confirm(|voters| state.is_quorum_with(voters));
        // Three round trips: one to open the stream, one for the heartbeat, and one for jitter.
        let timeout = timeout + 3 * self.network.peers.table.quorum_round_trip();
        tokio::time::timeout(timeout, quorum).await == Ok(true)
    }

    fn heartbeats(&self, state: &LocalRaftState) -> Arc<ReadIndexHeartbeats> {
        let needed = (state.vote, *state.membership.log_id());
        let mut open = self.heartbeats.lock();
        open.take_if(|(opened_for, _)| *opened_for != needed);
        let (_, heartbeats) = open.get_or_insert_with(|| {
            let others = state.membership.voter_ids().filter(|id| *id != state.id);
            let others = others.filter_map(|id| Some((id, state.membership.get_node(&id)?.clone())));
            (needed, Arc::new(ReadIndexHeartbeats::start(&self.network, state.vote, others, &self.fatal_error)))
        });
        Arc::clone(heartbeats)
    }

    /// Confirms a read by openraft's own `ReadIndex`, for a leader that has committed no entry in its term or hears
    /// from no quorum. It waits longer, and its errors name the cause.
    async fn confirm_slow_path(&self) -> Result<LogIndex, ReadIndexError> {
        let began = Moment::now();
        let index = self.openraft_read_index().await?;
        let may_rely_on_clocks = self.network.lease_extensions.has_acknowledged_for_member_since(began);
        if !may_rely_on_clocks {
            return Ok(index);
        }
        // openraft may have counted such an acknowledgement, so confirm the read again with real heartbeats. That
        // needs a committed entry of this term: `with_store_time` is called only to wait until one is applied.
        self.with_store_time(index).await?;
        let state = self.state().await?;
        match state.read_index() {
            Some(index) if self.is_acknowledged(&state, self.timings.election_max).await => Ok(index),
            _ => Err(no_quorum()),
        }
    }

    async fn openraft_read_index(&self) -> Result<LogIndex, ReadIndexError> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(LogIndex(linearizer.read_log_id().index())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(ReadIndexError::NoLeader),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                reached!("read/no-quorum");
                Err(no_quorum())
            }
            Err(RaftError::Fatal(_)) => Err(stopped()),
        }
    }

    async fn with_store_time(&self, index: LogIndex) -> ConfirmResult {
        // A newly elected leader knows the store time only once it has applied its first entry. `None`: the leader was
        // deposed, and its successor now counts the store time.
        let store_time = self.leadership.store_clock.store_time_within(self.timings.election_max).await;
        Ok(ConfirmedReadIndex { index, store_time: store_time.ok_or(ReadIndexError::NoLeader)? })
    }
}

fn no_quorum() -> ReadIndexError {
    ReadIndexError::Unconfirmed { reason: "a quorum of the voters did not respond".to_owned() }
}

fn stopped() -> ReadIndexError {
    ReadIndexError::Unconfirmed { reason: "the node is shutting down".into() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::consensus::types::RaftMembership;

    const TERM: u64 = 5;

    /// Node 1, which leads six members with these sets of voters.
    fn leader(voters: &[&[u32]]) -> LocalRaftState {
        let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
        let members: BTreeMap<_, _> = (1..=6).map(|id| (id, Member { incarnation: 7, ..Member::default() })).collect();
        LocalRaftState {
            id: 1,
            vote: RaftVote::new_committed(TERM, 1),
            leads: true,
            committed: Some(LogId::new_term_index(TERM, 9)),
            membership: Arc::new(StoredMembership::new(None, RaftMembership::new(voters, members).unwrap())),
        }
    }

    fn follower() -> ReadIndexRequester {
        ReadIndexRequester { id: 2, incarnation: 7, process: 1, vote: RaftVote::new_committed(TERM, 1) }
    }

    #[test]
    fn requester_confirms_read_only_if_it_forms_quorum_with_leader() {
        let cases: [(&[&[u32]], bool, &str); 8] = [
            (&[&[1, 2, 3]], true, "three voters"),
            (&[&[1, 2]], true, "two voters"),
            (&[&[1, 2, 3, 4]], false, "four voters"),
            (&[&[1, 2, 3, 4, 5]], false, "five voters"),
            (&[&[1, 3, 4]], false, "a learner"),
            (&[&[1, 2, 3], &[1, 2, 4]], true, "a majority of both sets"),
            (&[&[1, 2, 3], &[1, 3, 4]], false, "the follower is leaving"),
            (&[&[2, 3, 4]], false, "the leader is leaving"),
        ];
        for (voters, confirms, case) in cases {
            assert_eq!(leader(voters).completes_quorum(&follower()).is_some(), confirms, "{case}");
        }
    }

    #[test]
    fn requester_with_different_vote_or_incarnation_does_not_count() {
        let leader = leader(&[&[1, 2, 3]]);
        let votes = [RaftVote::new_committed(TERM + 1, 1), RaftVote::new(TERM + 1, 3)];
        let others = votes.map(|vote| ReadIndexRequester { vote, ..follower() });
        for requester in others.into_iter().chain([ReadIndexRequester { incarnation: 8, ..follower() }]) {
            assert!(leader.completes_quorum(&requester).is_none());
        }
    }

    #[test]
    fn read_index_requires_leader_with_commit_in_current_term() {
        let leader = || leader(&[&[1, 2, 3]]);
        assert_eq!(leader().read_index(), Some(LogIndex(9)));
        assert_eq!(LocalRaftState { leads: false, ..leader() }.read_index(), None);
        assert_eq!(
            LocalRaftState { committed: Some(LogId::new_term_index(TERM - 1, 9)), ..leader() }.read_index(),
            None
        );
    }
}
