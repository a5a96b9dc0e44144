//! Why a reconciliation failed. No error removes a route: the reconciliation is repeated.

use d_engine_client::ErrorKind;
use thiserror::Error;

#[derive(Debug, Error)]
pub(crate) enum Error {
    /// Another client was faster. The current state is read again.
    #[error("conflict with a concurrent change: {what}")]
    Conflict { what: String },
    #[error("a request to the Kubernetes API failed ({operation})")]
    Api {
        operation: &'static str,
        #[source]
        source: Box<kube::Error>,
    },
    #[error("the Kubernetes API rejected the request to {operation}: {message}")]
    Rejected { operation: &'static str, message: String },
    /// The next reconciliation sees whether it took effect.
    #[error("a request to the Kubernetes API timed out ({operation})")]
    TimedOut { operation: &'static str },
    #[error("cannot reach the routing decisions stored in d-engine; routing is unchanged")]
    Store(#[source] Box<d_engine_client::Error>),
    #[error("the routing decision stored at {location} is invalid: correct or remove it")]
    Record {
        location: String,
        #[source]
        source: serde_json::Error,
    },
}

impl Error {
    /// All values of [`label`](Self::label).
    pub(crate) const LABELS: [&str; 4] = ["conflict", "api", "store", "record"];

    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict { .. })
    }

    /// Whether another d-engine cluster has replaced the known one, which needs a new client.
    pub(crate) fn is_another_cluster(&self) -> bool {
        matches!(self, Self::Store(error) if error.kind() == ErrorKind::WrongCluster)
    }

    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Conflict { .. } => "conflict",
            Self::Api { .. } | Self::Rejected { .. } | Self::TimedOut { .. } => "api",
            Self::Store(_) => "store",
            Self::Record { .. } => "record",
        }
    }
}
