//! The sources of proposals, called flows. Fair queueing gives each flow an equal share of the Raft log's throughput.

use std::fmt;
use std::net::SocketAddr;

/// A sequence of proposals that keeps its order. Except for `Leases`, all flows get equal shares of the throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProposalFlow {
    /// Renewals and expiry of client leases, which go ahead of all other flows. The tasks that propose them limit how
    /// many are queued, and the proposal queue limits how many are in flight.
    Leases,
    /// Proposals with no recorded client address: those of the node's own tasks, of the embedding application, and of
    /// clients that authenticate with a peer certificate.
    Local,
    /// A client connection to any member, identified by the client's socket address.
    Connection(SocketAddr),
}

impl fmt::Display for ProposalFlow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leases => f.write_str("leases"),
            Self::Local => f.write_str("local"),
            Self::Connection(address) => address.fmt(f),
        }
    }
}
