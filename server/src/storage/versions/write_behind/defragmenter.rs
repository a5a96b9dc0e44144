//! The defragmenter thread: reclaims the disk space of removed versions with a full RocksDB compaction.
//!
//! An *MVCC compaction* discards the history before a revision. Garbage collection (GC) then removes those versions,
//! but only by writing deletion markers. The space is free once a *RocksDB compaction* merges the markers with the
//! tables (SST files) that hold the versions, which happens after 16 new tables. A store with few writes may take days
//! to write that many tables, so this thread defragments when a large share of them is garbage, or on request.

use std::mem;
use std::time::Duration;

use parking_lot::MutexGuard;
use tokio::sync::oneshot;

use super::{Progress, Shared, WriteBehind};
use crate::storage::StorageError;
use crate::storage::space::{VersionsUsage, defrag_budget_bytes};
use crate::storage::{disk_bytes, disk_space};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// An automatic defragmentation requires a quarter of the tables' bytes to be garbage. It then writes at most three
/// bytes for each byte that it frees.
const GARBAGE_DIVISOR: u64 = 4;

#[derive(Default)]
pub(super) struct DefragState {
    /// Bytes removed since the last defragmentation began. RocksDB's own compactions may have freed some of them.
    pub(super) garbage_bytes: u64,
    /// Whether an earlier process may have left garbage, which `garbage_bytes` only estimates.
    has_old_garbage: bool,
    /// The last count of the live bytes in the tables, and `garbage_bytes` at that time. Avoids counting again. The
    /// count is a lower bound, because counting may stop early.
    last_live_count: Option<(u64, u64)>,
    /// Tables written since the defragmenter last decided whether to run, which it does every `CHECK_INTERVAL`.
    pub(super) tables_since_check: u32,
    /// Whether GC still has compacted versions to remove.
    pub(super) is_gc_pending: bool,
    /// Whether the defragmenter is waiting for GC to finish. The writer then does not postpone GC until traffic is low.
    pub(super) awaits_gc: bool,
    pub(super) is_running: bool,
    requests: Vec<Request>,
    /// The number of erasures, and of those for which a defragmentation has ended.
    erasures: u64,
    purged_erasures: u64,
}

impl DefragState {
    /// `is_compacted` says whether there was ever an MVCC compaction. `deleted_bytes` estimates the garbage that an
    /// earlier process left. Until that garbage is reclaimed, every start reads it again.
    pub(super) fn new(is_compacted: bool, deleted_bytes: u64) -> Self {
        let garbage_bytes = if is_compacted { deleted_bytes } else { 0 };
        Self { garbage_bytes, is_gc_pending: is_compacted, has_old_garbage: is_compacted, ..Self::default() }
    }
}

struct Request {
    garbage_bytes_min: u64,
    done: oneshot::Sender<Result<(), StorageError>>,
}

impl WriteBehind {
    /// See [`VersionStore::reclaim`](crate::storage::versions::VersionStore::reclaim).
    pub(in super::super) fn reclaim(&self, garbage_bytes_min: u64) -> oneshot::Receiver<Result<(), StorageError>> {
        let (done, result) = oneshot::channel();
        if cfg!(simulation) {
            // A simulation has no defragmenter, and its snapshots must not depend on RocksDB compactions.
            let _ = done.send(Ok(()));
            return result;
        }
        let mut progress = self.shared.progress.lock();
        progress.defrag.requests.retain(|request| !request.done.is_closed());
        progress.defrag.requests.push(Request { garbage_bytes_min, done });
        self.shared.wake_defragmenter.notify_one();
        result
    }

    /// Has the values that the submissions so far have erased removed from the files, however little space that frees.
    pub(in super::super) fn purge_erased(&self) {
        if !cfg!(simulation) {
            self.shared.progress.lock().defrag.erasures += 1;
            self.shared.wake_defragmenter.notify_one();
        }
    }

    pub(in super::super) fn wait_purged(&self) {
        let mut progress = self.shared.progress.lock();
        let target = progress.defrag.erasures;
        self.shared.progressed.wait_while(&mut progress, |progress| {
            progress.defrag.purged_erasures < target && !progress.stopping && progress.failure.is_none()
        });
    }

    pub(in super::super) fn usage(&self) -> VersionsUsage {
        let database = &self.shared.database;
        // Data moves from the writer's buffers (`pending_bytes`) to tables, directly or through a memtable. The sizes
        // are read in that order, so data that moves meanwhile counts twice instead of not at all.
        let pending_bytes = self.shared.progress.lock().pending_bytes as u64;
        let unwritten_bytes = pending_bytes + database.memtable_bytes();
        let table_bytes = database.table_bytes();
        let temporary_bytes = disk_bytes(database.path()).saturating_sub(table_bytes);
        VersionsUsage { table_bytes, unwritten_bytes, temporary_bytes, deletion_bytes: 0 }
    }
}

