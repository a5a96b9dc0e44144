//! The latency estimate for one peer. Timeouts grow with it. A wrong estimate can harm liveness, but not safety.
//!
//! A link is *slow* if its round trips are too long to renew the leader lease before it expires.
//!
//! A paused process must not look like a slow link. After a request that waited for a paused peer, the next request is
//! fast again, while on a slow link every request is slow. So a round trip counts only if it began after the previous
//! one had ended, and a link is slow only after several slow round trips in a row.

use std::collections::VecDeque;
use std::time::Duration;

use d_engine_common::{guard, reached};

use crate::clock::Moment;
use crate::config::consensus::Timings;

/// The maximum factor by which a timeout grows.
pub(crate) const TIMEOUT_GROWTH_MAX: u32 = 16;

pub(super) const SLOW_IN_A_ROW: usize = 3;
const SAMPLES_MAX: usize = 8;
/// A round trip up to this long never counts as slow, however short the lease is: a busy host causes such delays.
const SLOW_ROUND_TRIP_MIN: Duration = Duration::from_millis(50);
/// The timeout of a member's append streams doubles whenever it is exceeded. After this long without a timeout, new
/// streams have the shortest timeout again.
const APPEND_TIMEOUT_RESET: Duration = Duration::from_secs(60);

/// The longest round trip that is not slow: the lease lasts for two such round trips and one heartbeat interval.
pub(crate) fn fast_round_trip_max(timings: Timings) -> Duration {
    (timings.lease.saturating_sub(timings.heartbeat) / 2).max(SLOW_ROUND_TRIP_MIN)
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LatencyEstimate {
    /// Whether the last heartbeat or hello got a response.
    pub(super) responds: bool,
    /// The latest non-overlapping round trips, newest first.
    samples: VecDeque<Duration>,
    last_sample_end: Moment,
    pub(super) slow_in_a_row: usize,
    /// Set after `SLOW_IN_A_ROW` slow round trips in a row, and cleared once all `samples` are fast.
    pub(super) is_slow: bool,
    /// When the last response to a heartbeat arrived, and how long it took.
    acknowledged: Option<(Moment, Duration)>,
    /// Since when heartbeats have had no response; `None` if no heartbeat is pending.
    pub(super) waiting_since: Option<Moment>,
    /// How often the peer has reported that it has fast links to a quorum without this leader. Reset when a heartbeat's
    /// round trip is shorter than the lease.
    pub(super) fast_quorum_reports: u32,
    /// The last append timeout that was too short, and when.
    exceeded_timeout: Option<(Duration, Moment)>,
}

impl LatencyEstimate {
    pub(crate) fn note_round_trip(&mut self, sent: Moment, now: Moment, fast_max: Duration) {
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

    /// Records that a heartbeat or hello has failed.
    pub(crate) fn note_failure(&mut self) {
        self.responds = false;
    }

    pub(crate) fn note_heartbeat_sent(&mut self, sent: Moment) {
        self.waiting_since = self.waiting_since.or(Some(sent));
    }

    /// Clears the pending heartbeats of an earlier term or membership, which will get no response.
    pub(crate) fn clear_pending_heartbeats(&mut self) {
        (self.waiting_since, self.fast_quorum_reports) = (None, 0);
    }

    /// `awaits_more` is true if later heartbeats still have no response.
    pub(crate) fn note_heartbeat_response(&mut self, sent: Moment, now: Moment, awaits_more: bool, lease: Duration) {
        (self.responds, self.acknowledged) = (true, Some((now, now.since(sent))));
        self.waiting_since = awaits_more.then_some(now);
        if !self.exceeds(lease) {
            self.fast_quorum_reports = 0;
        }
    }

    pub(crate) fn note_fast_quorum_report(&mut self) {
        self.fast_quorum_reports = self.fast_quorum_reports.saturating_add(1);
    }

    /// When the last response to a heartbeat arrived.
    pub(crate) fn last_acknowledged_at(&self) -> Option<Moment> {
        self.acknowledged.map(|(arrived, _)| arrived)
    }

    /// Whether the last heartbeat took longer than the leader lease lasts.
    pub(super) fn exceeds(&self, lease: Duration) -> bool {
        self.last_heartbeat_round_trip() > lease
    }

    /// The round trip of a slow link: the third longest sample, because longer samples may include a pause or a
    /// connection setup.
    pub(crate) fn round_trip_if_slow(&self) -> Option<Duration> {
        let mut samples: Vec<_> = self.is_slow.then(|| self.samples.iter().copied().collect())?;
        samples.sort_unstable();
        samples.into_iter().nth_back(SLOW_IN_A_ROW - 1)
    }

    pub(super) fn is_fast_now(&self) -> bool {
        self.responds && self.slow_in_a_row == 0
    }

    /// Whether the link is not known to be slow. A single slow round trip may have been caused by a paused process.
    pub(super) fn may_be_fast(&self) -> bool {
        self.is_fast_now() || (self.responds && !self.is_slow && self.slow_in_a_row == 1)
    }

    pub(super) fn last_heartbeat_round_trip(&self) -> Duration {
        self.acknowledged.map_or(Duration::ZERO, |(_, round_trip)| round_trip)
    }

    /// Whether heartbeats take much longer than this estimate says: the peer is paused or down, or its link has just
    /// become slower.
    pub(super) fn is_late(&self, now: Moment, timings: Timings) -> bool {
        let expected = self.round_trip_if_slow().unwrap_or_default();
        self.waiting_since.is_some_and(|since| now.since(since) > expected + timings.heartbeat / 2)
            || self.last_heartbeat_round_trip() > 2 * expected + fast_round_trip_max(timings)
    }

    /// The timeout for appends, which also wait for the peer's disk: twice the timeout that was last exceeded, if that
    /// was recently, and otherwise `link_timeout`, which allows only for the network.
    pub(crate) fn append_timeout(&self, now: Moment, link_timeout: Duration) -> Duration {
        let exceeded =
            self.exceeded_timeout.filter(|(_, at)| now.since(*at) < APPEND_TIMEOUT_RESET && guard!("append-timeout"));
        exceeded
            .map_or(link_timeout, |(timeout, _)| (2 * timeout).clamp(link_timeout, TIMEOUT_GROWTH_MAX * link_timeout))
    }

    /// Lets the append timeout grow if the stream, opened at `opened`, may have timed out although the member responds.
    /// The timeout stays short for a member that is down or partitioned, so that its return is noticed soon.
    pub(crate) fn note_append_failure(&mut self, now: Moment, opened: Moment, timeout: Duration) {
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
        let (mut peer, mut now) = (LatencyEstimate::default(), 0);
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
        let (mut peer, mut now) = (LatencyEstimate::default(), 0);
        let may_be_fast = [300, 300, 300, 1, 300].map(|ms| {
            peer.note_round_trip(at(now), at(now + ms), FAST_MAX);
            now += ms;
            peer.may_be_fast()
        });
        assert_eq!(may_be_fast, [true, false, false, true, false]);
    }

    #[test]
    fn heartbeats_delayed_by_one_pause_count_as_one_slow_round_trip() {
        let mut peer = LatencyEstimate::default();
        (0..8).for_each(|beat| peer.note_round_trip(at(83 * beat), at(800), FAST_MAX));
        assert_eq!((peer.slow_in_a_row, peer.round_trip_if_slow()), (1, None));
    }

    #[test]
    fn append_timeout_doubles_while_the_member_responds_to_heartbeats() {
        let (mut peer, mut now) = (LatencyEstimate::default(), Moment::default());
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
