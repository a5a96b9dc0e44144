//! The flow-control window of the Raft log. It limits the commands in flight (proposed and not yet applied) to the
//! amount that the cluster replicates and applies in a short time.
//!
//! A command in the log cannot be overtaken, so every later write waits for everything in flight. A fixed number of
//! bytes would be milliseconds on one cluster and seconds on another. Instead, each applied entry shows how long the
//! cluster took for that entry and everything ahead of it, and the window moves towards the amount that takes the
//! target time. The target is the latency of an empty log plus some queueing, so a long round trip gets a large window.
//!
//! Costs are estimates, so a window that suited one kind of command may hold seconds of work of another kind. A large
//! window therefore shrinks when it is no longer used, as TCP's congestion window does (RFC 7661).

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{BATCH_BYTES_MAX, ENTRIES_IN_FLIGHT_MAX};

/// The smallest window. Also the lowest limit on the cost of the commands that are batched into one log entry, because
/// the overhead of smaller entries reduces throughput.
pub(super) const WINDOW_COST_MIN: usize = 64 << 10;
/// The size limit of one log entry. An unused larger window also falls back to this.
const WINDOW_COST_INITIAL: usize = BATCH_BYTES_MAX;
const WINDOW_COST_MAX: usize = ENTRIES_IN_FLIGHT_MAX * BATCH_BYTES_MAX;

/// How long a large window is kept while the initial window would suffice.
const UNUSED_TIME_MAX: Duration = Duration::from_millis(500);

pub(super) struct FlowControlWindow {
    cost_limit: usize,
    /// The estimated latency of an entry with nothing ahead of it; `None` before the first entry.
    base_latency: Option<Duration>,
    /// When at least `WINDOW_COST_INITIAL` was last in flight, so that a larger window was of use.
    last_needed: Option<Instant>,
}

impl Default for FlowControlWindow {
    fn default() -> Self {
        Self { cost_limit: WINDOW_COST_INITIAL, base_latency: None, last_needed: None }
    }
}

impl FlowControlWindow {
    pub(super) fn cost_limit(&self) -> usize {
        self.cost_limit
    }

    /// Records the cost that has been in flight until `now`. Call it before that cost changes. Shrinks a window
    /// that has been unused for [`UNUSED_TIME_MAX`] to its initial size.
    pub(super) fn record_usage(&mut self, in_flight: usize, now: Instant) {
        if in_flight >= WINDOW_COST_INITIAL {
            self.last_needed = Some(now);
        } else if self.last_needed.is_none_or(|last_needed| now >= last_needed + UNUSED_TIME_MAX) {
            self.cost_limit = self.cost_limit.min(WINDOW_COST_INITIAL);
        }
    }

    /// Adapts the window to an entry that took `latency` from proposal to apply. `in_flight` is the cost that was in
    /// flight when the entry was proposed, including its own. `queueing` is the time that entries may spend behind
    /// others.
    pub(super) fn adapt_to_latency(&mut self, in_flight: usize, latency: Duration, queueing: Duration) {
        // The base latency and the window move only part of the way to each new value, which smooths out outliers.
        let base = match self.base_latency {
            None => latency,
            Some(base) if latency < base => base - (base - latency) / 4,
            // The latency has risen. With a window this small, the cause is a slower disk or network, so the base
            // follows. With a larger window, the cause may be queueing, and raising the base would let the window grow
            // without bound.
            Some(base) if self.cost_limit < 2 * WINDOW_COST_MIN => base + (latency - base) / 8,
            Some(base) => base,
        };
        self.base_latency = Some(base);
        // On a slow cluster, half of the base latency is allowed for queueing if that is more than `queueing`.
        let target = base + queueing.max(base / 2);
        // The cost that would have taken exactly the target time, at the rate that this entry saw.
        let cost_at_target = in_flight as u128 * target.as_nanos() / latency.as_nanos().max(1);
        let cost_at_target = usize::try_from(cost_at_target).unwrap_or(usize::MAX);
        // An entry that missed the target can only shrink the window. An entry that met it can only grow the window,
        // because its `cost_at_target` may be low just because clients sent little.
        let desired = if latency > target {
            cost_at_target.min(self.cost_limit)
        } else {
            cost_at_target.clamp(self.cost_limit, 2 * self.cost_limit)
        };
        self.cost_limit = ((3 * self.cost_limit + desired) / 4).clamp(WINDOW_COST_MIN, WINDOW_COST_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUEING: Duration = Duration::from_millis(10);

    /// Keeps the window full on a cluster with this round trip and throughput. Returns the final latency, and the
    /// share of the throughput that is used, in percent.
    fn saturate(window: &mut FlowControlWindow, round_trip_ms: u64, bytes_per_ms: u64) -> (Duration, u64) {
        let latency_us =
            |window: &FlowControlWindow| (1000 * round_trip_ms).max(1000 * window.cost_limit() as u64 / bytes_per_ms);
        // A small entry on an empty log shows the base latency.
        window.adapt_to_latency(300, Duration::from_millis(round_trip_ms), QUEUEING);
        for _ in 0..1000 {
            window.adapt_to_latency(window.cost_limit(), Duration::from_micros(latency_us(window)), QUEUEING);
        }
        let latency_us = latency_us(window);
        (Duration::from_micros(latency_us), 100_000 * window.cost_limit() as u64 / latency_us / bytes_per_ms)
    }

    #[test]
    fn full_window_meets_target_latency_at_full_throughput() {
        for (round_trip_ms, bytes_per_ms, latency_ms_max) in [(1, 500_000, 12), (1, 20_000, 12), (100, 50_000, 151)] {
            let (latency, used) = saturate(&mut FlowControlWindow::default(), round_trip_ms, bytes_per_ms);
            assert!(latency <= Duration::from_millis(latency_ms_max) && used >= 99, "{latency:?}, {used} %");
        }
    }

    #[test]
    fn throughput_recovers_after_the_round_trip_has_grown() {
        let mut window = FlowControlWindow::default();
        saturate(&mut window, 1, 100_000);
        assert!(saturate(&mut window, 50, 100_000).1 >= 99);
    }

    #[test]
    fn a_light_load_does_not_shrink_the_window() {
        let mut window = FlowControlWindow::default();
        (0..100).for_each(|_| window.adapt_to_latency(300, Duration::from_millis(1), QUEUEING));
        assert_eq!(window.cost_limit(), WINDOW_COST_INITIAL);
    }

    #[test]
    fn window_resets_only_after_a_long_idle_period() {
        let (mut window, now) = (FlowControlWindow::default(), Instant::now());
        saturate(&mut window, 1, 500_000);
        let large = window.cost_limit();
        assert!(large > 4 * WINDOW_COST_INITIAL);
        window.record_usage(large, now);
        window.record_usage(0, now + UNUSED_TIME_MAX / 2);
        assert_eq!(window.cost_limit(), large);
        window.record_usage(300, now + UNUSED_TIME_MAX);
        assert_eq!(window.cost_limit(), WINDOW_COST_INITIAL);
    }
}
