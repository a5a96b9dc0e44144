//! The [`StorageEngine`] that keeps the Raft log in plain files: an append-only journal of operations, split into
//! segments.
//!
//! ```text
//! 0000000000000007.segment   header with the state so far · frame · frame · … · declared end · whatever a crash left
//! 0000000000000008.segment   header with the state so far · frame · frame · end · zeros up to the file's end
//! ```
//!
//! A segment's *declared end* is the offset that the next segment's header records; bytes after it are ignored.
//!
//! A write is a sequence of frames, of which the last is marked. It is appended with one system call and, if requested,
//! one fsync. Small writes go into space that is preallocated with zeros, so that an fsync has no metadata to update:
//! the writer zero-fills the first segment one step (`Sizes::step_bytes`) ahead, and a background thread zero-fills
//! each later segment while the previous one is being written. A large write extends the file itself, which adds little
//! to its cost. Only zeros are ever overwritten. Truncations and purges are frames too, so each is atomic. A segment
//! whose entries are all purged is deleted once the purge is durable; the state at its end is in the header of the next
//! segment.
//!
//! Memory holds the [state](super::log_state) and a [`sparse_index`]; the entries themselves are read from the files.
//!
//! # Distinguishing a torn write from corruption
//!
//! | at the end of the newest segment | means | on opening |
//! | --- | --- | --- |
//! | zeros | nothing was written there | the segment continues there |
//! | a write without its last frame | a torn write | it is dropped; a new segment begins |
//! | a frame that is truncated or lacks a whole sector | a torn write | it is dropped; a new segment begins |
//! | either of these, but a later frame says that it was synced | corruption | `Corrupt`, naming file and offset |
//! | a frame that is wrong in any other way | corruption | `Corrupt` |
//! | anything wrong before the end that the next segment's header declares | corruption | `Corrupt` |
//!
//! A value may have a sector of zeros itself, so only a later frame proves that its write was complete. An idle log is
//! therefore *sealed* with a frame that changes nothing: a truncation after the last entry, which every release reads.
//!
//! Everything after a dropped write is dropped with it. A synced write is never dropped, except in cases that look like
//! a crash: corruption of a last write that is not sealed yet, corruption that zeroes the end of the log with its seal,
//! and a newest segment that is missing altogether.

mod disk;
mod frame;
mod recovery;
mod scanner;
mod sparse_index;
#[cfg(test)]
mod tests;
mod uncached;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use d_engine_proto::LogIndex;
use parking_lot::{Mutex, RwLock};

use super::directory::{DirectoryFormat, LockedDirectory};
use super::file_system::io_error;
use super::log_state::{FirstFailure, LogState, appended_position};
use super::{
    Durability, LogPosition, LogRecord, StorageEngine, StorageError, StorageOperation, StorageState, descriptors,
};
use disk::{PAGE_BYTES, SegmentFile};
use frame::{FIRST_FRAME_OFFSET, ParsedFrame, SegmentHeader};
use recovery::RecoveredLog;
use sparse_index::{IndexPoint, ReadSpan, SparseIndex};

const LOG_FORMAT: DirectoryFormat =
    DirectoryFormat { kind: "raft-log-segments", version: 1, newest_readable: 1, oldest_readable: 1 };
/// Bytes that are read at once, unless a frame is longer.
const READ_BYTES: usize = 256 << 10;

/// The sizes of segments and writes. Tests choose smaller ones, so that segments are created and deleted.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// No segment grows beyond this, except for a single larger write, which gets a segment of its own.
    segment_bytes: u64,
    /// The step in which zeros are preallocated. It is small enough that a write is hardly delayed if it has to wait
    /// for a step.
    step_bytes: usize,
    /// For writes of at least this size, preallocation costs more than it saves.
    large_write_bytes: usize,
}

const SIZES: Sizes = Sizes { segment_bytes: 32 << 20, step_bytes: 128 << 10, large_write_bytes: 32 << 10 };

