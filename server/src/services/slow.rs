//! Logs calls that take long, and who made them.
//!
//! While a disk is slow, every write is. So a method gets one line per period, which also counts the slow calls left
//! out. Other methods that are slow then, such as the read of a huge range, still get their own line.

use std::collections::BTreeMap;
use std::iter::once;
use std::mem;
use std::time::{Duration, Instant};

use d_engine_common::text;
use parking_lot::Mutex;
use tracing::field::display;

use super::methods::OTHERS;
use crate::limits::SLOW_CALL_LOG_PAUSE;
use crate::tls::Caller;

/// The calls besides [`OTHERS`] that take long by design.
const PATIENT: [&str; 13] = [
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

/// For each method, when its next line may be logged, and how many slow calls have been left out since the last line.
type Turns = BTreeMap<&'static str, (Instant, u64)>;

/// Shared by all nodes of a process, as the log is.
static TURNS: Mutex<Turns> = Mutex::new(Turns::new());

/// Calls of one method with the same result, each of which took [`SLOW_CALL`](crate::limits::SLOW_CALL) or longer.
pub(super) struct SlowCalls {
    pub(super) method: &'static str,
    /// `Ok`, or the name of the error.
    pub(super) code: &'static str,
    /// Until the answer began.
    pub(super) elapsed: Duration,
    pub(super) count: u64,
}

impl SlowCalls {
    /// Writes the line, if it is the method's turn.
    #[cold]
    pub(super) fn tell(self, caller: Option<&Caller>) {
        let Self { method, code, elapsed, count } = self;
        if OTHERS.contains(&method) || PATIENT.contains(&method) {
            return;
        }
        let Some(left_out) = turn(&mut TURNS.lock(), method, count, Instant::now()) else { return };
        let from = caller.and_then(|caller| caller.address).map(display);
        let identity = caller.and_then(|caller| caller.identity.as_deref());
        // Some certificates have alternative names only.
        let certificate = identity
            .and_then(|identity| once(&identity.subject).chain(&identity.names).find(|name| !name.is_empty()))
            .map(|name| display(text::visible(name)));
        tracing::warn!(method, code, ?elapsed, from, certificate, left_out, "slow request");
    }
}

/// Counts `count` slow calls of a method. If a line may be logged now, returns how many other calls were left out.
fn turn(turns: &mut Turns, method: &'static str, count: u64, now: Instant) -> Option<u64> {
    let (next, left_out) = turns.entry(method).or_insert((now, 0));
    *left_out += count;
    if now < *next {
        return None;
    }
    *next = now + SLOW_CALL_LOG_PAUSE;
    // All but the one that the line is about.
    Some(mem::take(left_out).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::super::methods::{ETCD_METHODS, METHODS};
    use super::*;

    #[test]
    fn a_slow_disk_does_not_flood_the_log_nor_hide_what_else_is_slow() {
        let (mut turns, now) = (Turns::new(), Instant::now());
        assert_eq!(turn(&mut turns, "Kv/Put", 3, now), Some(2));
        assert_eq!(turn(&mut turns, "Kv/Put", 5, now), None);
        assert_eq!(turn(&mut turns, "Kv/Range", 1, now), Some(0));
        assert_eq!(turn(&mut turns, "Kv/Put", 1, now + SLOW_CALL_LOG_PAUSE), Some(5));
    }

    #[test]
    fn calls_that_wait_by_design_are_calls_that_there_are() {
        for method in PATIENT {
            assert!(METHODS.contains(&method) || ETCD_METHODS.contains(&method), "{method}");
        }
    }
}
