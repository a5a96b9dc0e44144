//! A backoff between automatic leadership transfers, so that leadership does not flap between members. Reads no clock.
//!
//! Every transfer pauses writes. If the load of leading causes a problem, each successor has the problem too. And a
//! voter of high priority that is healthy only as a follower would get leadership back as fast as it loses it. So a
//! node pauses after each of its transfers, and twice as long if the same reason comes back soon. If the reason does
//! not come back, the transfer has helped.

use std::collections::BTreeMap;
use std::time::Duration;

use super::eligibility::Obstacle;
use crate::clock::Moment;

/// The maximum factor by which a pause grows.
const GROWTH_MAX: u32 = 20;
/// The backoff resets after this many times the length of the last pause.
const REMEMBERED_PAUSES: u32 = 4;

/// Why a leader transfers leadership automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Obstacle(Obstacle),
    /// This voter has a higher priority.
    Priority(u32),
}

impl Reason {
    fn first_pause(self) -> Duration {
        match self {
            Self::Obstacle(_) => Duration::from_secs(10),
            // Longer, because the delay does not affect clients.
            Self::Priority(_) => Duration::from_secs(30),
        }
    }
}

/// When this node last transferred leadership for each reason, and the pause after that transfer. Kept across terms.
#[derive(Debug, Default)]
pub(crate) struct TransferBackoff(BTreeMap<Reason, (Moment, Duration)>);

impl TransferBackoff {
    /// The length of the current pause; `None` if it has ended.
    pub(crate) fn pause(&self, now: Moment, reason: Reason) -> Option<Duration> {
        self.0.get(&reason).filter(|(at, pause)| now.since(*at) < *pause).map(|(_, pause)| *pause)
    }

    /// Records a transfer. Call it after each transfer that paused writes, whatever its outcome.
    pub(crate) fn note_transfer(&mut self, now: Moment, reason: Reason) {
        self.0.retain(|_, (at, pause)| now.since(*at) < REMEMBERED_PAUSES * *pause);
        let first = reason.first_pause();
        let pause = self.0.get(&reason).map_or(first, |(_, pause)| (2 * *pause).min(GROWTH_MAX * first));
        self.0.insert(reason, (now, pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG: Reason = Reason::Obstacle(Obstacle::Lag);

    fn at(second: u64) -> Moment {
        Moment::default() + Duration::from_secs(second)
    }

    /// The seconds of the transfers, if the reason is present in these seconds.
    fn transfers(reason: Reason, seconds: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut backoff = TransferBackoff::default();
        let transfers = seconds.filter(|second| {
            let is_allowed = backoff.pause(at(*second), reason).is_none();
            if is_allowed {
                backoff.note_transfer(at(*second), reason);
            }
            is_allowed
        });
        transfers.collect()
    }

    #[test]
    fn transfers_that_do_not_help_become_rare() {
        assert_eq!(transfers(LAG, 0..800), [0, 10, 30, 70, 150, 310, 510, 710]);
        assert_eq!(transfers(Reason::Priority(2), 0..2200), [0, 30, 90, 210, 450, 930, 1530, 2130]);
    }

    #[test]
    fn transfer_that_helped_does_not_delay_the_next() {
        let episodes = || (0..1000).step_by(45);
        assert_eq!(transfers(LAG, episodes()), episodes().collect::<Vec<_>>());
    }

    #[test]
    fn pause_delays_no_other_reason() {
        let mut backoff = TransferBackoff::default();
        backoff.note_transfer(at(0), Reason::Priority(3));
        let pauses = [Reason::Priority(3), Reason::Priority(2), LAG].map(|reason| backoff.pause(at(1), reason));
        assert_eq!(pauses, [Some(Duration::from_secs(30)), None, None]);
    }
}
