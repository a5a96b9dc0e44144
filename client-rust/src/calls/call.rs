//! One call: attempts within one deadline, each at the node that the topology chooses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_common::exclusive::checkpoint;
use d_engine_proto::limits;
use tokio::time::Instant;
use tracing::Instrument;

use super::deadline::Deadline;
use super::fast_path::FastAttempt;
use super::late::LateReply;
use super::observed::ObservedCall;
use super::restore::Generation;
use super::retry_loop::Attempts;
use super::scope::Scope;
use super::session::SequenceNumber;
use super::settings::bounded;
use super::shared::Shared;
use crate::connection::Address;
use crate::protocol::{Failure, Idempotency, StripPrefix as _, Unary};
use crate::topology::{Route, ServedBy};
use crate::types::{Error, ErrorCause, ErrorKind, Outcome};

/// An attempt that may be retried gets the call's timeout divided by this, which leaves time for other nodes if its
/// node does not respond. If that was too short, the next attempt gets half of the remaining time. A leader-only call
/// gives all the remaining time to its third attempt. A [late](super::late) response to any attempt still ends the
/// call. A long attempt ends early if it becomes [obsolete](super::obsolete).
pub(super) const ATTEMPT_TIMEOUT_DIVISOR: u32 = 4;
/// A larger request may take longer than one attempt to arrive over a slow link, and a retry would only queue up behind
/// it. So the first attempt of a large leader-only call gets the whole timeout. That attempt ends early if another node
/// becomes the leader. It also ends if its connection was dropped, but only after half of the time, and not before a
/// slow link could have carried everything in flight.
pub(super) const LARGE_REQUEST_BYTES: usize = 64 << 10;
/// The throughput of a link of 1 Mbit/s. While such a link is busy with requests, nothing is received, and the
/// connection is dropped. The client cannot tell how much has really been sent, because the operating system buffers
/// hundreds of kilobytes.
const SLOW_LINK_BYTES_PER_MS: u64 = 100;

const RUNTIME_STALLED: &str = "the Tokio runtime in which the client was built is not running: keep it running while \
                               the client is used, or build the client in the runtime that uses it";
/// How long the client's runtime may take to run the probe task. If the runtime is not running, a call may overrun its
/// deadline by this much.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) struct CallPolicy {
    pub(crate) served_by: ServedBy,
    pub(crate) idempotency: Idempotency,
    pub(crate) timeout: Duration,
}

impl CallPolicy {
    /// The idempotency of an attempt: a sequence number makes the request idempotent.
    pub(super) fn idempotency(&self, number: Option<&SequenceNumber>) -> Idempotency {
        if number.is_some() { Idempotency::Idempotent } else { self.idempotency }
    }

    /// Whether the node may keep working on an attempt until the call's deadline, after `short_attempts` attempts that
    /// were too short. Only one attempt may: the first if it goes to the leader, and otherwise the second. The other
    /// attempts also time out on the node, which then reports what it was waiting for, such as a leader or a revision.
    pub(super) fn may_outlive_attempt(&self, route: &Route, short_attempts: u32) -> bool {
        self.served_by != ServedBy::Any && short_attempts == u32::from(!route.is_leader)
    }

    /// The timeout of an attempt. `can_retry` says whether another attempt could follow. The last attempt gets all the
    /// remaining time.
    pub(super) fn attempt_timeout(&self, idempotency: Idempotency, can_retry: bool) -> Duration {
        let timeout = bounded(self.timeout);
        match idempotency {
            Idempotency::NoSideEffects | Idempotency::Idempotent if can_retry => timeout / ATTEMPT_TIMEOUT_DIVISOR,
            _ => timeout,
        }
    }
}

pub(super) struct FailedAttempt<T> {
    pub(super) route: Arc<Route>,
    /// The sequence number in the session, and the time when the request was sent.
    pub(super) number: Option<(SequenceNumber, Moment)>,
    pub(super) begun: Instant,
    pub(super) failure: Failure,
    pub(super) late: Option<LateReply<T>>,
}