/// Raft log, vote and identity in a directory of segment files.
#[derive(Debug)]
pub struct SegmentStorageEngine {
    writer: Mutex<Writer>,
    /// Locked after `writer`, if both are locked.
    contents: RwLock<LogContents>,
    sizes: Sizes,
    /// Dropped last: it keeps other processes out.
    directory: LockedDirectory,
}

/// The state that readers see. It changes only after a write has succeeded.
#[derive(Debug, Default)]
struct LogContents {
    log: LogState,
    index: SparseIndex,
    /// The segments by number. The last one is the active segment, which receives the writes.
    segments: BTreeMap<u64, Segment>,
}

#[derive(Clone, Debug)]
struct Segment {
    file: Arc<SegmentFile>,
    /// A random number that seeds the frame checksums, so that client data cannot be mistaken for a frame.
    salt: u64,
}

#[derive(Debug)]
struct Writer {
    /// The number of the active segment.
    number: u64,
    segment: Segment,
    /// The offset of the next frame.
    end: u64,
    /// The offset up to which the file is filled with frames and zeros.
    filled: u64,
    /// Bytes of the segment that came in writes below `Sizes::large_write_bytes`. The next segment is preallocated to
    /// that size.
    small_write_bytes: u64,
    /// The sequence number of the next frame.
    next_sequence: u64,
    /// Every frame with a smaller sequence number is synced. Each new frame records this number, so that recovery does
    /// not mistake a synced frame that became corrupt for a torn write.
    synced_below: u64,
    /// Whether the last frame is a seal, or there is no frame that needs one.
    is_sealed: bool,
    failure: FirstFailure,
    buffer: Vec<u8>,
    next: Option<NextSegment>,
    closing: Vec<JoinHandle<()>>,
}

/// The file of the next segment, while it is preallocated. A thread fills it with zeros as fast as the active segment
/// fills with frames: written all at once, the zeros would delay every fsync.
#[derive(Debug)]
struct NextSegment {
    /// Each message permits the thread to fill one more step.
    permits: mpsc::SyncSender<()>,
    steps: u64,
    fill_thread: JoinHandle<Result<SegmentFile, StorageError>>,
}

enum IndexChange {
    Append(IndexPoint),
    Drop(RangeInclusive<u64>),
}

