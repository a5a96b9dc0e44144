//! Watches: every change of a key or a key range, from any revision that is not compacted, in the order of revisions,
//! none lost and none twice, and only once it can be read on this node.
//!
//! ```text
//! KvStateMachine ──changes──▶ registry ──delivery──▶ window of a Group ◀──cursor── Watch ──▶ its consumer
//!        │                    (one task)            (equal watches)               (as fast as the consumer)
//!        └── memory, then the history on disk ◀── a cursor the window does not reach ───────┘
//! ```
//!
//! A *consumer*, such as a gRPC stream, pulls events from its watches. A *group* is a set of watches with the same keys
//! and options, and a *delivery* is a batch of their events. The registry matches a log entry once for each group, and
//! buffers the delivery in the group's *window*. The windows of all groups together are bounded in bytes; a delivery is
//! encoded when the first consumer takes it. A watch keeps only a cursor, the revision up to which it has delivered
//! events, so a slow watch costs the others nothing: it reads the state machine's memory or the history until its
//! cursor is within its group's window again, or learns that its next revision was compacted.
//!
//! A mass deletion may be as large as the store, so it enters no window. Its watches share it with the state machine,
//! and encode it one response at a time.
//!
//! This module knows nothing of gRPC, and never makes the state machine wait.

mod blocking;
mod catch_up;
mod delivery;
mod filter;
mod group;
mod index;
mod registry;
mod selection;
mod stream;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use d_engine_proto::{ErrorCode, Revision};

pub(crate) use blocking::block_in_place_if_many;
pub use catch_up::VersionReadLimit;
pub use delivery::Delivery;
pub(crate) use filter::check_key_limit;
pub use registry::{RegistrySettings, WatchRegistry};
pub use stream::{Update, Watch};

use crate::state_machine::kv::KvError;
use crate::storage::StorageError;

/// The reason why a watch cannot start, or ends.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WatchError {
    /// The range is invalid, or a required revision is compacted.
    #[error(transparent)]
    Refused(#[from] KvError),
    /// The request filters out both puts and deletions.
    #[error("no_puts and no_deletes are mutually exclusive: together they filter out every event")]
    NothingLeft,
    /// A limit on watches is reached.
    #[error(
        "the limit of {max} watches is reached ({limit}): cancel unused watches, or watch a prefix instead of many \
         keys"
    )]
    TooMany {
        /// The maximum number of watches.
        max: usize,
        /// The name of the limit.
        limit: &'static str,
    },
    /// Watches are disabled on this node.
    #[error("watches are disabled on this server (raft.watch.enabled is false)")]
    Disabled,
    /// The node is stopping.
    #[error("the node is shutting down: watch through another node")]
    Stopping,
    /// The node has lost contact with the leader, and may be partitioned from a cluster that continues without it.
    #[error("the node has lost contact with the leader: watch through another node")]
    CutOff,
    /// The history cannot be read.
    #[error("{0}")]
    Storage(Arc<StorageError>),
}

impl From<StorageError> for WatchError {
    fn from(error: StorageError) -> Self {
        Self::Storage(Arc::new(error))
    }
}

impl WatchError {
    /// Logs that the events of a revision do not fit into memory. The watch ends as if that revision were compacted,
    /// because then every client lists the keys again instead of retrying.
    pub(crate) fn out_of_memory(revision: Revision) -> Self {
        tracing::warn!(
            revision = revision.get(),
            "a watch was ended as compacted, because the events of a revision do not fit into memory"
        );
        KvError::Compacted { requested: revision, minimum: revision.next() }.into()
    }

    #[must_use]
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::Refused(error) => error.code(),
            Self::NothingLeft => ErrorCode::InvalidArgument,
            Self::TooMany { .. } => ErrorCode::ResourceExhausted,
            Self::Disabled => ErrorCode::FailedPrecondition,
            Self::Stopping | Self::CutOff => ErrorCode::Unavailable,
            Self::Storage(_) => ErrorCode::Internal,
        }
    }
}
