//! The client's session, which deduplicates retries: a write can be resent until it gets a response, and is applied
//! only once.
//!
//! The servers cache their response to each sequence number of a session. If the same request comes again with the same
//! number, they return the cached response instead of applying the request. The first write that needs a session
//! registers it. A session expires when it is not used for its TTL. The next write then registers a new session, while
//! calls in the old session run to their end.
//!
//! Invariants:
//! - A sequence number belongs to one call and its request, forever. It is in flight until that call has ended:
//!   answered, failed, timed out, or dropped. A call whose future is not polled does not end, even if it was answered
//!   long ago.
//! - A call acknowledges all numbers below the lowest one in flight. Once that call has arrived, no late copy of an
//!   acknowledged call is applied.
//! - A session is considered valid for its TTL after the last answered call was *sent*: the servers start to count
//!   later.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_common::guard;
use d_engine_proto::{SessionId, defaults, limits, v1};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::call::CallPolicy;
use super::deadline::{Deadline, WaitError};
use super::shared::Shared;
use crate::connection::SUSPECT_AFTER;
use crate::observe::Notice;
use crate::protocol::Idempotency;
use crate::topology::ServedBy;
use crate::types::{Error, ErrorKind, Outcome};

/// How long after its deadline a call waits for the result of registering its session.
const REGISTRATION_GRACE: Duration = Duration::from_millis(50);
/// Half of the number of responses that a full session caches at least. If this many calls have ended without being
/// acknowledged, the session may be full: the other half may be responses to calls in flight that are not polled.
const UNACKNOWLEDGED_THRESHOLD: u64 = limits::SESSION_ANSWERS_BYTES_MAX / limits::SESSION_ANSWER_BYTES_MAX / 2;

/// The sessions of a client. New calls use the current session; older sessions live on in the calls that use them.
#[derive(Default)]
pub(crate) struct Sessions {
    /// `None` until a session is registered, and once it is retired.
    current: Mutex<Option<Arc<Session>>>,
    /// Held by the task that registers a session; calls wait for it.
    registering: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
pub(crate) struct Session {
    id: SessionId,
    ttl: Duration,
    sequences: Mutex<SequenceWindow>,
    window_advanced: Notify,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SequenceState {
    InFlight,
    /// The call has ended. The servers may keep its answer until it is acknowledged.
    Ended,
    /// The servers rejected the call with `ResourceExhausted`, and cache no response.
    Rejected,
}

#[derive(Debug)]
struct SequenceWindow {
    /// Every call up to this number has ended.
    acknowledged_through: u64,
    /// The state of the numbers assigned after it, in order. Invariant: the first one is in flight.
    window: VecDeque<SequenceState>,
    /// Since when the window is full; `None` if the last call got a number.
    full_since: Option<Moment>,
    /// Since when the servers have been rejecting calls with `ResourceExhausted`; `None` once a call has succeeded.
    rejected_since: Option<Moment>,
    /// When the last answered call was sent.
    confirmed: Moment,
    retired: bool,
}

impl SequenceWindow {
    fn new(confirmed: Moment) -> Self {
        let (window, full_since, rejected_since) = (VecDeque::new(), None, None);
        Self { acknowledged_through: 0, window, full_since, rejected_since, confirmed, retired: false }
    }

    /// Returns the next number, and the one up to which all calls are acknowledged; `None` if the window is full.
    fn begin(&mut self) -> Option<(u64, u64)> {
        if self.window.len() as u64 >= limits::SESSION_WINDOW_CALLS {
            return None;
        }
        self.full_since = None;
        self.window.push_back(SequenceState::InFlight);
        Some((self.acknowledged_through + self.window.len() as u64, self.acknowledged_through))
    }

    /// Whether a full window has made no progress for long although most of its calls have ended: the window waits for
    /// a few calls, maybe for a call that is not polled.
    fn is_stuck(&mut self, now: Moment) -> bool {
        let full_since = *self.full_since.get_or_insert(now);
        now.since(full_since) >= SUSPECT_AFTER && self.count(SequenceState::InFlight) <= self.window.len() / 2
    }

