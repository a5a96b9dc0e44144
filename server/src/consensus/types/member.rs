//! Members of the cluster, as the replicated membership records them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use d_engine_proto::NodeId;

use super::raft::StoredMembership;
use crate::config::EtcdMemberInfo;

/// A node's record in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Where its peers reach the node, as `host:port`.
    pub peer_address: String,
    /// Where clients reach the node, as `host:port`. Empty while unknown.
    pub client_address: String,
    /// Free-form address of the application that embeds the node; may be empty.
    pub application_address: String,
    /// The random ID of the data directory with which the node joined. Another incarnation under the same node ID is a
    /// different node, and may not vote. 0: the member was added as a learner, and no node has started as that member
    /// yet.
    pub incarnation: u64,
    /// Whether the leader promotes this learner once it has caught up. Has no meaning for a voter.
    pub promotable: bool,
}

impl Member {
    /// Whether a node has started as this member. An operator can add a member before its node exists.
    pub(crate) fn has_started(&self) -> bool {
        self.incarnation != 0
    }

    /// The member's former peer address, if an operator has set a new address and the member still reports the former
    /// one.
    pub(crate) fn moved_from(&self) -> Option<&str> {
        EtcdMemberInfo::parse(&self.application_address)?.moved_from
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.peer_address.fmt(f)
    }
}

/// The members at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Every member, and whether it is a voter.
    pub members: BTreeMap<NodeId, (Member, bool)>,
}

impl Membership {
    /// The member with this id.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id).map(|(member, _)| member)
    }

    /// Ids of the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, (_, is_voter))| *is_voter).map(|(id, _)| *id)
    }

    pub(crate) fn from_stored(stored: &StoredMembership) -> Self {
        let voters: BTreeSet<u32> = stored.voter_ids().collect();
        let members = stored.nodes().map(|(id, member)| (NodeId(*id), (member.clone(), voters.contains(id)))).collect();
        Self { members }
    }
}
