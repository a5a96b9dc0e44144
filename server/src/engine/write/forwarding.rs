//! Forwards leader-only requests, so that any member can accept them.
//!
//! The member that receives a request authenticates the caller, applies its access file and writes the audit line. The
//! leader checks the permissions of the request's author again, because the member's copy of them may be stale.
//!
//! For clients of etcd's API, which expect every member to serve them, a request is retried here. A command is retried
//! only if it was certainly not applied; if no response came, its outcome stays unknown. Renewals and reads of leases
//! are always retried, because they are idempotent. d-engine's own clients retry by themselves, and ask for forwarding
//! only if they cannot reach the leader. The client of an embedded engine always needs forwarding, because it can reach
//! only its own node. The unary requests of generated stubs are forwarded once.

use std::time::Duration;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, answer, forwarded_answer::Answer, forwarded_call::Call, operation};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use tokio::time::Instant;

use super::admission::AdmittedWrite;
use super::{HeaderAndReply, OnFollower};
use crate::consensus::{Consensus, ForwardError, ProposalFlow, ProposalLoad, Role};
use crate::engine::auth::caller::Caller;
use crate::engine::lease::holders::leases_of;
use crate::engine::write::pacing::PacingPermit;
use crate::engine::{Deadline, Engine, EngineError, WAITING_IN_QUEUE, availability, deadline_exceeded};
use crate::limits::FORWARD_RETRY_PAUSE;
use crate::state_machine::StateMachine as _;
use crate::state_machine::kv::{Denied, Principal, RequiredPermission};

/// The pause between retries doubles up to this, since thousands of requests may wait for an election. A new leader
/// ends it at once.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(320);

fn is_renewal(call: &Call) -> bool {
    matches!(call, Call::Renewals(_) | Call::HolderRenewals(_))
}

pub(in crate::engine) fn is_transient_error(error: &EngineError) -> bool {
    matches!(error.code(), ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::LeadershipLost)
}

/// Sleeps for up to `backoff`, adjusts it for the next retry, and returns true. Returns false at once if the node has
/// stopped or the deadline is too close for a retry.
pub(in crate::engine) async fn pause_before_retry(
    consensus: &Consensus,
    backoff: &mut Duration,
    deadline: Deadline,
) -> bool {
    // A stopped node never finds a leader again: its clients have to ask other members.
    if consensus.failure().borrow().is_some() || Instant::now() + FORWARD_RETRY_PAUSE >= deadline {
        return false;
    }
    let mut leader = consensus.leader_changes();
    leader.mark_unchanged();
    // Retries when the leader changes, or else after the pause.
    let left = deadline.saturating_duration_since(Instant::now());
    let changed = tokio::time::timeout((left / 2).clamp(FORWARD_RETRY_PAUSE, *backoff), leader.changed()).await;
    *backoff = if changed.is_ok() { FORWARD_RETRY_PAUSE } else { RETRY_PAUSE_MAX.min(*backoff * 2) };
    true
}

pub(in crate::engine) fn forward_error(consensus: &Consensus, error: ForwardError) -> EngineError {
    match error {
        ForwardError::NotTaken(reason) => availability::unavailable(consensus, reason),
        ForwardError::Unanswered(reason) => EngineError::of(
            ErrorCode::Unavailable,
            v1::Outcome::Unknown,
            format!("the leader did not respond: {reason}"),
        ),
    }
}

impl Engine {
    /// Proposes a write on the leader, whichever member that is. Then waits until this node has applied the write too,
    /// so that a local read sees it. If that wait reaches the deadline, the write still succeeds.
    pub(super) async fn commit_on_leader(
        &self,
        write: &AdmittedWrite,
        on_follower: OnFollower,
        deadline: Deadline,
    ) -> Result<HeaderAndReply, EngineError> {
        let (flow, may_retry) = (self.fair_queue_flow(), on_follower == OnFollower::ForwardAndRetry);
        // Pacing adapts to the lag between the leader's response and the local apply, which is reported below.
        let is_paced = may_retry && flow != ProposalFlow::Local && self.consensus().role() != Role::Leader;
        let permit = if is_paced { Some(self.pace(flow, &write.encoded, deadline).await?) } else { None };
        let attempt = || async {
            match self.consensus().role() {
                Role::Leader => self.commit(flow, write, deadline).await,
                _ => self.forward_write(write, deadline).await,
            }
        };
        let reply = if may_retry { self.retry_while_not_applied(deadline, attempt).await } else { attempt().await }?;
        let ((header, reply), answered_at) = (self.decode_command_reply(reply)?, Instant::now());
        self.wait_until_applied_here(header, deadline).await;
        if let Some(permit) = permit {
            permit.finish_with_lag(answered_at.elapsed());
        }
        Ok((header, reply))
    }

