//! The client's error type: the cause, the outcome of the request, and what to do about it.

use std::fmt;
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::{ErrorCause, ErrorCode, RetryWhere, Revision, v1};

use super::cluster::Leader;
use super::error_kind::ErrorKind;

impl ErrorKind {
    /// Whether the cause may be temporary, so that a read is worth retrying.
    pub(crate) fn is_transient(self) -> bool {
        match self {
            Self::NotLeader
            | Self::Unavailable
            | Self::DeadlineExceeded
            | Self::ResourceExhausted
            | Self::Compacted
            | Self::Behind
            | Self::LeadershipLost
            | Self::Internal => true,
            Self::InvalidArgument
            | Self::FutureRevision
            | Self::FailedPrecondition
            | Self::WrongCluster
            | Self::Unsupported
            | Self::LeaseNotFound
            | Self::LeaseExists
            | Self::SessionExpired
            | Self::AlreadyAcknowledged
            | Self::Cancelled
            | Self::Unauthenticated
            | Self::NotANumber
            | Self::CounterOverflow
            | Self::OutOfBounds
            | Self::Closed
            | Self::Unrecognized
            | Self::QueueFull
            | Self::UsedAfterFork
            | Self::Locked
            | Self::Mismatch => false,
        }
    }

    /// Returns the suggested remedy, given the outcome of the request.
    #[must_use]
    pub fn remedy_after(self, outcome: Outcome) -> &'static str {
        match outcome {
            Outcome::Unknown => "The write may take effect, now or later: read the key before writing again.",
            Outcome::Applied => "The write took effect; do not send it again.",
            Outcome::NotApplied if self == Self::DeadlineExceeded => {
                "Use a longer timeout. If the error persists, check that a quorum of members is running and reachable."
            }
            Outcome::NotApplied => self.remedy(),
        }
    }

    /// Like [`remedy_after`](Self::remedy_after), for an error that may be a permission denial, or may have a
    /// cause. Intended for language bindings.
    #[doc(hidden)]
    #[must_use]
    pub fn remedy_for(self, outcome: Outcome, permission_denied: bool, cause: Option<ErrorCause>) -> &'static str {
        match (cause, outcome) {
            (Some(cause @ ErrorCause::HoldLost), _) | (Some(cause), Outcome::NotApplied) => cause.remedy(),
            (None, Outcome::NotApplied) if permission_denied => {
                "Permission is denied: ask an administrator to grant it, or use credentials that have it."
            }
            _ => self.remedy_after(outcome),
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl From<Option<ErrorCode>> for ErrorKind {
    fn from(code: Option<ErrorCode>) -> Self {
        code.and_then(|code| Self::from_number(code.number())).unwrap_or(Self::Unrecognized)
    }
}

/// Whether a failed request took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The request was not applied and never will be. A failed read always has this outcome.
    NotApplied,
    /// The request was applied; only the response failed.
    Applied,
    /// The request may have been applied, or may still be applied later.
    Unknown,
}

impl From<v1::Outcome> for Outcome {
    fn from(outcome: v1::Outcome) -> Self {
        match outcome {
            v1::Outcome::NotApplied => Self::NotApplied,
            v1::Outcome::Applied => Self::Applied,
            v1::Outcome::Unknown | v1::Outcome::Unspecified => Self::Unknown,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotApplied => "not applied",
            Self::Applied => "applied",
            Self::Unknown => "unknown",
        })
    }
}

/// The error of a failed request.
///
/// The display text names the cause, the outcome and the remedy. It is meant for humans and may change, so code should
/// use [`kind`](Self::kind), [`cause`](Self::cause) and [`outcome`](Self::outcome). The text is complete, so
/// [`source`](std::error::Error::source) is `None`.
#[derive(Clone)]
pub struct Error(Box<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    kind: ErrorKind,
    code: i32,
    outcome: Outcome,
    operation: &'static str,
    message: String,
    endpoint: Option<String>,
    leader: Option<Leader>,
    revision: Option<Revision>,
    /// Whether the call can be repeated without a second effect, whatever the outcome.
    retry_safe: bool,
    retry_after: Duration,
    permission_denied: bool,
    cause: Option<ErrorCause>,
}

impl Error {
    pub(crate) fn message_with_endpoint(&self) -> String {
        let Inner { message, endpoint, .. } = &*self.0;
        endpoint.as_ref().map_or_else(|| message.clone(), |endpoint| format!("{message} (at {endpoint})"))
    }