impl Shared {
    /// The main loop of the defragmenter thread. After a failure it only reports that failure to callers.
    pub(super) fn run_defragmenter(&self) {
        let mut progress = self.progress.lock();
        loop {
            let is_idle = |Progress { defrag, stopping, .. }: &mut Progress| {
                defrag.requests.is_empty() && defrag.purged_erasures == defrag.erasures && !*stopping
            };
            self.wake_defragmenter.wait_while_for(&mut progress, is_idle, CHECK_INTERVAL);
            if progress.stopping {
                return;
            }
            let requests = mem::take(&mut progress.defrag.requests);
            let erasures = progress.defrag.erasures;
            let is_purge = erasures > progress.defrag.purged_erasures;
            let thresholds = requests.iter().map(|request| request.garbage_bytes_min).chain(is_purge.then_some(0));
            if let Some(garbage_bytes_min) = thresholds.min() {
                let result = self.reclaim(&mut progress, garbage_bytes_min);
                if is_purge && let Err(error) = &result {
                    tracing::warn!(%error, "erased values may remain in this member's files and backups: erase again");
                }
                progress.defrag.purged_erasures = erasures;
                self.progressed.notify_all();
                for request in requests {
                    let _ = request.done.send(result.clone());
                }
            } else if self.is_worth_defragmenting(&mut progress)
                && let Err(error) = self.defragment(&mut progress)
            {
                tracing::debug!(%error, "cannot free the disk space of compacted revisions yet");
            }
        }
    }

    fn is_worth_defragmenting(&self, progress: &mut MutexGuard<'_, Progress>) -> bool {
        // The garbage must reach both a quarter of one new table and a quarter of all tables.
        let DefragState { garbage_bytes, is_gc_pending, .. } = progress.defrag;
        // With more than two new tables since the last check, RocksDB soon compacts by itself.
        let is_busy = mem::take(&mut progress.defrag.tables_since_check) > 2;
        !is_busy
            && !is_gc_pending
            && garbage_bytes >= self.limits.table_bytes as u64 / 4
            && garbage_bytes >= MutexGuard::unlocked(progress, || self.database.table_bytes()) / GARBAGE_DIVISOR
    }

    /// Waits for GC up to the last MVCC compaction that was submitted, and defragments if there is enough garbage then.
    fn reclaim(&self, progress: &mut MutexGuard<'_, Progress>, garbage_bytes_min: u64) -> Result<(), StorageError> {
        // The writer collects garbage only up to a compacted revision that it has written, so have everything written.
        let target = progress.submitted;
        progress.flush_target = progress.flush_target.max(target);
        progress.defrag.awaits_gc = true;
        self.wake_writer.notify_one();
        self.wake_flusher.notify_one();
        self.progressed.wait_while(progress, |progress| {
            let is_done = progress.written.submissions >= target && !progress.defrag.is_gc_pending;
            !is_done && !progress.stopping && progress.failure.is_none()
        });
        progress.defrag.awaits_gc = false;
        self.check_failure(progress)?;
        let DefragState { garbage_bytes, has_old_garbage, .. } = progress.defrag;
        if has_old_garbage || garbage_bytes >= garbage_bytes_min { self.defragment(progress) } else { Ok(()) }
    }

    /// Runs a full RocksDB compaction, with the lock released, if the disk has space for its output.
    fn defragment(&self, progress: &mut MutexGuard<'_, Progress>) -> Result<(), StorageError> {
        let (disk, memtable_bytes) =
            MutexGuard::unlocked(progress, || (disk_space(self.database.path()), self.database.memtable_bytes()));
        let disk = disk?;
        // A file system that reports a size of 0 cannot be checked.
        if disk.size_bytes > 0 {
            self.check_space(progress, defrag_budget_bytes(&disk, memtable_bytes))?;
        }
        self.check_failure(progress)?;
        if progress.stopping {
            return Err(self.write_error("the node is stopping".to_owned()));
        }
        progress.defrag.garbage_bytes = 0;
        progress.defrag.has_old_garbage = false;
        progress.defrag.last_live_count = None;
        progress.defrag.is_running = true;
        let compacted = MutexGuard::unlocked(progress, || {
            // `live_bytes` is called only to read all tables, and so to find corruption before the compaction does. A
            // read of a corrupt block only raises an alarm. A RocksDB compaction that meets one stops the node, whose
            // memory may have the only intact copy of the data. The read ends early if the node is stopping.
            self.database
                .live_bytes(|_| !self.progress.lock().stopping)
                .and_then(|_| self.database.compact_all_tables())
        });
        progress.defrag.is_running = false;
        compacted
    }

