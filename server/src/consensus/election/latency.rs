//! Latency estimates: one for each peer, and one for this node's disk. Timeouts grow with these estimates. A wrong
//! estimate can harm liveness, but not safety.
//!
//! A link is *slow* if its round trips are too long to renew the leader lease before it expires. The leader then
//! requests a *lease extension* in its heartbeats: the member promises not to vote for that much longer than usual, so
//! that the lease may last longer too. A member's heartbeat response also reports whether that member has fast links to
//! a quorum without the leader, in which case the slow links are the leader's own. A quorum *without* a member is still
//! a majority of all voters: that member does not count towards it. This node itself always counts, if it is a voter.
//!
//! A paused process must not look like a slow link. After a request that waited for a paused peer, the next request is
//! fast again, while on a slow link every request is slow. So a round trip counts only if it began after the previous
//! one had ended, and a link is slow only after several slow round trips in a row.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use d_engine_common::{guard, reached};
use openraft::RaftMetrics;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::log::{LogWriteTimes, Raft};
use crate::consensus::types::TypeConfig;

/// The maximum factor by which a timeout grows.
pub(crate) const TIMEOUT_GROWTH_MAX: u32 = 16;

/// A link counts as slow after this many slow round trips in a row.
const SLOW_IN_A_ROW: usize = 3;
/// How many round trips are kept. A link counts as fast again once all of them were fast.
const SAMPLES_MAX: usize = 8;
/// A round trip up to this long never counts as slow, however short the lease is: a busy host causes such delays.
const SLOW_ROUND_TRIP_MIN: Duration = Duration::from_millis(50);
/// The lease extension for a link whose round trip is not known yet. It suffices for round trips of a second.
const FIRST_EXTENSION: Duration = Duration::from_secs(2);
/// The timeout of a member's append streams doubles whenever it is exceeded. After this long without a timeout, new
/// streams have the shortest timeout again.
const APPEND_TIMEOUT_RESET: Duration = Duration::from_secs(60);

/// The measurements of one node.
pub(crate) struct LatencyTracker {
    /// The configured lease duration, election timeouts and heartbeat interval.
    pub(crate) timings: Timings,
    /// How long a follower waits for a silent leader.
    pub(crate) leader_timeout: Duration,
    /// How long this node's writes to its log take. The log keeps this up to date.
    pub(crate) log_write_times: Arc<Mutex<LogWriteTimes>>,
    peers: Mutex<BTreeMap<u32, PeerEstimate>>,
    /// Set once openraft runs.
    metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>>,
}

impl LatencyTracker {
    pub(crate) fn new(timings: Timings, leader_timeout: Duration, log_write_times: Arc<Mutex<LogWriteTimes>>) -> Self {
        Self { timings, leader_timeout, log_write_times, peers: Mutex::default(), metrics: OnceLock::new() }
    }

    pub(crate) fn attach_raft_metrics(&self, raft: &Raft) {
        self.metrics.get_or_init(|| raft.metrics());
    }

    /// Reads openraft's metrics, which blocks openraft's core task meanwhile. `None` until openraft runs.
    pub(super) fn with_raft_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> Option<T> {
        Some(read(&self.metrics.get()?.borrow_watched()))
    }

    /// The longest round trip that is not slow: the lease lasts for two such round trips and one heartbeat interval.
    pub(crate) fn fast_round_trip_max(&self) -> Duration {
        (self.timings.lease.saturating_sub(self.timings.heartbeat) / 2).max(SLOW_ROUND_TRIP_MIN)
    }

    /// Records the round trip of a request that ends now, and that involved no disk.
    pub(crate) fn note_round_trip(&self, id: u32, sent: Moment) {
        self.with_estimate(id, |peer| peer.note_round_trip(sent, Moment::now(), self.fast_round_trip_max()));
    }

    /// Records that a heartbeat or hello to a member has failed.
    pub(crate) fn note_failure(&self, id: u32) {
        self.with_estimate(id, |peer| peer.responds = false);
    }

    /// Records that a heartbeat was sent to a member and awaits its response.
    pub(crate) fn note_heartbeat_sent(&self, id: u32, sent: Moment) {
        self.with_estimate(id, |peer| peer.waiting_since = peer.waiting_since.or(Some(sent)));
    }

