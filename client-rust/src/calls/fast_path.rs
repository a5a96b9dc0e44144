//! The fast path: a call's first attempt, if it can be sent without waiting for a permit, a route, a connection or a
//! session. The call then waits only for the reply.
//!
//! A thousand waiting callers have a thousand futures. By the time a future is woken, it has left the CPU caches, and
//! each cache line that is read from it costs a memory access. So the future holds only the state that is needed to
//! process the reply. `call` handles everything else, including retries after a failure on the fast path.

use std::sync::Arc;

use d_engine_common::clock::Moment;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::attempt::Target;
use super::call::{ATTEMPT_TIMEOUT_DIVISOR, CallPolicy, FailedAttempt, LARGE_REQUEST_BYTES};
use super::deadline::Deadline;
use super::in_flight::Permit;
use super::late::late_reply;
use super::observed::{ObservedCall, failed_end};
use super::obsolete::SHORT_ATTEMPT;
use super::session::SequenceNumber;
use super::shared::Shared;
use crate::connection::{Expiry, OperationHandle, Pipeline, Reply};
use crate::observe::End;
use crate::protocol::{Failure, Idempotency, Unary, frame};

pub(super) struct FastAttempt<'a> {
    pub(super) submitted: OperationHandle,
    target: Target<'a>,
    number: Option<(SequenceNumber, Moment)>,
    permit: Permit<'a>,
    pub(super) begun: Instant,
}

impl Shared {
    /// Sends a request on the fast path. Returns `None`, and sends nothing, if the call needs the slow path.
    pub(super) fn begin_fast_attempt<R: Unary>(
        self: &Arc<Self>,
        request: &mut R,
        policy: CallPolicy,
        cancel: Option<&CancellationToken>,
        observed: &mut ObservedCall<'_>,
    ) -> Option<FastAttempt<'_>> {
        let is_over = policy.timeout.is_zero() || cancel.is_some_and(CancellationToken::is_cancelled);
        if is_over || !self.settings.pipelined || observed.is_traced() {
            return None;
        }
        let bytes = self.prepare(request).ok()?;
        if bytes > LARGE_REQUEST_BYTES {
            return None;
        }
        let permit = self.in_flight.try_permit(R::OPERATION, bytes).ok()??;
        let begun = Instant::now();
        let route = self.routes.get(policy.served_by)?;
        let connection = Arc::clone(route.connection.as_ref()?);
        let number = if self.uses_session(request, policy) { Some(self.try_sequence_number()?) } else { None };
        if let Some(session) = request.session() {
            *session = number.as_ref().map(SequenceNumber::call);
        }
        // A cached route implies that another attempt could follow.
        let deadline = begun + policy.attempt_timeout(policy.idempotency(number.as_ref()), true);
        let number = number.map(|number| (number, Moment::now()));
        let forward = route.forwards(policy.served_by);
        let target = Target::begin(self, route);
        let operation = frame::operation(request, bytes, observed.trace().as_ref(), forward);
        let (address, call) = (&target.route.address, begun + policy.timeout);
        let node = if policy.may_outlive_attempt(&target.route, 0) { call } else { deadline };
        let expiry = Expiry { attempt: deadline, node, call };
        let submitted = Pipeline::submit(&self.network, address, connection, operation, begun, expiry).ok()?;
        observed.fast_attempt_begins(address);
        Some(FastAttempt { submitted, target, number, permit, begun })
    }
}

impl<'a> FastAttempt<'a> {
    fn idempotency(&self, policy: CallPolicy) -> Idempotency {
        policy.idempotency(self.number.as_ref().map(|(number, _)| number))
    }

    /// Whether the attempt is safe to repeat, and so long that it may end early.
    pub(super) fn may_become_obsolete(&self, policy: CallPolicy) -> bool {
        policy.timeout > SHORT_ATTEMPT * ATTEMPT_TIMEOUT_DIVISOR
            && self.idempotency(policy) != Idempotency::NotIdempotent
    }

    pub(super) async fn reply_unless_obsolete(
        &mut self,
        policy: CallPolicy,
        cancel: Option<&CancellationToken>,
    ) -> Reply {
        let (shared, route, begun) = (self.target.shared, Arc::clone(&self.target.route), self.begun);
        tokio::select! {
            biased;
            reply = self.reply_or_interrupt(policy, cancel) => reply,
            failure = shared.until_obsolete(&route, begun, shared.grace(0)) => Reply::Failed(failure),
        }
    }

    /// Waits for the reply of an attempt that the caller, or a timer of the caller's runtime, may end.
    pub(super) async fn reply_or_interrupt(&mut self, policy: CallPolicy, cancel: Option<&CancellationToken>) -> Reply {
        let shared = self.target.shared;
        let idempotency = self.idempotency(policy);
        let deadline = Deadline::new(self.begun + policy.timeout, cancel, shared.closed());
        let deadline = deadline.sooner(self.begun + policy.attempt_timeout(idempotency, true));
        shared.reply_or_interrupt(&mut self.submitted, &deadline).await
    }

    /// Decodes the reply into `answer`, which is empty. Fails with the reason, or with `None` if the node has executed
    /// nothing.
    pub(super) fn finish<R: Unary>(
        &mut self,
        answer: &mut R::Reply,
        reply: Reply,
        policy: CallPolicy,
        observed: &mut ObservedCall<'_>,
    ) -> Result<(), Option<Failure>> {
        match self.target.read_reply::<R>(answer, reply, self.begun) {
            Some(Ok(())) => {
                observed.fast_attempt_ends(Some(End::Ok));
                self.target.shared.record_revision(R::header(answer).map_or(0, |header| header.revision));
                if let Some((number, sent)) = &mut self.number {
                    number.confirm(*sent);
                }
                Ok(())
            }
            Some(Err(failure)) => {
                let number = self.number.as_ref().map(|(number, _)| number);
                observed.fast_attempt_ends(Some(failed_end(&failure, policy.idempotency(number))));
                Err(Some(failure))
            }
            None => {
                observed.fast_attempt_ends(None);
                Err(None)
            }
        }
    }

    /// Ends the failed attempt, and returns the state with which the slow path continues the call.
    pub(super) async fn fail<R: Unary>(self, failure: Failure) -> (Permit<'a>, FailedAttempt<R::Reply>) {
        let Self { submitted, target, number, permit, begun } = self;
        let (shared, route) = (target.shared, Arc::clone(&target.route));
        drop(target);
        shared.repair_connection(&route.address, &submitted.connection, submitted.received_bytes, &failure).await;
        (permit, FailedAttempt { route, number, begun, failure, late: late_reply::<R>(submitted) })
    }
}