impl SegmentStorageEngine {
    /// Opens the log in the directory at `path`, or creates an empty log if the directory is empty or absent. Verifies
    /// the whole log, so that a member never votes with entries that it cannot replicate.
    ///
    /// # Errors
    /// Any [`StorageError`]. The directory's content is preserved, so it can be examined or copied.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StorageError> {
        Self::open_sized(&super::file_system::absolute_path(path.as_ref())?, SIZES)
    }

    fn open_sized(path: &Path, sizes: Sizes) -> Result<Self, StorageError> {
        let mut directory = LockedDirectory::open_locked(path, LOG_FORMAT)?;
        // A directory whose creation was interrupted holds no acknowledged write, so complete segments are removed too.
        let remove_complete_too = !directory.is_initialized();
        recovery::remove_unfinished_segments(directory.path(), remove_complete_too)?;
        let mut recovered =
            if directory.is_initialized() { recovery::recover(directory.path())? } else { RecoveredLog::empty() };
        // The last writes of a killed process may be only in the page cache. Sync them, because they count as durable
        // from now on.
        if let Some(segment) = recovered.contents.segments.get(&recovered.number) {
            segment.file.sync()?;
        }
        // The log is new, or ends in a torn write. Its remains must not be overwritten: recovery recognizes a torn
        // write by the zeros that remain in the sectors that did not reach the disk.
        if recovered.needs_new_segment {
            let header = SegmentHeader {
                number: recovered.number + 1,
                salt: fastrand::u64(..),
                previous_end: recovered.end,
                first_sequence: recovered.next_sequence,
                log: recovered.contents.log.clone(),
            };
            let file = SegmentFile::create(&recovery::temporary_segment_path(directory.path(), header.number))?;
            let segment = create_segment(&directory, file, &header)?;
            recovered.contents.segments.insert(header.number, segment);
            recovered.number = header.number;
            recovered.end = FIRST_FRAME_OFFSET;
        }
        if !directory.is_initialized() {
            directory.mark_initialized()?;
        }
        let RecoveredLog { contents, number, end, next_sequence, .. } = recovered;
        let segment =
            contents.segments.get(&number).cloned().ok_or_else(|| recovery::no_segments_error(directory.path()))?;
        let filled = segment.file.length()?;
        let writer = Writer {
            number,
            segment,
            end,
            filled,
            small_write_bytes: FIRST_FRAME_OFFSET,
            next_sequence,
            synced_below: next_sequence,
            is_sealed: end == FIRST_FRAME_OFFSET,
            failure: FirstFailure::default(),
            buffer: Vec::new(),
            next: None,
            closing: Vec::new(),
        };
        Ok(Self { writer: Mutex::new(writer), contents: RwLock::new(contents), sizes, directory })
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Encodes the operations as frames, writes them, and then publishes their effects to readers.
    fn append(
        &self,
        writer: &mut Writer,
        operations: &[StorageOperation],
        durability: Durability,
    ) -> Result<(), StorageError> {
        let bytes_max: u64 = operations.iter().map(frame::encoded_bytes_max).sum();
        let segment_has_frames = writer.end > FIRST_FRAME_OFFSET;
        if writer.end + bytes_max > self.sizes.segment_bytes && segment_has_frames {
            self.begin_segment(writer)?;
        }
        let mut log = self.contents.read().log.clone();
        let mut changes = Vec::with_capacity(operations.len());
        let mut sequence = writer.next_sequence;
        writer.buffer.clear();
        for (at, operation) in operations.iter().enumerate() {
            let dropped = log.apply(operation, self.path(), |index| self.position_of(index, &operations[..at]))?;
            changes.extend(dropped.map(IndexChange::Drop));
            if let StorageOperation::Append(record) = operation {
                let offset = writer.end + writer.buffer.len() as u64;
                changes.push(IndexChange::Append(IndexPoint { index: record.position.index.get(), offset }));
            }
            let is_last = at + 1 == operations.len();
            let (salt, synced_below) = (writer.segment.salt, writer.synced_below);
            frame::encode(operation, log.state.last, salt, sequence, synced_below, is_last, &mut writer.buffer);
            sequence += 1;
        }
        writer.write_buffer(self.sizes)?;
        writer.next_sequence = sequence;
        writer.is_sealed &= operations.is_empty();
        self.advance_preallocation(writer);
        {
            let mut contents = self.contents.write();
            contents.log = log;
            for change in changes {
                match change {
                    IndexChange::Append(point) => contents.index.append(writer.number, point),
                    IndexChange::Drop(dropped) => contents.index.drop_entries(&dropped),
                }
            }
        }
        if durability == Durability::Fsync {
            writer.segment.file.sync()?;
            writer.synced_below = writer.next_sequence;
            self.remove_purged_segments(writer);
        }
        Ok(())
    }

    fn begin_segment(&self, writer: &mut Writer) -> Result<(), StorageError> {
        // Sync first, because the next segment's header declares this segment complete.
        writer.segment.file.sync()?;
        writer.synced_below = writer.next_sequence;
        let header = SegmentHeader {
            number: writer.number + 1,
            salt: fastrand::u64(..),
            previous_end: writer.end,
            first_sequence: writer.next_sequence,
            log: self.contents.read().log.clone(),
        };
        let file = match writer.next.take().map(NextSegment::finish) {
            Some(Ok(Ok(preallocated))) => preallocated,
            // If the thread has failed, perhaps because the disk was full, creating the file here reports the error,
            // unless its cause is gone.
            _ => descriptors::retry_on_fd_exhaustion(|| {
                SegmentFile::create(&recovery::temporary_segment_path(self.path(), header.number))
            })?,
        };
        let segment = create_segment(&self.directory, file, &header)?;
        self.contents.write().segments.insert(header.number, segment.clone());
        writer.number = header.number;
        writer.end = FIRST_FRAME_OFFSET;
        writer.filled = segment.file.length()?.max(FIRST_FRAME_OFFSET);
        writer.small_write_bytes = FIRST_FRAME_OFFSET;
        writer.segment = segment;
        // `sync` removes purged segments only if no write arrived during its fsync, which under continuous writes never
        // happens. Here all writes are synced, so remove them now.
        self.remove_purged_segments(writer);
        Ok(())
    }

    /// Lets the next segment be preallocated as far as small writes have filled the active one.
    fn advance_preallocation(&self, writer: &mut Writer) {
        let steps = writer.small_write_bytes.min(self.sizes.segment_bytes - 1) / self.sizes.step_bytes as u64;
        if writer.next.is_none() && steps > 0 {
            // If this fails, the file is created when the segment begins, and an error is reported then.
            writer.next = self.start_preallocation(writer.number + 1).ok();
        }
        let Some(next) = &mut writer.next else { return };
        // One extra step, because the active segment ends a little before it is full.
        while next.steps <= steps {
            // If the thread has failed, `begin_segment` finds out.
            let _ = next.permits.send(());
            next.steps += 1;
        }
    }

    /// Starts to preallocate the file of a future segment. If a crash leaves the file behind, the next opening removes
    /// it.
    fn start_preallocation(&self, number: u64) -> Result<NextSegment, StorageError> {
        let file = SegmentFile::create(&recovery::temporary_segment_path(self.path(), number))?;
        let step_bytes = self.sizes.step_bytes;
        let steps = usize::try_from(self.sizes.segment_bytes).unwrap_or_default() / step_bytes;
        // The channel holds every permit, so that sending one never blocks.
        let (permits, steps_to_fill) = mpsc::sync_channel(steps);
        #[cfg(test)]
        if disk::record::is_recording() {
            // Crash tests record the file operations of only this thread, so fill the file here.
            let preallocated = file.fill_with_zeros(step_bytes, std::iter::repeat_n((), steps));
            return Ok(NextSegment { permits, steps: 0, fill_thread: thread::spawn(|| preallocated) });
        }
        let fill = move || file.fill_with_zeros(step_bytes, steps_to_fill);
        let spawned = thread::Builder::new().name("d-engine-zeros".to_owned()).spawn(fill);
        let fill_thread = spawned.map_err(|error| io_error("start a thread for", self.path(), &error))?;
        Ok(NextSegment { permits, steps: 0, fill_thread })
    }

    /// Deletes the oldest segments as long as they hold no live entry. Must be called only when all writes, including
    /// purges, are synced. If a segment cannot be deleted, the next call tries again.
    fn remove_purged_segments(&self, writer: &mut Writer) {
        let mut contents = self.contents.write();
        let first_needed = contents.index.first_segment().unwrap_or(writer.number).min(writer.number);
        let mut removed = Vec::new();
        while let Some(oldest) = contents.segments.first_entry().filter(|oldest| *oldest.key() < first_needed) {
            if let Err(error) = disk::remove(oldest.get().file.path()) {
                tracing::warn!(%error, "cannot remove a purged log segment yet");
                break;
            }
            removed.push(oldest.remove());
        }
        if !removed.is_empty() && !cfg!(simulation) {
            // The system frees a file's pages and blocks when the file is closed, and writes must not wait for that. If
            // the thread cannot start, the files are closed here.
            let closing = thread::Builder::new().name("d-engine-close".to_owned()).spawn(move || drop(removed));
            writer.closing.retain(|thread| !thread.is_finished());
            writer.closing.extend(closing);
        }
    }

    fn position_of(&self, index: LogIndex, earlier: &[StorageOperation]) -> Result<LogPosition, StorageError> {
        if let Some(position) = appended_position(earlier, index) {
            return Ok(position);
        }
        let after = LogIndex(index.get().saturating_add(1));
        // A read returns at least one entry, even with a limit of 0 bytes.
        let stored = self.read(index, after, 0)?.pop();
        stored
            .map(|record| record.position)
            .ok_or_else(|| corrupt_entry(index.get(), self.path(), "it is missing".into()))
    }
}