    async fn forward_write(&self, write: &AdmittedWrite, deadline: Deadline) -> Result<Bytes, EngineError> {
        match self.forward(Call::Command(write.encoded.clone()), deadline).await? {
            Answer::Reply(reply) => Ok(reply),
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    async fn pace(
        &self,
        flow: ProposalFlow,
        command: &[u8],
        deadline: Deadline,
    ) -> Result<PacingPermit<'_>, EngineError> {
        let permit = self.inner.pacing.acquire(flow, ProposalLoad::of(command, self.inner.kv.extra_cost(command)));
        tokio::time::timeout_at(deadline, permit).await.map_err(|_| deadline_exceeded(WAITING_IN_QUEUE))
    }

    /// Waits until this node has applied the revision in the response: otherwise the next read here would be stale. The
    /// write has succeeded even if this node never gets that far, for instance because it stops.
    pub(super) async fn wait_until_applied_here(&self, header: Option<v1::ResponseHeader>, deadline: Deadline) {
        let revision = header.map_or(0, |header| header.revision);
        let mut failure = self.inner.consensus.failure();
        tokio::select! {
            biased;
            _ = self.wait_for_revision(revision.into(), deadline) => {}
            _ = failure.wait_for(Option::is_some) => {}
        }
    }

    /// Checks the keys of a lease that the leader has listed. The leader does not have this member's access file. A key
    /// may be newer than the permissions that this member knows, so it catches up first.
    pub(super) async fn authorize_lease_keys_from_leader(
        &self,
        lease: &v1::LeaseTimeToLiveResponse,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        if !lease.keys.is_empty() && self.caller.is_some() && !self.is_leader() && guard!("forwarded-author") {
            self.wait_for_read_barrier(deadline).await?;
        }
        self.authorize_lease_keys(lease)
    }

    /// Forwards an operation other than a command to the leader, without a retry.
    pub(in crate::engine) async fn forward_operation_to_leader(
        &self,
        request: operation::Request,
        deadline: Deadline,
    ) -> Result<answer::Reply, EngineError> {
        let operation = v1::Operation { request: Some(request), ..v1::Operation::default() };
        let Answer::Answered(v1::Answer { reply: Some(reply), .. }) =
            self.ask_leader_once(Call::Operation(operation), deadline).await?
        else {
            return Err(EngineError::unexpected_reply());
        };
        if let answer::Reply::LeaseTimeToLive(lease) = &reply {
            self.authorize_lease_keys_from_leader(lease, deadline).await?;
        }
        Ok(reply)
    }

    /// Serves or forwards a request other than a command. The future is boxed, because an operation may make such a
    /// request in turn.
    pub(in crate::engine) fn serve_or_forward(
        &self,
        call: Call,
        on_follower: OnFollower,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Answer, EngineError>> {
        match on_follower {
            OnFollower::Redirect => self.serve_locally(call, deadline).boxed(),
            OnFollower::Forward => self.ask_leader_once(call, deadline).boxed(),
            OnFollower::ForwardAndRetry => self.ask_leader(call, deadline).boxed(),
        }
    }

    /// Has the leader serve a request other than a command, on behalf of the caller. Retries transient errors.
    pub(super) async fn ask_leader(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
        let attempt = || async { self.authorize_forwarding(&call)?.retry_on_leader(call.clone(), deadline).await };
        self.retry_denial_after_catch_up(deadline, attempt).await
    }

    /// As [`ask_leader`](Self::ask_leader), but does not retry transient errors. Both retry a denial once, after
    /// catching up, if this member's permissions may be stale.
    async fn ask_leader_once(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
        let attempt = || async { self.authorize_forwarding(&call)?.attempt_on_leader(call.clone(), deadline).await };
        self.retry_denial_after_catch_up(deadline, attempt)
            .await
            .map_err(|error| self.forwarding_attempt_error(error, deadline))
    }

    /// Authorizes a request other than a command. Returns an engine handle whose caller is only the author, which is
    /// all that the leader learns about the caller.
    fn authorize_forwarding(&self, call: &Call) -> Result<Self, EngineError> {
        let author = match call {
            Call::Renewals(renewals) => self.authorize_lease_renewal(&renewals.leases),
            Call::HolderRenewals(request) => self.authorize_lease_renewal(&leases_of(&request.renewals)),
            Call::TimeToLive(_) => self.authorize_requirement(RequiredPermission::Authenticated),
            Call::Operation(v1::Operation { request: Some(request), .. }) => self.authorize_request(request),
            _ => self.authorize_requirement(RequiredPermission::Admin),
        }?;
        Ok(self.on_behalf_of(Some(Caller::forwarded(author))))
    }

    /// Converts the error of a single forwarding attempt. A request that no leader has accepted fails with `NotLeader`,
    /// not `Unavailable`, because this node itself is healthy. An embedding application cannot switch to another node,
    /// so it gets the reason instead.
    pub(super) fn forwarding_attempt_error(&self, error: EngineError, deadline: Deadline) -> EngineError {
        let (detail, is_application) = (error.detail(), self.caller.is_none());
        match (ErrorCode::from_number(detail.code), detail.outcome()) {
            (Some(ErrorCode::NotLeader), v1::Outcome::NotApplied) => self.not_leader(),
            (Some(ErrorCode::Unavailable), v1::Outcome::NotApplied) if !is_application => self.not_leader(),
            // The client's own timer fires at the same time, and both must report the same error.
            (Some(ErrorCode::Unavailable), v1::Outcome::Unknown) if Instant::now() >= deadline => {
                crate::engine::timeout_with_unknown_outcome("the leader to respond")
            }
            _ => error,
        }
    }

    /// Makes one attempt: serves the request here if this node leads, and forwards it otherwise.
    async fn attempt_on_leader(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
        match self.inner.consensus.role() {
            Role::Leader => self.serve_locally(call, deadline).await,
            _ => self.forward(call, deadline).await,
        }
    }

    /// Serves a request on whichever member leads, and retries transient errors until the deadline.
    async fn retry_on_leader(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
        // These requests are retried whatever the outcome of the last attempt. For a change (any request but a renewal
        // or a TTL read), an earlier error with an unknown outcome is kept and returned, because a change that may have
        // been made must not be reported as "not applied". A renewal or a read returns the last error instead: clients
        // rely on nothing after it fails, and etcd's clients act on "no leader".
        let is_change = !is_renewal(&call) && !matches!(call, Call::TimeToLive(_));
        let (mut unknown_outcome_error, mut backoff) = (None, FORWARD_RETRY_PAUSE);
        loop {
            let mut leader = self.inner.consensus.leader_changes();
            let initial_leader = *leader.borrow();
            let replaced =
                leader.wait_for(|leader| leader.is_some() && *leader != initial_leader).map(|changed| changed.is_ok());
            let attempt = tokio::select! {
                biased;
                attempt = self.attempt_on_leader(call.clone(), deadline) => attempt,
                // A leader that hangs would use up the time in which its successor can renew a lease.
                true = replaced, if !is_change => continue,
            };
            let error = match attempt {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if !self.should_retry(&error, &mut backoff, deadline).await {
                return Err(unknown_outcome_error.unwrap_or(error));
            }
            if is_change && error.detail().outcome() != v1::Outcome::NotApplied && guard!("change-outcome") {
                unknown_outcome_error = Some(error);
            }
        }
    }

    /// Retries an attempt that was certainly not applied, for as long as a retry may help.
    pub(in crate::engine) async fn retry_while_not_applied<T, F: Future<Output = Result<T, EngineError>>>(
        &self,
        deadline: Deadline,
        attempt: impl Fn() -> F,
    ) -> Result<T, EngineError> {
        let mut backoff = FORWARD_RETRY_PAUSE;
        loop {
            match attempt().await {
                Err(error)
                    if error.detail().outcome() == v1::Outcome::NotApplied
                        && self.should_retry(&error, &mut backoff, deadline).await => {}
                done => return done,
            }
        }
    }

    /// Whether a retry may help, on another leader or a little later. Returns `true` only after the backoff.
    async fn should_retry(&self, error: &EngineError, backoff: &mut Duration, deadline: Deadline) -> bool {
        is_transient_error(error)
            && self.check_running().is_ok()
            && pause_before_retry(self.consensus(), backoff, deadline).await
    }

    async fn forward(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        if timeout == Duration::ZERO {
            return Err(deadline_exceeded(WAITING_IN_QUEUE));
        }
        let author = self.caller.as_ref().map_or(Principal::TRUSTED, |caller| caller.forwarded_author());
        let flow = if is_renewal(&call) { ProposalFlow::Leases } else { self.fair_queue_flow() };
        // The leader parses `client` back into the flow. An empty string stands for `ProposalFlow::Local`.
        let client = if let ProposalFlow::Connection(address) = flow { address.to_string() } else { String::new() };
        let call = v1::ForwardedCall { call: Some(call), author: author.0, client, names_caller: true }.encode_to_vec();
        let answer = match self.inner.consensus.forward_in_flow(flow, call.into(), timeout).await {
            Ok(answer) => v1::ForwardedAnswer::decode(answer).ok().and_then(|answer| answer.answer),
            Err(error) => return Err(forward_error(self.consensus(), error)),
        };
        match answer {
            // Rebuild the leader's authentication error as a local denial: no credentials, or an invalid token.
            Some(Answer::Error(v1::ForwardedError { detail: Some(detail), .. }))
                if detail.code == ErrorCode::Unauthenticated.number() =>
            {
                Err(if author == Principal::ANONYMOUS { Denied::Nobody } else { Denied::Token }.into())
            }
            Some(Answer::Error(error)) => {
                let unknown = || v1::ErrorDetail::of(ErrorCode::Internal, v1::Outcome::Unknown);
                Err(EngineError::from_detail(error.detail.unwrap_or_else(unknown), error.message))
            }
            Some(answer) => Ok(answer),
            None => Err(EngineError::unexpected_reply()),
        }
    }
}
