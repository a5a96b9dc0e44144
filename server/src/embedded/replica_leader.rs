//! [`Leader`], the handle with which an application executes commands during one term of its replica's leadership.

use std::fmt;

use super::{LocalClientError, Replica};
use crate::state_machine::Machine;

/// Executes commands within one term of leadership: see [`Replica::while_leader`]. Clones belong to the same term.
pub struct Leader<M> {
    pub(super) replica: Replica<M>,
    pub(super) term: u64,
}

impl<M: Machine> Leader<M> {
    /// Like [`Replica::execute`], but the command is applied in this term or never. So it cannot follow a command of a
    /// later leader, however long this process is paused.
    ///
    /// # Errors
    /// As [`Replica::execute`]. Once the term has ended, the code is `FailedPrecondition`.
    pub async fn execute(&self, command: M::Command) -> Result<M::Response, LocalClientError> {
        self.replica.execute_in_term(Some(self.term), command).await
    }

    /// The Raft term, which `apply` sees as [`Context::term`](crate::state_machine::Context::term). Each later leader
    /// has a higher one, so it can serve as a fencing token.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }
}

impl<M> Clone for Leader<M> {
    fn clone(&self) -> Self {
        Self { replica: self.replica.clone(), term: self.term }
    }
}

impl<M> fmt::Debug for Leader<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leader").field("replica", &self.replica).field("term", &self.term).finish()
    }
}
