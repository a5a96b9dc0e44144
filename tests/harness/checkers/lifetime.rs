//! Checks how long a key under a lease existed: it must not end early, must not come back, and must be gone when due.
//!
//! All times are measured on the test's own monotonic clock, in favour of the servers: a promise counts from when its
//! request was *sent*; a read that does not find the key counts from when it *ended*, and one that finds it from when
//! it *began*.
//!
//! ```text
//!   sent        answered                sent + TTL          due
//!    |-- grant ----|                        |                |
//!    |  the key must be found by what ends  |   either way   |  no read that begins here finds it
//! ```

use std::time::Duration;

/// A linearizable or lease read of the key, on any node, that was answered. Times are relative to any common moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRead {
    /// When it was sent.
    pub begun: Duration,
    /// When it was answered.
    pub ended: Duration,
    /// Whether the key existed.
    pub found: bool,
    /// The node and the kind of read, for people.
    pub how: String,
}

/// A key and the promises about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifetime {
    /// The key, for people.
    pub key: String,
    /// Until when the last acknowledged promise holds: time of sending plus time to live.
    pub promised_until: Duration,
    /// From when on the key must be gone, if the test can know it.
    pub due: Option<Duration>,
    /// Every read since it was put, in any order.
    pub reads: Vec<KeyRead>,
}

impl Lifetime {
    /// The end of the first read that did not find it.
    #[must_use]
    pub fn gone(&self) -> Option<Duration> {
        self.reads.iter().filter(|read| !read.found).map(|read| read.ended).min()
    }

    /// The beginning of the last read that found it.
    #[must_use]
    pub fn last_seen(&self) -> Option<Duration> {
        self.reads.iter().filter(|read| read.found).map(|read| read.begun).max()
    }

    /// Checks every read.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self) -> Result<(), String> {
        let Self { key, promised_until, due, reads } = self;
        if let Some(early) = reads.iter().find(|read| !read.found && read.ended < *promised_until) {
            return Err(format!("{key} was promised until {promised_until:?} and is gone: {early:?}"));
        }
        let gone = self.gone();
        if let Some(back) = reads.iter().find(|read| read.found && gone.is_some_and(|gone| read.begun > gone)) {
            return Err(format!("{key} was gone at {gone:?} and is back: {back:?}"));
        }
        if let Some(late) = reads.iter().find(|read| read.found && due.is_some_and(|due| read.begun > due)) {
            return Err(format!("{key} was due at {due:?} and is still there: {late:?}"));
        }
        Ok(())
    }
}

/// The time between `from` and `to` in which store time may have stalled, or may not have been recorded: all gaps
/// between two acknowledged writes that are longer than `steady`. Each write carries the store time into the log, so
/// that no change of leader can lose the time before it.
#[must_use]
pub fn stalled_time(writes: &[Duration], from: Duration, to: Duration, steady: Duration) -> Duration {
    let within = writes.iter().copied().filter(|write| *write > from && *write < to);
    let ends = within.chain([to]);
    let (total, _) = ends.fold((Duration::ZERO, from), |(total, last), next| {
        let gap = next.saturating_sub(last);
        (if gap > steady { total + gap } else { total }, next)
    });
    total
}

/// The moment from which on a key must be gone, if its last promise was answered at `answered`: after its time to live,
/// plus the stalled time until then, plus a margin. `None` if that is after the last write, where it cannot be
/// known.
#[must_use]
pub fn due(
    writes: &[Duration],
    answered: Duration,
    ttl: Duration,
    steady: Duration,
    margin: Duration,
) -> Option<Duration> {
    let last = writes.iter().max().copied()?;
    let mut due = answered + ttl + margin;
    loop {
        if due > last {
            return None;
        }
        let later = answered + ttl + margin + stalled_time(writes, answered, due, steady);
        if later <= due {
            return Some(due);
        }
        due = later;
    }
}

/// The longest grace period of a new leader, in TTLs. Its length depends on when other clients return.
const GRACE_TTLS_MAX: u32 = 6;

/// The same as [`due`] for a lease that was renewed. It may last until the end of a new leader's grace period, which
/// begins at the latest with that leader's first write. `writes` are given in order, with the terms in which they were
/// answered.
#[must_use]
pub fn due_if_renewed(
    writes: &[(Duration, u64)],
    answered: Duration,
    ttl: Duration,
    steady: Duration,
    margin: Duration,
) -> Option<Duration> {
    let times: Vec<_> = writes.iter().map(|(at, _)| *at).collect();
    let mut latest = due(&times, answered, ttl, steady, margin)?;
    for ((last, old), (first, new)) in writes.iter().zip(writes.iter().skip(1)) {
        if old != new && *last < latest {
            latest = latest.max(due(&times, *first, GRACE_TTLS_MAX * ttl, steady, margin)?);
        }
    }
    Some(latest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn read(begun: u64, ended: u64, found: bool) -> KeyRead {
        KeyRead { begun: s(begun), ended: s(ended), found, how: "planted".to_owned() }
    }

    fn verdict(reads: Vec<KeyRead>) -> Result<(), String> {
        Lifetime { key: "k".to_owned(), promised_until: s(10), due: Some(s(12)), reads }.check()
    }

    #[test]
    fn a_right_lifetime_passes() {
        verdict(vec![read(1, 2, true), read(8, 11, false), read(10, 11, true), read(12, 13, false)]).unwrap();
        verdict(vec![read(12, 14, true), read(13, 15, false)]).unwrap();
    }

    #[test]
    fn an_early_end_is_caught() {
        assert!(verdict(vec![read(1, 9, false)]).unwrap_err().contains("promised"));
    }

    #[test]
    fn a_return_is_caught() {
        assert!(verdict(vec![read(10, 11, false), read(12, 13, true)]).unwrap_err().contains("is back"));
    }

    #[test]
    fn an_overdue_key_is_caught() {
        assert!(verdict(vec![read(13, 14, true)]).unwrap_err().contains("still there"));
    }

    #[test]
    fn time_between_writes_that_follow_each_other_closely_is_no_standstill() {
        let writes = [1, 2, 3, 7, 8, 9].map(s);
        assert_eq!(stalled_time(&writes, s(1), s(9), s(1)), s(4));
        assert_eq!(stalled_time(&writes, s(1), s(20), s(1)), s(4) + s(11));
        assert_eq!(stalled_time(&[], s(3), s(9), s(1)), s(6));
    }

    #[test]
    fn standstills_postpone_the_moment_at_which_a_key_is_due() {
        let steady: Vec<_> = (0..40).map(s).collect();
        assert_eq!(due(&steady, s(5), s(3), s(1), s(2)), Some(s(10)));
        let broken: Vec<_> = (0..8).chain(20..40).map(s).collect();
        assert_eq!(due(&broken, s(5), s(3), s(1), s(2)), Some(s(10) + s(13)));
        assert_eq!(due(&broken, s(38), s(3), s(1), s(2)), None);
    }

    #[test]
    fn each_term_that_begins_in_time_prolongs_a_lease_that_was_renewed() {
        let terms = |begins: [u64; 2]| -> Vec<_> {
            (0..40).map(|at| (s(at), begins.iter().filter(|begin| **begin <= at).count() as u64)).collect()
        };
        let due = |writes: &[(Duration, u64)]| due_if_renewed(writes, s(5), s(3), s(1), s(2));
        assert_eq!(due(&terms([20, 30])), Some(s(10)));
        assert_eq!(due(&terms([2, 30])), Some(s(22)));
        assert_eq!(due(&terms([7, 30])), Some(s(27)));
        assert_eq!(due(&terms([7, 11])), Some(s(31)));
    }
}
