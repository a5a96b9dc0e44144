//! The slow-request log: which requests took long, and which client sent them.
//!
//! While a disk is slow, every write is slow. So each method logs at most one line per period, with the number of
//! suppressed lines. Other slow methods, such as the read of a huge range, still get their own line.

use std::iter::once;
use std::time::Duration;

use d_engine_common::text;
use tracing::field::display;

use super::methods::LONG_RUNNING_METHODS;
use crate::limits::{LogRateLimit, SLOW_CALL_LOG_PAUSE};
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

/// By method. Shared by all nodes of a process, like the log itself.
static LIMIT: LogRateLimit<&str> = LogRateLimit::new(SLOW_CALL_LOG_PAUSE);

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
        // The logged request itself is not left out.
        let Some(left_out) = LIMIT.count(method, count).map(|count| count.saturating_sub(1)) else { return };
        let from = caller.and_then(|caller| caller.address).map(display);
        let identity = caller.and_then(|caller| caller.identity.as_deref());
        // Names the client by its certificate's subject, or by the first alternative name if the subject is empty.
        let certificate = identity
            .and_then(|identity| once(&identity.subject).chain(&identity.alt_names).find(|name| !name.is_empty()))
            .map(|name| display(text::visible(name)));
        tracing::warn!(method, code, ?elapsed, from, certificate, left_out, "slow request");
    }
}

#[cfg(test)]
mod tests {
    use super::super::methods::{ETCD_METHODS, METHODS};
    use super::*;

    #[test]
    fn expected_slow_methods_exist() {
        for method in EXPECTED_SLOW {
            assert!(METHODS.contains(&method) || ETCD_METHODS.contains(&method), "{method}");
        }
    }
}
