//! The slow-request log: which requests took long, and which client sent them.
//!
//! While a disk is slow, every write is slow. So each method logs at most one line per period, with the number of
//! suppressed lines. Other slow methods, such as the read of a huge range, still get their own line.

use std::collections::BTreeMap;
use std::iter::once;
use std::mem;
use std::time::{Duration, Instant};

use d_engine_common::text;
use parking_lot::Mutex;
use tracing::field::display;

use super::methods::LONG_RUNNING_METHODS;
use crate::limits::SLOW_CALL_LOG_PAUSE;
use crate::tls::ConnectionInfo;

/// The methods besides [`LONG_RUNNING_METHODS`] that take long by design.
const EXPECTED_SLOW: [&str; 13] = [
    "Cluster/ChangeMember",
    "Cluster/TransferLeadership",
    "etcdserverpb.Cluster/MemberAdd",
    "etcdserverpb.Cluster/MemberPromote",
    "etcdserverpb.Cluster/MemberRemove",
    "etcdserverpb.Cluster/MemberUpdate",
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.Maintenance/MoveLeader",
    "etcdserverpb.Maintenance/Snapshot",
    "etcdserverpb.Watch/Watch",
    "v3electionpb.Election/Campaign",
    "v3electionpb.Election/Observe",
    "v3lockpb.Lock/Lock",
];

/// For each method, when it may next log a line, and how many slow requests were suppressed since its last line.
type RateLimits = BTreeMap<&'static str, (Instant, u64)>;

/// Shared by all nodes of a process, like the log itself.
static RATE_LIMITS: Mutex<RateLimits> = Mutex::new(RateLimits::new());

/// Requests to one method with the same result, each of which took [`SLOW_CALL`](crate::limits::SLOW_CALL) or longer.
pub(super) struct SlowRequests {
    pub(super) method: &'static str,
    /// `Ok`, or the name of the error.
    pub(super) code: &'static str,
    /// The time until the response began.
    pub(super) elapsed: Duration,
    pub(super) count: u64,
}

impl SlowRequests {
    /// Logs a warning, unless the method is slow by design or has already logged a line in this period.
    #[cold]
    pub(super) fn log(self, caller: Option<&ConnectionInfo>) {
        let Self { method, code, elapsed, count } = self;
        if LONG_RUNNING_METHODS.contains(&method) || EXPECTED_SLOW.contains(&method) {
            return;
        }
        let Some(left_out) = check_rate_limit(&mut RATE_LIMITS.lock(), method, count, Instant::now()) else { return };
        let from = caller.and_then(|caller| caller.address).map(display);
        let identity = caller.and_then(|caller| caller.identity.as_deref());
        // Names the client by its certificate's subject, or by the first alternative name if the subject is empty.
        let certificate = identity
            .and_then(|identity| once(&identity.subject).chain(&identity.alt_names).find(|name| !name.is_empty()))
            .map(|name| display(text::visible(name)));
        tracing::warn!(method, code, ?elapsed, from, certificate, left_out, "slow request");
    }
}

/// Counts `count` slow requests to a method. If a line may be logged now, returns how many other requests were
/// suppressed.
fn check_rate_limit(rate_limits: &mut RateLimits, method: &'static str, count: u64, now: Instant) -> Option<u64> {
    let (next_line_at, suppressed) = rate_limits.entry(method).or_insert((now, 0));
    *suppressed += count;
    if now < *next_line_at {
        return None;
    }
    *next_line_at = now + SLOW_CALL_LOG_PAUSE;
    // The logged request itself is not suppressed.
    Some(mem::take(suppressed).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::super::methods::{ETCD_METHODS, METHODS};
    use super::*;

    #[test]
    fn slow_request_log_is_rate_limited_per_method() {
        let (mut rate_limits, now) = (RateLimits::new(), Instant::now());
        // `Some(n)`: log a line, which reports `n` suppressed requests. `None`: log nothing.
        assert_eq!(check_rate_limit(&mut rate_limits, "Kv/Put", 3, now), Some(2));
        assert_eq!(check_rate_limit(&mut rate_limits, "Kv/Put", 5, now), None);
        assert_eq!(check_rate_limit(&mut rate_limits, "Kv/Range", 1, now), Some(0));
        assert_eq!(check_rate_limit(&mut rate_limits, "Kv/Put", 1, now + SLOW_CALL_LOG_PAUSE), Some(5));
    }

    #[test]
    fn expected_slow_methods_exist() {
        for method in EXPECTED_SLOW {
            assert!(METHODS.contains(&method) || ETCD_METHODS.contains(&method), "{method}");
        }
    }
}
