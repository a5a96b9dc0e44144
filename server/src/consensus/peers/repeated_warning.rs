//! Rate-limits a warning that every retry, or every request from a peer, would repeat.

use parking_lot::Mutex;

use crate::clock::Moment;
use crate::limits::REPEATED_WARNING_LOG_PAUSE;

/// The rate limit of one warning. Holds the earliest time at which the warning may be logged again.
#[derive(Default)]
pub(crate) struct RateLimitedWarning(Mutex<Moment>);

impl RateLimitedWarning {
    pub(crate) fn should_log(&self) -> bool {
        let (now, mut next) = (Moment::now(), self.0.lock());
        let is_due = now >= *next;
        if is_due {
            *next = now + REPEATED_WARNING_LOG_PAUSE;
        }
        is_due
    }
}
