//! The cluster as its clients see it: members, leader, and the state of one node.

use std::time::Duration;

use d_engine_proto::{Epoch, LogIndex, NodeId, Revision, Term, v1};

/// The node that answered, its cluster, and the revision of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Header {
    /// Identity of the cluster. The client rejects answers of another cluster.
    pub cluster_id: u64,
    /// Restore epoch of the cluster: 0 at first, raised by each restore from a snapshot. The client rejects answers of
    /// another epoch. A member whose data has not arrived yet says 0.
    pub epoch: Epoch,
    /// Revision of the store that the answer reflects; for a write, the write's own.
    pub revision: Revision,
    /// The answering node.
    pub node_id: NodeId,
    /// The answering node's current term.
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
    /// Its node id.
    pub id: NodeId,
    /// The term in which it leads.
    pub term: Term,
    /// Address for clients, `host:port`; may be empty.
    pub client_address: String,
    /// Address of the application that embeds the node, free to choose; may be empty.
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

/// What a member does in the cluster.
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
    /// Its node id, unique in the cluster.
    pub id: NodeId,
    /// Voter or learner.
    pub role: MemberRole,
    /// Address for the other members, `host:port`.
    pub peer_address: String,
    /// Address for clients, `host:port`; may be empty.
    pub client_address: String,
    /// Address of the application that embeds the node, free to choose; may be empty.
    pub application_address: String,
    /// Whether it is a learner that the leader makes a voter once it has caught up.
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

/// The members and the leader, as the answering node knows them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Members {
    /// The answering node and its cluster.
    pub header: Header,
    /// The members, by ascending id.
    pub members: Vec<Member>,
    /// `None` while the answering node knows no leader.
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
    /// It leads, and a majority answers it.
    Leader,
    /// It follows a leader, or waits for one.
    Follower,
    /// It campaigns for leadership.
    Candidate,
    /// It receives the log without a vote.
    Learner,
    /// A role that this version of the client does not know.
    Unrecognized,
}

/// The state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeStatus {
    /// The answering node; the revision is the one that it has applied.
    pub header: Header,
    /// Its Raft role.
    pub role: NodeRole,
    /// The leader as the node knows it.
    pub leader: Option<Leader>,
    /// Index of the last entry in its log; 0 if there is none.
    pub last_log_index: LogIndex,
    /// Index of the last entry that it knows to be committed; 0 if there is none.
    pub committed_index: LogIndex,
    /// Index of the last entry that it has applied; 0 if there is none.
    pub applied_index: LogIndex,
    /// Keys in its store.
    pub keys: u64,
    /// Size of its data directory, in bytes.
    pub disk_bytes: u64,
    /// Version of its software.
    pub version: String,
    /// Whether it serves requests: it is initialized, knows a leader, has caught up since its start, and has no fault.
    pub ready: bool,
    /// Why it does not serve requests; empty if it does.
    pub problem: String,
    /// A problem that needs an operator although the node serves requests; empty if there is none.
    pub alarm: String,
    /// Time since it started.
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
