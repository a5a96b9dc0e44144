//! The writer thread: takes batches from the buffer, and writes each as a table or to the memtable.
//!
//! Each batch also does garbage collection (GC): it deletes compacted versions, up to twice as many as it adds, so that
//! the history never grows faster than GC shrinks it. While there are few writes, compacted versions are deleted in
//! small chunks.
//!
//! A table shares the disk with the Raft log, whose fsyncs every client waits for. So writing a table is
//! [throttled](Shared::throttle) to the rate that keeps it ahead of the submissions.

use std::mem;
use std::time::Duration;

use parking_lot::MutexGuard;
use rocksdb::WriteBatch;

use super::{BufferLimits, Progress, Shared, WRITER, fault_point};
use crate::storage::StorageError;
use crate::storage::versions::StoreState;
use crate::storage::versions::batch::{Batch, BatchEncoder};
use crate::storage::versions::cleaner::GarbageCollector;
use crate::storage::versions::journal::JournalCleaner;

/// How many times the rate of submissions is checked during `buffer_time`, to decide whether GC runs by itself.
const RATE_CHECKS: u32 = 40;

/// The pause after each 256 KiB of a table that is not urgent. Such a table is written at about 12 MB/s.
const TABLE_PAUSE: Duration = Duration::from_millis(20);

/// The writer's next action. Each step also collects garbage.
enum Step {
    /// Writes the batch as a table, which makes it durable at once.
    Table(Batch),
    /// Writes the batch to the memtable, which makes it readable but not yet durable.
    Memtable(Batch),
    CollectGarbage,
}

impl Step {
    fn batch(&self) -> Option<&Batch> {
        match self {
            Self::Table(batch) | Self::Memtable(batch) => Some(batch),
            Self::CollectGarbage => None,
        }
    }
}

struct StepResult {
    /// Bytes written to a memtable.
    memtable_bytes: usize,
    /// Bytes of the values that were removed.
    freed_bytes: usize,
    /// As `freed_bytes`, plus their keys and index entries.
    garbage_bytes: usize,
}

pub(super) struct Writer {
    encoder: BatchEncoder,
    gc: GarbageCollector,
    journal_gc: JournalCleaner,
    /// Bytes written to the memtable since the writer last wrote a table or requested a flush.
    unflushed_bytes: usize,
    /// Bytes of the values that GC has removed since the writer last set `flush_after_gc`.
    freed_bytes: usize,
}

impl Writer {
    pub(super) fn new(state: &StoreState, limits: BufferLimits) -> Self {
        let gc = GarbageCollector::new(state.compacted, limits.gc_chunk_bytes..limits.table_bytes);
        let journal_gc = JournalCleaner::new(state);
        Self { encoder: BatchEncoder::default(), gc, journal_gc, unflushed_bytes: 0, freed_bytes: 0 }
    }

    fn has_garbage(&self) -> bool {
        self.gc.has_work() || self.journal_gc.has_work()
    }
}

impl Shared {
    /// In a simulation, does the pending work of the background threads on the caller's thread.
    pub(super) fn run_inline(&self, progress: &mut MutexGuard<'_, Progress>) {
        if !cfg!(simulation) {
            return;
        }
        MutexGuard::unlocked(progress, || {
            let writer = &mut *self.writer.lock();
            loop {
                let mut progress = self.progress.lock();
                if progress.failure.is_some() {
                    return;
                }
                if let Ok(step) = self.due_step(&mut progress, writer.has_garbage()) {
                    drop(progress);
                    if !self.execute_step(&step, writer) {
                        return;
                    }
                } else if !self.wants_flush(&progress) || !self.flush(progress) {
                    return;
                }
            }
        });
    }

    pub(super) fn run_writer(&self) {
        let writer = &mut *self.writer.lock();
        while let Some(step) = self.next_step(writer.has_garbage()) {
            if !self.execute_step(&step, writer) {
                return;
            }
        }
    }

    /// Executes a step. Returns `false` after a failure.
    fn execute_step(&self, step: &Step, writer: &mut Writer) -> bool {
        fault_point(WRITER);
        let result = self.write(step, writer);
        let StepResult { memtable_bytes, freed_bytes, garbage_bytes } = match result {
            Ok(step_result) => step_result,
            Err(error) => {
                self.fail(self.progress.lock(), error);
                return false;
            }
        };
        writer.freed_bytes += freed_bytes;
        let mut progress = self.progress.lock();
        if let Step::Table(batch) | Step::Memtable(batch) = step {
            writer.gc.set_compacted_revision(batch.state().compacted);
            writer.journal_gc.note_written(batch.state(), batch.kept());
            progress.written = batch.watermark();
            progress.pending_bytes -= batch.bytes();
        }
        if let Step::Table(batch) = step {
            writer.unflushed_bytes = 0;
            progress.durable = batch.watermark();
            // The defragmenter skips its periodic run while many tables are written: RocksDB then compacts by itself.
            progress.defrag.tables_since_check += 1;
        }
        progress.defrag.garbage_bytes += garbage_bytes as u64;
        progress.defrag.is_gc_pending = writer.has_garbage();
        writer.unflushed_bytes += memtable_bytes;
        if writer.unflushed_bytes >= self.limits.table_bytes {
            writer.unflushed_bytes = 0;
            progress.flush_target = progress.flush_target.max(progress.written.submissions);
        }
        if writer.freed_bytes >= self.limits.table_bytes && !writer.has_garbage() {
            writer.freed_bytes = 0;
            progress.flush_after_gc = true;
        }
        if progress.flush_after_gc || progress.flush_target > progress.durable.submissions {
            self.wake_flusher.notify_one();
        }
        self.progressed.notify_all();
        true
    }

