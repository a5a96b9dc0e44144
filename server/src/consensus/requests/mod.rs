//! Client requests to consensus: proposing commands, confirming reads, and forwarding requests to the leader. May use
//! `peers` and its dependencies.

mod answer;
mod flow;
mod forwarding;
mod gathering;
mod proposal;
mod proposer;
mod queue;
mod read_index;
mod rounds;
mod window;

pub use answer::{Answer, ProposeError};
pub(crate) use flow::Flow;
pub use forwarding::ForwardHandler;
pub(crate) use forwarding::Forwarding;
pub use gathering::{Gathering, Ticket};
pub(crate) use proposal::{EntryRequirements, ProposalLoad};
pub(crate) use proposer::{PendingProposal, Proposer};
pub use read_index::ReadIndexError;
pub(crate) use read_index::{ReadIndex, ReadIndexRequester};
