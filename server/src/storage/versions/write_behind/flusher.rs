//! The flusher thread: makes the batches in RocksDB's memtable durable.

use parking_lot::MutexGuard;

use super::{FLUSHER, Progress, Shared, fault_point};

impl Shared {
    pub(super) fn run_flusher(&self) {
        loop {
            let mut progress = self.progress.lock();
            self.wake_flusher.wait_while(&mut progress, |progress| {
                !self.wants_flush(progress) && !progress.stopping && progress.failure.is_none()
            });
            if progress.stopping || progress.failure.is_some() || !self.flush(progress) {
                return;
            }
        }
    }

    pub(super) fn wants_flush(&self, progress: &Progress) -> bool {
        let can_reach_target = progress.flush_target > progress.durable.submissions
            && progress.written.submissions >= progress.flush_target;
        can_reach_target || progress.flush_after_gc
    }

    /// Flushes the memtable. Returns `false` after a failure.
    pub(super) fn flush(&self, mut progress: MutexGuard<'_, Progress>) -> bool {
        // At least everything written so far is durable once the flush returns.
        let written_before_flush = progress.written;
        progress.flush_after_gc = false;
        let result = MutexGuard::unlocked(&mut progress, || {
            fault_point(FLUSHER);
            self.database.flush()
        });
        if let Err(error) = result {
            self.fail(progress, self.database.convert_error("flush history in", &error));
            return false;
        }
        // The writer may have written a table meanwhile.
        if written_before_flush.submissions > progress.durable.submissions {
            progress.durable = written_before_flush;
        }
        self.progressed.notify_all();
        true
    }
}