    /// Records that the servers rejected a call with `ResourceExhausted`. Returns whether the responses that they cache
    /// for this session may be the reason, rather than an overload: no call has succeeded for long, and many calls that
    /// have ended cannot be acknowledged.
    fn reject(&mut self, now: Moment) -> bool {
        let rejected_since = *self.rejected_since.get_or_insert(now);
        now.since(rejected_since) >= SUSPECT_AFTER
            && self.count(SequenceState::Ended) as u64 >= UNACKNOWLEDGED_THRESHOLD
    }

    fn count(&self, wanted: SequenceState) -> usize {
        self.window.iter().filter(|number| **number == wanted).count()
    }

    fn end(&mut self, sequence: u64, end: SequenceState) -> u64 {
        let before = self.acknowledged_through;
        let index = usize::try_from(sequence - before - 1).unwrap_or(usize::MAX);
        if let Some(number) = self.window.get_mut(index) {
            *number = end;
        }
        while self.window.front().is_some_and(|number| *number != SequenceState::InFlight) {
            self.window.pop_front();
            self.acknowledged_through += 1;
        }
        self.acknowledged_through - before
    }
}

enum Assignment {
    Assigned(SequenceNumber),
    Full,
    /// The session has expired or may have, or a few calls block all others. New calls need another session.
    Retired,
}

impl Session {
    fn new(id: SessionId, ttl: Duration, confirmed: Moment) -> Self {
        Self { id, ttl, sequences: Mutex::new(SequenceWindow::new(confirmed)), window_advanced: Notify::new() }
    }

    fn assign(self: &Arc<Self>, now: Moment) -> Assignment {
        let mut sequences = self.sequences.lock();
        if sequences.retired || now.since(sequences.confirmed) >= self.ttl {
            return Assignment::Retired;
        }
        let Some((sequence, acknowledged_through)) = sequences.begin() else {
            return if sequences.is_stuck(now) { Assignment::Retired } else { Assignment::Full };
        };
        let call = v1::SessionCall { session: self.id.get(), sequence, acknowledged_through };
        Assignment::Assigned(SequenceNumber {
            session: Arc::clone(self),
            call,
            answered: None,
            end: SequenceState::Ended,
        })
    }

    fn confirm(&self, sent: Moment) {
        let mut sequences = self.sequences.lock();
        sequences.confirmed = sequences.confirmed.max(sent);
    }
}

/// A call's sequence number in a session. It is in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct SequenceNumber {
    session: Arc<Session>,
    call: v1::SessionCall,
    /// When the answered attempt was sent.
    answered: Option<Moment>,
    end: SequenceState,
}

impl SequenceNumber {
    pub(crate) fn call(&self) -> v1::SessionCall {
        self.call
    }

    pub(crate) fn confirm(&mut self, sent: Moment) {
        self.answered = Some(sent);
    }
}

impl Drop for SequenceNumber {
    fn drop(&mut self) {
        let freed = {
            let mut sequences = self.session.sequences.lock();
            if let Some(sent) = self.answered {
                sequences.confirmed = sequences.confirmed.max(sent);
                sequences.rejected_since = None;
            }
            sequences.end(self.call.sequence, self.end)
        };
        for _ in 0..freed {
            self.session.window_advanced.notify_one();
        }
    }
}

impl Sessions {
    fn current(&self) -> Option<Arc<Session>> {
        self.current.lock().clone()
    }

    fn retire(&self, session: &Arc<Session>) {
        self.current.lock().take_if(|used| Arc::ptr_eq(used, session));
        session.sequences.lock().retired = true;
        session.window_advanced.notify_waiters();
    }

    pub(crate) fn expired(&self, number: &SequenceNumber) {
        self.retire(&number.session);
    }

    /// Records that the server rejected the call with this sequence number as `ResourceExhausted`. If the responses
    /// cached for its session may be the reason, new calls get a new session.
    pub(crate) fn rejected(&self, mut number: SequenceNumber) {
        number.end = SequenceState::Rejected;
        let is_over = number.session.sequences.lock().reject(Moment::now());
        if is_over {
            self.retire(&number.session);
        }
    }
}

impl Shared {
    pub(super) fn try_sequence_number(&self) -> Option<SequenceNumber> {
        match self.sessions.current()?.assign(Moment::now()) {
            Assignment::Assigned(number) => Some(number),
            Assignment::Full | Assignment::Retired => None,
        }
    }

