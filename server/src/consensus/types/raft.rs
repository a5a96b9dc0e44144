//! openraft's types as configured here, and the conversions to and from the plain types of `storage`.

use std::fmt;

use bytes::Bytes;
use d_engine_proto::{LogIndex, NodeId, Term};
use openraft::impls::{InlineBatch, leader_id_std};
use openraft::raft::responder::Responder;
use openraft::{OptionalSend, RaftTypeConfig};

use super::entry::CommandBatch;
use super::joint_consensus::JointChange;
use super::member::Member;
use super::runtime::Runtime;
use crate::storage::{LogPosition, Vote};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

/// No node has this ID, so a vote for this ID only raises the term.
pub(crate) const NO_NODE_ID: u32 = 0;

/// One leader per term, as in the Raft paper, so that a term identifies its leader.
pub(super) type LeaderId = leader_id_std::LeaderId<u64, u32>;
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type RaftVote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type Payload = openraft::EntryPayload<CommandBatch, RaftMembership>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type RaftMembership = openraft::Membership<u32, Member>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;

impl RaftTypeConfig for TypeConfig {
    type D = CommandBatch;
    type R = BatchResponses;
    type NodeId = u32;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::impls::Vote<LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = JointChange;
    type Payload = Payload;
    type Entry = openraft::Entry<<LeaderId as openraft::vote::RaftLeaderId>::Committed, Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = ProposalCallback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// The responses of one applied entry, one for each of its commands.
#[derive(Default)]
pub(crate) struct BatchResponses(pub(crate) Vec<Bytes>);

impl fmt::Debug for BatchResponses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} answers", self.0.len())
    }
}

/// Receives the result of a proposed entry directly from the apply loop. There is one for each entry, not for each
/// command.
pub(crate) struct ProposalCallback<T> {
    /// Notified as soon as the entry is committed.
    pub(crate) committed: Vec<tokio::sync::oneshot::Sender<()>>,
    /// Called with the result, once the entry is applied or the proposal has failed.
    pub(crate) completed: Box<dyn FnOnce(T) + Send>,
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalCallback<T> {
    fn on_commit(&mut self, _: LogId) {
        for sender in self.committed.drain(..) {
            let _ = sender.send(());
        }
    }

    fn on_complete(self, result: T) {
        (self.completed)(result);
    }
}

pub(crate) fn to_log_position(id: &LogId) -> LogPosition {
    LogPosition { term: Term(**id.committed_leader_id()), index: LogIndex(id.index()) }
}

pub(crate) fn to_log_id(position: LogPosition) -> LogId {
    LogId::new_term_index(position.term.get(), position.index.get())
}

/// In openraft, a *vote* is a term and the node that was voted for. It is *committed* once a quorum has granted it, and
/// then names an elected leader.
pub(crate) fn to_storage_vote(vote: &RaftVote) -> Vote {
    let leader = vote.leader_id();
    Vote { term: Term(leader.term), node_id: NodeId(leader.voted_for), committed: vote.is_committed() }
}

pub(crate) fn from_storage_vote(vote: Vote) -> RaftVote {
    if vote.committed {
        RaftVote::new_committed(vote.term.get(), vote.node_id.get())
    } else {
        RaftVote::new(vote.term.get(), vote.node_id.get())
    }
}
