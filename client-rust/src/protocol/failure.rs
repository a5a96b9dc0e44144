//! The ways in which an attempt fails, classified by whether the request may have been sent.
//!
//! These facts decide whether a write may be sent again, and what its caller is told. The decisions are made elsewhere.

use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use d_engine_proto::{DetailedStatus, ErrorCode, v1};

use crate::types::{Error, ErrorCause, ErrorKind, Leader, Outcome};

/// The failure of one attempt. `sent` says whether anything of the request may have been sent.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// No byte of the request's message was sent, nor will be.
    NotSent(Problem),
    /// The request was sent, at least in part. Then the connection broke, or the response did not come from a d-engine
    /// server.
    Lost(Problem),
    TimedOut {
        sent: bool,
        after: Duration,
    },
    ServerError(Box<DetailedStatus>),
    /// The request was not sent, because the client's password was rejected or cannot be read, or because a password
    /// may not be sent over this connection.
    LoginFailed(ErrorKind, Problem),
    /// A node of another cluster or restore epoch answered, so its answer must be ignored.
    WrongCluster(String),
    Closed {
        sent: bool,
    },
    /// The caller cancelled the call, and no node reported the outcome in time.
    Cancelled {
        sent: bool,
    },
}

/// What went wrong on the way to a node. It is an error, so that it passes through tonic's connector with its cause.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) message: String,
    pub(crate) cause: Option<ErrorCause>,
}

impl Problem {
    pub(crate) fn new(cause: ErrorCause, message: impl Into<String>) -> Self {
        Self { message: message.into(), cause: Some(cause) }
    }

    pub(crate) fn text(message: impl Into<String>) -> Self {
        Self { message: message.into(), cause: None }
    }

    pub(crate) fn wrong_port(what: &str) -> Self {
        let message = format!(
            "{what} responds there, which does not speak gRPC: use the client port, not the monitoring port or the \
             port of another application"
        );
        Self::new(ErrorCause::WrongPort, message)
    }

    /// The problem behind a status that does not come from a d-engine server.
    pub(crate) fn of_status(status: tonic::Status) -> Self {
        if status.source().is_some() { Self::of(&status) } else { Self::text(status.message()) }
    }

    /// Takes the innermost source, as the outer ones only say "transport error".
    pub(crate) fn of(error: &(dyn StdError + 'static)) -> Self {
        let mut innermost = error;
        while let Some(source) = innermost.source() {
            innermost = source;
        }
        innermost.downcast_ref::<Self>().cloned().unwrap_or_else(|| Self::text(innermost.to_string()))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for Problem {}

/// The effect of sending a request twice, which decides whether it may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Idempotency {
    /// The request changes nothing, or nothing that its caller has to know of, such as the client's session. So it may
    /// always be retried, and counts as not applied when it fails.
    NoSideEffects,
    /// Applying the request twice has the same effect as applying it once, through a session or by its nature. It may
    /// always be retried, but as for any write, its outcome may be unknown.
    Idempotent,
    /// The request may be retried only if it was certainly not applied.
    NotIdempotent,
}

impl Failure {
    pub(crate) fn is_rejected_with(&self, code: ErrorCode) -> bool {
        matches!(self, Self::ServerError(status) if status.code() == Some(code))
    }

    /// Whether the request took effect. A read has no effect, so it was never applied.
    pub(crate) fn outcome(&self, idempotency: Idempotency) -> Outcome {
        match self {
            _ if idempotency == Idempotency::NoSideEffects => Outcome::NotApplied,
            Self::NotSent(_)
            | Self::LoginFailed(..)
            | Self::TimedOut { sent: false, .. }
            | Self::Closed { sent: false }
            | Self::Cancelled { sent: false } => Outcome::NotApplied,
            // `WrongCluster` is among these, as the other cluster may have applied the write.
            Self::Lost(_)
            | Self::TimedOut { .. }
            | Self::WrongCluster(_)
            | Self::Closed { .. }
            | Self::Cancelled { .. } => Outcome::Unknown,
            Self::ServerError(status) => status.outcome().into(),
        }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::NotSent(_) | Self::Lost(_) => ErrorKind::Unavailable,
            Self::TimedOut { .. } => ErrorKind::DeadlineExceeded,
            Self::ServerError(status) => status.code().into(),
            Self::LoginFailed(kind, _) => *kind,
            Self::WrongCluster(_) => ErrorKind::WrongCluster,
            Self::Closed { .. } => ErrorKind::Closed,
            Self::Cancelled { .. } => ErrorKind::Cancelled,
        }
    }

    pub(crate) fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::ServerError(status) => status.code(),
            _ => None,
        }
    }

    pub(crate) fn message(&self) -> &str {
        match self {
            Self::NotSent(problem) | Self::Lost(problem) | Self::LoginFailed(_, problem) => &problem.message,
            Self::TimedOut { sent: true, .. } => "timed out waiting for a response",
            Self::TimedOut { sent: false, .. } => "the request could not be sent in time",
            Self::ServerError(status) => &status.message,
            Self::WrongCluster(message) => message,
            Self::Closed { .. } => "the client was closed",
            Self::Cancelled { .. } => "the request was cancelled",
        }
    }

    pub(crate) fn cause(&self) -> Option<ErrorCause> {
        match self {
            Self::NotSent(problem) | Self::Lost(problem) | Self::LoginFailed(_, problem) => problem.cause,
            Self::ServerError(status) => status.cause(),
            Self::TimedOut { .. } | Self::WrongCluster(_) | Self::Closed { .. } | Self::Cancelled { .. } => None,
        }
    }

    pub(crate) fn problem(&self) -> Problem {
        Problem { message: self.message().to_owned(), cause: self.cause() }
    }

    pub(crate) fn into_error(self, operation: &'static str, idempotency: Idempotency, endpoint: &str) -> Error {
        let error = Error::new(operation, self.kind(), self.outcome(idempotency), self.message());
        let error = error.with_cause(self.cause()).at(endpoint);
        match self {
            Self::ServerError(status) => {
                let (safe, after) = (status.detail.retry_safe, Duration::from_millis(status.detail.backoff_ms));
                let error = error.with_permission_denied(status.is_permission_denied());
                // 0 is no code, and means success in the C library.
                let error = if status.detail.code > 0 { error.with_code(status.detail.code) } else { error };
                let error = error.with_leader(status.detail.leader.map(Leader::from));
                error.with_revision(status.detail.revision).with_retry(safe, after)
            }
            Self::LoginFailed(..) => error.with_retry(false, Duration::ZERO),
            _ => error,
        }
    }
}

