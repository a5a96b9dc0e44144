//! Compaction of the store's history (its past revisions) at a client's request.

use std::time::Duration;

use d_engine_proto::v1::{self, command::Command, command_reply::Reply, compact_request::Target, operation::Request};

use crate::engine::write::OnFollower;
use crate::engine::{Deadline, Engine, EngineError};
use crate::work::cooperative_yield;

impl Engine {
    /// Compacts the history before a revision. The request gives the revision itself, an age, or a revision to which
    /// the store is raised first. An age is looked up in this node's samples of which revision was current when; if no
    /// sample is that old, nothing is compacted.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn compact(
        &self,
        request: v1::CompactRequest,
        deadline: Deadline,
    ) -> Result<v1::CompactResponse, EngineError> {
        cooperative_yield().await;
        let command = self.compaction_command(request);
        let Ok(Some(command)) = command else {
            // The request is invalid, or there is nothing to compact. Nothing is proposed, so it is audited here.
            let revision = self.revision();
            self.write_audit_event(
                self.request_audit_event(&Request::Compact(request)),
                command.as_ref().map(|_| revision),
            );
            let compacted_revision = self.compacted().get();
            return command.map(|_| v1::CompactResponse { header: self.header(revision), compacted_revision });
        };
        match self.propose(command, OnFollower::Redirect, deadline).await? {
            (header, Reply::Compact(response)) => Ok(v1::CompactResponse { header, ..response }),
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    /// The command for a request; `None`: there is nothing to compact.
    fn compaction_command(&self, request: v1::CompactRequest) -> Result<Option<Command>, EngineError> {
        let compact_before =
            |revision| Command::Compact(v1::CompactRequest { target: Some(Target::Revision(revision)) });
        Ok(match request.target.ok_or(EngineError::NoTarget)? {
            Target::Revision(revision) => Some(compact_before(revision)),
            // Raises the store's revision to `revision` if it is lower, and compacts everything before it.
            Target::RaiseTo(revision) => Some(Command::Forget(v1::Forget { before: revision, raise: true })),
            Target::OlderThanMs(age) => {
                // Only a leader that has applied the first entry of its term knows the current store time.
                let now = self.inner.consensus.store_time().ok_or_else(|| self.not_confirmed_leader_error())?;
                let oldest_kept = self.inner.revision_times.revision_before(now, Duration::from_millis(age));
                oldest_kept.filter(|oldest| *oldest > self.compacted()).map(|oldest| compact_before(oldest.get()))
            }
        })
    }
}
