//! Client requests to consensus: proposing commands, confirming reads, and forwarding requests to the leader. Within
//! `consensus`, this module may depend only on the module `peers` and on the dependencies of `peers`.
//!
//! - `answer`: the state machine's response to a proposed command, or the reason why there is none.
//! - `flow`: the source of a proposal, usually a client connection. Flows get equal shares of the log's throughput.
//! - `forwarding`: sends leader-only requests from a follower to the leader, whose `ForwardHandler` serves them.
//! - `completion_queue`: collects the answers to one caller's proposals, each identified by an `OperationTag`.
//! - `proposal`: one caller's queued commands, and their memory and cost (`ProposalLoad`). `EntryRequirements` are
//!   their constraints on the log entry that carries them, such as its term.
//! - `proposer`: batches commands into log entries, and delivers the responses. A `PendingProposal` awaits one.
//! - `queue`: selects the commands for the next entry, by fair queueing between flows.
//! - `read_index`: confirms linearizable reads. A `ReadIndexRequester` is a member that asks the leader to do so.
//! - `rounds`: batches reads, so that many share one `ReadIndex` confirmation.
//! - `window`: the adaptive limit on commands that are proposed and not yet applied.

mod answer;
mod completion_queue;
mod flow;
mod forwarding;
mod proposal;
mod proposer;
mod queue;
mod read_index;
mod rounds;
mod window;

pub(crate) use answer::{Answer, ProposeError};
pub(crate) use completion_queue::{CompletionQueue, OperationTag};
pub(crate) use flow::ProposalFlow;
pub(crate) use forwarding::{ForwardHandler, Forwarding};
pub(crate) use proposal::{EntryRequirements, ProposalLoad};
pub(crate) use proposer::{PendingProposal, Proposer};
pub use read_index::ReadIndexError;
pub(crate) use read_index::{ReadIndex, ReadIndexRequester};
