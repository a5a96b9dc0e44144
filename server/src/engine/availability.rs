//! Readiness checks, and the errors of a node that cannot serve a request. They apply to every state machine.

use d_engine_proto::{NodeId, limits, v1};

use super::{Deadline, EngineError, WAITING_FOR_QUORUM, deadline_exceeded};
use crate::consensus::{Consensus, LeaderInfo, ProposeError, ReadIndexError, Role};

/// The addresses of the known leader, to which a client is redirected.
pub(super) fn leader_hint(consensus: &Consensus) -> Option<v1::LeaderHint> {
    leader_hint_for(consensus, consensus.leader()?)
}

/// The addresses of `leader`. `None` on a possible clone, which must not direct its clients to the original cluster.
pub(super) fn leader_hint_for(consensus: &Consensus, leader: LeaderInfo) -> Option<v1::LeaderHint> {
    let membership = consensus.membership();
    let member = membership.get(NodeId(leader.leader_id)).filter(|_| !consensus.may_be_clone())?;
    Some(v1::LeaderHint {
        node_id: leader.leader_id,
        client_address: member.client_address.clone(),
        application_address: member.application_address.clone(),
        term: leader.term,
    })
}

pub(super) fn not_leader(consensus: &Consensus) -> EngineError {
    let node = consensus.node_id();
    EngineError::NotLeader { node, hint: leader_hint(consensus).filter(|hint| hint.node_id != node.get()) }
}

/// The error for a leader-only request if this node is not the leader, or if no quorum has confirmed its leadership.
pub(super) fn not_confirmed_leader_error(consensus: &Consensus) -> EngineError {
    match consensus.role() {
        Role::Leader => unavailable(consensus, "its leadership is not confirmed by a quorum"),
        _ => not_leader(consensus),
    }
}

/// Returns once a quorum has confirmed this node as the leader: see [`Consensus::confirm_leadership`].
pub(super) async fn confirm_leadership(consensus: &Consensus, deadline: Deadline) -> Result<(), EngineError> {
    match tokio::time::timeout_at(deadline, consensus.confirm_leadership()).await {
        Ok(Err(ReadIndexError::NoLeader)) => Err(not_confirmed_leader_error(consensus)),
        Ok(confirmed) => confirmed.map_err(|error| read_error(consensus, error)),
        Err(_) => Err(deadline_exceeded(WAITING_FOR_QUORUM)),
    }
}

pub(super) fn unavailable(consensus: &Consensus, reason: impl Into<String>) -> EngineError {
    EngineError::Unavailable { node: consensus.node_id(), reason: reason.into() }
}

/// The error of a member that has not received the cluster's data yet.
pub(super) fn not_joined_error(consensus: &Consensus) -> EngineError {
    unavailable(consensus, "it has no data yet, or is still receiving it: send the request to another member")
}

/// Returns once this member has applied everything that was committed when it joined. Until then, an application's
/// state machine must not be read, even by an eventual read.
pub(super) async fn until_joined(consensus: &Consensus, deadline: Deadline) -> Result<(), EngineError> {
    if consensus.has_joined() {
        return Ok(());
    }
    let mut failure = consensus.failure();
    tokio::select! {
        biased;
        joined = tokio::time::timeout_at(deadline, consensus.wait_until_joined()) => {
            joined.map_err(|_| not_joined_error(consensus))
        }
        _ = failure.wait_for(Option::is_some) => Err(unavailable(consensus, "it is shutting down")),
    }
}

pub(super) fn propose_error(consensus: &Consensus, error: ProposeError) -> EngineError {
    match error {
        ProposeError::NotLeader => not_confirmed_leader_error(consensus),
        ProposeError::Overloaded { .. } => {
            EngineError::Overloaded { reason: format!("{error} (raft.backpressure.max_pending_bytes)") }
        }
        ProposeError::TooLarge { bytes } => EngineError::TooLarge { bytes, max: limits::REQUEST_BYTES_MAX },
        ProposeError::LeadershipLost => EngineError::LeadershipLost,
        ProposeError::Stopped => EngineError::Stopped,
    }
}

pub(super) fn read_error(consensus: &Consensus, error: ReadIndexError) -> EngineError {
    match error {
        ReadIndexError::NoLeader => unavailable(consensus, error.to_string()),
        ReadIndexError::Unconfirmed { reason } => unavailable(consensus, reason),
        ReadIndexError::Overloaded { .. } => EngineError::Overloaded { reason: error.to_string() },
    }
}

/// The reason why a node is not ready; `None` if it is ready. Beyond the checks of [`staleness_reason`], entries must
/// be replicated and applied, and a node that has just started must be connected to the other voters.
pub(super) fn readiness_problem(consensus: &Consensus) -> Option<String> {
    first_problem(consensus, consensus.replication_problem().or_else(|| consensus.apply_problem()))
        .or_else(|| consensus.connectivity_problem())
}

/// The reason why this node's state may be stale; `None` if it is current. Replication problems are ignored, because
/// the state of a leader that cannot replicate is still current.
pub(super) fn staleness_reason(consensus: &Consensus) -> Option<String> {
    let progress_problem = None;
    first_problem(consensus, progress_problem)
}

/// The most fundamental reason why this node is not ready. `progress_problem` is the caller's finding that entries
/// are not being replicated or applied, if that matters to the caller.
fn first_problem(consensus: &Consensus, progress_problem: Option<String>) -> Option<String> {
    if let Some(failure) = &*consensus.failure().borrow() {
        return Some(failure.to_string());
    }
    if let Some(problem) = consensus.membership_problem() {
        return Some(problem);
    }
    if progress_problem.is_some() {
        return progress_problem;
    }
    if consensus.may_be_clone() {
        return Some("no leader is known: this node may be a copy, because it lists no member's address".to_owned());
    }
    if consensus.leader().is_none() {
        return Some(
            "no leader is known: the cluster has lost quorum, or the leader cannot reach this node".to_owned(),
        );
    }
    // A node that is behind is not ready: a rolling restart must not stop the next member yet, and a load balancer must
    // not send reads here.
    if !consensus.is_replica_fresh() {
        return Some("this node is behind: it is catching up with the leader".to_owned());
    }
    consensus.awaits_promotion().then(|| "this node is a learner that is about to be promoted to voter".to_owned())
}