    /// Clears the pending heartbeats of an earlier term or membership, which will get no response.
    pub(crate) fn clear_pending_heartbeats(&self, id: u32) {
        self.with_estimate(id, |peer| (peer.waiting_since, peer.fast_quorum_reports) = (None, 0));
    }

    /// Records the response to a heartbeat. `awaits_more` is true if later heartbeats still have no response.
    pub(crate) fn note_heartbeat_response(&self, id: u32, sent: Moment, awaits_more: bool) {
        let now = Moment::now();
        self.with_estimate(id, |peer| {
            (peer.responds, peer.acknowledged) = (true, Some((now, now.since(sent))));
            peer.waiting_since = awaits_more.then_some(now);
            if !self.exceeds_lease(peer) {
                peer.fast_quorum_reports = 0;
            }
        });
    }

    /// Records that the member's last acknowledgement reports fast links to a quorum that excludes this leader.
    pub(crate) fn note_fast_quorum_report(&self, id: u32) {
        self.with_estimate(id, |peer| peer.fast_quorum_reports = peer.fast_quorum_reports.saturating_add(1));
    }

    /// Records that an append stream has failed. If it was open for at least its `timeout` and the member responds,
    /// the next stream gets twice that timeout, up to a limit.
    pub(crate) fn note_append_failure(&self, id: u32, opened: Moment, timeout: Duration) {
        self.with_estimate(id, |peer| peer.note_append_failure(Moment::now(), opened, timeout));
    }

    pub(crate) fn retain_members(&self, is_member: impl Fn(u32) -> bool) {
        self.peers.lock().retain(|id, _| is_member(*id));
    }

    /// Whether the last heartbeat or hello to a member got a response.
    pub(crate) fn is_responding(&self, id: u32) -> bool {
        self.peers.lock().get(&id).is_some_and(|peer| peer.responds)
    }

    /// When the last response to a heartbeat arrived.
    pub(super) fn last_acknowledged_at(&self, id: u32) -> Option<Moment> {
        self.peers.lock().get(&id)?.acknowledged.map(|(arrived, _)| arrived)
    }

    /// The timeout for appends to a member. It may exceed `link_timeout`, the timeout that allows only for the network,
    /// because appends also wait for the member's disk.
    pub(crate) fn append_timeout(&self, id: u32, link_timeout: Duration) -> Duration {
        self.peers.lock().get(&id).map_or(link_timeout, |peer| peer.append_timeout(Moment::now(), link_timeout))
    }

    /// The round trip to a member, if it is too slow for the leader lease.
    pub(crate) fn round_trip_if_slow(&self, id: u32) -> Option<Duration> {
        self.peers.lock().get(&id)?.round_trip_if_slow()
    }

    /// The round trip within which a quorum responds; zero if the quorum needs no slow link, or if no quorum responds.
    pub(crate) fn quorum_round_trip(&self) -> Duration {
        let slow: Vec<Duration> = self.peers.lock().values().filter_map(PeerEstimate::round_trip_if_slow).collect();
        // A limit suffices if the members whose round trips are within it form a quorum. A fast link has `None`, which
        // is within every limit.
        let suffices =
            |limit: &Duration| self.is_quorum(|_, peer| peer.responds && peer.round_trip_if_slow() <= Some(*limit));
        if slow.is_empty() || suffices(&Duration::ZERO) {
            return Duration::ZERO;
        }
        slow.into_iter().filter(suffices).min().unwrap_or_default()
    }

    /// The time since which this leader has been waiting for heartbeat responses from so many voters that the remaining
    /// voters are not a quorum.
    pub(super) fn quorum_overdue_since(&self) -> Option<Moment> {
        let wait_starts: Vec<Moment> = self.peers.lock().values().filter_map(|peer| peer.waiting_since).collect();
        // Find the earliest start at which the voters that were not yet being waited for are no quorum.
        wait_starts
            .into_iter()
            .filter(|at| !self.is_quorum(|_, peer| peer.waiting_since.is_none_or(|since| since > *at)))
            .min()
    }