impl Shared {
    /// Makes a call, with as many attempts as it takes and the deadline allows.
    ///
    /// The future holds little more than a call on the [fast path](super::fast_path) needs. Everything else is boxed,
    /// and the request stays with the caller.
    #[expect(clippy::manual_async_fn, reason = "the future of an `async fn` keeps room for its arguments twice")]
    pub(crate) fn call<'a, R: Unary>(
        self: &'a Arc<Self>,
        scope: &'a Scope,
        request: &'a mut R,
        mut policy: CallPolicy,
    ) -> impl Future<Output = Result<R::Reply, Error>> + Send + use<'a, R> {
        async move {
            checkpoint().await;
            policy.timeout = scope.budget(policy.timeout);
            request.check().map_err(|message| Error::invalid(R::OPERATION, message))?;
            request.add_prefix(&scope.namespace).map_err(|error| Error::invalid(R::OPERATION, error.to_string()))?;
            let mut observed = self.observe::<R>(false);
            if let Some(parent) = scope.trace {
                observed.set_parent(parent);
            }
            let generation = self.generation();
            let _write = self.in_flight.count_write(policy.idempotency);
            let mut attempt = self.begin_fast_attempt(request, policy, scope.cancel.as_ref(), &mut observed);
            let mut failure = None;
            if let Some(attempt) = &mut attempt {
                let reply = if attempt.may_become_obsolete(policy) {
                    let reply = Box::pin(attempt.reply_unless_obsolete(policy, scope.cancel.as_ref()));
                    self.network.tasks.with_runtime(reply).await
                } else if scope.cancel.is_none() && self.network.tasks.is_current_runtime() {
                    attempt.submitted.reply().await
                } else {
                    Box::pin(attempt.reply_or_interrupt(policy, scope.cancel.as_ref())).await
                };
                let mut answer = R::Reply::default();
                match attempt.finish::<R>(&mut answer, reply, policy, &mut observed) {
                    Ok(()) => {
                        observed.succeeded();
                        answer.strip_prefix(&scope.namespace);
                        return Ok(answer);
                    }
                    Err(why) => failure = why,
                }
            }
            let span = observed.span();
            // If the attempt ended without a failure, the node has executed nothing, so the call starts over.
            let failed = attempt.take().zip(failure);
            let rest = self.admit(request, policy, scope, &mut observed, failed, generation).instrument(span);
            let rest = self.network.tasks.with_runtime(Box::pin(rest));
            let result = rest.await;
            let mut answer = self.finish(result, &mut observed)?;
            answer.strip_prefix(&scope.namespace);
            Ok(answer)
        }
    }

    /// Makes a call to one node, with a single attempt. Only for calls that change nothing. Rare as they are, they need
    /// no pipeline.
    pub(crate) async fn call_node<R: Unary>(
        &self,
        address: Address,
        request: R,
        deadline: &Deadline<'_>,
    ) -> Result<R::Reply, Error> {
        let mut observed = self.observe::<R>(false);
        let span = observed.span();
        let call = async {
            let _permit = self.in_flight.permit(R::OPERATION, request.encoded_len(), deadline).await?;
            let attempt = observed.attempt(&address);
            let result = match self.wait_for_connection(&address, deadline).await {
                Ok(_) => {
                    self.send_to_node(&address, request, deadline, attempt.trace()).instrument(attempt.span()).await
                }
                Err(failure) => Err(failure),
            };
            attempt.ends(&result, Idempotency::NoSideEffects);
            result.map_err(|failure| failure.into_error(R::OPERATION, Idempotency::NoSideEffects, address.as_str()))
        };
        let result = self.network.tasks.with_runtime(Box::pin(call.instrument(span))).await;
        self.finish(result, &mut observed)
    }

    fn finish<T>(&self, result: Result<T, Error>, observed: &mut ObservedCall<'_>) -> Result<T, Error> {
        let result = result.map_err(|error| self.explain(error));
        observed.ends(&result);
        if let Err(error) = &result {
            self.counters.failures.add();
            if error.outcome() == Outcome::Unknown {
                self.counters.unknown_outcomes.add();
            }
        }
        result
    }

    /// Makes a call on the client's own behalf, such as a renewal. Also returns when the successful attempt was sent.
    pub(crate) async fn internal_call<R: Unary>(
        self: &Arc<Self>,
        mut request: R,
        policy: CallPolicy,
        deadline: &Deadline<'_>,
    ) -> Result<(R::Reply, Moment), Error> {
        let mut observed = self.observe::<R>(true);
        let span = observed.span();
        let mut attempts = Attempts::new::<R>(self, &mut request, policy, *deadline, self.generation());
        let result = attempts.run(&mut request, None, &mut observed).instrument(span).await;
        let result = result.map_err(|error| if attempts.in_doubt { error.in_doubt() } else { error });
        observed.ends(&result);
        // The send time is always known for internal calls. The default is far in the past, so it could not extend any
        // lease.
        result.map(|(reply, sent)| (reply, sent.unwrap_or_default()))
    }

    /// Makes a call once it has a permit, or continues one whose attempt on the fast path failed.
    async fn admit<R: Unary>(
        self: &Arc<Self>,
        request: &mut R,
        policy: CallPolicy,
        scope: &Scope,
        observed: &mut ObservedCall<'_>,
        failed: Option<(FastAttempt<'_>, Failure)>,
        generation: Generation,
    ) -> Result<R::Reply, Error> {
        let tasks = &self.network.tasks;
        let probe = (!tasks.is_current_runtime()).then(|| (tasks.probe(), Instant::now() + PROBE_TIMEOUT));
        let begun = failed.as_ref().map_or_else(Instant::now, |(attempt, _)| attempt.begun);
        let deadline = Deadline::new(begun + policy.timeout, scope.cancel.as_ref(), self.closed());
        let (_permit, failed) = match failed {
            Some((attempt, failure)) => {
                let (permit, failed) = attempt.fail::<R>(failure).await;
                (permit, Some(failed))
            }
            None if deadline.is_cancelled() => return Err(Error::cancelled(R::OPERATION)),
            None if policy.timeout.is_zero() => return Err(Error::deadline_exceeded(R::OPERATION)),
            None => {
                let bytes = self.prepare(request)?;
                let permit = match self.in_flight.try_permit(R::OPERATION, bytes) {
                    Ok(Some(permit)) => permit,
                    Ok(None) | Err(_) => match self.in_flight.permit(R::OPERATION, bytes, &deadline).await {
                        Err(error) if error.kind() == ErrorKind::Closed && self.continues_read(scope) => {
                            self.in_flight.permit_while_closing()
                        }
                        permit => permit?,
                    },
                };
                (permit, None)
            }
        };
        let mut attempts = Attempts::new::<R>(self, request, policy, deadline, generation);
        match attempts.run(request, failed, observed).await {
            Ok((reply, _)) => {
                self.record_revision(R::header(&reply).map_or(0, |header| header.revision));
                Ok(reply)
            }
            Err(error) => {
                let error = if attempts.in_doubt { error.in_doubt() } else { error };
                let is_unavailable = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::DeadlineExceeded);
                let is_runtime_stalled = match probe {
                    // If the attempt on the fast path took all of the call's time, the probe has only just been
                    // spawned.
                    Some((probe, until)) if is_unavailable => {
                        !matches!(tokio::time::timeout_at(until, probe).await, Ok(Ok(())))
                    }
                    _ => false,
                };
                if is_runtime_stalled {
                    return Err(error.with_message(RUNTIME_STALLED).with_cause(ErrorCause::RuntimeStalled));
                }
                Err(error)
            }
        }
    }

    /// Whether a call belongs to a read of several pages for which the closing client still waits.
    fn continues_read(&self, scope: &Scope) -> bool {
        scope.is_counted_read && !self.closed().is_cancelled()
    }

    pub(super) fn time_to_send(&self) -> Duration {
        Duration::from_millis(self.in_flight.bytes() / SLOW_LINK_BYTES_PER_MS)
    }

    pub(super) fn prepare<R: Unary>(&self, request: &mut R) -> Result<usize, Error> {
        if self.settings.monotonic_reads
            && let Some(Some(read)) = request.read_options()
            && read.revision == 0
        {
            read.min_revision = read.min_revision.max(self.max_revision_seen.load(Ordering::Relaxed));
        }
        let bytes = request.encoded_len();
        if bytes as u64 > limits::REQUEST_BYTES_MAX { Err(too_large(R::OPERATION, bytes)) } else { Ok(bytes) }
    }

    pub(super) fn uses_session<R: Unary>(&self, request: &mut R, policy: CallPolicy) -> bool {
        policy.idempotency == Idempotency::NotIdempotent && self.settings.sessions && request.session().is_some()
    }
}

/// The error of a request that exceeds every server's size limit. A server could not even decode the request, and would
/// end the stream with all operations on it.
fn too_large(operation: &'static str, bytes: usize) -> Error {
    let max = limits::REQUEST_BYTES_MAX;
    let message = format!("the request has {bytes} bytes, the limit is {max} (request_bytes_max)");
    Error::new(operation, ErrorKind::ResourceExhausted, Outcome::NotApplied, message)
}
