//! Passes admitted writes to the proposer, which batches them into Raft log entries.

use std::collections::VecDeque;

use bytes::Bytes;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, command_reply::Reply};
use prost::Message;
use tokio::time::Instant;

use super::admission::AdmittedWrite;
use super::commit_timeout_error;
use crate::consensus::{
    CompletionQueue, EntryRequirements, FeatureLevel, OperationTag, PendingProposal, ProposalFlow, ProposeError,
};
use crate::engine::{Deadline, Engine, EngineError, WAITING_IN_QUEUE, deadline_exceeded};

impl Engine {
    /// Proposes a write, and waits for the encoded reply. The plans of one log entry share a resource budget. If other
    /// plans have used it up, a plan is proposed once more, as the first plan of an entry, which has the whole budget.
    pub(in crate::engine) async fn commit(
        &self,
        flow: ProposalFlow,
        write: &AdmittedWrite,
        deadline: Deadline,
    ) -> Result<Bytes, EngineError> {
        // Boxed, to keep the futures of other writes small.
        let restamped = if write.is_stamped { Box::pin(self.restamp(write, deadline)).await } else { None };
        let propose = |must_be_first| {
            self.consensus().propose_in_flow(
                flow,
                restamped.as_ref().unwrap_or(&write.encoded).clone(),
                EntryRequirements { level: write.level, must_be_first, term: None },
            )
        };
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::BEFORE_PROPOSE, write.method).await?;
        let must_be_first = false;
        let mut reply = self.await_proposal(propose(must_be_first), deadline).await?;
        if write.is_etcd_txn && lacked_budget(&reply) {
            let must_be_first = true;
            reply = self.await_proposal(propose(must_be_first), deadline).await?;
        }
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::AFTER_COMMIT, write.method).await?;
        Ok(reply)
    }

    /// Waits until all overdue leases and sessions have expired, and then drives `proposed` until the deadline.
    async fn await_proposal(
        &self,
        proposed: impl Future<Output = Result<Bytes, ProposeError>>,
        deadline: Deadline,
    ) -> Result<Bytes, EngineError> {
        if Instant::now() >= deadline {
            return Err(deadline_exceeded(WAITING_IN_QUEUE));
        }
        self.wait_for_due_expiries(deadline).await?;
        match tokio::time::timeout_at(deadline, proposed).await {
            Ok(result) => result.map_err(|error| self.propose_error(error)),
            Err(_) => Err(commit_timeout_error()),
        }
    }

    /// Proposes the writes of a pipeline, in the order of the serial numbers of their tags. The replies arrive in
    /// `completion_queue`.
    pub(in crate::engine) fn propose_all(
        &self,
        writes: impl Iterator<Item = (OperationTag, AdmittedWrite)>,
        completion_queue: &CompletionQueue,
    ) {
        let mut level = FeatureLevel::Base;
        let encoded = writes.map(|(tag, write)| {
            level = level.max(write.level);
            (tag, write.encoded)
        });
        let commands: VecDeque<_> = encoded.collect();
        self.consensus().propose_all(
            self.fair_queue_flow(),
            commands,
            EntryRequirements { level, ..EntryRequirements::NONE },
            completion_queue,
        );
    }

    /// Proposes renewals of leases, which do not queue behind other writes.
    pub(in crate::engine) fn propose_renewals(&self, renewals: AdmittedWrite) -> PendingProposal {
        self.consensus().propose_lease_command(renewals.encoded)
    }
}

/// Whether a plan was rejected because other plans had used up the budget of its log entry.
fn lacked_budget(encoded_reply: &Bytes) -> bool {
    // A rejection is short, so a long reply need not be decoded.
    const REJECTION_BYTES_MAX: usize = 512;
    if encoded_reply.len() > REJECTION_BYTES_MAX {
        return false;
    }
    let code = ErrorCode::ResourceExhausted.number().unsigned_abs();
    let reply = v1::CommandReply::decode(encoded_reply.clone()).ok().and_then(|reply| reply.reply);
    matches!(reply, Some(Reply::Error(error)) if error.code == code)
}
