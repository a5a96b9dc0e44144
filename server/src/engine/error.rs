//! Why a request failed, and the details that clients act on.

mod causes;

use std::sync::Arc;

use d_engine_proto::{DetailedStatus, ErrorCause, ErrorCode, NodeId, Revision, v1};

use crate::backup::BackupError;
use crate::consensus::ChangeError;
use crate::state_machine::kv::KvError;
use crate::storage::StorageError;
use crate::watch::WatchError;

/// Why a request failed. Each variant determines the error code and the *outcome*, which tells the client whether the
/// request was applied, was not applied, or may have been applied.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EngineError {
    /// The request violates a rule of the data model, asks for a revision that is not available, or is denied by RBAC.
    /// Unlike `Rejected`, which has only an error's code and text, this variant keeps the store's typed error.
    #[error(transparent)]
    Refused(#[from] KvError),
    /// The command reached the state machine, and every replica rejected it in the same way. This variant also carries
    /// errors that another member sent, and errors without a variant of their own.
    #[error("{message}")]
    Rejected {
        /// The error code.
        code: ErrorCode,
        /// The error message.
        message: String,
        /// Whether the command was applied. Even if a retry is rejected, the first attempt may have been applied.
        outcome: v1::Outcome,
        /// For a rejected revision: the oldest or the newest revision that can be read.
        revision: Option<Revision>,
        /// What tells this error apart from others with its code.
        cause: Option<ErrorCause>,
    },
    /// Leases are disabled on this node.
    #[error("leases and TTLs are disabled on this server (raft.state_machine.lease.enabled is false)")]
    LeasesDisabled,
    /// A compaction that specifies neither a revision nor an age.
    #[error("the compaction has no target: specify the oldest revision to keep, or an age")]
    NoTarget,
    /// A membership change that names no member.
    #[error(
        "the membership change names no member: specify a member ID other than 0, or the peer address of a new node"
    )]
    NoMemberNamed,
    /// The state of the cluster forbids a membership change, a leadership transfer, the disabling of authentication, or
    /// a password hash that not every member supports.
    #[error("{reason}")]
    MembersForbid {
        /// The precondition that is not met.
        reason: String,
    },
    /// Permission is denied by `tls.access_file`, or by the leader that the request was forwarded to.
    #[error("{reason}")]
    Forbidden {
        /// The caller, the denied action, and the permission that would allow it.
        reason: String,
    },
    /// An attempt to authenticate while authentication is disabled.
    #[error("authentication is not enabled, so requests need no credentials")]
    UsersOff,
    /// The user is unknown or the password is wrong.
    #[error("authentication failed: invalid user name or password")]
    LoginFailed,
    /// A membership change that was interrupted and may still take effect.
    #[error(transparent)]
    MemberChangeInterrupted(ChangeError),
    /// The encoded request is too large.
    #[error("the request has {bytes} bytes, the limit is {max} (request_bytes_max)")]
    TooLarge {
        /// The size of the request.
        bytes: usize,
        /// The limit.
        max: u64,
    },
    /// The store has reached its quota, and the command would make it larger.
    #[error(
        "storage quota exceeded: the store has {bytes} bytes, the quota is {max} (store.max_bytes); delete keys or raise the quota"
    )]
    StoreFull {
        /// The size of the store.
        bytes: u64,
        /// The quota.
        max: u64,
    },
    /// The request asks for a read consistency that the server does not allow.
    #[error("this server allows only {} reads (raft.read_consistency.allow_client_override is false)", name_of(*default))]
    PolicyFixed {
        /// The only read consistency that the server allows.
        default: v1::Consistency,
    },
    /// The operation needs the leader.
    #[error("node {node} is not the leader{}", hint.as_ref().map_or_else(String::new, |hint| format!("; the leader is node {} at {}", hint.node_id, hint.client_address)))]
    NotLeader {
        /// The responding node.
        node: NodeId,
        /// The leader, if known.
        hint: Option<v1::LeaderHint>,
    },
    /// The node has no leader or no quorum, or is shutting down.
    #[error("node {node} is unavailable: {reason}")]
    Unavailable {
        /// The responding node.
        node: NodeId,
        /// The reason why the node is unavailable.
        reason: String,
    },
    /// A limit on queued work is reached.
    #[error("{reason}")]
    Overloaded {
        /// The limit that was reached.
        reason: String,
    },
    /// The deadline passed.
    #[error("timed out while waiting for {waiting_for}")]
    DeadlineExceeded {
        /// The event that the request was waiting for.
        waiting_for: &'static str,
        /// Whether the request may still take effect.
        outcome: v1::Outcome,
    },
    /// The node has not applied the requested revision.
    #[error("node {node} has applied revision {applied}, but the request needs at least {minimum}")]
    Behind {
        /// The responding node.
        node: NodeId,
        /// The revision that the node has applied.
        applied: Revision,
        /// The lowest revision that the request accepts.
        minimum: Revision,
    },
    /// Leadership was lost while the write was in flight.
    #[error("leadership was lost after the write was accepted; the next leader may still commit it")]
    LeadershipLost,
    /// The node stopped while the write was in flight.
    #[error("the node stopped after it had accepted the write, which may still take effect")]
    Stopped,
    /// A backup cannot be made.
    #[error("{0}")]
    Backup(Arc<BackupError>),
    /// The disk failed.
    #[error("{0}")]
    Storage(Arc<StorageError>),
    /// A watch cannot start or continue.
    #[error("{0}")]
    Watch(WatchError),
}

