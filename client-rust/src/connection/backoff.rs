//! Exponential backoff with jitter, for retries at a node that failed.

use std::time::Duration;

use d_engine_proto::defaults;

/// Registrations and caches retry an error that needs an operator after this time, plus a random delay.
pub(crate) const FAILED_PERIOD: Duration = Duration::from_secs(2);

/// A delay with full jitter: uniform between nothing and a bound that doubles with each retry.
pub(crate) fn backoff(retries: u32, rng: &mut fastrand::Rng) -> Duration {
    let factor = 1u64.checked_shl(retries.min(32)).unwrap_or(u64::MAX);
    let bound = defaults::CLIENT_BACKOFF_INITIAL_MS.saturating_mul(factor).min(defaults::CLIENT_BACKOFF_MAX_MS);
    Duration::from_micros(rng.u64(0..=bound * 1000))
}

/// A delay as after many retries, but never short: between half of the longest delay and the longest.
pub(crate) fn longest_backoff(rng: &mut fastrand::Rng) -> Duration {
    let longest = defaults::CLIENT_BACKOFF_MAX_MS * 1000;
    Duration::from_micros(rng.u64(longest / 2..=longest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_stays_within_its_doubling_bound() {
        let seed = 7;
        let mut rng = fastrand::Rng::with_seed(seed);
        for retries in [0, 1, 2, 5, 6, 31, 32, 64, u32::MAX] {
            let bound = 20u64.saturating_mul(1 << retries.min(20)).min(1000);
            let longest = (0..2000).map(|_| backoff(retries, &mut rng)).max().unwrap();
            assert!(longest <= Duration::from_millis(bound), "seed {seed}, {retries}: {longest:?} > {bound} ms");
            assert!(longest > Duration::from_millis(bound / 2), "seed {seed}, {retries}: {longest:?} is not spread");
        }
    }
}
