//! Waits for a condition instead of a time. This is the only place in the tests that lets time pass.

use std::time::{Duration, Instant};

/// How long tests wait for an event that should happen soon. Far longer than any machine needs.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The longest pause between two checks of a condition.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Checks `condition` repeatedly until it returns a value, which is returned. Checks become less frequent, because they
/// take time from what is awaited.
///
/// # Panics
/// When `timeout` is over; the message names `what` was awaited.
pub async fn until<T, F: Future<Output = Option<T>>>(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> F,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        let waited = start.elapsed();
        assert!(waited < timeout, "gave up after {timeout:?} waiting for {what}");
        pass(pause_after(waited)).await;
    }
}

/// Waits until `count` has reached `goal`, for as long as it grows: a slow disk stretches many writes beyond any deadline.
///
/// # Panics
/// When it has not grown for [`TIMEOUT`]; the message names `what` was awaited.
pub async fn until_count<T: Copy + Ord>(what: &str, goal: T, count: impl Fn() -> T) {
    let mut reached = count();
    while reached < goal {
        reached = until(what, TIMEOUT, || std::future::ready(Some(count()).filter(|now| *now > reached))).await;
    }
}

/// Short enough for measurements that are made by waiting: an event is noticed late by at most a 32nd of the time it
/// took, or by 5 ms.
fn pause_after(waited: Duration) -> Duration {
    (waited / 32).clamp(Duration::from_millis(5), PAUSE_MAX)
}

/// Lets `time` pass, where that is the fault itself, such as a link that stays cut, or where a load pauses to leave
/// time for other processes.
pub async fn pass(time: Duration) {
    tokio::time::sleep(time).await; // tidy: the one exemption
}

/// The wall clock, as the time since 1970.
#[must_use]
pub fn unix_time() -> Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_measured_by_waiting_are_right_to_a_few_percent() {
        for waited in [200, 1000, 5000, 60_000].map(Duration::from_millis) {
            assert!(pause_after(waited) < waited / 30, "{waited:?}");
        }
    }
}
