//! The node's support for a [`Machine`](crate::state_machine::Machine), besides applying its commands.
//!
//! ```text
//! version        how the members agree on the machine's version
//! submitter      commands and reads on any member
//! leader_tasks   the leader's background tasks: it raises the version, and runs the timers
//! ```

mod leader_tasks;
mod submitter;
mod version;

use bytes::Bytes;
use tokio::time::timeout_at;

pub(crate) use self::leader_tasks::LeaderTasks;
pub(crate) use self::submitter::{Submission, Submitter};
use super::{Deadline, EngineError, availability, write};
use crate::consensus::{Consensus, EntryNeeds, Flow};

/// Proposes an encoded request on this node, and returns the encoded reply. With a `term`, only in that term.
async fn propose(
    consensus: &Consensus,
    request: Bytes,
    term: Option<u64>,
    deadline: Deadline,
) -> Result<Bytes, EngineError> {
    let proposed = consensus.propose_with(Flow::Local, request, EntryNeeds { term, ..EntryNeeds::NOTHING });
    let reply = timeout_at(deadline, proposed).await.map_err(|_| write::uncommitted())?;
    reply.map_err(|error| availability::propose_error(consensus, error))
}
