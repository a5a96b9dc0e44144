//! Errors of the embedded engine and its client.

use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::{ErrorCause, ErrorCode, NodeId, v1};

use crate::config::ConfigError;
use crate::consensus::{Consensus, FatalError};
use crate::engine::EngineError;
use crate::node::{NodeError, RequestEngine};

/// An error from starting an embedded engine, waiting for it, or stopping it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EmbeddedError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(Arc<ConfigError>),
    /// The node cannot start, or has failed.
    #[error(transparent)]
    Node(Arc<NodeError>),
    /// The node did not become ready before the timeout.
    #[error(
        "the node is not ready after {waited:?}: {problem}; wait longer, or check that a quorum of the members is \
         running"
    )]
    NotReady {
        /// The timeout that elapsed.
        waited: Duration,
        /// Why the node is not ready.
        problem: String,
    },
    /// The engine was stopped.
    #[error("the engine is stopped; start a new engine")]
    Stopped,
}

impl From<ConfigError> for EmbeddedError {
    fn from(error: ConfigError) -> Self {
        Self::Config(Arc::new(error))
    }
}

impl From<NodeError> for EmbeddedError {
    fn from(error: NodeError) -> Self {
        Self::Node(Arc::new(error))
    }
}

/// An error from a request of an [`EmbeddedClient`](super::EmbeddedClient). [`outcome`](Self::outcome) tells whether
/// the request was applied.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LocalClientError {
    /// This node is not the leader; the request was not applied. Send it to the leader that the fields name, or wait
    /// until a leader is elected.
    #[error(
        "this node is not the leader{}", leader_id.map_or_else(
            || "; no leader is known: retry shortly".to_owned(),
            |id| format!(
                "; send the request to the leader, node {id} at {}",
                leader_address.as_deref().unwrap_or("an unknown address")
            ),
        )
    )]
    NotLeader {
        /// The leader's id, if a leader is known.
        leader_id: Option<u32>,
        /// The leader's peer address as host:port, as in `cluster.initial_cluster`.
        leader_address: Option<String>,
        /// The leader's `cluster.application_address`, if it has one.
        application_address: Option<String>,
        /// The leader's term.
        term: Option<u64>,
    },
    /// The engine is not ready; the request was not applied. Call [`wait_ready`](super::EmbeddedEngine::wait_ready), or
    /// retry.
    #[error("the node is not ready: {problem}; retry shortly")]
    NotReady {
        /// Why the node is not ready.
        problem: String,
    },
    /// The engine was stopped, or all its handles were dropped; the request was not applied.
    #[error("the engine is stopped; start a new engine")]
    Stopped,
    /// The node had a fatal error, such as a disk failure; the request was not applied.
    /// [`stop`](super::EmbeddedEngine::stop) returns the underlying error.
    #[error("the engine has failed: {reason}")]
    Failed {
        /// The fatal error and its remedy.
        reason: String,
    },
    /// The engine's state machine does not support the operation; the request was not applied.
    #[error("{operation} is not supported: {remedy}")]
    Unsupported {
        /// The requested operation.
        operation: &'static str,
        /// A suggestion of what to use instead.
        remedy: &'static str,
    },
    /// Any other error of the engine.
    #[error(transparent)]
    Engine(EngineError),
}

impl LocalClientError {
    /// Returns whether the request failed because this node is not the leader.
    #[must_use]
    pub fn is_not_leader(&self) -> bool {
        self.code() == ErrorCode::NotLeader
    }

