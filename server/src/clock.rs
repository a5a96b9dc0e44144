//! The server's only clocks: the monotonic clock (`Moment`) for timeouts and leases, and the wall clock for dates.

use std::time::Duration;

pub(crate) use d_engine_common::clock::Moment;

/// The wall clock, as the time since 1970. It can jump, so elections and leases must not be timed by it. It is used:
/// - for displayed dates, such as that of a backup;
/// - to expire login tokens and JWTs;
/// - to tell which of two restores from a backup is the later one;
/// - for clients to check their own clocks against the cluster's.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this module is where clocks are read")]
pub fn unix_time() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
