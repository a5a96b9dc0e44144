//! Maintenance: compaction on request.

use std::time::Duration;

use d_engine_proto::v1::{self, command::Command, command_reply::Reply, compact_request::Target, operation::Request};

use crate::consensus::Appliers;
use crate::engine::write::revision_of;
use crate::engine::{Deadline, Engine, EngineError};

impl Engine {
    /// Forgets the history before a revision, or before the one that was current some time ago; if that one is not
    /// known, nothing is forgotten. Can also raise the store's revision and forget everything before it.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn compact(
        &self,
        request: v1::CompactRequest,
        deadline: Deadline,
    ) -> Result<v1::CompactResponse, EngineError> {
        let event = self.audited_request(&Request::Compact(request));
        let compacted = self.compact_unaudited(request, deadline).await;
        self.write_event(event, compacted.as_ref().map(|response| revision_of(response.header.as_ref())));
        compacted
    }

    async fn compact_unaudited(
        &self,
        request: v1::CompactRequest,
        deadline: Deadline,
    ) -> Result<v1::CompactResponse, EngineError> {
        let command = match request.target.ok_or(EngineError::NoTarget)? {
            Target::Revision(revision) => {
                Command::Compact(v1::CompactRequest { target: Some(Target::Revision(revision)) })
            }
            Target::RaiseTo(revision) => {
                self.check_members(Appliers::KnowPlans).await?;
                Command::Forget(v1::Forget { before: revision, raise: true })
            }
            Target::OlderThanMs(age) => {
                let now = self.inner.consensus.store_time().ok_or_else(|| self.not_leading())?;
                let kept = self.inner.revision_times.revision_before(now, Duration::from_millis(age));
                let compacted = self.compacted();
                match kept.filter(|kept| *kept > compacted) {
                    Some(kept) => Command::Compact(v1::CompactRequest { target: Some(Target::Revision(kept.get())) }),
                    None => {
                        let header = self.header(self.revision());
                        return Ok(v1::CompactResponse { header, compacted_revision: compacted.get() });
                    }
                }
            }
        };
        match self.propose_unaudited(command, deadline).await? {
            (header, Reply::Compact(response)) => Ok(v1::CompactResponse { header, ..response }),
            _ => Err(EngineError::Stopped),
        }
    }
}
