//! Client requests to consensus: proposing commands, confirming reads, and forwarding requests to the leader.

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
