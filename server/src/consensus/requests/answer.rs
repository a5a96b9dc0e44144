//! The outcome of a proposal.

use bytes::Bytes;

use crate::limits::COMMAND_BYTES_MAX;

/// The state machine's response to a command, or why there is none.
pub(crate) type Answer = Result<Bytes, ProposeError>;

/// Why a proposal has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposeError {
    /// Certainly not applied: this node does not lead, or has no quorum.
    #[error("this node is not the leader")]
    NotLeader,
    /// Certainly not applied: too many bytes of proposals are pending.
    #[error("too many writes are pending: the limit is {pending_bytes_max} bytes")]
    Overloaded { pending_bytes_max: usize },
    /// Certainly not applied: the command does not fit into a log entry.
    #[error("the command has {bytes} bytes, the limit is {COMMAND_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// Outcome unknown: the next leader may or may not commit the command.
    #[error("leadership was lost after the proposal was accepted")]
    LeadershipLost,
    /// Outcome unknown: the node stopped.
    #[error("the node stopped after it had accepted the proposal")]
    Stopped,
}