    pub(crate) async fn sequence_number(
        self: &Arc<Self>,
        operation: &'static str,
        deadline: &Deadline<'_>,
    ) -> Result<SequenceNumber, Error> {
        let mut recheck_after = SUSPECT_AFTER;
        loop {
            let session = self.session(operation, deadline).await?;
            let window_advanced = session.window_advanced.notified();
            match session.assign(Moment::now()) {
                Assignment::Assigned(number) => return Ok(number),
                Assignment::Retired => self.sessions.retire(&session),
                Assignment::Full => {
                    let on_timeout = || {
                        let window = limits::SESSION_WINDOW_CALLS;
                        let message = format!(
                            "the oldest write in flight has not finished in time, and a session allows only {window} \
                             writes from that one on (session_window_calls); a request finishes only \
                             if its future is polled"
                        );
                        let pause = Duration::from_millis(defaults::CLIENT_BACKOFF_INITIAL_MS);
                        Error::new(operation, ErrorKind::ResourceExhausted, Outcome::NotApplied, message)
                            .with_retry(true, pause)
                    };
                    // Also checks again from time to time, because nothing signals a stuck window. The interval
                    // doubles, because thousands of calls may wait.
                    match deadline.sooner(Instant::now() + recheck_after).wait(window_advanced).await {
                        Err(WaitError::Deadline) if Instant::now() < deadline.at => recheck_after *= 2,
                        waited => waited.map_err(|ended| ended.error(operation, on_timeout))?,
                    }
                }
            }
        }
    }

    /// Returns the session for new calls, and registers one if there is none. A separate task registers it, because
    /// other calls wait for the result while the future of this call may no longer be polled.
    async fn session(
        self: &Arc<Self>,
        operation: &'static str,
        deadline: &Deadline<'_>,
    ) -> Result<Arc<Session>, Error> {
        if let Some(session) = self.sessions.current() {
            return Ok(session);
        }
        let (shared, at, begun) = (Arc::clone(self), deadline.at, Instant::now());
        let registering = async move { shared.registered(operation, &shared.deadline(at)).await };
        let task = self.network.tasks.spawn_until_closed(registering.in_current_span());
        // The task itself ends at the deadline and knows the reason, unless it began late or its runtime does not run.
        let mut extended = *deadline;
        extended.at += REGISTRATION_GRACE;
        match extended.wait(AbortOnDropHandle::new(task)).await {
            Ok(Ok(Some(registered))) => registered,
            // The client was closed, or its runtime has ended.
            Ok(_) => Err(Error::closed(operation)),
            Err(ended) => {
                Err(ended.error(operation, || self.no_node_error(operation, ServedBy::Leader, begun.elapsed())))
            }
        }
    }

    /// Calls that arrive during a registration wait for it.
    async fn registered(
        self: &Arc<Self>,
        operation: &'static str,
        deadline: &Deadline<'_>,
    ) -> Result<Arc<Session>, Error> {
        let begun = Instant::now();
        let on_timeout = || self.no_node_error(operation, ServedBy::Leader, begun.elapsed());
        let registering = deadline.wait(Arc::clone(&self.sessions.registering).lock_owned()).await;
        let registering = registering.map_err(|ended| ended.error(operation, on_timeout))?;
        if let Some(session) = self.sessions.current() {
            return Ok(session);
        }
        // In a backlog, the first waiting call is always about to time out. So the registration gets back the time that
        // the call has waited, and outlives the call.
        let waited = if guard!("session-backlog") { begun.elapsed() } else { Duration::ZERO };
        let (shared, at) = (Arc::clone(self), deadline.at + waited);
        let register = async move {
            let _registering = registering;
            shared.register(operation, &shared.deadline(at)).await
        };
        let registered = self.network.tasks.spawn_until_closed(register.in_current_span()).await;
        registered.ok().flatten().unwrap_or_else(|| Err(Error::closed(operation)))
    }

