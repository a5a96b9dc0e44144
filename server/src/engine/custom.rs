//! The engine for an application's own state machine: commands and queries are opaque, and only their size is checked.
//!
//! Writes and reads have the same guarantees as with [`Engine`](super::Engine). Leases and sessions are up to the
//! application's state machine.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::v1;

use super::read::read_barrier;
use super::{CustomAdmin, Deadline, EngineError, ReadPolicy, availability, check_size, write};
use crate::consensus::Consensus;
use crate::state_machine::StateMachine;

/// A running node with an application's state machine. Clones share it.
#[derive(Clone)]
pub(crate) struct CustomEngine {
    consensus: Consensus,
    pub(super) state_machine: Arc<dyn StateMachine>,
    read_policy: ReadPolicy,
    /// The admin API. It is `None` only in an engine that was created with [`new`](Self::new) and not by a node.
    pub(crate) admin: Option<Arc<CustomAdmin>>,
}

impl CustomEngine {
    #[must_use]
    pub(crate) fn new(consensus: Consensus, state_machine: Arc<dyn StateMachine>, read_policy: ReadPolicy) -> Self {
        Self { consensus, state_machine, read_policy, admin: None }
    }

    #[must_use]
    pub(crate) fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Replicates a command, and returns the state machine's response once the command is committed and applied on this
    /// node.
    ///
    /// # Errors
    /// See [`EngineError`]; its detail tells whether the command may have taken effect. Dropping the future does not
    /// withdraw the command.
    pub(crate) async fn propose(&self, command: Bytes, deadline: Deadline) -> Result<Bytes, EngineError> {
        check_size(command.len())?;
        match tokio::time::timeout_at(deadline, self.consensus.propose(command)).await {
            Ok(answer) => answer.map_err(|error| availability::propose_error(&self.consensus, error)),
            Err(_) => Err(write::commit_timeout_error()),
        }
    }

    /// Queries the state machine on the caller's thread, after the read barrier.
    ///
    /// # Errors
    /// See [`EngineError`]; a query is always safe to retry.
    pub(crate) async fn query(
        &self,
        query: Bytes,
        consistency: v1::Consistency,
        deadline: Deadline,
    ) -> Result<Bytes, EngineError> {
        let policy = self.read_policy.choose(consistency)?;
        read_barrier(&self.consensus, policy, deadline).await?;
        availability::until_joined(&self.consensus, deadline).await?;
        self.state_machine.query(query).map_err(|error| EngineError::Storage(Arc::new(error)))
    }

    /// The reason why this node is not ready; `None` if it is ready.
    #[must_use]
    pub(crate) fn problem(&self) -> Option<String> {
        availability::readiness_problem(&self.consensus)
    }
}

impl fmt::Debug for CustomEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CustomEngine").field("consensus", &self.consensus).finish_non_exhaustive()
    }
}
