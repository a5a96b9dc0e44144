//! How long this node's disk and its links to the other members take. Timeouts grow with these measurements, and only
//! liveness depends on them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use openraft::RaftMetrics;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use crate::config::consensus::Timings;
use crate::consensus::log::{Raft, WriteTimes};
use crate::consensus::types::Types;

/// A link counts as slow after this many slow round trips in a row, so that a pause of a process does not count.
const SLOW_IN_A_ROW: usize = 3;
/// How many round trips are remembered. A link is fast again once all of them were.
const SAMPLES_MAX: usize = 8;
/// A busy machine delays responses by this much, so it is never slow, however short the lease is.
const SLOW_ROUND_TRIP_MIN: Duration = Duration::from_millis(50);

/// The measurements of one node.
pub(crate) struct Latency {
    pub(crate) timings: Timings,
    pub(crate) writes: Arc<Mutex<WriteTimes>>,
    links: Mutex<BTreeMap<u32, RoundTrips>>,
    /// Set once openraft runs.
    metrics: OnceLock<WatchReceiverOf<Types, RaftMetrics<Types>>>,
}

impl Latency {
    pub(crate) fn new(timings: Timings, writes: Arc<Mutex<WriteTimes>>) -> Self {
        Self { timings, writes, links: Mutex::default(), metrics: OnceLock::new() }
    }

    pub(crate) fn follow(&self, raft: &Raft) {
        self.metrics.get_or_init(|| raft.metrics());
    }

    /// Records the round trip of a request that needs no disk; `None`: it failed.
    pub(crate) fn note(&self, id: u32, round_trip: Option<Duration>) {
        // One heartbeat is in flight at a time, so the lease has to last for two round trips and one interval.
        let fast_max = (self.timings.lease.saturating_sub(self.timings.heartbeat) / 2).max(SLOW_ROUND_TRIP_MIN);
        self.links.lock().entry(id).or_default().note(round_trip, fast_max);
    }

    pub(crate) fn keep_only(&self, keep: impl Fn(u32) -> bool) {
        self.links.lock().retain(|id, _| keep(*id));
    }

    pub(crate) fn responds(&self, id: u32) -> bool {
        self.links.lock().get(&id).is_some_and(|link| link.responds)
    }

    /// The round trip to a member, if it is too slow for the leader lease.
    pub(crate) fn slow_round_trip(&self, id: u32) -> Option<Duration> {
        self.links.lock().get(&id)?.slow()
    }

    /// The round trip within which a quorum responds; zero if that needs no slow link, or if none responds.
    pub(crate) fn quorum_round_trip(&self) -> Duration {
        let slow: Vec<Duration> = self.links.lock().values().filter_map(RoundTrips::slow).collect();
        let suffices = |limit: &Duration| self.is_quorum(|_, link| link.responds && link.slow() <= Some(*limit));
        if slow.is_empty() || suffices(&Duration::ZERO) {
            return Duration::ZERO;
        }
        slow.into_iter().filter(suffices).min().unwrap_or_default()
    }

    /// The round trip for which a member is to extend the leader lease. That delays a failover, so it is only for a
    /// member that the quorum needs, or that would lose its leader between two heartbeats.
    pub(crate) fn round_trip_to_cover(&self, id: u32) -> Option<Duration> {
        let round_trip = self.slow_round_trip(id)?;
        let is_needed = round_trip > self.timings.election_max / 2 || !self.quorum_round_trip().is_zero();
        // A leader without a quorum must not keep the members that it reaches from electing another.
        (is_needed && self.quorum_responds()).then_some(round_trip)
    }

    fn quorum_responds(&self) -> bool {
        self.is_quorum(|_, link| link.responds)
    }

    /// Whether a quorum responds, but only over slow links.
    pub(crate) fn quorum_is_slow(&self) -> bool {
        self.quorum_responds() && !self.is_quorum(|_, link| link.responds && link.slow_in_a_row < SLOW_IN_A_ROW)
    }

    pub(crate) fn has_fast_quorum_without(&self, excluded: u32) -> bool {
        self.is_quorum(|id, link| id != excluded && link.responds && !link.is_slow && link.slow_in_a_row == 0)
    }

    /// Whether a member is, or is about to be, the only voter.
    pub(crate) fn is_sole_voter(&self, id: u32) -> bool {
        self.metrics.get().is_some_and(|metrics| {
            metrics.borrow_watched().membership_config.get_joint_config().iter().any(|set| set.iter().eq([&id]))
        })
    }

    /// Whether this node and the members that count are a quorum.
    fn is_quorum(&self, counts: impl Fn(u32, &RoundTrips) -> bool) -> bool {
        let Some(metrics) = self.metrics.get() else { return false };
        let (me, membership) = {
            let metrics = metrics.borrow_watched();
            (metrics.id, Arc::clone(&metrics.membership_config))
        };
        let links = self.links.lock();
        let counts = |id| id == me || links.get(&id).is_some_and(|link| counts(id, link));
        Quorum::is_reached_in(membership.get_joint_config(), counts)
    }
}

/// The latest round trips to one member, the newest first.
#[derive(Default)]
struct RoundTrips {
    samples: VecDeque<Duration>,
    slow_in_a_row: usize,
    is_slow: bool,
    responds: bool,
}

impl RoundTrips {
    fn note(&mut self, round_trip: Option<Duration>, fast_max: Duration) {
        self.responds = round_trip.is_some();
        let Some(round_trip) = round_trip else { return };
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(round_trip);
        self.slow_in_a_row = self.samples.iter().take_while(|sample| **sample > fast_max).count();
        self.is_slow = self.slow_in_a_row >= SLOW_IN_A_ROW
            || (self.is_slow && self.samples.iter().any(|sample| *sample > fast_max));
    }

    /// The third longest, because longer ones may include a pause or the setup of a connection.
    fn slow(&self) -> Option<Duration> {
        let mut samples: Vec<_> = self.is_slow.then(|| self.samples.iter().copied().collect())?;
        samples.sort_unstable();
        samples.into_iter().nth_back(SLOW_IN_A_ROW - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow_after(round_trips_ms: &[u64]) -> Option<u128> {
        let mut link = RoundTrips::default();
        for ms in round_trips_ms {
            link.note(Some(Duration::from_millis(*ms)), Duration::from_millis(100));
        }
        link.slow().map(|round_trip| round_trip.as_millis())
    }

    #[test]
    fn link_is_slow_only_while_its_round_trips_keep_being_slow() {
        assert_eq!(slow_after(&[900, 900, 1, 900, 900, 1]), None, "pauses");
        assert_eq!(slow_after(&[300, 5000, 400]), Some(300));
        assert_eq!(slow_after(&[300, 500, 400, 1, 1]), Some(300), "jitter");
        assert_eq!(slow_after(&[300, 500, 400, 1, 1, 1, 1, 1, 1, 1, 1]), None);
    }
}
