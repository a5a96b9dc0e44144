//! Detects a leader that keeps applying entries later than its followers do.
//!
//! The leader lags while it takes several times as long as another voter to get an entry from append to apply. Equally
//! slow members differ by a factor of two at most: an entry that has just missed an fsync waits for that fsync and for
//! its own. A transfer is due when one entry lags for too long, or when the accumulated lag reaches `LOG_STALL_MAX`,
//! the time after which a disk counts as hung. Each entry without lag reduces the accumulated lag, so the brief stalls
//! of a busy host have no lasting effect.
//!
//! Each tick samples only the newest log entry. Followers take samples too, to tell whether they are fit to lead.

use std::collections::VecDeque;
use std::time::Duration;

use super::TICK;
use crate::limits::LOG_STALL_MAX;

/// An entry lags once it has taken longer than this, and [`LAG_FACTOR`] times as long as on another voter.
const SLOW_ENTRY: Duration = Duration::from_millis(400);
const LAG_FACTOR: u32 = 3;

/// The lower bound of `LeaderLag::entry_age_max`, for clusters with very short election timeouts.
const ENTRY_AGE_FLOOR: Duration = Duration::from_secs(1);

const SAMPLES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct LeaderLag {
    entry_age_max: Duration,
    /// The time, counted in ticks.
    now: Duration,
    /// For each tick at which the log grew, its last entry, oldest first. Removed when this node has applied it.
    samples: VecDeque<Sample>,
    /// The end of the log at the previous tick.
    last_index: u64,
    /// The time during which any entry lagged, reduced again by entries without lag.
    total_lag: Duration,
    /// The time up to which `total_lag` has been counted, so that overlapping entries count once.
    counted_until: Duration,
    /// Whether the last sampled entry that this node applied took at least [`SLOW_ENTRY`], whatever it took elsewhere.
    last_entry_was_slow: bool,
    was_ever_overdue: bool,
}

#[derive(Debug)]
struct Sample {
    index: u64,
    appended: Duration,
    /// How long the fastest other voter took to apply the entry. `None` until a voter reports that it has applied it.
    apply_time_elsewhere: Option<Duration>,
}

impl Sample {
    fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.appended)
    }

    /// Whether the entry has waited here much longer than on another voter. False until a voter has reported it.
    fn lags(&self, now: Duration) -> bool {
        // The tolerance has an upper bound. If all disks hung for long and only the other voters' disks recovered, a
        // multiple of that time would delay the transfer too much.
        let tolerated = |elsewhere: Duration| (LAG_FACTOR * elsewhere).clamp(SLOW_ENTRY, elsewhere + 2 * LOG_STALL_MAX);
        self.apply_time_elsewhere.is_some_and(|elsewhere| self.age(now) > tolerated(elsewhere))
    }
}

impl LeaderLag {
    /// A single entry may lag for about `leader_timeout`, the time for which a follower waits for a silent leader, so
    /// that clients wait no longer for a leader's hung disk than they would for a leader whose whole process hangs.
    pub(super) fn new(leader_timeout: Duration) -> Self {
        Self { entry_age_max: leader_timeout.clamp(ENTRY_AGE_FLOOR, LOG_STALL_MAX), ..Self::default() }
    }

