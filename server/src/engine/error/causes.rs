//! The errors that have a cause, but no variant of [`EngineError`] of their own.
//!
//! 0.9.0's members and clients know no causes, and recognize these errors by their words. The test below pins those
//! words for as long as 0.9.0 is the last release.

use d_engine_proto::v1::Outcome;
use d_engine_proto::{ErrorCause, ErrorCode, NodeId};

use super::EngineError;
use crate::tls::HostDenial;

impl EngineError {
    fn caused(code: ErrorCode, cause: ErrorCause, message: impl Into<String>) -> Self {
        let (message, cause) = (message.into(), Some(cause));
        Self::Rejected { code, message, outcome: Outcome::NotApplied, revision: None, cause }
    }

    pub(in crate::engine) fn disk_full(message: String) -> Self {
        Self::caused(ErrorCode::ResourceExhausted, ErrorCause::DiskFull, message)
    }

    pub(in crate::engine) fn memory_full(message: String) -> Self {
        Self::caused(ErrorCode::ResourceExhausted, ErrorCause::MemoryFull, message)
    }

    pub(crate) fn host_denied(denial: HostDenial) -> Self {
        Self::caused(ErrorCode::FailedPrecondition, ErrorCause::HostDenied, denial.to_string())
    }

    pub(in crate::engine) fn login_throttled() -> Self {
        let message = "too many failed authentication attempts from this client's address: stop the clients there that \
                       send wrong passwords (the server log names their users), then retry";
        Self::caused(ErrorCode::ResourceExhausted, ErrorCause::LoginThrottled, message)
    }

    pub(in crate::engine) fn login_overloaded() -> Self {
        let message = "too many clients are authenticating at the same time: retry later";
        Self::caused(ErrorCode::ResourceExhausted, ErrorCause::LoginOverloaded, message)
    }

    pub(in crate::engine) fn password_unconfirmed(node: NodeId) -> Self {
        let reason = "the user name or password is wrong according to this member, which has no quorum and may not know \
                      a recent password change";
        let message = Self::Unavailable { node, reason: reason.to_owned() }.to_string();
        Self::caused(ErrorCode::Unavailable, ErrorCause::PasswordUnconfirmed, message)
    }

    pub(in crate::engine) fn unknown_operation() -> Self {
        let message = "the operation has no request that this server supports: set a request, or upgrade the server";
        Self::caused(ErrorCode::Unsupported, ErrorCause::UnknownOperation, message)
    }

    pub(crate) fn unknown_method() -> Self {
        let message = "this server does not implement the requested method";
        Self::caused(ErrorCode::Unsupported, ErrorCause::UnknownOperation, message)
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{DetailedStatus, v1};

    use super::*;
    use crate::engine::headroom::{disk_full_message, memory_full_message};
    use crate::state_machine::kv::KvError;

    /// Each error with a cause, and how its message has to begin for 0.9.0.
    fn errors() -> [(EngineError, ErrorCause, &'static str); 12] {
        use {EngineError as E, ErrorCause as C};
        const HOSTS: &str = "this node serves other hosts only";
        [
            (E::StoreFull { bytes: 2, max: 1 }, C::QuotaExceeded, "storage quota exceeded"),
            (E::disk_full(disk_full_message(&v1::DiskReport::default())), C::DiskFull, "disk space exhausted"),
            (E::memory_full(memory_full_message(1, 8, 8)), C::MemoryFull, "memory exhausted"),
            (E::memory_full(memory_full_message(1, 1, 8)), C::MemoryFull, "memory exhausted"),
            (KvError::AnswerTooLarge.into(), C::ResponseTooLarge, ""),
            (E::host_denied(HostDenial::PlainText), C::HostDenied, HOSTS),
            (E::host_denied(HostDenial::Anonymous), C::HostDenied, HOSTS),
            (E::login_throttled(), C::LoginThrottled, "too many failed"),
            (E::login_overloaded(), C::LoginOverloaded, ""),
            (E::password_unconfirmed(NodeId(1)), C::PasswordUnconfirmed, ""),
            (E::unknown_operation(), C::UnknownOperation, ""),
            (E::unknown_method(), C::UnknownOperation, ""),
        ]
    }

    #[test]
    fn messages_keep_the_words_that_the_last_release_matches() {
        for (error, cause, beginning) in errors() {
            let detail = v1::ErrorDetail { error_cause: 0, ..error.detail() };
            let without_cause = DetailedStatus { message: error.to_string(), detail };
            assert_eq!(without_cause.cause(), Some(cause), "{error}");
            assert!(without_cause.message.starts_with(beginning), "{error}");
        }
        let ending = "secure the cluster with TLS and credentials, which `d-engine init` creates, or start every node \
                      with --insecure (access.insecure, D_ENGINE_INSECURE=true) to serve all hosts without them";
        assert!(EngineError::host_denied(HostDenial::Anonymous).to_string().ends_with(ending));
    }

    #[test]
    fn forwarding_keeps_the_details_whatever_the_message() {
        for (error, cause, _) in errors() {
            let forwarded = EngineError::from_detail(error.detail(), "other words".to_owned());
            assert_eq!((forwarded.cause(), forwarded.detail()), (Some(cause), error.detail()), "{error}");
        }
    }

    #[test]
    fn cause_from_a_newer_leader_counts_as_none() {
        let detail = v1::ErrorDetail { error_cause: 99, ..EngineError::login_overloaded().detail() };
        let forwarded = EngineError::from_detail(detail, String::new());
        assert_eq!((forwarded.code(), forwarded.cause()), (ErrorCode::ResourceExhausted, None));
    }
}
