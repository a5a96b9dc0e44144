//! The consensus settings that are derived from the configuration: Raft's timeouts, and the durability of writes.

use std::time::Duration;

use super::{FlushBatch, FlushPolicy, PersistenceConfig, PersistenceStrategy, RaftConfig, RaftNodeConfig};
use crate::clock::milliseconds;
use crate::limits;

/// Raft's timeouts. Validation has checked that they are consistent with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timings {
    /// The leader lease: how long the leader may serve reads on its own after a quorum has acknowledged it.
    pub(crate) lease: Duration,
    /// The lower bound of the random election timeout. That timeout begins only once the voter has not heard from a
    /// leader for `election_max`.
    pub(crate) election_min: Duration,
    /// The upper bound of the random election timeout. A voter also grants no vote for this long after it has heard
    /// from a leader, so that no new leader is elected during the leader lease.
    pub(crate) election_max: Duration,
    /// Time between two heartbeats.
    pub(crate) heartbeat: Duration,
}

impl Timings {
    /// A member that has been silent for this long counts as down until it responds again.
    pub(crate) fn liveness_timeout(self) -> Duration {
        2 * self.election_max
    }

    /// The lowest valid leader timeout.
    pub(crate) fn leader_timeout_min(self) -> Duration {
        self.election_max + self.election_min
    }
}

/// The durability of an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Persistence {
    /// Synced to disk on a quorum: survives power loss of every node.
    DiskFirst,
    /// In the page cache of a quorum: survives a crash of every process. Each node syncs its log when one of
    /// these limits is reached, one sync at a time.
    MemFirst {
        /// The number of unsynced entries; 1 syncs at once.
        entries: u64,
        /// The age of the oldest unsynced entry.
        interval: Duration,
    },
}

impl PersistenceConfig {
    /// The durability of an acknowledged write, and when the log is synced.
    #[must_use]
    pub(crate) fn durability(&self) -> Persistence {
        match (self.strategy, self.flush_policy) {
            (PersistenceStrategy::DiskFirst, _) => Persistence::DiskFirst,
            (PersistenceStrategy::MemFirst, FlushPolicy::Immediate) => {
                Persistence::MemFirst { entries: 1, interval: Duration::ZERO }
            }
            (PersistenceStrategy::MemFirst, FlushPolicy::Batch(FlushBatch { threshold, interval_ms })) => {
                Persistence::MemFirst { entries: threshold, interval: Duration::from_millis(interval_ms) }
            }
        }
    }
}

impl RaftConfig {
    /// Raft's timeouts: the configured ones, and the others derived from the duration of the leader lease.
    #[must_use]
    pub(crate) fn timings(&self) -> Timings {
        let lease = self.read_consistency.lease_duration;
        let election_min = self.election.timeout_min.unwrap_or(lease);
        let election_max = self.election.timeout_max.unwrap_or_else(|| {
            Duration::from_millis(limits::election_timeout_max_ms_default(milliseconds(lease.max(election_min))))
        });
        let heartbeat = self.election.heartbeat_interval.unwrap_or_else(|| {
            Duration::from_millis(milliseconds(lease.min(election_min)) / limits::HEARTBEATS_PER_LEASE_DEFAULT)
        });
        Timings { lease, election_min, election_max, heartbeat }
    }
}

impl RaftNodeConfig {
    /// [`ElectionConfig::leader_timeout`](super::ElectionConfig::leader_timeout), or its default. An operator who has set
    /// an election timeout or a short leader lease wants a specific failover time, and so gets no floor.
    pub(crate) fn effective_leader_timeout(&self) -> Duration {
        let (election, timings) = (&self.raft.election, self.raft.timings());
        let is_tuned = election.timeout_min.or(election.timeout_max).is_some()
            || milliseconds(timings.lease) < limits::LEASE_MS_DEFAULT;
        let floor = Duration::from_millis(if is_tuned { 0 } else { limits::LEADER_TIMEOUT_MS_DEFAULT });
        election.leader_timeout.unwrap_or(floor.max(timings.leader_timeout_min()))
    }
}