impl StorageEngine for SegmentStorageEngine {
    fn state(&self) -> Result<StorageState, StorageError> {
        Ok(self.contents.read().log.state.clone())
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        // The spans are read without the lock: their bytes never change, even if they are purged, truncated or deleted
        // meanwhile.
        let spans: Vec<(ReadSpan, Segment)> = {
            let contents = self.contents.read();
            let located = contents.index.locate(start.get(), end.get());
            let with_segment = |span: ReadSpan| {
                let segment = contents.segments.get(&span.segment).cloned();
                let missing = || corrupt_entry(*span.indices.start(), self.path(), "its segment is missing".into());
                segment.ok_or_else(missing).map(|segment| (span, segment))
            };
            located.map(with_segment).collect::<Result<_, _>>()?
        };
        let mut records = Vec::new();
        let mut bytes = 0;
        for (span, segment) in spans {
            segment.read(&span, bytes_max, &mut bytes, &mut records)?;
            if bytes >= bytes_max && !records.is_empty() {
                break;
            }
        }
        Ok(records)
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        writer.failure.check(self.path())?;
        self.append(&mut writer, operations, durability).inspect_err(|error| writer.failure.record(error))
    }

    fn sync(&self) -> Result<(), StorageError> {
        let (segment, next_sequence) = {
            let writer = self.writer.lock();
            writer.failure.check(self.path())?;
            (writer.segment.clone(), writer.next_sequence)
        };
        // Only the active segment needs an fsync: each earlier one was synced when its successor began.
        let synced = segment.file.sync();
        let mut writer = self.writer.lock();
        match &synced {
            Ok(()) => {
                writer.synced_below = writer.synced_below.max(next_sequence);
                if writer.synced_below == writer.next_sequence {
                    self.remove_purged_segments(&mut writer);
                }
            }
            Err(error) => writer.failure.record(error),
        }
        synced
    }

