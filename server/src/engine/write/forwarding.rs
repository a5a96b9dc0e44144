//! Forwards leader-only requests, so that any member can accept them.
//!
//! A forwarded request is never forwarded again: a node that does not lead rejects it.
//!
//! The member that receives a request authenticates the caller, applies its access file and writes the audit line. The
//! leader checks the permissions of the request's author again, because the member's copy of them may be stale.
//!
//! For clients of etcd's API, which expect every member to serve them, a request is retried here. A command is retried
//! only if it was certainly not applied; if no response came, its outcome stays unknown. Renewals and reads of leases
//! are always retried, because they are idempotent. d-engine's own clients retry by themselves, and ask for forwarding
//! only if they cannot reach the leader. The client of an embedded engine always needs forwarding, because it can reach
//! only its own node. The unary requests of generated stubs are forwarded once.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{
    self, answer, command::Command, command_reply::Reply, forwarded_answer::Answer, forwarded_call::Call, operation,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;

use super::admission::{AdmittedWrite, WriteSource};
use super::{HeaderAndReply, OnFollower};
use crate::consensus::{Consensus, FeatureLevel, ForwardError, ForwardHandler, ProposalFlow, ProposalLoad, Role};
use crate::engine::auth::caller::Caller;
use crate::engine::lease::holders::leases_of;
use crate::engine::operation::method_of;
use crate::engine::write::pacing::PacingPermit;
use crate::engine::{Deadline, Engine, EngineError, Inner, WAITING_IN_QUEUE, availability, deadline_exceeded};
use crate::limits::{FORWARD_RETRY_PAUSE, PLAN_ANSWER_BYTES_MAX};
use crate::state_machine::StateMachine as _;
use crate::state_machine::kv::{Denied, KvError, Principal, RequiredPermission, Store};
use crate::work::{cooperative_yield, return_after_yield};

/// Random lease IDs are below this. So these IDs, and the sequential IDs that follow the greatest of them, stay exact
/// as JSON numbers.
const RANDOM_LEASE_ID_END: u64 = 1 << 52;

/// The pause between retries doubles up to this, since thousands of requests may wait for an election. A new leader
/// ends it at once.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(320);

fn is_renewal(call: &Call) -> bool {
    matches!(call, Call::Renewals(_) | Call::HolderRenewals(_))
}

