//! The errors of requests for resources.

use d_engine_client::{Error, ErrorKind};
use d_engine_proto::v1;

use crate::codes;

pub(crate) enum ResourceError {
    Call(Error),
    Invalid(&'static str),
    /// There is no such handle, or it is of another kind.
    UnknownHandle,
    Cancelled,
    /// The wait for a release was cancelled. The release continues.
    ReleaseUnfinished,
    /// The claim of a scheduled time was dropped. Unlike that of a lock, it may have a lasting effect.
    ClaimInterrupted(ErrorKind),
    TimedOut,
    Closed,
}

impl From<Error> for ResourceError {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

impl ResourceError {
    pub(crate) fn into_message(self) -> v1::OperationError {
        use v1::Outcome::{NotApplied, Unknown};
        let (kind, outcome, message) = match self {
            Self::Call(error) => return codes::encode(&error),
            Self::Invalid(message) => (ErrorKind::InvalidArgument, NotApplied, message),
            Self::Cancelled => (ErrorKind::Cancelled, NotApplied, "the wait was cancelled"),
            Self::ReleaseUnfinished => (
                ErrorKind::Cancelled,
                Unknown,
                "the wait was cancelled: the release continues, at most until the lease expires",
            ),
            Self::ClaimInterrupted(kind) => {
                (kind, Unknown, "the claim was interrupted: if it had won the scheduled time, that run is abandoned")
            }
            Self::TimedOut => (ErrorKind::DeadlineExceeded, NotApplied, "the wait timed out"),
            Self::Closed => (ErrorKind::Closed, NotApplied, "the client was closed"),
            Self::UnknownHandle => {
                (ErrorKind::Closed, NotApplied, "the watch, cache, election or registration was closed")
            }
        };
        codes::local_error(kind, outcome, message.to_owned())
    }
}