    /// The lease extension to request from a member. An extension can delay a failover, so it is zero unless the quorum
    /// needs that member.
    pub(crate) fn lease_extension_to_request(&self, id: u32) -> Duration {
        let (now, heartbeat) = (Moment::now(), self.timings.heartbeat);
        let is_late = |peer: &PeerEstimate| peer.is_late(now, heartbeat, self.fast_round_trip_max());
        // A member whose disk hangs responds to hellos at once, but perhaps to no heartbeat. So a fast link is not
        // enough: the member's heartbeat responses must not be late either.
        let is_prompt = |peer: &PeerEstimate| {
            peer.responds && peer.round_trip_if_slow().is_none() && guard!("prompt-quorum", !is_late(peer))
        };
        let (member_is_late, slow_round_trip, last_round_trip) =
            self.with_estimate(id, |peer| (is_late(peer), peer.round_trip_if_slow(), peer.last_heartbeat_round_trip()));
        // The extension has to last until the next response arrives, which is two round trips and a heartbeat interval
        // after the acknowledged heartbeat was sent. The third round trip is for jitter.
        let extension_for = |round_trip: Duration| 3 * round_trip + heartbeat;
        let extension = match slow_round_trip {
            // The member is unexpectedly late, and the members that are not late are no quorum: its link may have just
            // become slow.
            _ if member_is_late && !self.is_quorum(|_, peer| !is_late(peer)) => {
                extension_for(last_round_trip).max(FIRST_EXTENSION)
            }
            // The link is known to be slow, and the members on fast links are no quorum.
            Some(round_trip) if !self.is_quorum(|_, peer| is_prompt(peer)) => extension_for(round_trip),
            _ => return Duration::ZERO,
        };
        // A leader without a quorum must not keep the members that it reaches from electing another leader.
        if self.quorum_responds() && guard!("lease-extension") { extension } else { Duration::ZERO }
    }

    /// Whether a quorum responds, but only over slow links. Also true if [`Self::voters_with_faster_quorum`] finds a
    /// voter, which needs no series of slow round trips.
    pub(crate) fn quorum_is_slow(&self) -> bool {
        self.has_quorum_only_with(|peer| peer.slow_in_a_row >= SLOW_IN_A_ROW)
            || !self.voters_with_faster_quorum().is_empty()
    }

    /// The members that report fast links to a quorum without this leader, and so would be better leaders. Empty unless
    /// this leader's round trips to a quorum take longer than its lease.
    pub(crate) fn voters_with_faster_quorum(&self) -> Vec<u32> {
        // Two reports are required, because a single late acknowledgement may be due to a paused process and not to the
        // link.
        let faster =
            self.peers_where(|peer| peer.responds && peer.fast_quorum_reports >= 2 && self.exceeds_lease(peer));
        if faster.is_empty() || self.has_quorum_only_with(|peer| self.exceeds_lease(peer)) {
            faster
        } else {
            Vec::new()
        }
    }

    /// The members that respond, and whose links are not known to be slow.
    pub(crate) fn fast_peers(&self) -> Vec<u32> {
        self.peers_where(PeerEstimate::may_be_fast)
    }

    /// Whether this node is known to have no fast links to a quorum without the member `excluded`.
    pub(crate) fn lacks_fast_quorum_without(&self, excluded: u32) -> bool {
        !self.is_quorum(|id, peer| id != excluded && peer.may_be_fast())
    }

    /// Whether the last round trips to a quorum without the member `excluded` were fast.
    pub(crate) fn has_fast_quorum_without(&self, excluded: u32) -> bool {
        self.is_quorum(|id, peer| id != excluded && peer.is_fast_now())
    }

    /// Whether the links to a quorum without the member `excluded` are fast now, and none of them still counts
    /// as slow. A link that was slow needs [`SAMPLES_MAX`] fast round trips in a row for that.
    pub(crate) fn has_steady_fast_quorum_without(&self, excluded: u32) -> bool {
        self.is_quorum(|id, peer| id != excluded && peer.is_fast_now() && !peer.is_slow)
    }

    /// Whether a member is the only voter, in either set of a joint configuration.
    pub(crate) fn is_sole_voter(&self, id: u32) -> bool {
        self.with_raft_metrics(|metrics| {
            metrics.membership_config.get_joint_config().iter().any(|set| set.iter().eq([&id]))
        })
        .unwrap_or(false)
    }

