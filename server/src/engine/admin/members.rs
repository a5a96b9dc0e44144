//! Membership changes and leadership transfers that an operator requests.

use d_engine_proto::{NodeId, v1, v1::change_member_request::Change};

use crate::consensus::{ChangeError, Consensus, MemberChange, ReportedMembers, TransferError};
use crate::engine::availability::{hint_of, not_leading, unavailable};
use crate::engine::{Deadline, Engine, EngineError, deadline_exceeded, timed_out_in_doubt};
use crate::work::cooperate;

impl Engine {
    /// The members, with every change that was complete when this was called. Needs a quorum.
    pub(crate) async fn linearizable_members(&self, deadline: Deadline) -> Result<ReportedMembers, EngineError> {
        self.catch_up(deadline).await?;
        let members = self.inner.consensus.reported_members_as_applied();
        tokio::time::timeout_at(deadline, members).await.map_err(|_| deadline_exceeded("the member list"))
    }

    /// Adds, promotes, demotes or removes a member. A change that has begun continues after the deadline.
    ///
    /// # Errors
    /// `NotLeader` on another node, and on a leader that is itself to be removed or demoted, after it has transferred
    /// leadership; `FailedPrecondition` with the reason; `LeadershipLost` and `DeadlineExceeded` if it may still take
    /// effect.
    pub async fn change_member(
        &self,
        request: v1::ChangeMemberRequest,
        deadline: Deadline,
    ) -> Result<v1::ChangeMemberResponse, EngineError> {
        cooperate().await;
        change(self.consensus(), request, deadline).await?;
        let v1::MembersResponse { header, members, .. } = self.members();
        Ok(v1::ChangeMemberResponse { header, members })
    }

    /// Adds a member that has not started, or records a member's new peer address, on the leader.
    pub(in crate::engine) async fn place_member(
        &self,
        placement: v1::MemberPlacement,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        match tokio::time::timeout_at(deadline, self.inner.consensus.place_member(placement)).await {
            Ok(placed) => placed.map_err(|error| change_error(self.consensus(), error)),
            Err(_) => Err(timed_out_in_doubt("the membership change to be committed")),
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
        cooperate().await;
        let leader = transfer(self.consensus(), request, deadline).await?;
        let header = self.header(self.revision());
        Ok(v1::TransferLeadershipResponse { header, leader })
    }
}

/// [`Engine::change_member`] for any state machine.
pub(super) async fn change(
    consensus: &Consensus,
    request: v1::ChangeMemberRequest,
    deadline: Deadline,
) -> Result<(), EngineError> {
    let change = match request.change {
        Some(Change::Add(v1::AddMember { peer_address, stays_learner })) if !peer_address.is_empty() => {
            MemberChange::Add { peer_address, promotable: !stays_learner }
        }
        Some(Change::Promote(v1::PromoteMember { id })) if id != 0 => MemberChange::Promote(NodeId(id)),
        Some(Change::Demote(v1::DemoteMember { id })) if id != 0 => MemberChange::Demote(NodeId(id)),
        Some(Change::Remove(v1::RemoveMember { id })) if id != 0 => MemberChange::Remove(NodeId(id)),
        _ => return Err(EngineError::NoMemberNamed),
    };
    let changed = consensus.change_members(change, request.force);
    match tokio::time::timeout_at(deadline, changed).await {
        Ok(changed) => changed.map_err(|error| change_error(consensus, error)),
        Err(_) => Err(timed_out_in_doubt("the membership change to be committed")),
    }
}

/// [`Engine::transfer_leadership`] for any state machine.
pub(super) async fn transfer(
    consensus: &Consensus,
    request: v1::TransferLeadershipRequest,
    deadline: Deadline,
) -> Result<Option<v1::LeaderHint>, EngineError> {
    let to = Some(NodeId(request.to)).filter(|to| to.get() != 0);
    let transferred = consensus.transfer_leadership(to);
    let info = match tokio::time::timeout_at(deadline, transferred).await {
        Ok(transferred) => transferred.map_err(|error| transfer_error(consensus, &error))?,
        Err(_) => return Err(timed_out_in_doubt("the new leader to take over")),
    };
    if let Some(to) = to.filter(|to| to.get() != info.leader_id) {
        // Not `Unavailable`: clients retry that, and each attempt would cause another election.
        let reason = format!(
            "node {to} did not take over, and node {} is now the leader: check that node {to} and the other voters \
             can reach each other",
            info.leader_id
        );
        return Err(EngineError::MembersForbid { reason });
    }
    Ok(hint_of(consensus, info))
}

fn change_error(consensus: &Consensus, error: ChangeError) -> EngineError {
    match error {
        ChangeError::NotLeader => not_leading(consensus),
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
        TransferError::NotLeader => not_leading(consensus),
        TransferError::NoVoter { .. } | TransferError::NotReady { .. } | TransferError::Nobody => {
            EngineError::MembersForbid { reason: error.to_string() }
        }
        TransferError::NotTaken { .. } | TransferError::Stopped => unavailable(consensus, error.to_string()),
    }
}
