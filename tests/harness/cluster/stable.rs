//! Clusters for tests that assume one leader until they cause a failover.

use super::{Cluster, Shape};

/// Configuration of a leader lease that outlasts the stalls of a loaded machine.
///
/// With the default [`Shape`], a leader that is not scheduled for seconds is replaced. The election timeout follows the
/// lease, so a failover that a test causes takes several seconds with this one.
pub const LONG_LEASE: &str = "[raft.read_consistency]\nlease_duration_ms = 3000\n";

impl Shape {
    /// The default settings with a [`LONG_LEASE`].
    #[must_use]
    pub fn stable() -> Self {
        Self { extra: LONG_LEASE.to_owned(), ..Self::default() }
    }
}

impl Cluster {
    /// Like [`start`](Self::start), with a [`LONG_LEASE`].
    pub async fn start_stable(nodes: u32) -> Self {
        Self::start_with(Shape { nodes, ..Shape::stable() }).await
    }
}
