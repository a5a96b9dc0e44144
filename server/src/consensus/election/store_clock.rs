//! *Store time* is the clock by which clients' leases expire. It runs only while this node leads and has applied the
//! first entry of its term. It starts from the last applied store time, and advances by this node's own clock. Nothing
//! is carried over from an earlier term: a deposed leader keeps counting until it notices, and a client lease that the
//! next leader granted meanwhile would expire too early by that much. For the same reason, a batch of commands that was
//! given its store time (was *stamped*) in one term is proposed in that term or not at all. Time that no entry recorded
//! is lost, so a client lease may last longer than its TTL, but never shorter.
//!
//! Within a term, store time stops `election_timeout_max` after the last append that a quorum acknowledged, which is
//! when the followers stop trusting a silent leader. It resumes from there with the next acknowledgement. A leader that
//! is paused or has no quorum renews no client lease, but may keep its term. If it kept counting, its first entry after
//! the outage would expire all client leases.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use d_engine_common::guard;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::leadership::{duration_nanoseconds, nanoseconds};
use crate::clock::Moment;
use crate::state_machine::StoreTime;

const NOT_LEADING: u64 = u64::MAX;

/// A store time, and the term in which it was counted. It is valid only in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermTime {
    pub(crate) store_time: StoreTime,
    pub(crate) term: u64,
}

pub(crate) struct StoreClock {
    /// Store time minus [`Moment`], in nanoseconds. Read without a lock; written with `term` locked.
    clock_offset: AtomicI64,
    /// The store time at which the clock stops without a further acknowledgement, in nanoseconds; [`NOT_LEADING`] while
    /// there is no store time. Like the end of the lease, this limit holds even if the whole process is paused. Written
    /// after `clock_offset` and read before it: a new limit with the old offset would count the time spent stopped.
    store_time_max: AtomicU64,
    is_leading: watch::Sender<bool>,
    /// The term in which the clock runs.
    term: Mutex<Option<u64>>,
}

impl StoreClock {
    pub(super) fn new() -> Self {
        let (clock_offset, is_leading, term) = Default::default();
        Self { clock_offset, store_time_max: AtomicU64::new(NOT_LEADING), is_leading, term }
    }

    /// The current store time; `None` unless this node leads and has applied the first entry of its term. Within a
    /// term, store time never goes back, and batches that are stamped later carry no earlier time. It stops without a
    /// quorum.
    pub(crate) fn store_time(&self) -> Option<StoreTime> {
        let max = self.store_time_max.load(Ordering::Acquire);
        let offset = self.clock_offset.load(Ordering::Acquire);
        (max != NOT_LEADING)
            .then(|| StoreTime(Duration::from_nanos(nanoseconds(Moment::now()).saturating_add_signed(offset).min(max))))
    }

    pub(crate) async fn store_time_within(&self, timeout: Duration) -> Option<StoreTime> {
        if let Some(now) = self.store_time() {
            return Some(now);
        }
        let mut is_leading = self.is_leading.subscribe();
        // After a timeout too, `store_time` gives the result.
        let _ = tokio::time::timeout(timeout, is_leading.wait_for(|is_leading| *is_leading)).await;
        self.store_time()
    }

    pub(crate) fn leading_changes(&self) -> watch::Receiver<bool> {
        self.is_leading.subscribe()
    }

    /// The term and the store time of a new batch. `None` before the store clock runs: the batch then carries no time,
    /// and store time does not move when it is applied.
    pub(crate) fn term_time(&self) -> Option<TermTime> {
        let clock_term = self.term.lock();
        Some(TermTime { store_time: self.store_time()?, term: (*clock_term)? })
    }

