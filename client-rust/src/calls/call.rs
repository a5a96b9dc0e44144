//! One call: attempts within one deadline, each at the node that the topology chooses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_common::exclusive::checkpoint;
use d_engine_common::guard;
use d_engine_proto::{ErrorCode, limits};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tracing::Instrument;

use super::attempt::Target;
use super::choose::NoRoute;
use super::deadline::{Deadline, WaitError};
use super::fast_path::FastAttempt;
use super::late::{AttemptResult, LateReply, is_state_machine_error};
use super::observed::ObservedCall;
use super::obsolete::{Grace, SHORT_ATTEMPT};
use super::restore::Generation;
use super::retry::{Decision, decide};
use super::scope::Scope;
use super::session::SequenceNumber;
use super::settings::bounded;
use super::shared::Shared;
use crate::connection::{Address, SUSPECT_AFTER, backoff, longest_backoff, next_result};
use crate::protocol::{Failure, Idempotency, StripPrefix as _, Unary};
use crate::topology::{Route, ServedBy, Topology};
use crate::types::{Error, ErrorKind, Outcome};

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

/// The error message if the client's runtime is not running.
const RUNTIME_STALLED: &str = "the Tokio runtime in which the client was built is not running: keep it running while \
                               the client is used, or build the client in the runtime that uses it";
/// How long the client's runtime may take to run the probe task. If the runtime is not running, a call may overrun its
/// deadline by this much.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);

/// Which nodes may serve a call, whether it can be repeated, and its timeout.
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

/// An attempt that failed.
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

    /// Records the result of one of the application's calls, and adds the reason to its error.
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
                Err(if is_runtime_stalled { error.with_message(RUNTIME_STALLED) } else { error })
            }
        }
    }

    /// Whether a call belongs to a read of several pages for which the closing client still waits.
    fn continues_read(&self, scope: &Scope) -> bool {
        scope.is_counted_read && !self.closed().is_cancelled()
    }

    /// How long a slow link needs for all requests in flight.
    pub(super) fn time_to_send(&self) -> Duration {
        Duration::from_millis(self.in_flight.bytes() / SLOW_LINK_BYTES_PER_MS)
    }

    /// Completes a request, and returns its size in bytes.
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

    /// Whether the request needs a sequence number in the client's session.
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

/// The attempts of one call. [`run`](Self::run) goes from one state to the next:
///
/// ```text
///   assign_sequence_number ──▶ choose ──▶ send ──▶ response
///     ▲                                    │ failure
///     │                                    ▼
///     └──────────── pause ◀──────── handle_failure ──▶ error
/// ```
struct Attempts<'a> {
    shared: &'a Arc<Shared>,
    operation: &'static str,
    policy: CallPolicy,
    deadline: Deadline<'a>,
    generation: Generation,
    uses_session: bool,
    /// Whether the request exceeds [`LARGE_REQUEST_BYTES`].
    is_large: bool,
    /// The sequence number in the session, if the call has one.
    number: Option<SequenceNumber>,
    /// Nodes at which an attempt failed.
    tried: Vec<Address>,
    retries: u32,
    /// The last attempt that failed.
    last: Option<(Address, Failure)>,
    /// Whether an attempt may have been applied, or may still be. Stays true unless a later attempt reveals the
    /// outcome.
    in_doubt: bool,
    /// The number of attempts that may have failed only because their timeout was too short.
    short_attempts: u32,
    /// The number of attempts that were sent and got no response in time.
    timeouts: u32,
    /// The current time, read once for several steps, as reading the clock is a good part of the cost of an attempt.
    now: Instant,
}

impl<'a> Attempts<'a> {
    fn new<R: Unary>(
        shared: &'a Arc<Shared>,
        request: &mut R,
        policy: CallPolicy,
        deadline: Deadline<'a>,
        generation: Generation,
    ) -> Self {
        Self {
            uses_session: shared.uses_session(request, policy),
            is_large: request.encoded_len() > LARGE_REQUEST_BYTES,
            shared,
            operation: R::OPERATION,
            policy,
            deadline,
            generation,
            number: None,
            tried: Vec::new(),
            retries: 0,
            last: None,
            in_doubt: false,
            short_attempts: 0,
            timeouts: 0,
            now: Instant::now(),
        }
    }

