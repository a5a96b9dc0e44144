//! Decides whether a member's data is recent enough for it to be ready, and to serve watches.
//!
//! The leader reports its commit index with every message. The age of the data is the time since the latest report
//! whose commit index this member has applied. The age is a time and not a number of entries, so that a burst of writes
//! does not count as lag. It also grows while no leader is in contact, so a member that returns from a partition counts
//! as behind until it has shown otherwise.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::Moment;

/// A member becomes ready once the age of its data is below this limit. A busy cluster always has entries in flight,
/// and busy disks stall for a second or two.
const CAUGHT_UP_AGE: Duration = Duration::from_secs(2);
/// A member stays ready until its data is this old, or two election timeouts if that is longer.
const STALE_AGE: Duration = Duration::from_secs(5);
/// When contact with the leader resumes, reports are ignored for this long. They may have been buffered in a socket,
/// and so have a stale commit index.
const BACKLOG_TIME: Duration = Duration::from_millis(500);
/// The minimum time between two stored reports.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The leader's commit index, and when this member received it.
#[derive(Clone, Copy)]
pub(super) struct CommitReport {
    pub(super) heard: Moment,
    pub(super) term: u64,
    pub(super) committed: u64,
}

#[derive(Default)]
pub(super) struct Freshness {
    last: Option<CommitReport>,
    trusted_from: Moment,
    /// The reports whose commit index this member has not applied yet, oldest first. A report is dropped once it is so
    /// old that applying its index would not make the data fresh.
    unapplied: VecDeque<CommitReport>,
    /// When the data becomes stale without further reports. `None` until the member has caught up for the first time.
    fresh_until: Option<Moment>,
}

impl Freshness {
    pub(super) fn has_caught_up(&self) -> bool {
        self.fresh_until.is_some()
    }

    pub(super) fn is_fresh(&self, now: Moment) -> bool {
        Some(now) < self.fresh_until
    }

    /// The time until the data is stale without further reports. Never zero, so that a caller's loop does not spin.
    pub(super) fn time_until_stale(&self, now: Moment) -> Duration {
        self.fresh_until.unwrap_or(now).since(now).max(REPORT_INTERVAL_MIN)
    }

    /// Records that this member leads, so no other member has newer data.
    pub(super) fn note_leading(&mut self, now: Moment, election_timeout: Duration) {
        self.fresh_until = Some(now + stale_age(election_timeout));
    }

    pub(super) fn note_leader_report(&mut self, report: CommitReport, applied: u64, election_timeout: Duration) {
        let age = |earlier: &CommitReport| report.heard.since(earlier.heard);
        let report_gap_max = CAUGHT_UP_AGE.max(election_timeout);
        let previous = self.last.replace(report);
        let contact_resumed = previous.is_some_and(|last| last.term == report.term && age(&last) > report_gap_max);
        if contact_resumed {
            self.trusted_from = report.heard + BACKLOG_TIME;
        }
        if report.heard < self.trusted_from {
            return;
        }
        if self.unapplied.back().is_none_or(|newest| age(newest) >= REPORT_INTERVAL_MIN) {
            self.unapplied.push_back(report);
        }
        let stale_age = stale_age(election_timeout);
        // Hysteresis: becoming fresh takes more recent data than staying fresh.
        let age_max = if self.is_fresh(report.heard) { stale_age } else { CAUGHT_UP_AGE };
        while let Some(oldest) =
            self.unapplied.pop_front_if(|oldest| oldest.committed <= applied || age(oldest) >= age_max)
        {
            // A report that is not too old was removed because its commit index has been applied.
            if age(&oldest) < age_max {
                self.fresh_until = self.fresh_until.max(Some(oldest.heard + stale_age));
            }
        }
    }
}

fn stale_age(election_timeout: Duration) -> Duration {
    STALE_AGE.max(2 * election_timeout)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A closure that passes a leader's report to a follower, and returns whether the follower's data is fresh. It
    /// takes the time in milliseconds, the term, the leader's commit index and the follower's applied index.
    fn follower() -> impl FnMut(u64, u64, u64, u64) -> bool {
        let mut freshness = Freshness::default();
        move |ms, term, committed, applied| {
            let heard = Moment::default() + Duration::from_millis(ms);
            freshness.note_leader_report(CommitReport { heard, term, committed }, applied, Duration::from_millis(375));
            freshness.is_fresh(heard)
        }
    }

    #[test]
    fn member_becomes_ready_below_2s_lag_and_stays_ready_until_5s() {
        let mut is_fresh = follower();
        let phases = [(3000, false), (1500, true), (4500, true), (5500, false), (3000, false), (1500, true)];
        let (mut now, mut applied) = (10_000, 0);
        for (lag, expected) in phases {
            // An entry is committed every millisecond.
            for step in 0..200 {
                now += 100;
                applied = u64::max(applied, now - lag);
                // The first 20 steps (2 s) of a phase are a transition, and are not checked.
                assert!(is_fresh(now, 1, now, applied) == expected || step < 20, "{lag} ms behind, step {step}");
            }
        }
    }

    #[test]
    fn member_stays_ready_through_write_burst_and_election() {
        let mut is_fresh = follower();
        assert!(is_fresh(0, 1, 10, 10));
        assert!(is_fresh(100, 1, 1_000_000, 10));
        assert!(is_fresh(3000, 2, 2_000_000, 1_000_000));
        assert!(is_fresh(60_000, 3, 2_000_001, 2_000_001), "ready at once after a long election");
    }

    #[test]
    fn buffered_reports_after_partition_do_not_make_member_ready() {
        let mut is_fresh = follower();
        assert!(is_fresh(0, 1, 10, 10));
        assert!(!is_fresh(20_000, 1, 11, 11));
        assert!(!is_fresh(21_000, 1, 500, 499));
        assert!(is_fresh(21_100, 1, 510, 500));
    }
}