impl From<WatchError> for EngineError {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Refused(error) => Self::Refused(error),
            WatchError::Storage(error) => Self::Storage(error),
            error => Self::Watch(error),
        }
    }
}

impl EngineError {
    pub(crate) fn of(code: ErrorCode, outcome: v1::Outcome, message: String) -> Self {
        Self::Rejected { code, message, outcome, revision: None, cause: None }
    }

    pub(crate) fn code(&self) -> ErrorCode {
        ErrorCode::from_number(self.detail().code).unwrap_or(ErrorCode::Internal)
    }

    /// A bug in d-engine. A write may have been applied.
    pub(crate) fn internal(cause: &str) -> Self {
        let message = format!("{cause}; this is a bug in d-engine, please report it");
        Self::of(ErrorCode::Internal, v1::Outcome::Unknown, message)
    }

    /// The state machine or the leader has sent a response that does not match the request.
    pub(crate) fn unexpected_reply() -> Self {
        Self::internal("the response does not match the request")
    }

    /// What tells this error apart from others with its code, such as a full quota from a full disk. Most errors have no
    /// cause.
    #[must_use]
    pub fn cause(&self) -> Option<ErrorCause> {
        match self {
            Self::Rejected { cause, .. } => *cause,
            Self::StoreFull { .. } => Some(ErrorCause::QuotaExceeded),
            Self::Refused(KvError::AnswerTooLarge) => Some(ErrorCause::ResponseTooLarge),
            _ => None,
        }
    }

    /// Builds an error from its wire form, such as the detail and the message that another member sent.
    pub(super) fn from_detail(detail: v1::ErrorDetail, message: String) -> Self {
        let status = DetailedStatus { message, detail };
        let cause = status.cause();
        if status.is_permission_denied() && cause.is_none() {
            return Self::Forbidden { reason: status.message };
        }
        let DetailedStatus { message, detail } = status;
        let code = ErrorCode::from_number(detail.code).unwrap_or(ErrorCode::Internal);
        let revision = Some(Revision(detail.revision)).filter(|revision| *revision != Revision(0));
        Self::Rejected { code, message, outcome: detail.outcome(), revision, cause }
    }

    /// The machine-readable part of the error: its code, its cause, its outcome, and hints for a retry.
    #[must_use]
    pub fn detail(&self) -> v1::ErrorDetail {
        use v1::Outcome::{NotApplied, Unknown};
        let (code, outcome) = match self {
            Self::Refused(error) => (error.code(), NotApplied),
            Self::Rejected { code, outcome, .. } => (*code, *outcome),
            Self::NoTarget | Self::NoMemberNamed => (ErrorCode::InvalidArgument, NotApplied),
            Self::TooLarge { .. } | Self::StoreFull { .. } => (ErrorCode::ResourceExhausted, NotApplied),
            Self::PolicyFixed { .. }
            | Self::LeasesDisabled
            | Self::MembersForbid { .. }
            | Self::UsersOff
            | Self::Forbidden { .. } => (ErrorCode::FailedPrecondition, NotApplied),
            Self::LoginFailed => (ErrorCode::Unauthenticated, NotApplied),
            Self::NotLeader { .. } => (ErrorCode::NotLeader, NotApplied),
            Self::Unavailable { .. } => (ErrorCode::Unavailable, NotApplied),
            Self::Overloaded { .. } => (ErrorCode::ResourceExhausted, NotApplied),
            Self::DeadlineExceeded { outcome, .. } => (ErrorCode::DeadlineExceeded, *outcome),
            Self::Behind { .. } => (ErrorCode::Behind, NotApplied),
            Self::LeadershipLost | Self::MemberChangeInterrupted(_) => (ErrorCode::LeadershipLost, Unknown),
            Self::Stopped => (ErrorCode::Unavailable, Unknown),
            Self::Storage(_) | Self::Backup(_) => (ErrorCode::Internal, NotApplied),
            Self::Watch(error) => (error.code(), NotApplied),
        };
        let cause = self.cause();
        v1::ErrorDetail {
            backoff_ms: match self {
                // No retry delay is suggested, because waiting does not free any quota.
                _ if cause == Some(ErrorCause::QuotaExceeded) => 0,
                Self::Overloaded { .. } | Self::Rejected { code: ErrorCode::ResourceExhausted, .. } => 50,
                Self::Unavailable { .. } | Self::Rejected { cause: Some(ErrorCause::PasswordUnconfirmed), .. } => 100,
                _ => 0,
            },
            leader: match self {
                Self::NotLeader { hint, .. } => hint.clone(),
                _ => None,
            },
            revision: match self {
                Self::Refused(error) => error.revision().map_or(0, Revision::get),
                Self::Rejected { revision, .. } => revision.map_or(0, Revision::get),
                Self::Behind { applied, .. } => applied.get(),
                _ => 0,
            },
            permission_denied: code == ErrorCode::FailedPrecondition
                && (matches!(self, Self::Forbidden { .. } | Self::Refused(KvError::Denied(_)))
                    || cause == Some(ErrorCause::HostDenied)),
            error_cause: cause.map_or(0, ErrorCause::number),
            ..v1::ErrorDetail::of(code, outcome)
        }
    }
}

fn name_of(consistency: v1::Consistency) -> &'static str {
    match consistency {
        v1::Consistency::Unspecified | v1::Consistency::Linearizable => "linearizable",
        v1::Consistency::Lease => "lease",
        v1::Consistency::Eventual => "eventual",
    }
}
