//! The grace period in which a new leader expires no lease that is being kept alive.
//!
//! Leaders renew leases in memory, so a new leader does not know when a lease was last renewed. The period begins with
//! its term, and lasts one TTL of the lease. But thousands of clients may need longer to reconnect, so the period
//! starts again whenever a lease holder (a client) returns late; this restart is an *extension*. A holder *returns*
//! when it first renews its lease in this term, and is late if more than half of its TTL has passed since the term
//! began. The period also covers holders that have returned, which may lose their connections again in the reconnect
//! storm.
//!
//! Clients renew after a third of the TTL, so an ordinary failover extends nothing. If on-time returns extended the
//! period too, frequent leader changes would keep the lease of a dead holder alive indefinitely.
//!
//! Each TTL has its own period. A late return extends the period only for leases with the same or a longer TTL, so the
//! period of a longer TTL never ends before that of a shorter one.
//!
//! A lease that the leader has found expired must stay expired, so a period that has ended never restarts. This holds
//! because a return counts only while the period of its own TTL is running. The periods of all longer TTLs, which the
//! return also extends, are then still running too.

use std::time::Duration;

use d_engine_common::guard;

use crate::state_machine::StoreTime;

/// The period restarts at most this many TTLs after the term began. With a TTL of 10 s, clients have one minute in
/// total to reconnect.
const EXTENSION_TTLS_MAX: u32 = 5;

#[derive(Default)]
pub(super) struct GracePeriod {
    /// When this term of leadership began.
    began: StoreTime,
    /// Pairs of a TTL and the time of the latest late return of a lease with at most that TTL. Both TTLs and times
    /// ascend. There is at most one pair for each lease.
    late_returns: Vec<(Duration, StoreTime)>,
}

impl GracePeriod {
    pub(super) fn new(began: StoreTime) -> Self {
        Self { began, late_returns: Vec::new() }
    }

    /// When the period ends for leases with this TTL.
    pub(super) fn end(&self, ttl: Duration) -> StoreTime {
        // Only the late returns of leases with at most this TTL apply. The last of them restarted the period.
        let applicable_count = self.late_returns.partition_point(|(other_ttl, _)| *other_ttl <= ttl);
        let start = self.late_returns[..applicable_count].last().map_or(self.began, |(_, returned)| *returned);
        let latest_start = self.began.after(ttl.saturating_mul(EXTENSION_TTLS_MAX));
        start.min(latest_start).after(ttl)
    }

    /// Records the return of a holder whose lease has this TTL. `now` never decreases.
    pub(super) fn record_first_renewal(&mut self, ttl: Duration, now: StoreTime) {
        let is_late = guard!("punctual-return", now > self.began.after(ttl / 2));
        let is_period_running = now < self.end(ttl);
        if is_late && is_period_running && guard!("late-return") {
            // This return is the latest, so it replaces the pairs with the same or a longer TTL.
            self.late_returns.truncate(self.late_returns.partition_point(|(other_ttl, _)| *other_ttl < ttl));
            self.late_returns.push((ttl, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When the grace period ends for the TTLs 5, 10 and 60 s. `returns` has the first renewal of each lease as
    /// (TTL, time). Times are seconds since the term began.
    fn ends(returns: impl IntoIterator<Item = (u64, u64)>) -> [u64; 3] {
        let began = StoreTime(Duration::from_secs(1000));
        let mut grace = GracePeriod::new(began);
        for (ttl, time) in returns {
            grace.record_first_renewal(Duration::from_secs(ttl), began.after(Duration::from_secs(time)));
        }
        let seconds_into_term = |time: StoreTime| time.0.saturating_sub(began.0).as_secs();
        [5, 10, 60].map(|ttl| seconds_into_term(grace.end(Duration::from_secs(ttl))))
    }

    #[test]
    fn grace_ends_one_ttl_after_last_late_renewal() {
        assert_eq!(ends([]), [5, 10, 60]);
        assert_eq!(ends((0..=20).map(|time| (10, time))), [5, 30, 80]);
        assert_eq!(ends([(5, 3), (10, 6), (60, 31)]), [8, 16, 91]);
    }

    #[test]
    fn timely_renewals_do_not_extend_grace() {
        assert_eq!(ends((1..200).map(|ttl| (ttl, ttl / 2))), [5, 10, 60]);
    }

    #[test]
    fn renewals_within_ttl_extend_grace_by_at_most_one_ttl() {
        assert_eq!(ends((1..200).map(|ttl| (ttl, ttl - 1))), [9, 19, 119]);
    }

    #[test]
    fn grace_extension_is_capped() {
        assert_eq!(ends((0..1000).flat_map(|time| [(5, time), (10, time), (60, time)])), [30, 60, 360]);
    }

    #[test]
    fn expired_grace_does_not_restart() {
        assert_eq!(ends([(10, 10), (5, 11)]), [5, 10, 60]);
    }
}
