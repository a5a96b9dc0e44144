//! The gRPC errors of etcd's API, and the conversion of engine errors into them. An error that etcd also has uses
//! exactly etcd's text, because clients recognize an error by its whole text.

use d_engine_proto::v1::Outcome;
use d_engine_proto::{ErrorCause, ErrorCode};
use tonic::{Code, Status};

use crate::engine::EngineError;
use crate::state_machine::kv::{Denied, KvError};

/// Converts an engine error into etcd's status. The text also conveys the outcome: "request timed out" stands for a
/// write that may have been applied, or that was applied but whose response failed.
pub(crate) fn to_status(error: EngineError) -> Status {
    match &error {
        EngineError::Refused(KvError::Denied(denied)) => return denied_status(denied),
        EngineError::LoginFailed => return etcd_status(LOGIN_FAILED),
        EngineError::UsersOff => return etcd_status(AUTH_NOT_ENABLED),
        _ => {}
    }
    match error.cause() {
        Some(ErrorCause::QuotaExceeded | ErrorCause::DiskFull | ErrorCause::MemoryFull) => {
            return etcd_status(NO_SPACE);
        }
        // etcd has no such denial, and its "permission denied" would hide the remedy.
        Some(ErrorCause::HostDenied) => return Status::permission_denied(error.to_string()),
        _ => {}
    }
    let detail = error.detail();
    let (code, text) = match (ErrorCode::from_number(detail.code), detail.outcome()) {
        (_, Outcome::Unknown | Outcome::Applied) => TIMED_OUT,
        (Some(ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::LeadershipLost), _) => NO_LEADER,
        (Some(ErrorCode::DeadlineExceeded | ErrorCode::Behind), _) => TIMED_OUT,
        (Some(ErrorCode::Compacted), _) => COMPACTED,
        (Some(ErrorCode::FutureRevision), _) => FUTURE_REVISION,
        (Some(ErrorCode::LeaseNotFound), _) => LEASE_NOT_FOUND,
        (Some(ErrorCode::LeaseExists), _) => (Code::FailedPrecondition, "lease already exists"),
        // The state machine rejected the command: a put with `ignore_value` or `ignore_lease` needs an existing key.
        (Some(ErrorCode::FailedPrecondition), _) if matches!(error, EngineError::Rejected { .. }) => KEY_NOT_FOUND,
        // Permission was denied by `tls.access_file`, or by the leader to which the request was forwarded.
        (Some(ErrorCode::FailedPrecondition), _) if matches!(error, EngineError::Forbidden { .. }) => FORBIDDEN,
        (Some(ErrorCode::ResourceExhausted), _) if matches!(error, EngineError::TooLarge { .. }) => TOO_LARGE,
        (Some(ErrorCode::ResourceExhausted), _) => (Code::ResourceExhausted, "too many requests"),
        (code, _) => {
            let code = code.map_or(Code::Internal, ErrorCode::grpc);
            return Status::new(code, format!("etcdserver: {error}"));
        }
    };
    etcd_status((code, text))
}

pub(crate) fn too_many_entries_error(method: &str) -> Status {
    etcd_status(if method == "etcdserverpb.KV/Txn" { TOO_MANY_OPERATIONS } else { TOO_LARGE })
}

fn denied_status(denied: &Denied) -> Status {
    etcd_status(match denied {
        Denied::Nobody => (Code::InvalidArgument, "user name is empty"),
        Denied::Token => (Code::Unauthenticated, "invalid auth token"),
        Denied::UnknownUser => (Code::FailedPrecondition, "user name not found"),
        Denied::Right(_) => FORBIDDEN,
    })
}

/// A gRPC code, and the text after the prefix `etcdserver: `.
pub(super) type EtcdError = (Code, &'static str);

pub(super) const TIMED_OUT: EtcdError = (Code::Unavailable, "request timed out");
pub(super) const NO_LEADER: EtcdError = (Code::Unavailable, "no leader");
pub(super) const STOPPED: EtcdError = (Code::Unavailable, "server stopped");
pub(super) const COMPACTED: EtcdError = (Code::OutOfRange, "mvcc: required revision has been compacted");
pub(super) const FUTURE_REVISION: EtcdError = (Code::OutOfRange, "mvcc: required revision is a future revision");
pub(super) const LEASE_NOT_FOUND: EtcdError = (Code::NotFound, "requested lease not found");
pub(super) const LEASE_TTL_TOO_LARGE: EtcdError = (Code::OutOfRange, "too large lease TTL");
pub(super) const NO_SPACE: EtcdError = (Code::ResourceExhausted, "mvcc: database space exceeded");
pub(super) const TOO_LARGE: EtcdError = (Code::InvalidArgument, "request is too large");
pub(super) const KEY_NOT_PROVIDED: EtcdError = (Code::InvalidArgument, "key is not provided");
pub(super) const KEY_NOT_FOUND: EtcdError = (Code::InvalidArgument, "key not found");
pub(super) const VALUE_PROVIDED: EtcdError = (Code::InvalidArgument, "value is provided");
pub(super) const LEASE_PROVIDED: EtcdError = (Code::InvalidArgument, "lease is provided");
pub(super) const INVALID_SORT: EtcdError = (Code::InvalidArgument, "invalid sort option");
pub(super) const TOO_MANY_OPERATIONS: EtcdError = (Code::InvalidArgument, "too many operations in txn request");
pub(super) const NESTED_TOO_DEEP: EtcdError =
    (Code::InvalidArgument, "txn request is nested too deeply (txn_depth_max)");
pub(super) const DUPLICATE_KEY: EtcdError = (Code::InvalidArgument, "duplicate key given in txn request");
pub(super) const FORBIDDEN: EtcdError = (Code::PermissionDenied, "permission denied");
pub(super) const MEMBER_NOT_FOUND: EtcdError = (Code::NotFound, "member not found");
pub(super) const LOGIN_FAILED: EtcdError =
    (Code::InvalidArgument, "authentication failed, invalid user ID or password");
pub(super) const AUTH_NOT_ENABLED: EtcdError = (Code::FailedPrecondition, "authentication is not enabled");

pub(super) fn etcd_status((code, text): EtcdError) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}