    /// Whether the peer's last heartbeat response took longer than the leader lease lasts.
    fn exceeds_lease(&self, peer: &PeerEstimate) -> bool {
        peer.last_heartbeat_round_trip() > self.timings.lease
    }

    fn peers_where(&self, holds: impl Fn(&PeerEstimate) -> bool) -> Vec<u32> {
        self.peers.lock().iter().filter(|(_, peer)| holds(peer)).map(|(id, _)| *id).collect()
    }

    fn quorum_responds(&self) -> bool {
        self.is_quorum(|_, peer| peer.responds)
    }

    /// Whether a quorum responds, but not without the peers for which `is_slow` returns true.
    fn has_quorum_only_with(&self, is_slow: impl Fn(&PeerEstimate) -> bool) -> bool {
        !self.is_quorum(|_, peer| peer.responds && !is_slow(peer)) && self.quorum_responds()
    }

    /// Whether this node and the members for which `counts` returns true are a quorum.
    fn is_quorum(&self, counts: impl Fn(u32, &PeerEstimate) -> bool) -> bool {
        let Some((me, membership)) =
            self.with_raft_metrics(|metrics| (metrics.id, Arc::clone(&metrics.membership_config)))
        else {
            return false;
        };
        let peers = self.peers.lock();
        let counts = |id| id == me || peers.get(&id).is_some_and(|peer| counts(id, peer));
        Quorum::is_reached_in(membership.get_joint_config(), counts)
    }

    fn with_estimate<T>(&self, id: u32, use_estimate: impl FnOnce(&mut PeerEstimate) -> T) -> T {
        use_estimate(self.peers.lock().entry(id).or_default())
    }
}

/// The latency estimate for one peer.
#[derive(Default)]
struct PeerEstimate {
    /// Whether the last heartbeat or hello got a response.
    responds: bool,
    /// The latest non-overlapping round trips, newest first.
    samples: VecDeque<Duration>,
    last_sample_end: Moment,
    /// How many of the newest `samples` were slow.
    slow_in_a_row: usize,
    /// Set after `SLOW_IN_A_ROW` slow round trips in a row, and cleared once all `samples` are fast.
    is_slow: bool,
    /// When the last response to a heartbeat arrived, and how long it took.
    acknowledged: Option<(Moment, Duration)>,
    /// Since when heartbeats have had no response; `None` if no heartbeat is pending.
    waiting_since: Option<Moment>,
    /// How often the peer has reported that it has fast links to a quorum without this leader. Reset when a heartbeat's
    /// round trip is shorter than the lease.
    fast_quorum_reports: u32,
    /// The last append timeout that was too short, and when.
    exceeded_timeout: Option<(Duration, Moment)>,
}

impl PeerEstimate {
    /// Adds a sample, unless the request overlapped the previous sample. A round trip longer than `fast_max` is slow.
    fn note_round_trip(&mut self, sent: Moment, now: Moment, fast_max: Duration) {
        self.responds = true;
        if sent < self.last_sample_end {
            return;
        }
        self.last_sample_end = now;
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(now.since(sent));
        self.slow_in_a_row = self.samples.iter().take_while(|sample| **sample > fast_max).count();
        self.is_slow = self.slow_in_a_row >= SLOW_IN_A_ROW
            || (self.is_slow && self.samples.iter().any(|sample| *sample > fast_max));
    }

    /// The round trip of a slow link: the third longest sample, because longer samples may include a pause or a
    /// connection setup.
    fn round_trip_if_slow(&self) -> Option<Duration> {
        let mut samples: Vec<_> = self.is_slow.then(|| self.samples.iter().copied().collect())?;
        samples.sort_unstable();
        samples.into_iter().nth_back(SLOW_IN_A_ROW - 1)
    }

    /// Whether the peer responds, and its latest round trip was not slow. `is_slow` may still be set.
    fn is_fast_now(&self) -> bool {
        self.responds && self.slow_in_a_row == 0
    }

    /// Whether the link is not known to be slow. A single slow round trip may have been caused by a paused process.
    fn may_be_fast(&self) -> bool {
        self.is_fast_now() || (self.responds && !self.is_slow && self.slow_in_a_row == 1)
    }

    fn last_heartbeat_round_trip(&self) -> Duration {
        self.acknowledged.map_or(Duration::ZERO, |(_, round_trip)| round_trip)
    }