    /// Whether background work should retry after this error. `Unauthenticated` counts, because a password file may be
    /// corrected.
    pub(crate) fn may_be_temporary(&self) -> bool {
        let is_recoverable = matches!(self.kind(), ErrorKind::SessionExpired | ErrorKind::Unauthenticated);
        (is_recoverable || self.kind().is_transient()) && guard!("late-cleanup")
    }

    pub(crate) fn new(operation: &'static str, kind: ErrorKind, outcome: Outcome, message: impl Into<String>) -> Self {
        Self(Box::new(Inner {
            kind,
            code: kind.number(),
            outcome,
            operation,
            message: message.into(),
            endpoint: None,
            leader: None,
            revision: None,
            retry_safe: false,
            retry_after: Duration::ZERO,
            permission_denied: false,
            cause: None,
        }))
    }

    pub(crate) fn invalid(operation: &'static str, message: impl Into<String>) -> Self {
        Self::new(operation, ErrorKind::InvalidArgument, Outcome::NotApplied, message)
    }

    pub(crate) fn closed(operation: &'static str) -> Self {
        Self::new(operation, ErrorKind::Closed, Outcome::NotApplied, "the client was closed")
    }

    pub(crate) fn cancelled(operation: &'static str) -> Self {
        Self::new(operation, ErrorKind::Cancelled, Outcome::NotApplied, "the request was cancelled")
    }

    pub(crate) fn deadline_exceeded(operation: &'static str) -> Self {
        Self::new(
            operation,
            ErrorKind::DeadlineExceeded,
            Outcome::NotApplied,
            "the request timed out before it was sent",
        )
    }

    pub(crate) fn for_operation(mut self, operation: &'static str, need: &str) -> Self {
        self.0.message = format!("{need}: {}", self.0.message);
        self.0.operation = operation;
        self
    }

    /// The same error for a call of which an earlier attempt may have been applied.
    pub(crate) fn in_doubt(mut self) -> Self {
        if self.0.outcome == Outcome::NotApplied {
            self.0.outcome = Outcome::Unknown;
        }
        self
    }

    pub(crate) fn at(mut self, endpoint: &str) -> Self {
        self.0.endpoint = Some(endpoint.to_owned());
        self
    }

    pub(crate) fn with_retry_summary(mut self, effort: String) -> Self {
        self.0.message = format!("{} (after {effort})", self.0.message);
        self
    }

    pub(crate) fn with_code(mut self, code: i32) -> Self {
        self.0.code = code;
        self
    }

    pub(crate) fn with_leader(mut self, leader: Option<Leader>) -> Self {
        self.0.leader = leader;
        self
    }

    pub(crate) fn with_revision(mut self, revision: u64) -> Self {
        self.0.revision = (revision != 0).then_some(Revision(revision));
        self
    }

    pub(crate) fn with_retry(mut self, safe: bool, after: Duration) -> Self {
        (self.0.retry_safe, self.0.retry_after) = (safe, after);
        self
    }

    pub(crate) fn with_permission_denied(mut self, denied: bool) -> Self {
        self.0.permission_denied = denied;
        self
    }

    pub(crate) fn with_cause(mut self, cause: impl Into<Option<ErrorCause>>) -> Self {
        self.0.cause = cause.into();
        self
    }

    pub(crate) fn with_message(mut self, message: &str) -> Self {
        message.clone_into(&mut self.0.message);
        self
    }

    /// The kind of error, for applications to act on.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The number of the error's kind. For [`ErrorKind::Unrecognized`], it is the number that the server has sent.
    #[must_use]
    pub fn code(&self) -> i32 {
        self.0.code
    }

    /// What tells this error apart from others of its kind, such as a full quota from a full disk. Most errors have no
    /// cause, and a cause that this version does not know counts as none.
    #[must_use]
    pub fn cause(&self) -> Option<ErrorCause> {
        self.0.cause
    }