    /// Closes the session on the servers, if there is one. If that fails, it expires there. To be called when no call
    /// is in flight under it.
    pub(crate) async fn close_session(self: &Arc<Self>, deadline: Instant) {
        let Some(session) = self.sessions.current() else { return };
        self.sessions.retire(&session);
        let request = v1::SessionCloseRequest { session: session.id.get() };
        let timeout = deadline.saturating_duration_since(Instant::now());
        let policy = CallPolicy { served_by: ServedBy::Leader, idempotency: Idempotency::NoSideEffects, timeout };
        if let Err(error) = self.internal_call(request, policy, &self.deadline(deadline)).await {
            tracing::debug!(session = %session.id, %error, "could not close a session; it will expire");
        }
    }

    /// Registers a session. Boxed, as this is a call itself and would make the future recursive.
    fn register<'a>(
        self: &'a Arc<Self>,
        operation: &'static str,
        deadline: &'a Deadline<'_>,
    ) -> BoxFuture<'a, Result<Arc<Session>, Error>> {
        async move {
            // `NoSideEffects`, as registering twice only leaves an unused session, and the caller's request was not
            // sent yet.
            let timeout = deadline.at.saturating_duration_since(Instant::now());
            let policy = CallPolicy { served_by: ServedBy::Leader, idempotency: Idempotency::NoSideEffects, timeout };
            match self.internal_call(v1::SessionRegisterRequest::default(), policy, deadline).await {
                Ok((reply, sent)) => {
                    let ttl = Duration::from_millis(reply.ttl_ms);
                    let session = Arc::new(Session::new(SessionId(reply.session), ttl, sent));
                    *self.sessions.current.lock() = Some(Arc::clone(&session));
                    self.counters.sessions.add();
                    self.notice(&Notice::Session(session.id));
                    self.network.tasks.spawn_until_closed(renew(Arc::clone(self), Arc::clone(&session)));
                    Ok(session)
                }
                Err(error) => Err(error.for_operation(operation, "no session could be registered")),
            }
        }
        .boxed()
    }
}