    /// Lets the store clock run until the moment `until`: from `applied` if `term` is new, and otherwise from its
    /// current value. `term` is `None` unless this node leads, and then there is no store time.
    pub(super) fn update(&self, term: Option<u64>, applied: StoreTime, until: Moment) {
        let mut clock_term = self.term.lock();
        let is_same_term = *clock_term == term;
        if term.is_some() {
            // The clock is read after `applied`, so every applied entry was proposed before this moment. It is read
            // under the lock that `term_time` takes, so that no two store times are further apart than the moments at
            // which they were taken.
            let (now, until) = (nanoseconds(Moment::now()), nanoseconds(until));
            let (store_now, max) = if is_same_term {
                let max = self.store_time_max.load(Ordering::Acquire);
                (now.saturating_add_signed(self.clock_offset.load(Ordering::Acquire)).min(max), max)
            } else if guard!("store-clock") {
                (duration_nanoseconds(applied.0), 0)
            } else {
                (now.saturating_add_signed(self.clock_offset.load(Ordering::Acquire)), 0)
            };
            self.clock_offset.store(store_now.cast_signed().saturating_sub(now.cast_signed()), Ordering::Release);
            let stops_at = store_now.saturating_add(until.saturating_sub(now));
            self.store_time_max.store(max.max(stops_at), Ordering::Release);
        } else {
            self.store_time_max.store(NOT_LEADING, Ordering::Release);
        }
        if is_same_term {
            return;
        }
        *clock_term = term;
        drop(clock_term);
        self.is_leading.send_if_modified(|is_leading| std::mem::replace(is_leading, term.is_some()) != term.is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> StoreTime {
        StoreTime(Duration::from_secs(seconds))
    }

    fn in_one_hour() -> Moment {
        Moment::now() + Duration::from_secs(3600)
    }

    #[test]
    fn store_clock_pauses_without_quorum_and_resumes_without_jump() {
        let clock = StoreClock::new();
        let wait_until = |moment| while Moment::now() < moment {};
        let until = Moment::now() + Duration::from_millis(1);
        clock.update(Some(3), seconds(1000), until);
        wait_until(until);
        let stopped = clock.store_time().unwrap();
        wait_until(until + Duration::from_millis(20));
        assert_eq!(clock.term_time().unwrap().store_time, stopped, "also if the monitor does not run");
        for stale in [until, Moment::default()] {
            clock.update(Some(3), seconds(1000), stale);
            assert_eq!(clock.store_time(), Some(stopped));
        }

        let resumed = Moment::now();
        clock.update(Some(3), seconds(1000), in_one_hour());
        wait_until(Moment::now() + Duration::from_millis(1));
        let now = clock.store_time().unwrap();
        assert!(stopped < now && now <= stopped.after(Moment::now().since(resumed)), "{stopped:?} became {now:?}");
    }

    #[test]
    fn store_clock_is_monotonic_within_a_term() {
        let clock = StoreClock::new();
        assert_eq!((clock.store_time(), clock.term_time()), (None, None));
        clock.update(Some(3), seconds(1000), in_one_hour());
        let mut last = seconds(1000);
        for _ in 0..1000 {
            let store_now = clock.store_time().unwrap();
            let term_time = clock.term_time().unwrap();
            assert!(last <= store_now && store_now <= term_time.store_time);
            assert_eq!(term_time.term, 3);
            last = term_time.store_time;
            // Entries that are applied meanwhile do not move the clock.
            clock.update(Some(3), seconds(5), in_one_hour());
        }
    }

    #[test]
    fn new_term_restarts_store_clock_from_applied_time() {
        let clock = StoreClock::new();
        clock.update(Some(3), seconds(1000), in_one_hour());
        for steps_down_first in [true, false] {
            if steps_down_first {
                clock.update(None, seconds(7), in_one_hour());
                assert_eq!(clock.store_time(), None);
                assert!(!*clock.leading_changes().borrow());
            }
            let before = Moment::now();
            let term = clock.term_time().map_or(8, |term_time| term_time.term + 2);
            clock.update(Some(term), seconds(7), in_one_hour());
            let TermTime { store_time, term: stamped } = clock.term_time().unwrap();
            assert!(store_time >= seconds(7) && store_time.0 <= seconds(7).0 + Moment::now().since(before));
            assert_eq!(stamped, term);
            assert!(*clock.leading_changes().borrow());
        }
    }
}
