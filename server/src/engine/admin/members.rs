//! Membership changes and leadership transfers that an operator requests.

use d_engine_proto::{NodeId, v1, v1::change_member_request::Change};

use crate::consensus::{ChangeError, Consensus, MemberChange, ReportedMembers, TransferError};
use crate::engine::availability::{leader_hint_for, not_confirmed_leader_error, unavailable};
use crate::engine::{Deadline, Engine, EngineError, deadline_exceeded, timeout_with_unknown_outcome};
use crate::work::cooperative_yield;

impl Engine {
    /// The members, with every change that was complete when this was called. Needs a quorum.
    pub(crate) async fn linearizable_members(&self, deadline: Deadline) -> Result<ReportedMembers, EngineError> {
        self.wait_for_read_barrier(deadline).await?;
        let members = self.inner.consensus.reported_members_as_applied();
        let waiting_for = "the member list";
        tokio::time::timeout_at(deadline, members).await.map_err(|_| deadline_exceeded(waiting_for))
    }

    /// Adds, promotes, demotes or removes a member. A change that has begun continues after the deadline.
    ///
    /// # Errors
    /// `NotLeader` on a node that is not the leader. A leader that is itself to be removed or demoted first transfers
    /// leadership, and then returns `NotLeader` too. `FailedPrecondition` with the reason if the change is not allowed.
    /// `LeadershipLost` or `DeadlineExceeded` if the change may still take effect.
    pub async fn change_member(
        &self,
        request: v1::ChangeMemberRequest,
        deadline: Deadline,
    ) -> Result<v1::ChangeMemberResponse, EngineError> {
        cooperative_yield().await;
        change_membership(self.consensus(), request, deadline).await?;
        let v1::MembersResponse { header, members, .. } = self.members();
        Ok(v1::ChangeMemberResponse { header, members })
    }

    /// Adds a member whose node has not started yet, or records a member's new peer address, depending on
    /// `placement.is_new`. Must be called on the leader.
    pub(in crate::engine) async fn add_or_update_member(
        &self,
        placement: v1::MemberPlacement,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        match tokio::time::timeout_at(deadline, self.inner.consensus.add_or_move_member(placement)).await {
            Ok(placed) => placed.map_err(|error| change_error(self.consensus(), error)),
            Err(_) => Err(timeout_with_unknown_outcome("the membership change to be committed")),
        }
    }

    /// Transfers leadership to another voter.
    ///
    /// # Errors
    /// `NotLeader` on another node, `FailedPrecondition` if the requested node cannot become the leader or loses the
    /// election, `Unavailable` if no voter takes over in time.
    pub async fn transfer_leadership(
        &self,
        request: v1::TransferLeadershipRequest,
        deadline: Deadline,
    ) -> Result<v1::TransferLeadershipResponse, EngineError> {
        cooperative_yield().await;
        let leader = transfer_leadership(self.consensus(), request, deadline).await?;
        let header = self.header(self.revision());
        Ok(v1::TransferLeadershipResponse { header, leader })
    }
}

pub(super) async fn change_membership(
    consensus: &Consensus,
    request: v1::ChangeMemberRequest,
    deadline: Deadline,
) -> Result<(), EngineError> {
    // The ID 0 means that the field is not set.
    let change = match request.change {
        Some(Change::Add(v1::AddMember { peer_address, stays_learner })) if !peer_address.is_empty() => {
            MemberChange::Add { peer_address, promotable: !stays_learner }
        }
        Some(Change::Promote(v1::PromoteMember { id })) if id != 0 => MemberChange::Promote(NodeId(id)),
        Some(Change::Demote(v1::DemoteMember { id })) if id != 0 => MemberChange::Demote(NodeId(id)),
        Some(Change::Remove(v1::RemoveMember { id })) if id != 0 => MemberChange::Remove(NodeId(id)),
        _ => return Err(EngineError::NoMemberNamed),
    };
    let changing = consensus.change_members(change, request.force);
    match tokio::time::timeout_at(deadline, changing).await {
        Ok(changed) => changed.map_err(|error| change_error(consensus, error)),
        Err(_) => Err(timeout_with_unknown_outcome("the membership change to be committed")),
    }
}

pub(super) async fn transfer_leadership(
    consensus: &Consensus,
    request: v1::TransferLeadershipRequest,
    deadline: Deadline,
) -> Result<Option<v1::LeaderHint>, EngineError> {
    // With the ID 0, the leader chooses its successor.
    let to = Some(NodeId(request.to)).filter(|to| to.get() != 0);
    let transferring = consensus.transfer_leadership(to);
    let new_leader = match tokio::time::timeout_at(deadline, transferring).await {
        Ok(transferred) => transferred.map_err(|error| transfer_error(consensus, &error))?,
        Err(_) => return Err(timeout_with_unknown_outcome("the new leader to take over")),
    };
    if let Some(to) = to.filter(|to| to.get() != new_leader.leader_id) {
        // The error must not be `Unavailable`: clients retry that, and each attempt would cause another election.
        let reason = format!(
            "node {to} did not take over, and node {} is now the leader: check that node {to} and the other voters \
             can reach each other",
            new_leader.leader_id
        );
        return Err(EngineError::MembersForbid { reason });
    }
    Ok(leader_hint_for(consensus, new_leader))
}

fn change_error(consensus: &Consensus, error: ChangeError) -> EngineError {
    match error {
        ChangeError::NotLeader => not_confirmed_leader_error(consensus),
        // The leader had to transfer leadership before its own removal or demotion, and the transfer failed.
        ChangeError::HandOver(error) => transfer_error(consensus, &error),
        ChangeError::InProgress | ChangeError::Unreachable { .. } => unavailable(consensus, error.to_string()),
        ChangeError::Overloaded => EngineError::Overloaded { reason: error.to_string() },
        ChangeError::Interrupted { .. } => EngineError::MemberChangeInterrupted(error),
        ChangeError::Unfit { .. }
        | ChangeError::IdTaken { .. }
        | ChangeError::NoMember { .. }
        | ChangeError::NotCaughtUp { .. }
        | ChangeError::QuorumAtRisk { .. }
        | ChangeError::LastVoter { .. } => EngineError::MembersForbid { reason: error.to_string() },
    }
}

fn transfer_error(consensus: &Consensus, error: &TransferError) -> EngineError {
    match error {
        TransferError::NotLeader => not_confirmed_leader_error(consensus),
        TransferError::NoVoter { .. } | TransferError::NotReady { .. } | TransferError::Nobody => {
            EngineError::MembersForbid { reason: error.to_string() }
        }
        TransferError::NotTaken { .. } | TransferError::Stopped => unavailable(consensus, error.to_string()),
    }
}