/// Whether a retry may help, on another leader or a little later.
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
    if consensus.failure().borrow().is_some() || Deadline::now() + FORWARD_RETRY_PAUSE >= deadline {
        return false;
    }
    let mut leader = consensus.leader_changes();
    leader.mark_unchanged();
    // Retries when the leader changes, or else after the pause.
    let left = deadline.saturating_duration_since(Deadline::now());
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
    /// Serves the requests that other members forward to this node. Must be called once.
    pub(in crate::engine) fn install_forward_handler(&self) {
        let engine: Weak<Inner> = Arc::downgrade(&self.inner);
        let handler: ForwardHandler = Arc::new(move |call, timeout| {
            let engine = engine.upgrade().map(|inner| Self { inner, caller: None, member: None });
            async move {
                let answer = match (engine, v1::ForwardedCall::decode(call)) {
                    // A disk report is the only request that needs no permission, and so no caller.
                    (Some(engine), Ok(v1::ForwardedCall { call: Some(call), author, client, names_caller }))
                        if names_caller || matches!(call, Call::DiskReport(_)) =>
                    {
                        let flow = client.parse().map_or(ProposalFlow::Local, ProposalFlow::Connection);
                        engine.run_forwarded(flow, call, Principal(author), Deadline::now() + timeout).await
                    }
                    (None, _) => Err(EngineError::Stopped),
                    _ => Err(EngineError::of(
                        ErrorCode::Unsupported,
                        v1::Outcome::NotApplied,
                        "the leader does not support this forwarded request: run the same release on every member"
                            .to_owned(),
                    )),
                };
                let answer = answer.unwrap_or_else(|error| {
                    Answer::Error(v1::ForwardedError { detail: Some(error.detail()), message: error.to_string() })
                });
                v1::ForwardedAnswer { answer: Some(answer) }.encode_to_vec().into()
            }
            .boxed()
        });
        let kv = Arc::downgrade(&self.inner.kv);
        let current_level = move || kv.upgrade().map_or(FeatureLevel::Base, |kv| kv.with_store(Store::feature_level));
        self.inner.consensus.set_forward_handler(handler, current_level);
    }

    /// Serves a request from another member, if its author has the permission. The arguments come from
    /// [`v1::ForwardedCall`].
    async fn run_forwarded(
        self,
        flow: ProposalFlow,
        call: Call,
        author: Principal,
        deadline: Deadline,
    ) -> Result<Answer, EngineError> {
        if let Call::Command(encoded) | Call::CounterCommand(encoded) = call {
            return self.commit_forwarded(flow, encoded, deadline).await.map(Answer::Reply);
        }
        // The sender may have permitted the request by a user's roles. If authentication has been disabled since, only
        // the sender's access file applies. The leader lacks that file, so it denies, and the sender authorizes again.
        self.deny_if_auth_was_disabled(author, deadline).await?;
        let caller = (guard!("forwarded-author")).then(|| Caller::forwarded(author));
        self.on_behalf_of(caller).serve_locally(call, deadline).await
    }

    /// Admits and proposes a command from another member, and returns the encoded reply.
    async fn commit_forwarded(
        &self,
        flow: ProposalFlow,
        encoded: Bytes,
        deadline: Deadline,
    ) -> Result<Bytes, EngineError> {
        let write = v1::Command::decode(encoded.clone())
            .map_err(|error| KvError::Undecodable { message: error.to_string() })?;
        #[cfg(fault_points)]
        let method = write.command.as_ref().map_or("", crate::engine::operation::method_of_command);
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::RECEIVED, method).await?;
        self.deny_if_auth_was_disabled(Principal::from(&write), deadline).await?;
        let reply = match self.wait_and_admit(write, WriteSource::Forwarded { encoded }, deadline).await {
            // Encoded as a reply of the state machine: only in that form does the sender recognize the reason.
            Err(EngineError::Refused(reason)) => {
                let reply = Some(Reply::Error(reason.into()));
                v1::CommandReply { revision: self.revision().get(), reply }.encode_to_vec().into()
            }
            admitted => self.commit(flow, &admitted?, deadline).await?,
        };
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::BEFORE_REPLY, method).await?;
        Ok(reply)
    }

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
        let ((header, reply), answered_at) = (self.decode_command_reply(reply)?, Deadline::now());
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
    async fn wait_until_applied_here(&self, header: Option<v1::ResponseHeader>, deadline: Deadline) {
        let revision = header.map_or(0, |header| header.revision);
        let mut failure = self.inner.consensus.failure();
        tokio::select! {
            biased;
            _ = self.wait_for_revision(revision.into(), deadline) => {}
            _ = failure.wait_for(Option::is_some) => {}
        }
    }

    /// As [`put`](Self::put), on any member.
    ///
    /// # Errors
    /// As [`put`](Self::put), but any member accepts the request.
    pub(crate) async fn put_anywhere(
        &self,
        request: v1::PutRequest,
        deadline: Deadline,
    ) -> Result<v1::PutResponse, EngineError> {
        match return_after_yield(self.write(Command::Put(request), OnFollower::ForwardAndRetry, deadline).await).await?
        {
            answer::Reply::Put(response) => Ok(response),
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    /// As [`grant_lease`](Self::grant_lease), on any member. If the caller gives no ID, a random one is chosen instead
    /// of the next one: etcd's clients do not notice that a cluster was rebuilt, and would keep another client's lease
    /// alive.
    ///
    /// # Errors
    /// As [`grant_lease`](Self::grant_lease), but any member accepts the request.
    pub(crate) async fn grant_lease_anywhere(
        &self,
        request: v1::LeaseGrantRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseGrantResponse, EngineError> {
        loop {
            // Lease ID 0 means that the caller gave no ID.
            let lease = if request.lease == 0 { fastrand::u64(1..RANDOM_LEASE_ID_END) } else { request.lease };
            let grant = v1::LeaseGrantRequest { lease, ..request };
            match return_after_yield(
                self.write(Command::LeaseGrant(grant), OnFollower::ForwardAndRetry, deadline).await,
            )
            .await
            {
                // The random id is taken: draw another one.
                Err(EngineError::Rejected { code: ErrorCode::LeaseExists, .. }) if request.lease == 0 => {}
                Ok(answer::Reply::LeaseGrant(response)) => return Ok(response),
                granted => return Err(granted.err().unwrap_or_else(EngineError::unexpected_reply)),
            }
        }
    }

    /// As [`revoke_lease`](Self::revoke_lease), on any member.
    ///
    /// # Errors
    /// As [`revoke_lease`](Self::revoke_lease), but any member accepts the request.
    pub(crate) async fn revoke_lease_anywhere(
        &self,
        request: v1::LeaseRevokeRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseRevokeResponse, EngineError> {
        match return_after_yield(self.write(Command::LeaseRevoke(request), OnFollower::ForwardAndRetry, deadline).await)
            .await?
        {
            answer::Reply::LeaseRevoke(response) => Ok(response),
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    /// As [`lease_time_to_live`](Self::lease_time_to_live), but served by the leader, and with a higher limit on the
    /// total size of the listed keys.
    ///
    /// # Errors
    /// As [`lease_time_to_live`](Self::lease_time_to_live).
    pub(crate) async fn time_to_live_anywhere(
        &self,
        request: v1::LeaseTimeToLiveRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseTimeToLiveResponse, EngineError> {
        cooperative_yield().await;
        match self.ask_leader(Call::TimeToLive(request), deadline).await? {
            Answer::TimeToLive(response) => {
                self.wait_until_applied_here(response.header, deadline).await;
                self.authorize_lease_keys_from_leader(&response, deadline).await.map(|()| response)
            }
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    /// Checks the keys of a lease that the leader has listed. The leader does not have this member's access file. A key
    /// may be newer than the permissions that this member knows, so it catches up first.
    async fn authorize_lease_keys_from_leader(
        &self,
        lease: &v1::LeaseTimeToLiveResponse,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        if !lease.keys.is_empty() && self.caller.is_some() && !self.is_leader() && guard!("forwarded-author") {
            self.wait_for_read_barrier(deadline).await?;
        }
        self.authorize_lease_keys(lease)
    }

    /// Adds a member that has not started yet, or records a member's new peer address. As
    /// [`add_or_update_member`](Self::add_or_update_member), but on any member, if the caller may change the
    /// membership.
    pub(crate) async fn add_or_update_member_via_leader(
        &self,
        placement: v1::MemberPlacement,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        self.ask_leader(Call::Placement(placement), deadline).await.map(drop)
    }

    /// Changes the membership, on any member. If the leader itself is to be removed or demoted, its successor makes the
    /// change.
    pub(crate) async fn change_member_via_leader(
        &self,
        change: v1::change_member_request::Change,
        deadline: Deadline,
    ) -> Result<v1::ChangeMemberResponse, EngineError> {
        let change = Some(change);
        let request = operation::Request::ChangeMember(v1::ChangeMemberRequest { change, force: false });
        let method = method_of(&request);
        let operation = v1::Operation { request: Some(request), ..v1::Operation::default() };
        match self.audit_result(method, self.ask_leader(Call::Operation(operation), deadline).await)? {
            Answer::Answered(v1::Answer { reply: Some(answer::Reply::ChangeMember(changed)), .. }) => Ok(changed),
            _ => Err(EngineError::unexpected_reply()),
        }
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
    async fn ask_leader(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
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
            (Some(ErrorCode::Unavailable), v1::Outcome::Unknown) if Deadline::now() >= deadline => {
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
        let timeout = deadline.saturating_duration_since(Deadline::now());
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

    /// Serves a request other than a command on this node.
    async fn serve_locally(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
        Ok(match call {
            Call::Command(_) | Call::CounterCommand(_) => {
                return Err(EngineError::internal("a write was not admitted"));
            }
            Call::DiskReport(report) => Answer::FullDisks(self.inner.headroom.record_follower_report(report)),
            Call::Placement(placement) => {
                // A node that no longer leads may have stale permissions, so it redirects instead of denying.
                self.redirect_to_leader_if_denied(
                    self.authorize_as_confirmed_leader(deadline, || self.authorize_admin()).await,
                )?;
                self.add_or_update_member(placement, deadline).await?;
                Answer::Answered(v1::Answer::default())
            }
            Call::Renewals(renewals) => {
                Answer::Renewed(v1::LeaseRenewed { ttl_ms: self.renew_as_leader(&renewals.leases, deadline).await? })
            }
            Call::HolderRenewals(request) => {
                let results = self.renew_and_check_lock_holders(request.renewals, deadline).await?;
                Answer::HoldersRenewed(v1::ControlResponse { results, ..Default::default() })
            }
            // Only clients of etcd's API send this, and they accept responses as large as those to their transactions.
            Call::TimeToLive(request) => {
                Answer::TimeToLive(self.time_to_live(request, PLAN_ANSWER_BYTES_MAX, deadline).await?)
            }
            Call::Operation(operation) => {
                // A missing or unknown request becomes a `Cancel`, which `run` rejects as unsupported.
                let request = operation.request.unwrap_or(operation::Request::Cancel(v1::CancelOperation {}));
                // Boxed, to keep the futures of the far more frequent commands small.
                let reply = Box::pin(self.run(request, deadline)).await?;
                Answer::Answered(v1::Answer { reply: Some(reply), ..v1::Answer::default() })
            }
        })
    }
}
