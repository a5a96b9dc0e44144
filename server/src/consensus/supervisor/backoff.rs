//! A backoff between automatic leadership transfers, so that leadership does not flap between members.
//!
//! Every transfer interrupts writes. If the load of leading causes a problem, each successor has the problem too. And a
//! voter of high priority that is healthy only as a follower would get leadership back as fast as it loses it. So after
//! each transfer, a node waits before it transfers leadership for the same reason again. That wait is called a *pause*
//! below. It doubles if that reason comes back soon. Otherwise the transfer has helped, and the backoff resets.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Moment;
use crate::consensus::cluster::HealthProblem;

const PAUSE_GROWTH_MAX: u32 = 20;
/// The backoff resets once the time since the last transfer is this many times the pause after that transfer.
const RESET_AFTER_PAUSES: u32 = 4;

/// Why a leader transfers leadership automatically. Each health problem and each voter ID has its own backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TransferReason {
    HealthProblem(HealthProblem),
    Priority(u32),
}

impl TransferReason {
    fn first_pause(self) -> Duration {
        match self {
            Self::HealthProblem(_) => Duration::from_secs(10),
            // Longer, because the current leader is healthy, so clients lose nothing by the wait.
            Self::Priority(_) => Duration::from_secs(30),
        }
    }
}

/// When this node last transferred leadership for each reason, and the pause after that transfer. Kept across terms.
#[derive(Debug, Default)]
pub(super) struct TransferBackoff(BTreeMap<TransferReason, (Moment, Duration)>);

impl TransferBackoff {
    pub(super) fn current_pause(&self, now: Moment, reason: TransferReason) -> Option<Duration> {
        self.0.get(&reason).filter(|(at, pause)| now.since(*at) < *pause).map(|(_, pause)| *pause)
    }

    /// Records a transfer. Call it after each transfer that interrupted writes, whatever its outcome.
    pub(super) fn note_transfer(&mut self, now: Moment, reason: TransferReason) {
        self.0.retain(|_, (at, pause)| now.since(*at) < RESET_AFTER_PAUSES * *pause);
        let first = reason.first_pause();
        let pause = self.0.get(&reason).map_or(first, |(_, pause)| (2 * *pause).min(PAUSE_GROWTH_MAX * first));
        self.0.insert(reason, (now, pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG: TransferReason = TransferReason::HealthProblem(HealthProblem::ApplyLag);

    fn at(second: u64) -> Moment {
        Moment::default() + Duration::from_secs(second)
    }

    /// Attempts a transfer at each of these times, in seconds. Returns the times at which the backoff allowed it.
    fn transfers(reason: TransferReason, seconds: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut backoff = TransferBackoff::default();
        let transfers = seconds.filter(|second| {
            let is_allowed = backoff.current_pause(at(*second), reason).is_none();
            if is_allowed {
                backoff.note_transfer(at(*second), reason);
            }
            is_allowed
        });
        transfers.collect()
    }

    #[test]
    fn repeated_transfers_back_off_exponentially() {
        assert_eq!(transfers(LAG, 0..800), [0, 10, 30, 70, 150, 310, 510, 710]);
        assert_eq!(transfers(TransferReason::Priority(2), 0..2200), [0, 30, 90, 210, 450, 930, 1530, 2130]);
    }

    #[test]
    fn backoff_resets_after_a_quiet_period() {
        let episodes = || (0..1000).step_by(45);
        assert_eq!(transfers(LAG, episodes()), episodes().collect::<Vec<_>>());
    }

    #[test]
    fn backoff_applies_only_to_the_same_reason() {
        let mut backoff = TransferBackoff::default();
        backoff.note_transfer(at(0), TransferReason::Priority(3));
        let pauses = [TransferReason::Priority(3), TransferReason::Priority(2), LAG]
            .map(|reason| backoff.current_pause(at(1), reason));
        assert_eq!(pauses, [Some(Duration::from_secs(30)), None, None]);
    }
}
