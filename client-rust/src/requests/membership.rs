//! Changes of the membership and the leader of the cluster.

use d_engine_proto::v1::change_member_request::Change;
use d_engine_proto::{NodeId, v1};

use super::write_request;
use crate::client::Client;
use crate::types::{Header, Leader, Member};

write_request! {
    /// A change of the membership; await it to send it.
    ChangeMember(ChangeMemberRequest) -> ChangeMemberResponse {
        /// Forces the change even if it leaves too few responding voters for a quorum. The cluster then accepts no
        /// writes until quorum is restored, and the change itself may have to wait until then.
        pub fn force(mut self) -> Self {
            self.request.force = true;
            self
        }
    }
}

write_request! {
    /// A transfer of leadership; await it to send it.
    TransferLeadership(TransferLeadershipRequest) -> TransferLeadershipResponse {
        /// Chooses the new leader among the voters. Default: the voter that is most up to date.
        pub fn to(mut self, id: NodeId) -> Self {
            self.request.to = id.get();
            self
        }
    }
}

/// The result of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeMemberResponse {
    /// The responding node and its cluster.
    pub header: Header,
    /// The members after the change, in ascending order of ID.
    pub members: Vec<Member>,
}

impl From<v1::ChangeMemberResponse> for ChangeMemberResponse {
    fn from(response: v1::ChangeMemberResponse) -> Self {
        let mut members: Vec<_> = response.members.into_iter().map(Member::from).collect();
        members.sort_by_key(|member| member.id);
        Self { header: response.header.unwrap_or_default().into(), members }
    }
}

/// The result of a transfer of leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferLeadershipResponse {
    /// The responding node: the previous leader.
    pub header: Header,
    /// The new leader, or `None` if it is no longer a member.
    pub leader: Option<Leader>,
}

impl From<v1::TransferLeadershipResponse> for TransferLeadershipResponse {
    fn from(response: v1::TransferLeadershipResponse) -> Self {
        Self { header: response.header.unwrap_or_default().into(), leader: response.leader.map(Leader::from) }
    }
}

impl Client {
    fn change_member(&self, change: Change) -> ChangeMember {
        ChangeMember::of(self, v1::ChangeMemberRequest { change: Some(change), force: false })
    }

    /// Adds the node at `peer_address` (`host:port`), which must be running and waiting to join. It joins as a learner,
    /// and the leader promotes it to a voter once it has caught up. The node reports its own ID and its other
    /// addresses. Adding an existing member has no effect.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let result = client.add_member("127.0.0.1:1").timeout(Duration::from_millis(300)).await;
    /// assert!(result.is_err(), "no node runs there");
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `FailedPrecondition` if the node belongs to another cluster, or its ID belongs to a member with other data;
    /// `Unavailable` or `DeadlineExceeded` while it cannot be reached; `LeadershipLost` if the leader was deposed
    /// meanwhile, in which case check [`members`](Self::members).
    pub fn add_member(&self, peer_address: &str) -> ChangeMember {
        let peer_address = peer_address.to_owned();
        self.change_member(Change::Add(v1::AddMember { peer_address, stays_learner: false }))
    }

    /// Adds a node as [`add_member`](Self::add_member) does, but as a permanent learner: it receives all data, serves
    /// eventual reads and watches, and does not count towards the quorum.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let result = client.add_learner("127.0.0.1:1").timeout(Duration::from_millis(300)).await;
    /// assert!(result.is_err(), "no node runs there");
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`add_member`](Self::add_member).
    pub fn add_learner(&self, peer_address: &str) -> ChangeMember {
        let peer_address = peer_address.to_owned();
        self.change_member(Change::Add(v1::AddMember { peer_address, stays_learner: true }))
    }

    /// Promotes a learner that has caught up to a voter.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{ErrorKind, NodeId};
    ///
    /// let error = client.promote_member(NodeId(77)).await.unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `FailedPrecondition` if the node is not a member or lags, or if the responding voters would not form a quorum;
    /// otherwise as [`add_member`](Self::add_member).
    pub fn promote_member(&self, id: NodeId) -> ChangeMember {
        self.change_member(Change::Promote(v1::PromoteMember { id: id.get() }))
    }

    /// Demotes a voter to a permanent learner. If the voter is the leader, it transfers leadership first.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{ErrorKind, NodeId};
    ///
    /// let error = client.demote_member(NodeId(77)).await.unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `FailedPrecondition` if the node is not a member or is the only voter, or if the responding voters would not
    /// form a quorum; otherwise as [`add_member`](Self::add_member).
    pub fn demote_member(&self, id: NodeId) -> ChangeMember {
        self.change_member(Change::Demote(v1::DemoteMember { id: id.get() }))
    }

    /// Removes a member, whether or not it is running. If the member is the leader, it transfers leadership first. A
    /// running member detects its removal and stops.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{ErrorKind, NodeId};
    ///
    /// let error = client.remove_member(NodeId(77)).await.unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`demote_member`](Self::demote_member).
    pub fn remove_member(&self, id: NodeId) -> ChangeMember {
        self.change_member(Change::Remove(v1::RemoveMember { id: id.get() }))
    }

    /// Transfers leadership to another voter, and returns once that voter is the leader. Requests are briefly delayed
    /// during the transfer.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{ErrorKind, NodeId};
    ///
    /// let error = client.transfer_leadership().to(NodeId(77)).await.unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `FailedPrecondition` if the chosen node cannot lead or loses the election, or if no other node can lead;
    /// `Unavailable` if no voter took over in time, in which case the leader keeps looking for a successor.
    pub fn transfer_leadership(&self) -> TransferLeadership {
        TransferLeadership::of(self, v1::TransferLeadershipRequest { to: 0 })
    }
}
