//! The retry policy: whether a failed attempt is retried, on which node, and how soon. Pure: no clock, no randomness of
//! its own.
//!
//! The most important rule: a write is retried only if it was certainly not applied, or if applying it again changes
//! nothing, which a session ensures.

use std::time::Duration;

use d_engine_proto::{DetailedStatus, ErrorCode, RetryWhere, v1};
use tokio::time::Instant;

use crate::protocol::{Failure, Idempotency};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    GiveUp,
    Retry {
        /// Whether to prefer a node that was not tried yet.
        elsewhere: bool,
        /// Wait at least this long, as the server suggests.
        at_least: Duration,
    },
}

const ELSEWHERE: Decision = Decision::Retry { elsewhere: true, at_least: Duration::ZERO };

pub(crate) fn decide(failure: &Failure, idempotency: Idempotency) -> Decision {
    let repeatable = idempotency != Idempotency::NotIdempotent;
    match failure {
        Failure::NotSent(_) | Failure::TimedOut { sent: false, .. } => ELSEWHERE,
        Failure::Lost(_) | Failure::TimedOut { .. } if repeatable => ELSEWHERE,
        Failure::Lost(_)
        | Failure::TimedOut { .. }
        | Failure::LoginFailed(..)
        | Failure::WrongCluster(_)
        | Failure::Closed { .. }
        | Failure::Cancelled { .. } => Decision::GiveUp,
        Failure::ServerError(status) => decide_rejection(status, idempotency),
    }
}

fn decide_rejection(status: &DetailedStatus, idempotency: Idempotency) -> Decision {
    let Some(code) = status.code() else { return Decision::GiveUp };
    let at_least = Duration::from_millis(status.detail.backoff_ms);
    let elsewhere = Decision::Retry { elsewhere: true, at_least };
    let repeatable = idempotency != Idempotency::NotIdempotent;
    let safe = repeatable || status.detail.retry_safe || status.outcome() == v1::Outcome::NotApplied;
    match code.retry() {
        RetryWhere::Leader if safe => elsewhere,
        // An attempt that can be repeated has only a part of the call's time, so its timeout does not end the call.
        RetryWhere::Here if repeatable && code == ErrorCode::DeadlineExceeded => elsewhere,
        // If the limit is temporary, the server suggests a backoff. Otherwise the request itself exceeds it.
        RetryWhere::Here if safe && !at_least.is_zero() => {
            Decision::Retry { elsewhere: idempotency == Idempotency::NoSideEffects, at_least }
        }
        // The registration of a session goes through the log, but can be repeated like a read.
        _ if idempotency == Idempotency::NoSideEffects && code == ErrorCode::LeadershipLost => elsewhere,
        // The next leader knows the outcome, or applies the write now.
        _ if idempotency == Idempotency::Idempotent && is_outcome_open(code, status.outcome()) => elsewhere,
        _ => Decision::GiveUp,
    }
}

/// Whether the outcome of a write is still unknown after this error, and a retry could reveal it.
fn is_outcome_open(code: ErrorCode, outcome: v1::Outcome) -> bool {
    match code {
        // After these errors, no node can report the outcome.
        ErrorCode::AlreadyAcknowledged | ErrorCode::SessionExpired | ErrorCode::WrongCluster => false,
        _ => matches!(outcome, v1::Outcome::Unknown | v1::Outcome::Unspecified),
    }
}

/// Limits quick retries to a fraction of the calls, so that clients never multiply the load of a cluster in trouble.
///
/// A token bucket: each call adds a fraction of a token, time adds a few so that the bucket never stays empty, and a
/// retry takes one. Without a token, a call still continues, as only its deadline ends it, but with no more than one or
/// two attempts a second.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    /// Invariant: 0.0 <= tokens <= `CAPACITY`.
    tokens: f64,
    refilled: Instant,
    calls: u64,
}

impl RetryBudget {
    /// Enough for one retry each of a thousand callers that were redirected by a former leader.
    const CAPACITY: f64 = 1000.0;
    const PER_CALL: f64 = 0.2;
    const PER_SECOND: f64 = 10.0;

    pub(crate) fn new(now: Instant) -> Self {
        Self { tokens: Self::CAPACITY, refilled: now, calls: 0 }
    }

