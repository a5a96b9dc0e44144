//! The services that a node provides to an application's state machine (a [`Machine`](crate::state_machine::Machine)),
//! besides applying its commands.

mod leader_tasks;
mod submitter;
mod version;

use bytes::Bytes;
use tokio::time::timeout_at;

pub(crate) use self::leader_tasks::LeaderTasks;
pub(crate) use self::submitter::{Submission, Submitter};
use super::{Deadline, EngineError, availability, write};
use crate::consensus::{Consensus, EntryRequirements, ProposalFlow};

const ANY_TERM: Option<u64> = None;

/// Proposes an encoded request on this node, and returns the encoded reply. If `term` is set, the request is appended
/// only in that term.
async fn propose_locally(
    consensus: &Consensus,
    request: Bytes,
    term: Option<u64>,
    deadline: Deadline,
) -> Result<Bytes, EngineError> {
    let proposed =
        consensus.propose_in_flow(ProposalFlow::Local, request, EntryRequirements { term, ..EntryRequirements::NONE });
    let reply = timeout_at(deadline, proposed).await.map_err(|_| write::commit_timeout_error())?;
    reply.map_err(|error| availability::propose_error(consensus, error))
}