/// Classifies a response that lacks gRPC's headers. Only tonic's message distinguishes such a response from a server's
/// error.
pub(crate) fn non_grpc_failure(status: &tonic::Status) -> Option<Failure> {
    let code = status.message().strip_prefix("grpc-status header missing, mapped from HTTP status code ")?;
    Some(match code {
        // A proxy returns these while it cannot reach the server, which may already have executed the request.
        "502" | "503" | "504" => Failure::Lost(Problem::text(format!("a proxy responded with HTTP status {code}"))),
        _ => Failure::NotSent(Problem::wrong_port(&format!("an HTTP server (status {code})"))),
    })
}

/// Describes the service that responded instead of a gRPC server, if the status comes from such a response.
#[must_use]
pub fn explain_no_grpc(status: &tonic::Status) -> Option<String> {
    non_grpc_failure(status).map(|failure| failure.message().to_owned())
}

pub(crate) fn stream_failure(status: tonic::Status) -> Failure {
    match DetailedStatus::from_status(&status) {
        Some(detailed) => Failure::ServerError(Box::new(detailed)),
        None => transport_failure(status),
    }
}

/// Classifies a status that does not come from a d-engine server, for a request that was sent.
pub(crate) fn transport_failure(status: tonic::Status) -> Failure {
    if let Some(failure) = non_grpc_failure(&status) {
        return failure;
    }
    match status.code() {
        // The node does not have this method, so it executed nothing.
        tonic::Code::Unimplemented => {
            let detail = v1::ErrorDetail {
                code: ErrorCode::Unsupported.number(),
                outcome: v1::Outcome::NotApplied as i32,
                ..v1::ErrorDetail::default()
            };
            Failure::ServerError(Box::new(DetailedStatus { message: status.message().to_owned(), detail }))
        }
        _ => Failure::Lost(Problem::of_status(status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_cause_leaves_the_kind_and_its_remedy() {
        let error = |error_cause| {
            let detail = v1::ErrorDetail::of(ErrorCode::ResourceExhausted, v1::Outcome::NotApplied);
            let status = DetailedStatus { message: String::new(), detail: v1::ErrorDetail { error_cause, ..detail } };
            stream_failure(status.into()).into_error("put", Idempotency::Idempotent, "n1:9081")
        };
        assert_eq!(error(ErrorCause::DiskFull.number()).cause(), Some(ErrorCause::DiskFull));
        let (unknown, kind) = (error(99), ErrorKind::ResourceExhausted);
        assert_eq!((unknown.kind(), unknown.cause(), unknown.remedy()), (kind, None, kind.remedy()));
    }
}