    /// Makes attempts until one succeeds or no retry is allowed. `failed` is an attempt on the fast path, if there was
    /// one. Also returns when the successful attempt was sent, where that is needed.
    async fn run<R: Unary>(
        &mut self,
        request: &mut R,
        failed: Option<FailedAttempt<R::Reply>>,
        observed: &mut ObservedCall<'_>,
    ) -> Result<(R::Reply, Option<Moment>), Error> {
        let mut late = FuturesUnordered::new();
        let mut failed = failed.map(|FailedAttempt { route, number, begun, failure, late: reply }| {
            let sent;
            (self.number, sent) = number.unzip();
            late.extend(reply.map(|reply| self.shared.await_late::<R>(reply, Arc::clone(&route), begun, sent)));
            (route, failure)
        });
        loop {
            let pause = failed.take().map(|(route, failure)| self.handle_failure(&route, failure)).transpose()?;
            let (expects_late, mut timed_out) = (!late.is_empty(), None);
            let next = async {
                if let Some(pause) = pause {
                    self.pause(pause, expects_late).await?;
                }
                self.assign_sequence_number(request).await?;
                let (route, can_retry) = self.choose().await?;
                self.shared.check_generation(self.operation, self.generation)?;
                let result = self.send(request, &route, can_retry, observed, &mut timed_out).await;
                Ok::<_, Error>(result.map_err(|failure| (route, failure)))
            };
            let ended = tokio::select! {
                biased;
                Some(ended) = next_result(&mut late), if expects_late => ended,
                ended = next => ended?,
            };
            late.extend(timed_out);
            match ended {
                Ok((reply, sent)) => {
                    if let (Some(mut number), Some(sent)) = (self.number.take(), sent) {
                        number.confirm(sent);
                    }
                    return Ok((reply, sent));
                }
                Err(attempt) => failed = Some(attempt),
            }
        }
    }

    /// Assigns a sequence number in the session to the request, if it needs one.
    async fn assign_sequence_number<R: Unary>(&mut self, request: &mut R) -> Result<(), Error> {
        if !self.uses_session || self.number.is_some() {
            return Ok(());
        }
        self.number = Some(match self.shared.try_sequence_number() {
            Some(number) => number,
            None => self.shared.sequence_number(self.operation, &self.deadline).await?,
        });
        if let Some(session) = request.session() {
            *session = self.number.as_ref().map(SequenceNumber::call);
        }
        self.now = Instant::now();
        Ok(())
    }

    /// Waits until a node is available. Also returns whether another attempt could follow.
    async fn choose(&mut self) -> Result<(Arc<Route>, bool), Error> {
        let served_by = self.policy.served_by;
        if let Some(chosen) = self.shared.try_route(served_by, &self.tried, &self.deadline, self.now) {
            return Ok(chosen);
        }
        let chosen = self.shared.choose_route(served_by, &self.tried, &self.deadline).await;
        self.now = Instant::now();
        chosen.map_err(|no_route| match no_route {
            NoRoute::Ended(ended) => ended.error(self.operation, || self.timeout_error()),
            NoRoute::Rejected(rejection) => rejection.error(self.operation),
        })
    }

