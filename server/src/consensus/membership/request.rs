//! The membership changes that can be requested, and why they fail.

use d_engine_proto::{NodeId, v1};

use crate::consensus::cluster::describe_lag;
use crate::consensus::election::TransferError;
use crate::limits::MEMBER_CHANGES_WAITING_MAX;

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node as a learner, unless it belongs to another cluster. The node itself reports its ID, and its
    /// client and application addresses.
    Add {
        /// The node's peer address, as `host:port`.
        peer_address: String,
        /// Whether the node is promoted to a voter once it has caught up.
        promotable: bool,
    },
    /// Promotes a learner that has caught up to a voter.
    Promote(NodeId),
    /// Demotes a voter to a learner that is not promoted automatically.
    Demote(NodeId),
    /// Removes a member, whether or not it is running.
    Remove(NodeId),
}

#[derive(Clone, Debug)]
pub(crate) enum ChangeRequest {
    Change(MemberChange),
    AddOrMove(v1::MemberPlacement),
}

impl ChangeRequest {
    pub(super) fn metric_label(&self) -> &'static str {
        match self {
            Self::Change(MemberChange::Add { .. }) | Self::AddOrMove(v1::MemberPlacement { is_new: true, .. }) => "add",
            Self::Change(MemberChange::Promote(_)) => "promote",
            Self::Change(MemberChange::Demote(_)) => "demote",
            Self::Change(MemberChange::Remove(_)) => "remove",
            Self::AddOrMove(_) => "move",
        }
    }
}

/// Why the membership was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node does not lead, or has transferred leadership because the change removes or demotes it.
    #[error("this node is not the leader")]
    NotLeader,
    /// The node to add does not respond.
    #[error("no node responds at {address} ({reason}): start the node first, and check the address and the network")]
    Unreachable {
        /// Its address.
        address: String,
        /// The connection error.
        reason: String,
    },
    /// The node to add cannot be a member of this cluster.
    #[error("the node at {address} cannot be added: {reason}")]
    Unfit {
        /// Its address.
        address: String,
        /// The reason.
        reason: String,
    },
    /// The ID of the node to add belongs to a member with another data directory.
    #[error(
        "node {id} is already a member with another data directory: if that directory is lost, remove member {id} \
         first, then add the node"
    )]
    IdTaken {
        /// The node ID.
        id: NodeId,
    },
    /// There is no such member.
    #[error("node {id} is not a member of this cluster: check the member list")]
    NoMember {
        /// The node ID.
        id: NodeId,
    },
    /// The learner lags, or does not respond.
    #[error("node {id} has not caught up: it {}; try again once it has caught up", describe_lag(*behind))]
    NotCaughtUp {
        /// The learner.
        id: NodeId,
        /// How many log entries the learner lacks; `None`: it does not respond.
        behind: Option<u64>,
    },
    /// After the change, too few voters would respond to form a quorum.
    #[error(
        "the cluster would lose quorum and accept no writes: of the {voters} remaining voters, {live} respond and \
         {needed} are needed; start the members that are down; `d-engine member` can force the change, unless it is a \
         move: see \"Moving a node\" in the manual"
    )]
    QuorumAtRisk {
        /// Voters after the change.
        voters: usize,
        /// How many of them respond.
        live: usize,
        /// The size of their quorum.
        needed: usize,
    },
    /// No voter would be left.
    #[error("node {id} is the only voter: add and promote another member first")]
    LastVoter {
        /// The voter.
        id: NodeId,
    },
    /// The change would remove or demote the leader, which could not transfer leadership.
    #[error("the leader must transfer leadership first: {0}")]
    HandOver(TransferError),
    /// An earlier change is not committed yet, or is still in joint consensus.
    #[error("an earlier membership change is not complete yet: try again, or start the members that are down")]
    InProgress,
    /// Too many changes are queued.
    #[error("too many membership changes are pending: the limit is {MEMBER_CHANGES_WAITING_MAX}; try again later")]
    Overloaded,
    /// Leadership was lost, or the node is stopping, while the change was in progress.
    #[error(
        "the change was interrupted ({reason}) and may still take effect: check the member list before you try again"
    )]
    Interrupted {
        /// The cause.
        reason: String,
    },
}