    /// Takes a sample of this node's last log index and applied index. Call it at each tick.
    pub(super) fn observe(&mut self, last_index: u64, applied: u64) {
        // A follower's log may have been truncated.
        self.samples.retain(|sample| sample.index <= last_index);
        if last_index > self.last_index {
            self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_MAX - 1));
            self.samples.push_back(Sample { index: last_index, appended: self.now, apply_time_elsewhere: None });
        }
        self.last_index = last_index;
        let (mut any_applied, mut any_lagged) = (false, false);
        while let Some(sample) = self.samples.pop_front_if(|sample| sample.index <= applied) {
            self.last_entry_was_slow = sample.age(self.now) >= SLOW_ENTRY;
            (any_applied, any_lagged) = (true, any_lagged || sample.lags(self.now));
        }
        if any_applied && !any_lagged {
            self.total_lag = self.total_lag.saturating_sub(SLOW_ENTRY);
        }
        self.now += TICK;
        let lags_since = self.oldest_lagging().map(|sample| sample.appended.max(self.counted_until));
        if let Some(since) = lags_since {
            self.total_lag += self.now.saturating_sub(since);
            self.counted_until = self.now;
        }
        self.was_ever_overdue |= self.overdue_entry().is_some();
    }

    /// Whether it is worth asking the other voters for their applied indexes: this node may be lagging, and does not
    /// know yet how long a committed entry took on another voter. It may be lagging if its last applied sample took at
    /// least [`SLOW_ENTRY`], or if an unapplied sample has waited for more than one tick.
    pub(super) fn needs_applied_indexes(&self, committed: u64) -> bool {
        let may_lag =
            self.last_entry_was_slow || self.samples.front().is_some_and(|oldest| oldest.age(self.now) > TICK);
        may_lag && self.samples.iter().any(|sample| sample.index <= committed && sample.apply_time_elsewhere.is_none())
    }

    /// Records that another voter has applied the log up to `applied`. Two round trips are subtracted: the commit index
    /// has to reach the voter and its report has to return, and as the leader it would wait for neither.
    pub(super) fn note_voter_applied(&mut self, applied: u64, round_trip: Duration) {
        for sample in self.samples.iter_mut().take_while(|sample| sample.index <= applied) {
            sample.apply_time_elsewhere =
                sample.apply_time_elsewhere.or(Some(sample.age(self.now).saturating_sub(2 * round_trip)));
        }
    }

    /// If the lag calls for a transfer, the entry that the next leader must have applied.
    pub(super) fn overdue_entry(&self) -> Option<u64> {
        let oldest = self.oldest_lagging()?;
        (oldest.age(self.now) > self.entry_age_max || self.total_lag >= LOG_STALL_MAX).then_some(oldest.index)
    }

    pub(super) fn reset(&mut self) {
        (self.total_lag, self.counted_until) = (Duration::ZERO, self.now);
    }

    pub(super) fn is_slow(&self) -> bool {
        self.overdue_entry().is_some() || (self.was_ever_overdue && self.last_entry_was_slow)
    }

    /// The oldest entry that lags. That need not be the oldest sample: an entry that waited for a quorum was slow on
    /// every voter, so it may not lag.
    fn oldest_lagging(&self) -> Option<&Sample> {
        self.samples.iter().find(|sample| sample.lags(self.now))
    }

    pub(super) fn is_hung(&self) -> bool {
        self.oldest_lagging().is_some_and(|oldest| oldest.age(self.now) >= LOG_STALL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second in which a transfer is first due, within ten minutes. Entry `n` is appended in round `n`, and the
    /// arguments map a round to the applied index of the leader and of another voter.
    fn transfer_due_at(leader: impl Fn(u64) -> u64, other_voter: impl Fn(u64) -> u64) -> Option<u64> {
        let mut lag = LeaderLag::new(ENTRY_AGE_FLOOR);
        let round = (1..6000).find(|round| {
            lag.observe(*round, leader(*round));
            if lag.needs_applied_indexes(*round) {
                lag.note_voter_applied(other_voter(*round), Duration::ZERO);
            }
            lag.overdue_entry().is_some()
        });
        round.map(|round| round / 10)
    }

    /// The applied index by round, on a disk with group commit. Each fsync takes `rounds` rounds, and the fsyncs start
    /// `phase` rounds early.
    fn disk(rounds: u64, phase: u64) -> impl Fn(u64) -> u64 {
        move |round| ((round + phase) / rounds * rounds).saturating_sub(rounds + phase)
    }

    #[test]
    fn slow_or_hung_leader_transfers_leadership() {
        for (rounds, second) in [(5, 5), (10, 1), (30, 1), (100_000, 1)] {
            assert_eq!(transfer_due_at(disk(rounds, 0), |round| round), Some(second), "fsyncs of {rounds} rounds");
        }
    }

    #[test]
    fn lag_accumulates_across_sequential_writes() {
        let mut lag = LeaderLag::new(ENTRY_AGE_FLOOR);
        let overdue = (0..60).any(|round| {
            let applied = round / 5;
            lag.observe(applied + 1, applied);
            if lag.needs_applied_indexes(applied + 1) {
                lag.note_voter_applied(applied + 1, Duration::ZERO);
            }
            lag.overdue_entry().is_some()
        });
        assert!(overdue, "writes of 0.5 s, for 6 s");
    }

    #[test]
    fn no_transfer_if_all_voters_are_equally_slow() {
        for (rounds, phase) in [3, 10, 30].into_iter().flat_map(|n| [0, 1, n / 2, n - 1].map(move |phase| (n, phase))) {
            assert_eq!(transfer_due_at(disk(rounds, 0), disk(rounds, phase)), None, "{rounds} rounds, phase {phase}");
        }
        assert_eq!(transfer_due_at(|_| 0, |_| 0), None, "an entry that hangs everywhere");
    }

    #[test]
    fn leader_that_stays_hung_after_a_shared_outage_transfers_leadership() {
        assert_eq!(transfer_due_at(|_| 0, |round| u64::from(round >= 600)), Some(70));
    }

    #[test]
    fn brief_stalls_do_not_trigger_transfer() {
        let stalls_for_800_ms_of_every_second = |round| if round % 10 < 8 { round / 10 * 10 } else { round };
        assert_eq!(transfer_due_at(stalls_for_800_ms_of_every_second, |round| round), None);
    }

    #[test]
    fn former_leader_counts_as_slow_until_an_entry_is_fast() {
        let mut lag = LeaderLag::new(ENTRY_AGE_FLOOR);
        (0..20).for_each(|_| lag.observe(1, 0));
        lag.observe(1, 1);
        assert!(!lag.is_slow(), "all members may be that slow");
        lag.observe(2, 1);
        lag.note_voter_applied(2, Duration::ZERO);
        (0..20).for_each(|_| lag.observe(2, 1));
        (0..100_000).for_each(|_| lag.observe(2, 2));
        assert!(lag.is_slow(), "an idle cluster shows nothing");
        lag.observe(3, 3);
        assert!(!lag.is_slow());
    }
}