/// Renews a session while calls in it are in flight and none gets a response. Ends with the session.
async fn renew(shared: Arc<Shared>, session: Arc<Session>) {
    let pause = session.ttl / 3;
    loop {
        tokio::time::sleep(pause).await;
        {
            let sequences = session.sequences.lock();
            let age = Moment::now().since(sequences.confirmed);
            match sequences.window.is_empty() {
                true if sequences.retired || age >= session.ttl => return,
                true => continue,
                false if age < pause => continue,
                false => {}
            }
        }
        let request = v1::SessionRenewRequest { session: session.id.get() };
        let policy =
            CallPolicy { served_by: ServedBy::Leader, idempotency: Idempotency::NoSideEffects, timeout: pause };
        match shared.internal_call(request, policy, &shared.deadline(Instant::now() + pause)).await {
            Ok((_, sent)) => session.confirm(sent),
            Err(error) if error.kind() == ErrorKind::SessionExpired => shared.sessions.retire(&session),
            Err(error) => tracing::debug!(session = %session.id, %error, "could not renew a session"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(ttl_ms: u64) -> Arc<Session> {
        Arc::new(Session::new(SessionId(7), Duration::from_millis(ttl_ms), Moment::default()))
    }

    #[track_caller]
    fn number(session: &Arc<Session>) -> SequenceNumber {
        match session.assign(Moment::default()) {
            Assignment::Assigned(number) => number,
            Assignment::Full => panic!("the window is full"),
            Assignment::Retired => panic!("the session is over"),
        }
    }

    #[test]
    fn a_call_acknowledges_what_lies_below_the_lowest_in_flight() {
        let session = session(1000);
        let first = number(&session);
        assert_eq!(first.call(), v1::SessionCall { session: 7, sequence: 1, acknowledged_through: 0 });
        let second = number(&session);
        let third = number(&session);
        drop(second);
        assert_eq!(number(&session).call().acknowledged_through, 0, "the first is still in flight");
        drop(first);
        assert_eq!(number(&session).call(), v1::SessionCall { session: 7, sequence: 5, acknowledged_through: 2 });
        drop(third);
        assert_eq!(number(&session).call(), v1::SessionCall { session: 7, sequence: 6, acknowledged_through: 5 });
    }

    #[test]
    fn random_calls_keep_to_the_rules_of_a_session() {
        let seed = 11;
        let mut rng = fastrand::Rng::with_seed(seed);
        let session = session(1000);
        let mut numbers: Vec<SequenceNumber> = Vec::new();
        let (mut acknowledged, mut full) = (0, false);
        for _ in 0..60_000 {
            if rng.usize(0..9) < 5 {
                match session.assign(Moment::default()) {
                    Assignment::Assigned(number) => {
                        let call = number.call();
                        let lowest = numbers.iter().map(|number| number.call.sequence).min().unwrap_or(call.sequence);
                        assert_eq!(call.acknowledged_through, lowest - 1, "seed {seed}");
                        assert!(call.acknowledged_through >= acknowledged, "seed {seed}: it went back");
                        assert!(call.sequence <= call.acknowledged_through + limits::SESSION_WINDOW_CALLS);
                        acknowledged = call.acknowledged_through;
                        numbers.push(number);
                    }
                    Assignment::Full => full = true,
                    Assignment::Retired => panic!("seed {seed}: nothing ended it"),
                }
            } else if !numbers.is_empty() {
                // The oldest calls are the slowest, so that the window fills.
                let index = rng.usize(numbers.len() / 2..numbers.len());
                numbers.swap_remove(index);
            }
        }
        assert!(full, "seed {seed}: the window was never full");
    }

    #[test]
    fn a_full_window_of_calls_that_have_ended_is_left_after_a_while() {
        let at = |ms| Moment::default() + Duration::from_millis(ms);
        let half = usize::try_from(limits::SESSION_WINDOW_CALLS / 2).unwrap();
        for (ended, is_retired) in [(half - 1, false), (half, true)] {
            let session = session(60_000);
            let mut numbers: Vec<_> = (0..limits::SESSION_WINDOW_CALLS).map(|_| number(&session)).collect();
            assert!(matches!(session.assign(at(1000)), Assignment::Full));
            numbers.truncate(numbers.len() - ended);
            assert!(matches!(session.assign(at(1299)), Assignment::Full), "others may be about to end");
            assert_eq!(matches!(session.assign(at(1300)), Assignment::Retired), is_retired, "{ended} have ended");
            drop(numbers);
            assert!(matches!(session.assign(at(2000)), Assignment::Assigned(_)));
        }
    }

    #[test]
    fn a_session_is_left_after_a_while_if_it_may_be_full_of_answers_but_not_for_an_overload() {
        let at = |ms| Moment::default() + Duration::from_millis(ms);
        let session = session(60_000);
        let reject = |ms| {
            let mut rejected = number(&session);
            rejected.end = SequenceState::Rejected;
            drop(rejected);
            session.sequences.lock().reject(at(ms))
        };
        let slow = number(&session);
        for ms in 1000..2000 {
            assert!(!reject(ms), "the servers keep no answers to those that they refused");
        }
        for _ in 0..UNACKNOWLEDGED_THRESHOLD {
            let mut answered = number(&session);
            answered.confirm(at(2000));
        }
        assert!(!reject(2100), "there was room meanwhile");
        assert!(!reject(2399));
        assert!(reject(2400));
        drop(slow);
    }

    #[test]
    fn a_session_is_relied_on_for_its_time_from_the_last_sending_that_was_answered() {
        let session = session(100);
        let at = |ms| Moment::default() + Duration::from_millis(ms);
        let (mut first, mut second) = (number(&session), number(&session));
        assert!(matches!(session.assign(at(99)), Assignment::Assigned(_)));
        assert!(matches!(session.assign(at(100)), Assignment::Retired));
        first.confirm(at(60));
        second.confirm(at(20));
        drop((first, second));
        assert!(matches!(session.assign(at(159)), Assignment::Assigned(_)));
        assert!(matches!(session.assign(at(160)), Assignment::Retired));
    }
}
