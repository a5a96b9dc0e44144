//! Errors on the wire: a `tonic::Status` whose details carry one [`ErrorDetail`](crate::v1::ErrorDetail).
//!
//! The details travel as gRPC's standard asks (`google.rpc.Status` in `grpc-status-details-bin`), so that any
//! language's error library can read them.

use bytes::Bytes;
use prost::Message;
use tonic::{Code, Status};

use crate::v1::{ErrorDetail, Outcome};
use crate::{ErrorCause, ErrorCode, released_texts};

const DETAIL_TYPE_URL: &str = "type.googleapis.com/d_engine.v1.ErrorDetail";

/// Where a failed request may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryWhere {
    /// Nowhere: the request would fail again, or a retry could apply it twice.
    Never,
    /// To the same node, later.
    Here,
    /// To the leader, or to any other node.
    Leader,
}

/// `google.rpc.Status`, of which only the details matter here.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<AnyMessage>,
}

/// `google.protobuf.Any`.
#[derive(Clone, PartialEq, Message)]
struct AnyMessage {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// A status together with its machine-readable details.
#[derive(Clone, Debug, PartialEq)]
pub struct DetailedStatus {
    /// The human-readable message, which is not part of the protocol.
    pub message: String,
    /// The machine-readable details.
    pub detail: ErrorDetail,
}

impl ErrorDetail {
    /// The details of an error with this outcome. The request may be sent again if nothing was applied and, by the
    /// code, that may help.
    #[must_use]
    pub fn of(code: ErrorCode, outcome: Outcome) -> Self {
        let retry_safe = outcome == Outcome::NotApplied && code.retry() != RetryWhere::Never;
        Self { code: code.number(), outcome: outcome.into(), retry_safe, ..Self::default() }
    }
}

impl DetailedStatus {
    /// The details of `status`, if a d-engine server wrote them.
    #[must_use]
    pub fn from_status(status: &Status) -> Option<Self> {
        let rpc = RpcStatus::decode(status.details()).ok()?;
        let any = rpc.details.into_iter().find(|any| any.type_url == DETAIL_TYPE_URL)?;
        Some(Self { message: status.message().to_owned(), detail: ErrorDetail::decode(any.value).ok()? })
    }

    /// The error code; `None` for a number from a newer server.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        ErrorCode::from_number(self.detail.code)
    }

    /// The cause; `None` if the error has none, or one from a newer server.
    #[must_use]
    pub fn cause(&self) -> Option<ErrorCause> {
        match self.detail.error_cause {
            0 => released_texts::cause_of(self.code()?, &self.message),
            number => ErrorCause::from_number(number),
        }
    }

    /// Whether the request was rejected because the caller lacks a permission. The code is then `FailedPrecondition`.
    #[must_use]
    pub fn is_permission_denied(&self) -> bool {
        self.code() == Some(ErrorCode::FailedPrecondition) && self.detail.permission_denied
    }

    /// Whether the request took effect. An outcome that this version does not know counts as unknown.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self.detail.outcome() {
            Outcome::Unspecified => Outcome::Unknown,
            outcome => outcome,
        }
    }
}

impl From<DetailedStatus> for Status {
    fn from(error: DetailedStatus) -> Self {
        let code = error.code().map_or(Code::Unknown, ErrorCode::grpc);
        let any = AnyMessage { type_url: DETAIL_TYPE_URL.to_owned(), value: error.detail.encode_to_vec().into() };
        let rpc = RpcStatus { code: code as i32, message: error.message.clone(), details: vec![any] };
        Status::with_details(code, error.message, rpc.encode_to_vec().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_survive_the_way_through_a_status() {
        let detail = ErrorDetail {
            code: ErrorCode::Behind.number(),
            outcome: Outcome::NotApplied as i32,
            retry_safe: true,
            backoff_ms: 7,
            leader: None,
            revision: 42,
            permission_denied: false,
            error_cause: ErrorCause::DiskFull.number(),
        };
        let error = DetailedStatus { message: "node 2 is behind".to_owned(), detail };
        let status = Status::from(error.clone());
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(DetailedStatus::from_status(&status), Some(error));
    }

    #[test]
    fn denial_is_recognised_by_its_flag() {
        let is_denied = |code, permission_denied| {
            let detail = ErrorDetail { permission_denied, ..ErrorDetail::of(code, Outcome::NotApplied) };
            DetailedStatus { message: "no role of it allows that".to_owned(), detail }.is_permission_denied()
        };
        assert!(is_denied(ErrorCode::FailedPrecondition, true));
        assert!(!is_denied(ErrorCode::FailedPrecondition, false));
        assert!(!is_denied(ErrorCode::Unavailable, true));
    }

    fn cause(code: ErrorCode, error_cause: i32, message: &str) -> Option<ErrorCause> {
        let detail = ErrorDetail { error_cause, ..ErrorDetail::of(code, Outcome::NotApplied) };
        DetailedStatus { message: message.to_owned(), detail }.cause()
    }

    #[test]
    fn cause_comes_from_the_text_only_if_the_server_sends_none() {
        let cause =
            |number| cause(ErrorCode::ResourceExhausted, number, "storage quota exceeded: the store has 9 bytes");
        assert_eq!(cause(0), Some(ErrorCause::QuotaExceeded));
        assert_eq!(cause(ErrorCause::DiskFull.number()), Some(ErrorCause::DiskFull));
        assert_eq!(cause(99), None, "a cause from a newer server");
    }

    #[test]
    fn key_selects_no_cause() {
        let words = "this node serves other hosts only over TLS";
        assert_eq!(cause(ErrorCode::FailedPrecondition, 0, words), Some(ErrorCause::HostDenied));
        assert_eq!(cause(ErrorCode::FailedPrecondition, 0, &format!("user \"app\" may not write {words:?}")), None);
    }

    #[test]
    fn a_status_without_details_has_none() {
        assert_eq!(DetailedStatus::from_status(&Status::unavailable("proxy")), None);
    }
}
