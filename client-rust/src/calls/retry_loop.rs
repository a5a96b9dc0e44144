//! The retry loop: the attempts of a call that did not succeed on the fast path.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_common::guard;
use d_engine_proto::ErrorCode;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tracing::Instrument;

use super::attempt::Target;
use super::call::{CallPolicy, FailedAttempt, LARGE_REQUEST_BYTES};
use super::choose::NoRoute;
use super::deadline::{Deadline, WaitError};
use super::late::{AttemptResult, is_state_machine_error};
use super::observed::ObservedCall;
use super::obsolete::{Grace, SHORT_ATTEMPT};
use super::restore::Generation;
use super::retry::{Decision, decide};
use super::session::SequenceNumber;
use super::shared::Shared;
use crate::connection::{Address, SUSPECT_AFTER, backoff, longest_backoff, next_result};
use crate::protocol::{Failure, Idempotency, Unary};
use crate::topology::{Route, ServedBy, Topology};
use crate::types::{Error, ErrorKind, Outcome};

/// The attempts of one call. [`run`](Self::run) goes from one state to the next:
///
/// ```text
///   assign_sequence_number ──▶ choose ──▶ send ──▶ response
///     ▲                                    │ failure
///     │                                    ▼
///     └──────────── pause ◀──────── handle_failure ──▶ error
/// ```
pub(super) struct Attempts<'a> {
    shared: &'a Arc<Shared>,
    operation: &'static str,
    policy: CallPolicy,
    deadline: Deadline<'a>,
    generation: Generation,
    uses_session: bool,
    is_large: bool,
    number: Option<SequenceNumber>,
    tried: Vec<Address>,
    retries: u32,
    last: Option<(Address, Failure)>,
    /// Whether an attempt may have been applied, or may still be. Stays true unless a later attempt reveals the
    /// outcome.
    pub(super) in_doubt: bool,
    /// The number of attempts that may have failed only because their timeout was too short.
    short_attempts: u32,
    timeouts: u32,
    /// The current time, read once for several steps, as reading the clock is a good part of the cost of an attempt.
    now: Instant,
}

impl<'a> Attempts<'a> {
    pub(super) fn new<R: Unary>(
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
    pub(super) async fn run<R: Unary>(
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

    /// The timeout of an attempt that begins now; see `ATTEMPT_TIMEOUT_DIVISOR`. `can_retry` says whether another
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
