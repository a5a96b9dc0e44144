//! The TTL of a key.

use std::time::Duration;

/// A TTL: a [`Duration`], or a number of whole seconds. Less than a millisecond counts as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeToLive(pub Duration);

impl TimeToLive {
    /// The TTL in milliseconds. At least 1, because 0 means no TTL.
    pub fn as_ms(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX).max(1)
    }
}

impl From<Duration> for TimeToLive {
    fn from(time: Duration) -> Self {
        Self(time)
    }
}

impl From<u64> for TimeToLive {
    fn from(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }
}