    /// Fails if a defragmentation would write more than `budget_bytes`, because running out of space stops the node.
    fn check_space(&self, progress: &mut MutexGuard<'_, Progress>, budget_bytes: u64) -> Result<(), StorageError> {
        let database = &self.database;
        if MutexGuard::unlocked(progress, || database.table_bytes() + database.memtable_bytes()) <= budget_bytes {
            return Ok(());
        }
        // The live bytes cannot be derived from `garbage_bytes`, which may be far too high, or too low after a restart.
        // So count them, unless the last count already exceeded the budget and nothing was removed since.
        let DefragState { garbage_bytes, last_live_count, .. } = progress.defrag;
        let is_still_over_budget = last_live_count.is_some_and(|(live_bytes, garbage_when_counted)| {
            garbage_when_counted == garbage_bytes && live_bytes > budget_bytes
        });
        if !is_still_over_budget {
            let should_continue = |bytes| bytes <= budget_bytes && !self.progress.lock().stopping;
            let live_bytes = MutexGuard::unlocked(progress, || database.live_bytes(should_continue))?;
            progress.defrag.last_live_count = Some((live_bytes, garbage_bytes));
            if live_bytes <= budget_bytes {
                return Ok(());
            }
        }
        let message = format!(
            "the disk has space to rewrite only {budget_bytes} bytes, and more are in use: compact the history, or \
             enlarge the disk"
        );
        Err(StorageError::Io { action: "defragment the history in", path: database.path().to_owned(), message })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::FileExt;
    use std::sync::Arc;

    use rocksdb::WriteBatch;

    use super::super::{BufferLimits, Database};
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Opens a history with 1 MiB of live records, and 3 MiB of garbage that `garbage_bytes` does not include.
    fn with_garbage(directory: &tempfile::TempDir) -> WriteBehind {
        let (database, state) = Database::open(directory.path()).unwrap();
        let mut batch = WriteBatch::default();
        for value_bytes in [3 << 20, 1 << 20] {
            batch.put(b"\xffkey", vec![1; value_bytes]);
            // A second key, because RocksDB would move a table with a single record to the next level without merging
            // it.
            batch.put(b"\xffother", b"");
            database.write(mem::take(&mut batch)).unwrap();
            database.flush().unwrap();
        }
        WriteBehind::start(Arc::new(database), &state, BufferLimits::default()).unwrap()
    }

    #[test]
    fn defragmentation_needs_disk_space_only_for_live_records() {
        let directory = tempfile::tempdir().unwrap();
        let versions = with_garbage(&directory);
        assert!(versions.usage().table_bytes > 4 * MIB);
        let mut progress = versions.shared.progress.lock();
        assert!(versions.shared.check_space(&mut progress, MIB / 2).is_err());
        assert!(versions.shared.check_space(&mut progress, 2 * MIB).is_ok());
        // The counter includes garbage that RocksDB's own compactions freed long ago.
        progress.defrag.garbage_bytes = 4 * MIB;
        assert!(versions.shared.check_space(&mut progress, MIB / 2).is_err());
    }

    #[test]
    fn reclaim_reports_corrupt_table_without_blocking_writes() {
        let directory = tempfile::tempdir().unwrap();
        let versions = with_garbage(&directory);
        let files = fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
        let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
        let table = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
        File::options().write(true).open(table).unwrap().write_all_at(b"bit rot", MIB).unwrap();

        assert!(matches!(versions.reclaim(0).blocking_recv().unwrap(), Err(StorageError::Corrupt { .. })));
        let (database, mut batch) = (&versions.shared.database, WriteBatch::default());
        assert!(database.corruption.is_set());
        batch.put(b"\xfflater", b"");
        database.write(batch).unwrap();
        database.flush().unwrap();
    }

    #[test]
    fn garbage_from_before_restart_triggers_automatic_defragmentation() {
        let directory = tempfile::tempdir().unwrap();
        let (database, _) = Database::open(directory.path()).unwrap();
        let (mut puts, mut removals) = (WriteBatch::default(), WriteBatch::default());
        for key in 0..100_u8 {
            puts.put([0xff, key], vec![1; 10_000]);
            removals.delete([0xff, key]);
        }
        for batch in [puts, removals] {
            database.write(batch).unwrap();
            database.flush().unwrap();
        }
        drop(database);
        let (database, mut state) = Database::open(directory.path()).unwrap();
        state.compacted = state.compacted.next();
        let limits = BufferLimits { table_bytes: 1 << 20, ..BufferLimits::default() };
        let versions = WriteBehind::start(Arc::new(database), &state, limits).unwrap();
        let mut progress = versions.shared.progress.lock();
        versions.shared.progressed.wait_while(&mut progress, |progress| progress.defrag.is_gc_pending);
        let has_begun = !progress.defrag.has_old_garbage;
        assert!(has_begun || versions.shared.is_worth_defragmenting(&mut progress));
    }

    #[test]
    fn the_first_reclaim_after_a_restart_frees_the_garbage_of_earlier_compactions() {
        let directory = tempfile::tempdir().unwrap();
        let versions = with_garbage(&directory);
        let reclaim = || {
            versions.reclaim(MIB).blocking_recv().unwrap().unwrap();
            versions.usage().table_bytes / MIB
        };
        assert_eq!(reclaim(), 4, "nothing was compacted");
        // Simulates the restart of a compacted history whose garbage is estimated at 0 bytes.
        versions.shared.progress.lock().defrag = DefragState { is_gc_pending: false, ..DefragState::new(true, 0) };
        assert_eq!(reclaim(), 1);
    }
}
