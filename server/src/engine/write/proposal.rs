//! Passes admitted writes to the proposer.

use std::collections::VecDeque;

use bytes::Bytes;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, command_reply::Reply};
use prost::Message;

use super::admission::Admitted;
use super::uncommitted;
use crate::consensus::{EntryNeeds, FeatureLevel, Flow, Gathering, ProposeError, Proposed, Ticket};
use crate::engine::{Deadline, Engine, EngineError, WAITING_IN_QUEUE, deadline_exceeded};

impl Engine {
    /// Proposes a write, and waits for the encoded reply. If other plans have used up the budget of its log entry, a
    /// plan is proposed once more, as the first plan of an entry, which has the whole budget.
    pub(super) async fn commit(&self, flow: Flow, write: &Admitted, deadline: Deadline) -> Result<Bytes, EngineError> {
        let propose = |must_be_first| {
            self.consensus().propose_with(
                flow,
                write.encoded.clone(),
                EntryNeeds { level: write.level, must_be_first, term: None },
            )
        };
        #[cfg(fault_points)]
        crate::faults::reached(crate::faults::BEFORE_PROPOSE, write.method).await?;
        let mut reply = self.commit_by(propose(false), deadline).await?;
        if write.is_plan && lacked_budget(&reply) {
            reply = self.commit_by(propose(true), deadline).await?;
        }
        #[cfg(fault_points)]
        crate::faults::reached(crate::faults::AFTER_COMMIT, write.method).await?;
        Ok(reply)
    }

    async fn commit_by(
        &self,
        proposed: impl Future<Output = Result<Bytes, ProposeError>>,
        deadline: Deadline,
    ) -> Result<Bytes, EngineError> {
        if Deadline::now() >= deadline {
            return Err(deadline_exceeded(WAITING_IN_QUEUE));
        }
        self.wait_for_expiry_now(deadline).await?;
        match tokio::time::timeout_at(deadline, proposed).await {
            Ok(answer) => answer.map_err(|error| self.propose_error(error)),
            Err(_) => Err(uncommitted()),
        }
    }

    /// Proposes the writes of a pipeline, in the order of their serials. The replies arrive in `gathering`.
    pub(in crate::engine) fn propose_all(
        &self,
        writes: impl Iterator<Item = (Ticket, Admitted)>,
        gathering: &Gathering,
    ) {
        let mut level = FeatureLevel::Base;
        let encoded = writes.map(|(ticket, write)| {
            level = level.max(write.level);
            (ticket, write.encoded)
        });
        let commands: VecDeque<_> = encoded.collect();
        self.consensus().propose_all_in(self.flow(), commands, EntryNeeds { level, ..EntryNeeds::NOTHING }, gathering);
    }

    /// Proposes renewals of leases, which do not queue behind other writes.
    pub(in crate::engine) fn propose_renewals(&self, renewals: Admitted) -> Proposed {
        self.consensus().propose_for_leases(renewals.encoded)
    }
}

/// Whether a plan was rejected because other plans had used up the budget of its log entry.
fn lacked_budget(answer: &Bytes) -> bool {
    const REJECTION_BYTES_MAX: usize = 512;
    if answer.len() > REJECTION_BYTES_MAX {
        return false;
    }
    let code = ErrorCode::ResourceExhausted.number().unsigned_abs();
    let reply = v1::CommandReply::decode(answer.clone()).ok().and_then(|reply| reply.reply);
    matches!(reply, Some(Reply::Error(error)) if error.code == code)
}