    /// Whether heartbeats take much longer than this estimate says: the peer is paused or down, or its link has just
    /// become slower. `heartbeat` is the heartbeat interval, and `fast_max` is the longest round trip that is not slow.
    fn is_late(&self, now: Moment, heartbeat: Duration, fast_max: Duration) -> bool {
        let expected = self.round_trip_if_slow().unwrap_or_default();
        self.waiting_since.is_some_and(|since| now.since(since) > expected + heartbeat / 2)
            || self.last_heartbeat_round_trip() > 2 * expected + fast_max
    }

    /// Twice the timeout that was last exceeded, if that was recently, and otherwise `link_timeout`.
    fn append_timeout(&self, now: Moment, link_timeout: Duration) -> Duration {
        let exceeded =
            self.exceeded_timeout.filter(|(_, at)| now.since(*at) < APPEND_TIMEOUT_RESET && guard!("append-timeout"));
        exceeded
            .map_or(link_timeout, |(timeout, _)| (2 * timeout).clamp(link_timeout, TIMEOUT_GROWTH_MAX * link_timeout))
    }

    /// Lets the append timeout grow if the stream, opened at `opened`, may have timed out although the member responds.
    /// The timeout stays short for a member that is down or partitioned, so that its return is noticed soon.
    fn note_append_failure(&mut self, now: Moment, opened: Moment, timeout: Duration) {
        if !self.responds {
            self.exceeded_timeout = None;
        } else if now.since(opened) >= timeout {
            reached!("peer/append-timeout-grown");
            self.exceeded_timeout = Some((timeout, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const FAST_MAX: Duration = Duration::from_millis(100);

    fn at(ms: u64) -> Moment {
        Moment::default() + Duration::from_millis(ms)
    }

    /// The estimated round trip in milliseconds after these samples; `None` unless the link counts as slow.
    fn slow_after(round_trips_ms: &[u64]) -> Option<u128> {
        let (mut peer, mut now) = (PeerEstimate::default(), 0);
        for ms in round_trips_ms {
            peer.note_round_trip(at(now), at(now + ms), FAST_MAX);
            now += ms;
        }
        peer.round_trip_if_slow().map(|round_trip| round_trip.as_millis())
    }

    #[test]
    fn link_is_slow_only_under_sustained_high_latency() {
        assert_eq!(slow_after(&[900, 900, 1, 900, 900, 1]), None, "pauses");
        assert_eq!(slow_after(&[300, 5000, 400]), Some(300));
        assert_eq!(slow_after(&[300, 500, 400, 1, 1]), Some(300), "jitter");
        assert_eq!(slow_after(&[300, 500, 400, 1, 1, 1, 1, 1, 1, 1, 1]), None);
    }

    #[test]
    fn link_that_was_slow_may_be_fast_after_one_fast_round_trip() {
        let (mut peer, mut now) = (PeerEstimate::default(), 0);
        let may_be_fast = [300, 300, 300, 1, 300].map(|ms| {
            peer.note_round_trip(at(now), at(now + ms), FAST_MAX);
            now += ms;
            peer.may_be_fast()
        });
        assert_eq!(may_be_fast, [true, false, false, true, false]);
    }

    #[test]
    fn heartbeats_delayed_by_one_pause_count_as_one_slow_round_trip() {
        let mut peer = PeerEstimate::default();
        (0..8).for_each(|beat| peer.note_round_trip(at(83 * beat), at(800), FAST_MAX));
        assert_eq!((peer.slow_in_a_row, peer.round_trip_if_slow()), (1, None));
    }

    #[test]
    fn append_timeout_doubles_while_the_member_responds_to_heartbeats() {
        let (mut peer, mut now) = (PeerEstimate::default(), Moment::default());
        let seconds = [true, true, true, true, true, false, true].map(|responds| {
            let (opened, current) = (now, peer.append_timeout(now, SECOND));
            (now, peer.responds) = (now + current, responds);
            peer.note_append_failure(now, opened, current);
            current.as_secs()
        });
        assert_eq!(seconds, [1, 2, 4, 8, 16, 16, 1]);
        assert_eq!(peer.append_timeout(now + APPEND_TIMEOUT_RESET, SECOND), SECOND);
    }
}
