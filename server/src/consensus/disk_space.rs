//! The methods of [`Consensus`] with which the engine keeps the members' disks from filling up: early log compaction,
//! and the measurements that it depends on.

use std::sync::atomic::Ordering;

use d_engine_proto::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use super::handle::Consensus;
use super::log::SnapshotError;

impl Consensus {
    /// Builds a snapshot and purges the log, as [`trigger_snapshot`](Self::trigger_snapshot) does, but to free disk
    /// space, so it retains no entries for lagging members.
    ///
    /// Does nothing if that cannot free at least `bytes_min` bytes. While a member catches up from a snapshot, it acts
    /// only if the disk is full or the log has grown to several times the size at which a snapshot is due.
    pub(crate) async fn compact_log_to_free_space(
        &self,
        bytes_min: u64,
        is_disk_full: bool,
    ) -> Result<(), SnapshotError> {
        self.inner.compactor.reclaim_disk_space(bytes_min, is_disk_full).await
    }

    /// Records whether the disk is full. While it is, this node reports a health problem, so a healthy leader does not
    /// transfer leadership to it even if it has a higher leader priority.
    pub(crate) fn set_disk_full(&self, is_full: bool) {
        self.inner.health.is_disk_full.store(is_full, Ordering::Relaxed);
    }

    /// Bytes of the commands that this process has applied.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.inner.compactor.applied_bytes()
    }

    /// Whether this node is the leader and replicates its log to `member`, which is a voter. A member that waits for a
    /// snapshot gets no entries, so writes take none of its disk space.
    pub(crate) fn replicates_to_voter(&self, member: NodeId) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|members| members.get(&member.get()));
        // A member whose log ends before the purged part of the leader's log needs a snapshot.
        matched.is_some_and(|matched| *matched >= metrics.purged)
            && metrics.membership_config.voter_ids().any(|id| id == member.get())
    }
}