    /// Returns whether a retry on this engine may succeed and cannot apply the request twice. It is false if another
    /// node is known to be the leader, and once the engine has stopped.
    ///
    /// ```
    /// use d_engine_server::embedded::LocalClientError;
    ///
    /// assert!(LocalClientError::NotReady { problem: "no leader is known".to_owned() }.is_retryable());
    /// assert!(!LocalClientError::Stopped.is_retryable());
    /// ```
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { leader_id, .. } => leader_id.is_none(),
            Self::NotReady { .. } => true,
            Self::Stopped | Self::Failed { .. } | Self::Unsupported { .. } => false,
            Self::Engine(EngineError::NotLeader { hint, .. }) => hint.is_none(),
            Self::Engine(error) => {
                let detail = error.detail();
                // A `ResourceExhausted` error has a backoff only if the exceeded limit is temporary.
                let is_transient_error = detail.code != ErrorCode::ResourceExhausted.number() || detail.backoff_ms > 0;
                detail.retry_safe && is_transient_error
            }
        }
    }

    /// Returns the leader's peer address as host:port, if the request failed because this node is not the leader and a
    /// leader is known. Errors from [`engine`](super::EmbeddedClient::engine) do not carry this address.
    #[must_use]
    pub fn leader_address(&self) -> Option<&str> {
        match self {
            Self::NotLeader { leader_address, .. } => leader_address.as_deref(),
            _ => None,
        }
    }

    /// Returns the leader's id, under the same conditions as [`leader_address`](Self::leader_address).
    #[must_use]
    pub fn leader_id(&self) -> Option<u32> {
        match self {
            Self::NotLeader { leader_id, .. } => *leader_id,
            Self::Engine(EngineError::NotLeader { hint: Some(hint), .. }) => Some(hint.node_id),
            _ => None,
        }
    }

    /// Returns the leader's application address, under the same conditions as [`leader_address`](Self::leader_address).
    #[must_use]
    pub fn application_address(&self) -> Option<&str> {
        match self {
            Self::NotLeader { application_address, .. } => application_address.as_deref(),
            Self::Engine(EngineError::NotLeader { hint: Some(hint), .. }) => {
                Some(hint.application_address.as_str()).filter(|address| !address.is_empty())
            }
            _ => None,
        }
    }

    /// Returns the error code, which is the same in every client language.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader { .. } => ErrorCode::NotLeader,
            Self::NotReady { .. } | Self::Stopped | Self::Failed { .. } => ErrorCode::Unavailable,
            Self::Unsupported { .. } => ErrorCode::Unsupported,
            Self::Engine(error) => error.code(),
        }
    }

    /// Returns what tells this error apart from others with its code, such as a full quota from a full disk. Most errors
    /// have no cause.
    #[must_use]
    pub fn cause(&self) -> Option<ErrorCause> {
        match self {
            Self::Engine(error) => error.cause(),
            _ => None,
        }
    }

    /// Returns whether the request was applied. Only a request that was not applied is always safe to retry.
    #[must_use]
    pub fn outcome(&self) -> v1::Outcome {
        match self {
            Self::Engine(error) => error.detail().outcome(),
            _ => v1::Outcome::NotApplied,
        }
    }

    /// Converts an error of the engine into the error for an embedded client. A fatal error of the node takes the place
    /// of `NotLeader` and `Unavailable`.
    pub(super) fn from_engine_error(error: EngineError, request_engine: &RequestEngine) -> Self {
        let has_cluster_formed = request_engine.consensus().cluster_id().is_some();
        match error {
            EngineError::NotLeader { .. } | EngineError::Unavailable { .. }
                if request_engine.consensus().fatal_error().has_failed() =>
            {
                Self::failed(request_engine.consensus().fatal_error())
            }
            EngineError::NotLeader { .. } if !has_cluster_formed => Self::not_ready(request_engine),
            EngineError::NotLeader { hint, .. } => Self::not_leader(hint, request_engine.consensus()),
            EngineError::Unavailable { reason, .. } => Self::NotReady { problem: reason },
            error => Self::Engine(error),
        }
    }

    pub(super) fn failed(fatal_error: &FatalError) -> Self {
        let reason = fatal_error.failure().borrow().as_ref().map_or_else(String::new, ToString::to_string);
        Self::Failed { reason }
    }

    fn not_ready(request_engine: &RequestEngine) -> Self {
        Self::NotReady {
            problem: request_engine.problem().unwrap_or_else(|| "the node has just become ready".to_owned()),
        }
    }

    fn not_leader(hint: Option<v1::LeaderHint>, consensus: &Consensus) -> Self {
        let Some(hint) = hint else {
            return Self::NotLeader { leader_id: None, leader_address: None, application_address: None, term: None };
        };
        let membership = consensus.membership();
        Self::NotLeader {
            leader_id: Some(hint.node_id),
            leader_address: membership.get(NodeId(hint.node_id)).map(|member| member.peer_address.clone()),
            application_address: Some(hint.application_address).filter(|address| !address.is_empty()),
            term: Some(hint.term),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error;
    use std::io;

    use super::*;
    use crate::backup::BackupError;
    use crate::consensus::ReplayError;
    use crate::services::ServeError;
    use crate::storage::StorageError;

    /// An application that calls [`engine`](crate::embedded::EmbeddedClient::engine) directly may wrap its errors in
    /// `LocalClientError::Engine`. The accessors must find the leader there too.
    #[test]
    fn engine_not_leader_error_exposes_leader_hint() {
        let hint =
            v1::LeaderHint { node_id: 2, application_address: "app-2:80".to_owned(), ..v1::LeaderHint::default() };
        let rejected = |hint| LocalClientError::Engine(EngineError::NotLeader { node: NodeId(1), hint });
        let error = rejected(Some(hint));
        assert!(error.is_not_leader() && !error.is_retryable(), "another node answers");
        assert_eq!((error.leader_id(), error.application_address()), (Some(2), Some("app-2:80")));
        let error = rejected(None);
        assert!(error.is_not_leader() && error.is_retryable(), "there may be a leader soon");
        assert_eq!((error.leader_id(), error.application_address()), (None, None));
    }

    #[test]
    fn error_is_retryable_only_if_transient_and_not_applied() {
        use v1::Outcome::{NotApplied, Unknown};
        let timed_out = |outcome| EngineError::DeadlineExceeded { waiting_for: "a quorum", outcome };
        let overloaded = EngineError::Overloaded { reason: "too much waits".to_owned() };
        let cases = [
            (LocalClientError::Stopped, false),
            (LocalClientError::Failed { reason: "no space left on device".to_owned() }, false),
            (LocalClientError::Unsupported { operation: "put", remedy: "use propose" }, false),
            (LocalClientError::NotReady { problem: "no leader is known".to_owned() }, true),
            (LocalClientError::Engine(timed_out(NotApplied)), true),
            (LocalClientError::Engine(timed_out(Unknown)), false),
            (LocalClientError::Engine(overloaded), true),
            (LocalClientError::Engine(EngineError::TooLarge { bytes: 2, max: 1 }), false),
            (LocalClientError::Engine(EngineError::NoTarget), false),
        ];
        for (error, expected) in cases {
            assert_eq!(error.is_retryable(), expected, "{error}");
        }
    }

    /// Some applications print the sources of an error after its message.
    #[test]
    fn error_chain_shows_root_cause_exactly_once() {
        let denied = || io::Error::other("permission denied");
        let storage = || StorageError::Io { action: "open", path: "db".into(), message: "permission denied".into() };
        let replay = BackupError::Replay { path: "db".into(), source: ReplayError::Storage(storage()) };
        let backup = BackupError::Io { action: "read", path: "db".into(), source: denied() };
        let errors: [Box<dyn Error>; 6] = [
            Box::new(EmbeddedError::from(ConfigError::Unreadable { path: "node.toml".into(), source: denied() })),
            Box::new(EmbeddedError::from(NodeError::from(ServeError::Bind {
                address: "a:1".into(),
                source: denied(),
            }))),
            Box::new(EmbeddedError::from(NodeError::from(backup))),
            Box::new(EmbeddedError::from(NodeError::from(replay))),
            Box::new(EmbeddedError::from(NodeError::from(storage()))),
            Box::new(LocalClientError::Engine(EngineError::Storage(Arc::new(storage())))),
        ];
        for error in errors {
            let mut shown = vec![error.to_string()];
            let mut cause = error.source();
            while let Some(error) = cause {
                shown.push(error.to_string());
                cause = error.source();
            }
            assert_eq!(shown.join(": ").matches("permission denied").count(), 1, "{shown:?}");
        }
    }
}
