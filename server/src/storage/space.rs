//! Computes how much disk space the node may still use; `engine::headroom` measures the disk and acts on the result. An
//! *SST compaction* is RocksDB's rewrite of the history's tables, as opposed to an MVCC compaction of revisions.
//!
//! The drawing divides the disk. As data is added, the used part grows to the right. The *headroom* is the space that
//! writes may still take, and the *margin* is the last part of the headroom.
//!
//! ```text
//! │ used │ unwritten history │ headroom ··· │ margin │ SST compaction │ reserve │
//!                                           ▲        ▲
//!                                 space is low       writes that add data are rejected
//! ```
//!
//! The reserve is an absolute amount on all but tiny disks, so a large disk that other applications have nearly filled
//! does not count as low.

use super::file_system::DiskSpace;

/// The bytes that stay free for deletes, lease renewals, the next log segment and writes in flight. On a small disk,
/// the reserve is a quarter of its size instead.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// RocksDB compacts at most 25 tables of 64 MiB at a time, and writes the result before it deletes them. A
/// defragmentation, which compacts all tables, may need more, and runs only within its [budget](defrag_budget_bytes).
const SST_COMPACTION_BYTES_MAX: u64 = 2 << 30;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VersionsUsage {
    pub(crate) table_bytes: u64,
    /// Bytes that are in memory and still to be written.
    pub(crate) unwritten_bytes: u64,
    /// Bytes of its other files, such as the output of a running SST compaction.
    pub(crate) temporary_bytes: u64,
    /// The bytes by which deleting all keys grows the history before any space is freed.
    pub(crate) deletion_bytes: u64,
}

impl VersionsUsage {
    /// Includes the space needed to delete `count` keys of this total length. Each key is written four times: to the
    /// history's index of changes, as a tombstone, and after an MVCC compaction in the two deletion markers that remove
    /// its version and that tombstone.
    pub(crate) fn with_deletion_cost(self, count: u64, key_bytes: u64) -> Self {
        const RECORD_OVERHEAD_BYTES: u64 = 24;
        Self { deletion_bytes: 4 * (key_bytes + RECORD_OVERHEAD_BYTES * count), ..self }
    }

    pub(crate) fn bytes(self) -> u64 {
        self.table_bytes + self.unwritten_bytes
    }
}

/// How the free space of one disk may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpaceBudget {
    /// Bytes that the file system reports as free.
    pub(crate) free_bytes: u64,
    /// Bytes that writes may still take.
    pub(crate) headroom_bytes: u64,
    /// As `headroom_bytes`, for writes that add no data, which may use half of the reserve.
    pub(crate) spare_bytes: u64,
    /// Whether it is time to reclaim space.
    pub(crate) is_low: bool,
    /// Whether there is space to flush the history, which is the first step of every way to reclaim space.
    pub(crate) can_flush: bool,
    /// The minimum number of bytes to reclaim that justifies a snapshot, a defragmentation or an MVCC compaction.
    pub(crate) reclaim_bytes_min: u64,
}

impl SpaceBudget {
    /// Computes the budget of a disk. A disk that `was_full` stays full until it has some headroom, so that the alarm
    /// does not flap.
    pub(crate) fn for_disk(disk: &DiskSpace, versions: VersionsUsage, was_full: bool) -> Self {
        let reserve = reserve_bytes(disk);
        let compaction_bytes = versions.bytes().min(SST_COMPACTION_BYTES_MAX);
        // The space that the next flush and the next SST compaction still need. Their temporary files are already on
        // the disk.
        let pending_bytes = (versions.unwritten_bytes + compaction_bytes).saturating_sub(versions.temporary_bytes);
        let available = disk.free_bytes.saturating_sub(pending_bytes);
        let reclaim_bytes_min = reserve / 16;
        // The size of an SST compaction after clients have deleted all keys. RocksDB may compact before the deleted
        // versions are removed. It then rewrites all of them, with their tombstones and index entries (half of
        // `deletion_bytes`). The old tables are not freed, because the last Raft snapshot still has hard links to them.
        let later_compaction_bytes = (versions.bytes() + versions.deletion_bytes / 2).min(SST_COMPACTION_BYTES_MAX);
        // Besides the reserve, keep space for deleting all keys, and for the amount by which that enlarges the SST
        // compaction: `available` already excludes `compaction_bytes`. The drawing at the top omits both amounts.
        let headroom =
            available.saturating_sub(reserve + versions.deletion_bytes + later_compaction_bytes - compaction_bytes);
        // Reclaiming takes longer with a large history, so it has to begin earlier.
        let margin = reserve.max(versions.bytes() / 4);
        Self {
            free_bytes: disk.free_bytes,
            headroom_bytes: if was_full && headroom < reclaim_bytes_min { 0 } else { headroom },
            spare_bytes: available.saturating_sub(reserve / 2),
            is_low: headroom < margin,
            can_flush: disk.free_bytes > versions.unwritten_bytes + reclaim_bytes_min,
            reclaim_bytes_min,
        }
    }

