//! The only clocks of the server: the one that decides, and the wall clock for people.

use std::time::Duration;

pub use d_engine_common::clock::Moment;

/// The wall clock, as the time since 1970: for dates that people see, such as that of a backup, to order
/// restores, which know nothing of each other, and for clients to check their own. Nothing else may depend on it.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this module is where clocks are read")]
pub fn unix_time() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

/// Whole milliseconds; the greatest number for what is longer.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