    fn seal(&self) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        writer.failure.check(self.path())?;
        // The seal can vouch only for frames that are synced.
        if writer.is_sealed || writer.synced_below < writer.next_sequence {
            return Ok(());
        }
        let last = self.contents.read().log.state.last.map(|last| last.index);
        let written = self.append(&mut writer, &[StorageOperation::TruncateAfter(last)], Durability::Fsync);
        match &written {
            Ok(()) => writer.is_sealed = true,
            Err(error) => writer.failure.record(error),
        }
        written
    }
}

impl Drop for SegmentStorageEngine {
    /// Waits for the threads, which must have no file open once another engine has opened the directory.
    fn drop(&mut self) {
        let writer = self.writer.get_mut();
        let _ = writer.next.take().map(NextSegment::finish);
        for thread in writer.closing.drain(..) {
            let _ = thread.join();
        }
    }
}

impl NextSegment {
    /// Waits until the permitted steps are filled, and returns the file.
    fn finish(self) -> thread::Result<Result<SegmentFile, StorageError>> {
        drop(self.permits);
        self.fill_thread.join()
    }
}

impl Writer {
    /// Appends the buffer. Before a small write, the file is zero-filled one step ahead if necessary. Whole pages are
    /// written, because otherwise the kernel might have to read the rest of a page from disk first.
    fn write_buffer(&mut self, sizes: Sizes) -> Result<(), StorageError> {
        let end = self.end + self.buffer.len() as u64;
        let page_aligned_end = end.next_multiple_of(PAGE_BYTES as u64);
        if self.buffer.len() < sizes.large_write_bytes {
            self.small_write_bytes += self.buffer.len() as u64;
            if page_aligned_end > self.filled {
                let filled = page_aligned_end.next_multiple_of(sizes.step_bytes as u64);
                let zeros = vec![0; usize::try_from(filled - self.filled).unwrap_or(usize::MAX)];
                self.segment.file.write(&zeros, self.filled)?;
                self.filled = filled;
            }
        }
        self.buffer.resize(usize::try_from(page_aligned_end - self.end).unwrap_or(usize::MAX), 0);
        self.segment.file.write(&self.buffer, self.end)?;
        self.filled = self.filled.max(page_aligned_end);
        self.end = end;
        Ok(())
    }
}

