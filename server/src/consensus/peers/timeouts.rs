//! An adaptive timeout for requests to one peer address. The timeout grows for a slow address, and stays short for an
//! address that is down or partitioned, so that its recovery is detected soon.

use std::time::Duration;

use d_engine_common::{guard, reached};

use crate::clock::Moment;
use crate::consensus::cluster::TIMEOUT_GROWTH_MAX;

const MEASUREMENT_PAUSE: Duration = Duration::from_secs(2);

/// The timeout for connection setup, pings and small requests to one address. A request that times out does not show
/// whether the peer is slow or dead. So the link is measured on separate connections, which use the longest timeout:
/// `TIMEOUT_GROWTH_MAX` times `shortest`.
#[derive(Debug)]
pub(super) struct LinkTimeout {
    shortest: Duration,
    pub(super) current: Duration,
    /// The earliest time for the next measurement; `None` during a measurement.
    next_measurement: Option<Moment>,
}

impl LinkTimeout {
    pub(super) fn new(shortest: Duration) -> Self {
        Self { shortest, current: shortest, next_measurement: Some(Moment::default()) }
    }

    /// Returns whether to measure the link now, after a hello request took the time `hello_round_trip`. A hello that
    /// takes over a third of the timeout is reason enough, because some requests need two round trips. While the
    /// timeout is above `shortest`, the link is measured repeatedly, so that the timeout can shrink.
    ///
    /// After `true`, the caller must call `end_measurement`. No other measurement begins until then.
    pub(super) fn begin_measurement(&mut self, now: Moment, hello_round_trip: Duration) -> bool {
        let may_need_change =
            (3 * hello_round_trip > self.current || self.current > self.shortest) && guard!("link-timeout");
        self.next_measurement.take_if(|next| may_need_change && now >= *next).is_some()
    }

    /// Adapts the timeout to a measurement. `durations` has the times of two hellos, sent in turn, each on a new
    /// connection; `None` if either failed.
    ///
    /// Each change of the timeout replaces the connections, so small differences are ignored. The timeout grows if
    /// both hellos took over half of it, and shrinks if both took under an eighth. It then becomes three times a
    /// hello's duration, within its limits.
    pub(super) fn end_measurement(&mut self, now: Moment, durations: Option<(Duration, Duration)>) {
        self.next_measurement = Some(now + MEASUREMENT_PAUSE);
        // A failure counts as zero durations, which reset the timeout to `shortest`.
        let (first, second) = durations.unwrap_or_default();
        // Only the faster hello can raise the timeout, because the first may have waited for the end of an outage.
        if 2 * first.min(second) > self.current {
            reached!("peer/link-timeout-grown");
            self.current = (3 * first.min(second)).min(TIMEOUT_GROWTH_MAX * self.shortest);
        } else if 8 * first.max(second) < self.current {
            self.current = (3 * first.max(second)).max(self.shortest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn link_timeout_grows_only_for_slow_link() {
        let (mut timeout, mut now) = (LinkTimeout::new(SECOND), Moment::default());
        assert!(!timeout.begin_measurement(now, SECOND / 10));
        // Each case has the durations of the two measured hellos (`None`: one failed), and the timeout afterwards,
        // all in seconds.
        for (durations, expected, case) in [
            (None, 1, "down"),
            (Some((9, 0)), 1, "an outage has ended"),
            (Some((2, 3)), 6, "slow"),
            (Some((1, 3)), 6, "jitter"),
            (Some((15, 15)), 16, "the limit"),
            (Some((0, 0)), 1, "recovered"),
        ] {
            assert!(timeout.begin_measurement(now, SECOND) && !timeout.begin_measurement(now, SECOND), "{case}");
            timeout.end_measurement(now, durations.map(|(first, second)| (first * SECOND, second * SECOND)));
            assert_eq!(timeout.current, expected * SECOND, "{case}");
            now = now + MEASUREMENT_PAUSE;
        }
    }
}