    /// Whether there is a token for a retry. `calls` is the number of calls that have begun so far.
    #[expect(clippy::cast_precision_loss, reason = "few calls come between two looks")]
    pub(crate) fn has_token(&mut self, now: Instant, calls: u64) -> bool {
        let trickle = now.saturating_duration_since(self.refilled).as_secs_f64() * Self::PER_SECOND;
        let share = calls.saturating_sub(self.calls) as f64 * Self::PER_CALL;
        self.refilled = now;
        self.calls = self.calls.max(calls);
        self.tokens = (self.tokens + trickle + share).min(Self::CAPACITY);
        self.tokens >= 1.0
    }

    pub(crate) fn withdraw(&mut self, now: Instant, calls: u64) -> bool {
        let granted = self.has_token(now, calls);
        if granted {
            self.tokens -= 1.0;
        }
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Problem;
    use crate::types::{ErrorKind, Outcome};

    fn errored(code: ErrorCode, outcome: v1::Outcome, retry_safe: bool, backoff_ms: u64) -> Failure {
        let detail = v1::ErrorDetail {
            code: code.number(),
            outcome: outcome as i32,
            retry_safe,
            backoff_ms,
            ..v1::ErrorDetail::default()
        };
        Failure::ServerError(Box::new(DetailedStatus { message: code.meaning().to_owned(), detail }))
    }

    fn here(backoff_ms: u64, elsewhere: bool) -> Decision {
        Decision::Retry { elsewhere, at_least: Duration::from_millis(backoff_ms) }
    }

    #[test]
    fn decisions_by_failure_and_idempotence() {
        use ErrorCode as Code;
        use v1::Outcome::{Applied, NotApplied, Unknown};
        let cause = || Problem::text("broken");
        let silent = |sent| Failure::TimedOut { sent, after: Duration::ZERO };
        let stop = Decision::GiveUp;
        #[rustfmt::skip]
        let table = [
            // failure                                                  write              under a session    read
            (Failure::NotSent(cause()),                                 ELSEWHERE,         ELSEWHERE,         ELSEWHERE),
            (Failure::Lost(cause()),                                    stop,              ELSEWHERE,         ELSEWHERE),
            (silent(true),                                              stop,              ELSEWHERE,         ELSEWHERE),
            (silent(false),                                             ELSEWHERE,         ELSEWHERE,         ELSEWHERE),
            (Failure::WrongCluster(String::new()),                      stop,              stop,              stop),
            (Failure::Closed { sent: false },                           stop,              stop,              stop),
            (Failure::Closed { sent: true },                            stop,              stop,              stop),
            (Failure::Cancelled { sent: false },                        stop,              stop,              stop),
            (Failure::Cancelled { sent: true },                         stop,              stop,              stop),
            (errored(Code::NotLeader, NotApplied, true, 0),             ELSEWHERE,         ELSEWHERE,         ELSEWHERE),
            (errored(Code::NotLeader, NotApplied, false, 0),            ELSEWHERE,         ELSEWHERE,         ELSEWHERE),
            (errored(Code::Unavailable, NotApplied, true, 0),           ELSEWHERE,         ELSEWHERE,         ELSEWHERE),
            (errored(Code::Unavailable, Unknown, false, 0),             stop,              ELSEWHERE,         ELSEWHERE),
            (errored(Code::Unavailable, Unknown, true, 0),              ELSEWHERE,         ELSEWHERE,         ELSEWHERE),
            (errored(Code::Unavailable, Applied, false, 0),             stop,              ELSEWHERE,         ELSEWHERE),
            (errored(Code::DeadlineExceeded, Unknown, false, 0),        stop,              ELSEWHERE,         ELSEWHERE),
            (errored(Code::DeadlineExceeded, NotApplied, true, 0),      stop,              ELSEWHERE,         ELSEWHERE),
            (errored(Code::ResourceExhausted, NotApplied, true, 50),    here(50, false),  here(50, false),  here(50, true)),
            (errored(Code::ResourceExhausted, NotApplied, true, 0),     stop,              stop,              stop),
            (errored(Code::LeadershipLost, Unknown, false, 0),          stop,              ELSEWHERE,         ELSEWHERE),
            (errored(Code::Behind, NotApplied, true, 0),                ELSEWHERE,         ELSEWHERE,         ELSEWHERE),
            (errored(Code::InvalidArgument, NotApplied, true, 0),       stop,              stop,              stop),
            (errored(Code::Compacted, NotApplied, true, 0),             stop,              stop,              stop),
            (errored(Code::WrongCluster, NotApplied, true, 0),          stop,              stop,              stop),
            (errored(Code::WrongCluster, Unknown, false, 0),            stop,              stop,              stop),
            (errored(Code::Internal, Unknown, false, 0),                stop,              ELSEWHERE,         stop),
            (errored(Code::Internal, Applied, false, 0),                stop,              stop,              stop),
            (errored(Code::LeaseNotFound, NotApplied, false, 0),        stop,              stop,              stop),
            (errored(Code::LeaseExists, NotApplied, false, 0),          stop,              stop,              stop),
            (errored(Code::SessionExpired, NotApplied, false, 0),       stop,              stop,              stop),
            (errored(Code::SessionExpired, Unknown, false, 0),          stop,              stop,              stop),
            (errored(Code::AlreadyAcknowledged, Unknown, false, 0),     stop,              stop,              stop),
            (errored(Code::AlreadyAcknowledged, Applied, false, 0),     stop,              stop,              stop),
        ];
        for (failure, write, under_session, read) in table {
            assert_eq!(decide(&failure, Idempotency::NotIdempotent), write, "write after {failure:?}");
            assert_eq!(decide(&failure, Idempotency::Idempotent), under_session, "under a session after {failure:?}");
            assert_eq!(decide(&failure, Idempotency::NoSideEffects), read, "read after {failure:?}");
        }
    }

    #[test]
    fn a_write_is_resent_only_when_its_outcome_is_not_applied_or_the_server_vouches_for_it() {
        for code in ErrorCode::ALL {
            for outcome in [v1::Outcome::Unspecified, v1::Outcome::Unknown, v1::Outcome::Applied] {
                let failure = errored(*code, outcome, false, 0);
                assert_eq!(decide(&failure, Idempotency::NotIdempotent), Decision::GiveUp, "{failure:?}");
            }
        }
    }

    #[test]
    fn an_error_code_of_a_newer_server_is_not_retried() {
        let detail = v1::ErrorDetail { code: 999, retry_safe: true, ..v1::ErrorDetail::default() };
        let failure = Failure::ServerError(Box::new(DetailedStatus { message: String::new(), detail }));
        assert_eq!(decide(&failure, Idempotency::NoSideEffects), Decision::GiveUp);
        assert_eq!(failure.kind(), ErrorKind::Unrecognized);
    }

    #[test]
    fn the_backoff_of_the_server_is_a_lower_bound() {
        let failure = errored(ErrorCode::ResourceExhausted, v1::Outcome::NotApplied, true, 70);
        let at_least = Duration::from_millis(70);
        assert_eq!(decide(&failure, Idempotency::NotIdempotent), Decision::Retry { elsewhere: false, at_least });
    }

    #[test]
    fn outcomes_are_told_truthfully() {
        let lost = Failure::Lost(Problem::text("reset"));
        assert_eq!(lost.outcome(Idempotency::NotIdempotent), Outcome::Unknown);
        assert_eq!(lost.outcome(Idempotency::Idempotent), Outcome::Unknown);
        assert_eq!(lost.outcome(Idempotency::NoSideEffects), Outcome::NotApplied);
        assert_eq!(Failure::NotSent(Problem::text("refused")).outcome(Idempotency::NotIdempotent), Outcome::NotApplied);
        let unspecified = errored(ErrorCode::Internal, v1::Outcome::Unspecified, false, 0);
        assert_eq!(unspecified.outcome(Idempotency::NotIdempotent), Outcome::Unknown);
        let applied = errored(ErrorCode::Internal, v1::Outcome::Applied, false, 0);
        assert_eq!(applied.outcome(Idempotency::NotIdempotent), Outcome::Applied);
    }

    #[test]
    fn the_budget_bounds_retries_to_a_share_of_calls() {
        let start = Instant::now();
        let mut budget = RetryBudget::new(start);
        let mut granted = 0;
        for calls in 1..=10_000 {
            for _ in 0..5 {
                granted += u32::from(budget.withdraw(start, calls));
            }
        }
        assert!((2900..=3001).contains(&granted), "1000 at once and 2000 for 10 000 calls, not {granted}");
        let later = start + Duration::from_secs(1);
        let trickle = (0..100).filter(|_| budget.withdraw(later, 10_000)).count();
        assert!((10..=11).contains(&trickle), "{trickle}");
    }
}
