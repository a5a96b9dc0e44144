//! The write budget: how many more bytes of commands the disks of all members can take.
//!
//! Members measure their free disk space at intervals, and a fast client can write a lot in between. So each
//! measurement is turned into a limit on the running count of accepted bytes, and writes stop at the lowest limit until
//! a new measurement raises it.
//!
//! *Accepted bytes* are the bytes of all commands that this node has applied or has in flight. A member's limit is the
//! applied bytes at its measurement, plus the bytes of commands that fit into its headroom.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine_proto::v1::DiskReport;
use parking_lot::Mutex;

use super::REPORT_BELOW_BYTES;
use super::report::is_full;
use crate::clock::Moment;

/// Headroom that one byte of a command takes: in the log, in the history, and as space for a RocksDB compaction.
const COST_PER_BYTE: u64 = 3;
/// How long a follower's report counts. A member that is down must not block writes.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

pub(super) struct WriteBudget {
    members: Mutex<BTreeMap<u32, MemberBudget>>,
    /// The lowest limit in `members`, or `u64::MAX` while all members have plenty of headroom.
    limit: AtomicU64,
    /// The lowest of the [`capacities`](Self::capacities), or `u64::MAX`.
    capacity: AtomicU64,
}

struct MemberBudget {
    report: DiskReport,
    /// Bytes applied at the time of the measurement.
    applied_bytes: u64,
    /// When the report stops counting; `None` for this node's own report, which never expires.
    expires: Option<Moment>,
}

impl MemberBudget {
    /// The store size at which the member runs out of memory; `None` for this node, whose memory is measured separately
    /// from its disk.
    fn capacity(&self) -> Option<u64> {
        // Only a follower's report has an expiry time.
        self.expires.and(self.report.store_capacity_bytes)
    }

    /// The count of accepted bytes at which this member takes no more commands. A command that adds no data, such as a
    /// delete, may also use part of the reserve.
    fn limit(&self, adds_data: bool) -> u64 {
        let bytes = if adds_data { self.report.headroom_bytes } else { self.report.spare_bytes };
        if bytes == 0 { 0 } else { self.applied_bytes.saturating_add(bytes.div_ceil(COST_PER_BYTE)) }
    }
}

impl Default for WriteBudget {
    fn default() -> Self {
        Self { members: Mutex::default(), limit: AtomicU64::new(u64::MAX), capacity: AtomicU64::new(u64::MAX) }
    }
}

impl WriteBudget {
    pub(super) fn set_local_report(&self, report: DiskReport, applied_bytes: u64) {
        self.set(MemberBudget { report, applied_bytes, expires: None });
    }

    pub(super) fn set_follower_report(&self, report: DiskReport, applied_bytes: u64, now: Moment) {
        self.set(MemberBudget { report, applied_bytes, expires: Some(now + REPORT_LIFETIME) });
    }

    fn set(&self, member: MemberBudget) {
        self.with_members(|members| members.insert(member.report.node, member));
    }

    /// Whether [`exhausted_member`](Self::exhausted_member) may find a member. Takes no lock.
    pub(super) fn may_be_exhausted(&self, accepted_bytes: impl FnOnce() -> u64) -> bool {
        let limit = self.limit.load(Ordering::Relaxed);
        limit != u64::MAX && accepted_bytes() >= limit
    }

    /// The report of the member with the least space, if it cannot take another command.
    pub(super) fn exhausted_member(&self, accepted_bytes: u64, adds_data: bool) -> Option<DiskReport> {
        self.with_members(|members| {
            let tightest = members.values().min_by_key(|member| member.limit(adds_data))?;
            (accepted_bytes >= tightest.limit(adds_data)).then_some(tightest.report)
        })
    }

    pub(super) fn full_disk_reports(&self) -> Vec<DiskReport> {
        self.with_members(|members| members.values().map(|member| member.report).filter(is_full).collect())
    }

    /// The store sizes at which the followers run out of memory, each with the follower's ID.
    pub(super) fn capacities(&self) -> Vec<(u64, u32)> {
        self.with_members(|members| {
            members.iter().filter_map(|(node, member)| Some((member.capacity()?, *node))).collect()
        })
    }

    /// The lowest of the [`capacities`](Self::capacities), or less if a report has just expired. Takes no lock.
    pub(super) fn lowest_capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// Drops expired reports, runs `action`, and then recomputes `limit` and `capacity` for the lock-free readers.
    fn with_members<T>(&self, action: impl FnOnce(&mut BTreeMap<u32, MemberBudget>) -> T) -> T {
        let (mut members, now) = (self.members.lock(), Moment::now());
        members.retain(|_, member| member.expires.is_none_or(|expires| now < expires));
        let result = action(&mut members);
        // With at least `REPORT_BELOW_BYTES` of headroom, a follower does not report each measurement, so that much
        // counts as plenty and sets no limit.
        let tight = members.values().filter(|member| member.report.headroom_bytes < REPORT_BELOW_BYTES);
        let adds_data = true;
        self.limit.store(tight.map(|member| member.limit(adds_data)).min().unwrap_or(u64::MAX), Ordering::Relaxed);
        let capacity = members.values().filter_map(MemberBudget::capacity).min();
        self.capacity.store(capacity.unwrap_or(u64::MAX), Ordering::Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: u32, headroom_bytes: u64) -> DiskReport {
        DiskReport { node, headroom_bytes, spare_bytes: headroom_bytes + 300, ..DiskReport::default() }
    }

    /// The boolean argument of `exhausted_member` is `adds_data`: `true` for a put, `false` for a delete.
    #[test]
    fn member_with_least_headroom_limits_writes_until_its_next_report() {
        let budget = WriteBudget::default();
        let far_future = Moment::now() + Duration::from_secs(3600);
        budget.set_local_report(report(1, 10 << 30), 1000);
        assert!(!budget.may_be_exhausted(|| u64::MAX - 1));
        budget.set_follower_report(report(2, 300), 1000, far_future);
        assert!(!budget.may_be_exhausted(|| 1099) && budget.may_be_exhausted(|| 1100));
        assert_eq!(budget.exhausted_member(1100, true), Some(report(2, 300)));
        assert_eq!(budget.exhausted_member(1199, false), None, "deletes may use the reserve");
        assert!(budget.exhausted_member(1200, false).is_some() && budget.full_disk_reports().is_empty());
        budget.set_follower_report(report(2, 300), 1100, far_future);
        assert_eq!(budget.exhausted_member(1100, true), None);
    }

    #[test]
    fn a_member_that_stops_reporting_no_longer_blocks_writes() {
        let budget = WriteBudget::default();
        let report = DiskReport { store_capacity_bytes: Some(7), ..report(2, 0) };
        budget.set(MemberBudget { report, applied_bytes: 0, expires: Some(Moment::now()) });
        assert!(budget.may_be_exhausted(|| 0) && budget.lowest_capacity() == 7);
        assert_eq!(budget.exhausted_member(0, true), None);
        assert!(!budget.may_be_exhausted(|| 0) && budget.lowest_capacity() == u64::MAX);
    }
}
