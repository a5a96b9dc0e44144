//! Consistency of reads.

use d_engine_proto::v1;

/// The consistency level of a read: how fresh the result is, and which nodes may serve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Consistency {
    /// Returns the latest committed value, without relying on clocks.
    Linearizable,
    /// Served by the leader under its lease. Linearizable as long as clock rates stay within the server's drift bound.
    Lease,
    /// Served by the nearest node from its memory. Returns a committed state, which may be stale.
    Eventual,
}

impl Consistency {
    /// The value in the protocol. For `None`, the server chooses.
    pub(crate) fn to_wire(choice: Option<Self>) -> v1::Consistency {
        match choice {
            None => v1::Consistency::Unspecified,
            Some(Self::Linearizable) => v1::Consistency::Linearizable,
            Some(Self::Lease) => v1::Consistency::Lease,
            Some(Self::Eventual) => v1::Consistency::Eventual,
        }
    }

    pub(crate) fn from_wire(choice: v1::Consistency) -> Option<Self> {
        match choice {
            v1::Consistency::Unspecified => None,
            v1::Consistency::Linearizable => Some(Self::Linearizable),
            v1::Consistency::Lease => Some(Self::Lease),
            v1::Consistency::Eventual => Some(Self::Eventual),
        }
    }
}