    pub(crate) fn is_full(self) -> bool {
        self.headroom_bytes == 0
    }

    /// Combines the budgets of two disks that a node uses, keeping the tighter value of each limit. `free_bytes` and
    /// `reclaim_bytes_min` come from the disk with less headroom.
    pub(crate) fn worst_of(self, other: Self) -> Self {
        Self {
            spare_bytes: self.spare_bytes.min(other.spare_bytes),
            is_low: self.is_low || other.is_low,
            can_flush: self.can_flush && other.can_flush,
            ..if other.headroom_bytes < self.headroom_bytes { other } else { self }
        }
    }

    /// The minimum amount of garbage that justifies a defragmentation, which rewrites the whole history. Garbage is
    /// deleted data that still takes space in the tables.
    pub(crate) fn garbage_bytes_min(self, versions: VersionsUsage) -> u64 {
        if self.is_full() { self.reclaim_bytes_min } else { self.reclaim_bytes_min.max(versions.table_bytes / 8) }
    }
}

fn reserve_bytes(disk: &DiskSpace) -> u64 {
    (disk.size_bytes / 4).min(RESERVE_BYTES_MAX)
}

/// The most live bytes that a defragmentation may write, after it has flushed `memtable_bytes`.
///
/// Its input tables do not count as freed, because a Raft snapshot may have hard links to them. Half of the
/// reserve stays free for the log, and a fifth of the rest for the tables of RocksDB's intermediate levels and for the
/// writes that arrive meanwhile.
pub(super) fn defrag_budget_bytes(disk: &DiskSpace, memtable_bytes: u64) -> u64 {
    disk.free_bytes.saturating_sub(reserve_bytes(disk) / 2 + memtable_bytes) / 5 * 4
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// `size` and `free` are in MiB.
    fn budget_for(size: u64, free: u64, versions: VersionsUsage, was_full: bool) -> SpaceBudget {
        SpaceBudget::for_disk(&DiskSpace { size_bytes: size * MIB, free_bytes: free * MIB }, versions, was_full)
    }

    fn tables(mebibytes: u64) -> VersionsUsage {
        VersionsUsage { table_bytes: mebibytes * MIB, ..VersionsUsage::default() }
    }

    #[test]
    fn low_space_threshold_precedes_full_threshold() {
        let state = |free| {
            let budget = budget_for(400, free, tables(50), false);
            (budget.is_low, budget.is_full(), budget.spare_bytes > 0)
        };
        assert_eq!(state(250), (false, false, true));
        assert_eq!(state(249), (true, false, true));
        assert_eq!(state(150), (true, true, true));
        assert_eq!(state(100), (true, true, false));
    }

    #[test]
    fn a_large_disk_with_a_gigabyte_free_is_not_low() {
        assert!(!budget_for(1_000_000, 1024, tables(100), false).is_low);
    }

    #[test]
    fn history_flush_and_sst_compaction_do_not_change_headroom() {
        let unwritten = VersionsUsage { unwritten_bytes: 30 * MIB, ..tables(20) };
        let compacting = VersionsUsage { temporary_bytes: 40 * MIB, ..tables(50) };
        for (free, versions) in [(230, unwritten), (200, tables(50)), (160, compacting)] {
            assert_eq!(budget_for(400, free, versions, false).headroom_bytes, 50 * MIB, "{versions:?}");
        }
    }

    #[test]
    fn defrag_budget_excludes_half_the_reserve_and_a_fifth_of_the_rest() {
        let budget =
            |free: u64| defrag_budget_bytes(&DiskSpace { size_bytes: 100_000 * MIB, free_bytes: free * MIB }, 0) / MIB;
        assert_eq!([budget(100), budget(128), budget(5128)], [0, 0, 4000]);
    }

    #[test]
    fn garbage_threshold_drops_when_disk_is_full() {
        let garbage_min = |free| budget_for(100_000, free, tables(8000), false).garbage_bytes_min(tables(8000)) / MIB;
        assert_eq!([garbage_min(3000), garbage_min(2000)], [1000, 16]);
    }

    #[test]
    fn full_state_clears_with_hysteresis() {
        assert!(!budget_for(400, 101, tables(0), false).is_full());
        assert!(budget_for(400, 101, tables(0), true).is_full());
        assert!(!budget_for(400, 110, tables(0), true).is_full());
    }
}
