//! Converts errors to protocol messages, with the error codes of `proto/vocabulary.toml`.

use d_engine_client::{Error, ErrorCause, ErrorKind, HoldState, Leader, LossReason, Outcome, Revision};
use d_engine_proto::v1::{self, answer::Reply};

use crate::error::BridgeError;

/// Encodes a client error. Its message is the human-readable cause, outcome and remedy.
pub fn encode(error: &Error) -> v1::OperationError {
    let outcome = match error.outcome() {
        Outcome::NotApplied => v1::Outcome::NotApplied,
        Outcome::Applied => v1::Outcome::Applied,
        Outcome::Unknown => v1::Outcome::Unknown,
    };
    v1::OperationError {
        detail: Some(v1::ErrorDetail {
            code: error.code(),
            outcome: outcome.into(),
            leader: error.leader().map(leader),
            revision: error.revision().map_or(0, Revision::get),
            permission_denied: error.is_permission_denied(),
            error_cause: error.cause().map_or(0, ErrorCause::number),
            retry_safe: error.is_retryable(),
            backoff_ms: error.retry_after().map_or(0, |delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)),
        }),
        message: error.to_string(),
    }
}

pub(crate) fn leader(leader: &Leader) -> v1::LeaderHint {
    v1::LeaderHint {
        node_id: leader.id.get(),
        client_address: leader.client_address.clone(),
        application_address: leader.application_address.clone(),
        term: leader.term.get(),
    }
}

/// The suggested remedy for an encoded error.
pub fn remedy(error: &v1::OperationError) -> &'static str {
    let detail = error.detail.clone().unwrap_or_default();
    let kind = ErrorKind::from_number(detail.code).unwrap_or(ErrorKind::Unrecognized);
    kind.remedy_for(detail.outcome().into(), detail.permission_denied, ErrorCause::from_number(detail.error_cause))
}

/// The error of a block whose hold was lost. `when` is "began" or "ended".
pub(crate) fn block_error(state: HoldState, when: &str, outcome: v1::Outcome) -> v1::OperationError {
    let (name, remedy) = (state.name(), ErrorCause::HoldLost.remedy());
    let message = match state.loss() {
        Some(LossReason::ClientClosed) => format!("the client was closed before the block {when} ({name}). {remedy}"),
        _ => format!(
            "the lock, leadership or lease was lost before the block {when} ({name}): another client may have held it. \
             {remedy}"
        ),
    };
    let mut error = local_error(ErrorKind::LeaseNotFound, outcome, message);
    error.detail.get_or_insert_default().error_cause = ErrorCause::HoldLost.number();
    error
}

/// An error reply that is created locally.
pub fn error_reply(kind: ErrorKind, outcome: v1::Outcome, message: &str) -> Reply {
    Reply::Error(local_error(kind, outcome, message.to_owned()))
}

pub(crate) fn local_error(kind: ErrorKind, outcome: v1::Outcome, message: String) -> v1::OperationError {
    let retry_safe = outcome == v1::Outcome::NotApplied && (kind.is_outage() || kind == ErrorKind::QueueFull);
    let detail =
        v1::ErrorDetail { code: kind.number(), outcome: outcome.into(), retry_safe, ..v1::ErrorDetail::default() };
    v1::OperationError { detail: Some(detail), message }
}

impl From<BridgeError> for v1::OperationError {
    fn from(error: BridgeError) -> Self {
        local_error(error.kind(), v1::Outcome::NotApplied, error.to_string())
    }
}

impl BridgeError {
    /// The numeric error code.
    pub fn code(&self) -> i32 {
        self.kind().number()
    }

    fn kind(&self) -> ErrorKind {
        match self {
            Self::Closed => ErrorKind::Closed,
            Self::Forked { .. } => ErrorKind::UsedAfterFork,
            Self::Full { .. } => ErrorKind::QueueFull,
            Self::NoRuntime(_) => ErrorKind::ResourceExhausted,
            Self::Malformed(_) | Self::InvalidOptions(_) => ErrorKind::InvalidArgument,
        }
    }
}