impl Segment {
    /// Adds the entries of a span to `records`, and the length of their payloads to `bytes`, until `bytes` reaches
    /// `bytes_max`.
    fn read(
        &self,
        span: &ReadSpan,
        bytes_max: usize,
        bytes: &mut usize,
        records: &mut Vec<LogRecord>,
    ) -> Result<(), StorageError> {
        let mut next_index = span.from.index;
        let mut offset = span.from.offset;
        let mut chunk_bytes = READ_BYTES;
        while next_index <= *span.indices.end() {
            let mut chunk = vec![0; chunk_bytes];
            let bytes_read = self.file.read(&mut chunk, offset)?;
            let file_may_have_more = bytes_read == chunk.len();
            let mut rest = &chunk[..bytes_read];
            chunk_bytes = READ_BYTES;
            loop {
                match frame::parse(rest, self.salt) {
                    ParsedFrame::Frame(header, body) => {
                        offset += header.frame_bytes() as u64;
                        rest = &rest[header.frame_bytes()..];
                        // Skip the frames of other operations, such as votes.
                        let Some((position, payload)) = frame::log_entry(&header, body) else { continue };
                        if position.index.get() != next_index {
                            let message = format!("found entry {} instead", position.index);
                            return Err(corrupt_entry(next_index, self.file.path(), message));
                        }
                        if span.indices.contains(&next_index) {
                            *bytes = bytes.saturating_add(payload.len());
                            records.push(LogRecord { position, payload: Bytes::copy_from_slice(payload) });
                        }
                        let is_enough = *bytes >= bytes_max && !records.is_empty();
                        if is_enough || next_index == *span.indices.end() {
                            return Ok(());
                        }
                        next_index += 1;
                    }
                    // The chunk ends within the frame: read again from the frame's start, with a large enough buffer.
                    ParsedFrame::Partial(frame_bytes) if file_may_have_more && frame_bytes > rest.len() => {
                        chunk_bytes = chunk_bytes.max(frame_bytes);
                        break;
                    }
                    // Not even the whole header was read, but there is more in the file.
                    ParsedFrame::Invalid if file_may_have_more && rest.len() < frame::FRAME_HEADER_BYTES => {
                        break;
                    }
                    _ => {
                        let message = format!("the frame at byte {offset} is corrupt");
                        return Err(corrupt_entry(next_index, self.file.path(), message));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Turns a file, empty or filled with zeros, into a segment without frames. After a crash, the segment is complete or
/// does not exist.
fn create_segment(
    directory: &LockedDirectory,
    mut file: SegmentFile,
    header: &SegmentHeader,
) -> Result<Segment, StorageError> {
    file.write(&header.encode(), 0)?;
    file.sync()?;
    file.rename(&segment_path(directory.path(), header.number))?;
    directory.sync_entries().map_err(|error| io_error("sync", directory.path(), &error))?;
    #[cfg(test)]
    disk::record::note(disk::record::Step::SyncDirectory);
    Ok(Segment { file: Arc::new(file), salt: header.salt })
}

fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}.{}", recovery::EXTENSION))
}

fn corrupt_entry(index: u64, path: &Path, message: String) -> StorageError {
    StorageError::Corrupt { what: format!("log entry {index}"), path: path.into(), message }
}
