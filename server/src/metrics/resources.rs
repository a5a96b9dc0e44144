//! The metrics of disk space and memory.

use super::{Metrics, saturating};

impl Metrics {
    /// Records how many bytes of disk space writes may still take.
    pub(crate) fn set_disk_headroom(&self, bytes: u64) {
        self.disk_headroom.set(saturating(bytes));
        self.disk_alarm.set(i64::from(bytes == 0));
    }

    /// Records by how many bytes the store may still grow before memory runs out.
    pub(crate) fn set_memory_headroom(&self, bytes: u64) {
        self.memory_headroom.set(saturating(bytes));
    }

    /// Counts a compaction that this node, as the leader, made before the history's retention period was over, because
    /// a member was low on disk space.
    pub(crate) fn count_early_compaction(&self) {
        self.early_compactions.inc();
    }

    /// Counts a large read that has to wait, because the node's memory budget for responses is used up.
    pub(crate) fn count_delayed_response(&self) {
        self.responses_delayed.inc();
    }

    /// Counts large responses that were aborted, because their clients read them too slowly.
    pub(crate) fn count_aborted_responses(&self, responses: usize) {
        self.responses_aborted.inc_by(responses as u64);
    }
}