    fn write(&self, step: &Step, writer: &mut Writer) -> Result<StepResult, StorageError> {
        let (batch, Writer { gc, journal_gc, encoder, .. }) = (step.batch(), writer);
        if let Some(batch) = batch {
            self.database.upgrade_format_for(batch.state())?;
        }
        // Remove twice as many versions as the batch adds, so that a backlog shrinks.
        let removals = gc.next_chunk(&self.database, 2 * batch.map_or(0, Batch::change_count))?;
        let added = batch.map_or(0, |batch| batch.kept().len());
        let removals = removals.with_journal(journal_gc.next_chunk(&self.database, added)?);
        let (freed_bytes, garbage_bytes) = (removals.freed_bytes(), removals.garbage_bytes());
        let mut step_result = StepResult { memtable_bytes: 0, freed_bytes, garbage_bytes };
        if matches!(step, Step::Table(_)) {
            let buffered_before = self.progress.lock().buffered.bytes();
            let throttle = |table_bytes| self.throttle(table_bytes, buffered_before);
            self.database.write_and_ingest_table(&throttle, |table| encoder.write(batch, &removals, table))?;
        } else {
            let mut memtable = WriteBatch::default();
            let result = encoder.write(batch, &removals, &mut memtable).and_then(|()| {
                step_result.memtable_bytes = memtable.size_in_bytes();
                self.database.write(memtable)
            });
            result.map_err(|error| self.database.convert_error("write history in", &error))?;
        }
        Ok(step_result)
    }

    /// Pauses the writing of a table that has `table_bytes` so far, unless it is urgent, and returns whether it is
    /// urgent. `buffered_before` bytes were buffered for the next table when this one began.
    fn throttle(&self, table_bytes: u64, buffered_before: usize) -> bool {
        if cfg!(simulation) {
            return true;
        }
        let may_pause = |progress: &mut Progress| !self.is_urgent(progress, table_bytes, buffered_before);
        // The wait times out only if the table has not become urgent during the pause.
        !self.wake_writer.wait_while_for(&mut self.progress.lock(), may_pause, TABLE_PAUSE).timed_out()
    }

    /// Whether the table must be written without pauses: a caller waits for the writer, the defragmenter waits for GC
    /// to finish (`awaits_gc`), or the table is written less than twice as fast as submissions arrive.
    pub(super) fn is_urgent(&self, progress: &Progress, table_bytes: u64, buffered_before: usize) -> bool {
        let arrived = progress.buffered.bytes().saturating_sub(buffered_before) as u64;
        progress.stopping
            || progress.readers > 0
            || progress.flush_target > progress.written.submissions
            || progress.defrag.awaits_gc
            || self.is_full(progress)
            || table_bytes < 2 * arrived
    }

    /// Waits for the next step; `None` when the writer should stop.
    fn next_step(&self, gc_has_work: bool) -> Option<Step> {
        let mut progress = self.progress.lock();
        loop {
            if progress.stopping || progress.failure.is_some() {
                return None;
            }
            match self.due_step(&mut progress, gc_has_work) {
                Ok(step) => return Some(step),
                Err(None) => self.wake_writer.wait(&mut progress),
                Err(Some(sleep_time)) => drop(self.wake_writer.wait_for(&mut progress, sleep_time)),
            }
        }
    }

    /// The step that is due now, or else how long to sleep; `Err(None)` means until notified.
    fn due_step(&self, progress: &mut Progress, gc_has_work: bool) -> Result<Step, Option<Duration>> {
        let buffered_for = progress.buffering_since.elapsed();
        if progress.buffered.is_empty() {
            if gc_has_work { Ok(Step::CollectGarbage) } else { Err(None) }
        } else if !self.may_buffer(progress) {
            let reader_waits = progress.readers > 0;
            let batch = self.take_buffered(progress);
            // A waiting reader gets a memtable, because a table would make it wait for the disk. Mass deletions are the
            // exception: a memtable would copy every deleted key four times.
            Ok(if reader_waits && batch.mass_deletions().next().is_none() {
                Step::Memtable(batch)
            } else {
                Step::Table(batch)
            })
        } else if buffered_for >= self.limits.buffer_time {
            let batch = self.take_buffered(progress);
            // A large batch becomes a table: neither filling a memtable nor the flush that follows can be throttled.
            Ok(if batch.bytes() > self.limits.table_bytes / 4 { Step::Table(batch) } else { Step::Memtable(batch) })
        } else if gc_has_work
            && (progress.defrag.awaits_gc || self.is_low_traffic(buffered_for, progress.buffered.bytes()))
        {
            Ok(Step::CollectGarbage)
        } else {
            // While GC has work, wake up early to check again whether traffic is low.
            let buffer_time = self.limits.buffer_time;
            let sleep_time = if gc_has_work { buffer_time / RATE_CHECKS } else { buffer_time - buffered_for };
            Err(Some(sleep_time))
        }
    }

    fn take_buffered(&self, progress: &mut Progress) -> Batch {
        let next = Batch::empty_after(progress.submitted);
        mem::replace(&mut progress.buffered, next)
    }

    /// Whether submissions arrive too slowly to fill a table. GC then runs by itself instead of with the next table.
    fn is_low_traffic(&self, buffered_for: Duration, bytes: usize) -> bool {
        // Compares the share of a table that is filled with the share of `buffer_time` that has passed. The time is
        // counted in whole periods of `buffer_time / RATE_CHECKS`.
        let periods = buffered_for.as_nanos() * u128::from(RATE_CHECKS) / self.limits.buffer_time.as_nanos().max(1);
        periods > 0 && (bytes as u128) * u128::from(RATE_CHECKS) < self.limits.table_bytes as u128 * periods
    }
}
