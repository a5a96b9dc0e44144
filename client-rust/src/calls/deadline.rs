//! Deadlines, which are independent of the work that is awaited.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::protocol::Failure;
use crate::types::Error;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline<'a> {
    pub(crate) at: Instant,
    /// The deadline of the whole call, if `at` is the deadline of an attempt. Invariant: not before `at`.
    pub(crate) call_ends: Instant,
    cancel: Option<&'a CancellationToken>,
    closed: &'a CancellationToken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitError {
    Deadline,
    Closed,
    Cancelled,
}

impl<'a> Deadline<'a> {
    pub(crate) fn new(at: Instant, cancel: Option<&'a CancellationToken>, closed: &'a CancellationToken) -> Self {
        Self { at, call_ends: at, cancel, closed }
    }

    pub(crate) fn sooner(self, at: Instant) -> Self {
        Self { at: self.at.min(at), ..self }
    }

    pub(crate) fn of_call(self) -> Self {
        Self { at: self.call_ends, ..self }
    }

    pub(crate) fn can_be_cancelled(&self) -> bool {
        self.cancel.is_some()
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancel.is_some_and(CancellationToken::is_cancelled)
    }

    pub(crate) async fn cancelled(&self) {
        match self.cancel {
            Some(cancel) => cancel.cancelled().await,
            None => std::future::pending().await,
        }
    }

    /// Waits for `work`, but no longer than until the deadline, the cancellation, or the closing of the client.
    pub(crate) async fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T, WaitError> {
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = self.closed.cancelled() => Err(WaitError::Closed),
            () = self.cancelled() => Err(WaitError::Cancelled),
            () = tokio::time::sleep_until(self.at) => Err(WaitError::Deadline),
        }
    }
}

impl WaitError {
    pub(crate) fn failure(self, sent: bool, after: Duration) -> Failure {
        match self {
            Self::Deadline => Failure::TimedOut { sent, after },
            Self::Closed => Failure::Closed { sent },
            Self::Cancelled => Failure::Cancelled { sent },
        }
    }

    /// The error of a call that was waiting to be sent.
    pub(crate) fn error(self, operation: &'static str, on_timeout: impl FnOnce() -> Error) -> Error {
        match self {
            Self::Deadline => on_timeout(),
            Self::Closed => Error::closed(operation),
            Self::Cancelled => Error::cancelled(operation),
        }
    }
}