    /// Whether the request took effect.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.0.outcome
    }

    /// Whether the request was denied because the user's roles, or the client's certificate, lack a permission.
    ///
    /// The [`kind`](Self::kind) is then [`ErrorKind::FailedPrecondition`]. Missing or invalid credentials are
    /// [`ErrorKind::Unauthenticated`] instead.
    #[must_use]
    pub fn is_permission_denied(&self) -> bool {
        self.0.permission_denied
    }

    /// The operation that failed, such as `put`.
    #[must_use]
    pub fn operation(&self) -> &'static str {
        self.0.operation
    }

    /// The human-readable description, without the outcome and the remedy.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// The endpoint of the last attempt, or `None` if none was made.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        self.0.endpoint.as_deref()
    }

    /// The leader that the responding node named.
    #[must_use]
    pub fn leader(&self) -> Option<&Leader> {
        self.0.leader.as_ref()
    }

    /// With [`ErrorKind::Compacted`]: the oldest available revision. With [`ErrorKind::Behind`] and
    /// [`ErrorKind::FutureRevision`]: the revision the responding node had applied.
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        self.0.revision
    }

    /// Whether a retry may succeed later and cannot take effect twice. The client has already retried for as long as
    /// the request's timeout allowed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        let is_transient = match ErrorCode::from_number(self.0.kind.number()) {
            // If the limit is temporary, the server suggests a backoff. Otherwise the request itself exceeds it.
            Some(ErrorCode::ResourceExhausted) => !self.0.retry_after.is_zero(),
            Some(code) => code.retry() != RetryWhere::Never,
            None => false,
        };
        is_transient && (self.0.outcome == Outcome::NotApplied || self.0.retry_safe)
    }

    /// The minimum delay before a retry, if the server suggests one.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        (!self.0.retry_after.is_zero()).then_some(self.0.retry_after)
    }

    /// The suggested remedy, in one sentence.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        self.0.kind.remedy_for(self.0.outcome, self.0.permission_denied, self.0.cause)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { operation, kind, message, outcome, endpoint, .. } = &*self.0;
        write!(f, "{operation} failed ({}): ", kind.name())?;
        if let Some(endpoint) = endpoint {
            write!(f, "{endpoint}: ")?;
        }
        write!(f, "{message}. Outcome: {outcome}. {}", self.remedy())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_becomes_the_kind_of_the_same_name() {
        for code in ErrorCode::ALL {
            assert_eq!(ErrorKind::from(Some(*code)).name(), code.name());
        }
        assert_eq!(ErrorKind::from(None), ErrorKind::Unrecognized);
    }

    #[test]
    fn a_call_is_worth_another_try_if_it_may_pass_and_takes_effect_once() {
        let error = |kind, outcome| Error::new("put", kind, outcome, "");
        use Outcome::{Applied, NotApplied, Unknown};
        assert!(error(ErrorKind::Unavailable, NotApplied).is_retryable());
        assert!(!error(ErrorKind::Unavailable, Unknown).is_retryable());
        assert!(error(ErrorKind::Unavailable, Unknown).with_retry(true, Duration::ZERO).is_retryable());
        assert!(!error(ErrorKind::Internal, Applied).is_retryable());
        assert!(!error(ErrorKind::InvalidArgument, NotApplied).is_retryable());
        assert!(!error(ErrorKind::Closed, NotApplied).is_retryable());
        let full = error(ErrorKind::ResourceExhausted, NotApplied);
        assert!(!full.is_retryable(), "the request itself is too large");
        let pause = Duration::from_millis(7);
        let full = full.with_retry(false, pause);
        assert_eq!((full.is_retryable(), full.retry_after()), (true, Some(pause)));
    }

    #[test]
    fn remedy_fits_the_cause_unless_the_outcome_is_unknown() {
        let error =
            Error::new("put", ErrorKind::Unavailable, Outcome::NotApplied, "").with_cause(ErrorCause::DnsFailed);
        assert_eq!(error.remedy(), ErrorCause::DnsFailed.remedy());
        let error = error.in_doubt();
        assert!(error.remedy().contains("read the key"), "{error}");
        assert_eq!(error.with_cause(ErrorCause::HoldLost).remedy(), ErrorCause::HoldLost.remedy());
    }

    #[test]
    fn the_text_names_cause_outcome_and_remedy() {
        let error = Error::new("put", ErrorKind::Unavailable, Outcome::NotApplied, "connection refused").at("n1:9081");
        let text = error.to_string();
        assert_eq!(
            text,
            "put failed (Unavailable): n1:9081: connection refused. Outcome: not applied. Retry with backoff. If the \
             error persists, check that a quorum of members is running and reachable."
        );
        let unknown = Error::new("put", ErrorKind::Unavailable, Outcome::Unknown, "connection lost");
        assert!(unknown.to_string().contains("read the key before writing again"));
    }
}