    /// Makes one attempt. Sets `late` if a response may still follow its failure.
    async fn send<R: Unary>(
        &mut self,
        request: &R,
        route: &Arc<Route>,
        can_retry: bool,
        observed: &mut ObservedCall<'_>,
        late: &mut Option<BoxFuture<'a, Option<AttemptResult<R::Reply>>>>,
    ) -> Result<(R::Reply, Option<Moment>), Failure> {
        let idempotency = self.policy.idempotency(self.number.as_ref());
        let forward = route.forwards(self.policy.served_by);
        let outlives_attempt = self.policy.may_outlive_attempt(route, self.short_attempts);
        let target =
            Target::begin(self.shared, Arc::clone(route)).forwarding(forward).outliving_attempt(outlives_attempt);
        let deadline = self.deadline.sooner(self.now + self.attempt_timeout(idempotency, can_retry));
        // A read does not need the send time.
        let sent = (self.number.is_some() || observed.is_internal()).then(Moment::now);
        let attempt = observed.attempt(&route.address);
        let mut late_reply = None;
        let response = self
            .shared
            .attempt(target, request, &deadline, self.now, &attempt, &mut late_reply)
            .instrument(attempt.span());
        let obsolete = async {
            match self.grace(idempotency, deadline.at.saturating_duration_since(self.now)) {
                Some(grace) => self.shared.until_obsolete(route, self.now, grace).await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            biased;
            result = response => result,
            failure = obsolete => Err(failure),
        };
        attempt.ends(&result, idempotency);
        *late = late_reply.map(|reply| self.shared.await_late::<R>(reply, Arc::clone(route), self.now, sent));
        let reply = result?;
        if forward && self.policy.served_by == ServedBy::Leader {
            self.shared.note_forwarded(&route.address);
        }
        Ok((reply, sent))
    }

    /// The timeout of an attempt that begins now; see [`ATTEMPT_TIMEOUT_DIVISOR`]. `can_retry` says whether another
    /// attempt could follow.
    fn attempt_timeout(&self, idempotency: Idempotency, can_retry: bool) -> Duration {
        if can_retry && self.short_attempts > 0 && self.policy.served_by != ServedBy::Leader {
            // Another node might serve the call sooner, so half of the time is kept for a retry there.
            return self.deadline.at.saturating_duration_since(self.now) / 2;
        }
        self.policy.attempt_timeout(idempotency, can_retry && !self.needs_full_timeout())
    }

    /// The grace of an attempt with this `timeout`, or `None` if it cannot end early.
    fn grace(&self, idempotency: Idempotency, timeout: Duration) -> Option<Grace> {
        if idempotency == Idempotency::NotIdempotent {
            return None;
        }
        let grace = self.shared.grace(self.timeouts);
        if !self.needs_full_timeout() {
            return (timeout > SHORT_ATTEMPT).then_some(grace);
        }
        // Leaves some time for another attempt, however much is in flight, as the connection may be dead.
        let longest = self.shared.time_to_send().clamp(timeout / 2, timeout * 7 / 8);
        let dropped_connection = if self.is_large { longest } else { longest.min(grace.dropped_connection) };
        Some(Grace { new_leader: Duration::ZERO, dropped_connection })
    }

    /// Whether only the leader serves the call and needs all the remaining time: the request is large, or two attempts
    /// were too short. A single short attempt may have failed because of a connection that died while the answer was on
    /// its way.
    fn needs_full_timeout(&self) -> bool {
        self.policy.served_by == ServedBy::Leader && (self.is_large || self.short_attempts > 1)
    }

    /// Records a failed attempt, and decides whether another one follows. Returns the pause before it, or the error
    /// with which the call ends.
    fn handle_failure(&mut self, route: &Route, failure: Failure) -> Result<Duration, Error> {
        let (shared, address) = (self.shared, &route.address);
        let idempotency = self.policy.idempotency(self.number.as_ref());
        let redirected = shared.note_failure(address, &failure);
        self.in_doubt |= failure.outcome(idempotency) == Outcome::Unknown;
        self.short_attempts += u32::from(self.was_too_short(address, &failure));
        self.timeouts += u32::from(matches!(failure, Failure::TimedOut { sent: true, .. }));
        let Decision::Retry { elsewhere, at_least } = self.decide(&failure, idempotency) else {
            return Err(failure.into_error(self.operation, idempotency, address.as_str()));
        };
        if self.deadline.is_cancelled() {
            let message = format!("the request was cancelled; its last attempt failed: {}", failure.message());
            let outcome = failure.outcome(idempotency);
            return Err(Error::new(self.operation, ErrorKind::Cancelled, outcome, message).at(address.as_str()));
        }
        let pause = {
            let mut state = shared.state.lock();
            // The cached routes imply that another attempt could follow, which has to be checked again.
            shared.routes.clear();
            if !state.budget.withdraw(Instant::now(), shared.counters.calls()) {
                shared.counters.budget_exhausted.add();
                at_least.max(longest_backoff(&mut state.rng))
            } else if redirected {
                Duration::ZERO
            } else if self.waits_for_leader(&state.topology) {
                at_least
            } else {
                at_least.max(backoff(self.retries, &mut state.rng))
            }
        };
        tracing::debug!(%address, cause = failure.message(), ?pause, "retrying");
        shared.counters.retries.add();
        if self.in_doubt {
            shared.counters.repeats.add();
        }
        self.retries += 1;
        if elsewhere && !self.tried.contains(address) {
            self.tried.push(address.clone());
        }
        // A forwarder's `NotLeader` is less informative than the reason why this client cannot reach the leader.
        let is_forwarder_error =
            route.forwards(self.policy.served_by) && failure.is_rejected_with(ErrorCode::NotLeader);
        // A timeout while connecting is less informative than the reason why the previous connection to that node
        // failed.
        let is_cut_short = matches!(failure, Failure::TimedOut { sent: false, .. })
            && matches!(&self.last, Some((previous, Failure::NotSent(_))) if previous == address);
        // A timeout is also less informative than a series of rejected tokens.
        let follows_logins = matches!(failure, Failure::TimedOut { after, .. } if after < SUSPECT_AFTER && self.retries > 2)
            && self.last.as_ref().is_some_and(|(_, last)| shared.should_reauthenticate(last));
        if !is_forwarder_error && !is_cut_short && !follows_logins {
            self.last = Some((address.clone(), failure));
        }
        Ok(pause)
    }

    /// Whether the next attempt waits for a leader anyway. A backoff before it could outlast that wait.
    fn waits_for_leader(&self, topology: &Topology) -> bool {
        self.policy.served_by == ServedBy::Leader && !topology.leader_is_usable()
    }

    /// Whether an attempt may have failed only because its timeout was too short.
    fn was_too_short(&self, address: &Address, failure: &Failure) -> bool {
        match failure {
            // A connection on which nothing was received has been dropped. The request goes to the leader again over a
            // new connection, and may need more time. Any other node may be down, so its timeout does not count as too
            // short.
            Failure::TimedOut { .. } => {
                self.policy.served_by == ServedBy::Leader || self.shared.network.connections.ready(address).is_some()
            }
            failure => failure.code() == Some(ErrorCode::DeadlineExceeded),
        }
    }

    /// Decides whether to retry after a failure, and updates the session if the failure concerns it.
    fn decide(&mut self, failure: &Failure, idempotency: Idempotency) -> Decision {
        if self.shared.should_reauthenticate(failure) {
            return Decision::Retry { elsewhere: false, at_least: Duration::ZERO };
        }
        if self.shared.settings.in_process.is_some()
            && self.policy.served_by == ServedBy::Leader
            && failure.is_rejected_with(ErrorCode::Unauthenticated)
        {
            // Authentication was enabled a moment ago. The embedded node authenticates its application's requests once
            // it has applied that change.
            return Decision::Retry { elsewhere: false, at_least: Duration::ZERO };
        }
        if failure.code() == Some(ErrorCode::FutureRevision) && self.policy.served_by == ServedBy::Any {
            // The revision may come from another node's answer, and this node may be slightly behind. The leader is
            // never behind, so its answer, or that of its successor, is final.
            self.policy.served_by = ServedBy::PreferLeader;
            return Decision::Retry { elsewhere: true, at_least: Duration::ZERO };
        }
        if let Some(used) = &self.number {
            match failure.code() {
                Some(ErrorCode::SessionExpired) => {
                    self.shared.sessions.expired(used);
                    if guard!("in-doubt", !self.in_doubt) {
                        self.number = None;
                        return Decision::Retry { elsewhere: false, at_least: Duration::ZERO };
                    }
                }
                // A new sequence number acknowledges the calls that have ended since, which may free enough of the
                // session's cached responses.
                Some(ErrorCode::ResourceExhausted) if !self.in_doubt => {
                    if let Some(rejected) = self.number.take() {
                        self.shared.sessions.rejected(rejected);
                    }
                }
                _ if is_state_machine_error(failure) => self.in_doubt = false,
                _ => {}
            }
        }
        decide(failure, idempotency)
    }

    async fn pause(&mut self, pause: Duration, expects_late: bool) -> Result<(), Error> {
        self.now = Instant::now();
        if self.now >= self.deadline.at || (self.now + pause >= self.deadline.at && !expects_late) {
            return Err(self.timeout_error());
        }
        if !pause.is_zero() {
            let paused = Box::pin(self.deadline.wait(tokio::time::sleep(pause))).await;
            if let Err(ended @ (WaitError::Closed | WaitError::Cancelled)) = paused {
                return Err(ended.error(self.operation, || Error::closed(self.operation)));
            }
            self.now = Instant::now();
        }
        Ok(())
    }

    /// The error of a call whose deadline passes between two attempts. It reports the last failure, because a mere
    /// timeout does not tell the user what to do.
    fn timeout_error(&mut self) -> Error {
        let timeout = self.policy.timeout;
        match self.last.take() {
            Some((address, failure)) => {
                let idempotency = self.policy.idempotency(self.number.as_ref());
                let error = failure.into_error(self.operation, idempotency, address.as_str());
                error.with_retry_summary(format!("{timeout:?} and {} retries", self.retries))
            }
            None => self.shared.no_node_error(self.operation, self.policy.served_by, timeout),
        }
    }
}
