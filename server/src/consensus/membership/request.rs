//! The membership changes that can be requested, and why they fail.

use d_engine_proto::{NodeId, v1};

use crate::consensus::election::{TransferError, lag};
use crate::limits::MEMBER_CHANGES_WAITING_MAX;

/// A change of who belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node as a learner, unless it belongs to another cluster. The node itself tells its id and its other
    /// addresses.
    Add {
        /// Where it is reached, host:port.
        peer_address: String,
        /// Whether it becomes a voter once it has caught up.
        promotable: bool,
    },
    /// Makes a learner that has caught up a voter.
    Promote(NodeId),
    /// Makes a voter a learner that stays one.
    Demote(NodeId),
    /// Removes a member, dead or alive.
    Remove(NodeId),
}

/// A change that was requested.
#[derive(Clone, Debug)]
pub(crate) enum Job {
    Change(MemberChange),
    Place(v1::MemberPlacement),
}

impl Job {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Change(MemberChange::Add { .. }) | Self::Place(v1::MemberPlacement { is_new: true, .. }) => "add",
            Self::Change(MemberChange::Promote(_)) => "promote",
            Self::Change(MemberChange::Demote(_)) => "demote",
            Self::Change(MemberChange::Remove(_)) => "remove",
            Self::Place(_) => "move",
        }
    }
}

/// Why the membership was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node does not lead, or handed over leadership because it was to be removed or demoted itself.
    #[error("this node is not the leader")]
    NotLeader,
    /// The node to add does not answer.
    #[error("no node responds at {address} ({reason}): start the node first, and check the address and the network")]
    Unreachable {
        /// Its address.
        address: String,
        /// What went wrong.
        reason: String,
    },
    /// The node to add is not fit to be a member.
    #[error("the node at {address} cannot be added: {reason}")]
    Unfit {
        /// Its address.
        address: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The id belongs to another data directory.
    #[error(
        "node {id} is already a member with another data directory: if that directory is lost, remove member {id} \
         first, then add the node"
    )]
    IdTaken {
        /// The id.
        id: NodeId,
    },
    /// There is no such member.
    #[error("node {id} is not a member of this cluster: check the member list")]
    NoMember {
        /// The id.
        id: NodeId,
    },
    /// A learner that lags, or that does not answer.
    #[error("node {id} has not caught up: it {}; try again once it has caught up", lag(*behind))]
    NotCaughtUp {
        /// The learner.
        id: NodeId,
        /// Log entries it lacks; `None`: it does not answer.
        behind: Option<u64>,
    },
    /// Too few voters would answer afterwards.
    #[error(
        "the cluster would lose quorum and accept no writes: of the {voters} remaining voters, {live} respond and \
         {needed} are needed; start the members that are down; `d-engine member` can force the change, unless it is a \
         move: see \"Moving a node\" in the manual"
    )]
    QuorumAtRisk {
        /// Voters after the change.
        voters: usize,
        /// How many of them answer.
        live: usize,
        /// A majority of them.
        needed: usize,
    },
    /// No voter would be left.
    #[error("node {id} is the only voter: add and promote another member first")]
    LastVoter {
        /// The voter.
        id: NodeId,
    },
    /// The change would remove or demote the leader, but that found no successor.
    #[error("the leader must transfer leadership first: {0}")]
    HandOver(TransferError),
    /// An earlier change is not committed yet, or is still in joint consensus.
    #[error("an earlier membership change is not complete yet: try again, or start the members that are down")]
    InProgress,
    /// Too many changes wait for their turn.
    #[error("too many membership changes are pending: the limit is {MEMBER_CHANGES_WAITING_MAX}; try again later")]
    Overloaded,
    /// Leadership was lost, or the node stops, with the change under way.
    #[error(
        "the change was interrupted ({reason}) and may still take effect: check the member list before you try again"
    )]
    Interrupted {
        /// By what.
        reason: String,
    },
}
