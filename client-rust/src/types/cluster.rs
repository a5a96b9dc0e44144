//! The cluster as its clients see it: members, leader, and the state of one node.

use std::time::Duration;

use d_engine_proto::{Epoch, LogIndex, NodeId, Revision, Term, v1};

/// The response header: the responding node, its cluster, and the revision of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Header {
    /// The cluster ID. The client rejects responses from another cluster.
    pub cluster_id: u64,
    /// Restore epoch of the cluster: 0 at first, raised by each restore from a snapshot. The client rejects responses
    /// from another epoch. A member whose data has not arrived yet reports 0.
    pub epoch: Epoch,
    /// The store revision that the response reflects. For a write, this is the revision of the write.
    pub revision: Revision,
    /// The responding node.
    pub node_id: NodeId,
    /// The responding node's current term.
    pub term: Term,
}

impl From<v1::ResponseHeader> for Header {
    fn from(header: v1::ResponseHeader) -> Self {
        Self {
            cluster_id: header.cluster_id,
            epoch: Epoch(header.epoch),
            revision: Revision(header.revision),
            node_id: NodeId(header.node_id),
            term: Term(header.term),
        }
    }
}

/// The leader of a term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// The node ID.
    pub id: NodeId,
    /// The term in which it leads.
    pub term: Term,
    /// Address for clients, `host:port`; may be empty.
    pub client_address: String,
    /// The address of the application that embeds the node, in a format that the application chooses. It may be empty.
    pub application_address: String,
}

impl From<v1::LeaderHint> for Leader {
    fn from(hint: v1::LeaderHint) -> Self {
        Self {
            id: NodeId(hint.node_id),
            term: Term(hint.term),
            client_address: hint.client_address,
            application_address: hint.application_address,
        }
    }
}

/// The role of a member in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MemberRole {
    /// Counts towards the quorum and may lead.
    Voter,
    /// Receives the log; neither votes nor leads.
    Learner,
    /// A role that this version of the client does not know.
    Unrecognized,
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// The node ID, unique in the cluster.
    pub id: NodeId,
    /// Voter or learner.
    pub role: MemberRole,
    /// Address for the other members, `host:port`.
    pub peer_address: String,
    /// Address for clients, `host:port`; may be empty.
    pub client_address: String,
    /// The address of the application that embeds the node, in a format that the application chooses. It may be empty.
    pub application_address: String,
    /// Whether the member is a learner that the leader promotes to a voter once it has caught up.
    pub promotable: bool,
}

impl From<v1::Member> for Member {
    fn from(member: v1::Member) -> Self {
        let role = match member.role() {
            v1::MemberRole::Voter => MemberRole::Voter,
            v1::MemberRole::Learner => MemberRole::Learner,
            v1::MemberRole::Unspecified => MemberRole::Unrecognized,
        };
        Self {
            id: NodeId(member.id),
            role,
            peer_address: member.peer_address,
            client_address: member.client_address,
            application_address: member.application_address,
            promotable: member.promotable,
        }
    }
}

/// The members and the leader, as the responding node knows them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Members {
    /// The responding node and its cluster.
    pub header: Header,
    /// The members, by ascending ID.
    pub members: Vec<Member>,
    /// `None` while the responding node knows no leader.
    pub leader: Option<Leader>,
}

impl From<v1::MembersResponse> for Members {
    fn from(response: v1::MembersResponse) -> Self {
        let mut members: Vec<_> = response.members.into_iter().map(Member::from).collect();
        members.sort_by_key(|member| member.id);
        Self { header: response.header.unwrap_or_default().into(), members, leader: response.leader.map(Leader::from) }
    }
}

/// The Raft role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum NodeRole {
    /// The node is the leader, and a quorum responds to it.
    Leader,
    /// The node follows a leader, or is waiting for one.
    Follower,
    /// The node is campaigning for leadership.
    Candidate,
    /// The node replicates the log but does not vote.
    Learner,
    /// A role that this version of the client does not know.
    Unrecognized,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeStatus {
    /// The responding node; the revision is the one that it has applied.
    pub header: Header,
    /// The node's Raft role.
    pub role: NodeRole,
    /// The leader as the node knows it.
    pub leader: Option<Leader>,
    /// The index of the last entry in the node's log, or 0 if there is none.
    pub last_log_index: LogIndex,
    /// The index of the last entry that the node knows to be committed, or 0 if there is none.
    pub committed_index: LogIndex,
    /// The index of the last entry that the node has applied, or 0 if there is none.
    pub applied_index: LogIndex,
    /// The number of keys in the node's store.
    pub keys: u64,
    /// The size of the node's data directory, in bytes.
    pub disk_bytes: u64,
    /// The node's software version.
    pub version: String,
    /// Whether the node is ready: it is initialized, knows a leader, is not far behind it, and has no fault.
    pub ready: bool,
    /// Why the node is not ready. Empty if it is ready.
    pub problem: String,
    /// A problem that needs an operator's attention although the node is ready. Empty if there is none.
    pub alarm: String,
    /// The node's uptime.
    pub uptime: Duration,
}

impl From<v1::StatusResponse> for NodeStatus {
    fn from(response: v1::StatusResponse) -> Self {
        let role = match response.role() {
            v1::NodeRole::Leader => NodeRole::Leader,
            v1::NodeRole::Follower => NodeRole::Follower,
            v1::NodeRole::Candidate => NodeRole::Candidate,
            v1::NodeRole::Learner => NodeRole::Learner,
            v1::NodeRole::Unspecified => NodeRole::Unrecognized,
        };
        Self {
            header: response.header.unwrap_or_default().into(),
            role,
            leader: response.leader.map(Leader::from),
            last_log_index: LogIndex(response.last_log_index),
            committed_index: LogIndex(response.committed_index),
            applied_index: LogIndex(response.applied_index),
            keys: response.keys,
            disk_bytes: response.disk_bytes,
            version: response.version,
            ready: response.ready,
            problem: response.problem,
            alarm: response.alarm,
            uptime: Duration::from_millis(response.uptime_ms),
        }
    }
}
