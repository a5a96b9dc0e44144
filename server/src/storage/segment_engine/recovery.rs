//! Crash recovery for the Raft log: replays the segments of a directory, and determines where the log ends. Corrupt
//! files are left unchanged, so that they can be examined.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_common::text;

use super::disk::{self, SegmentFile};
use super::frame::{
    self, DecodedFrame, FIRST_FRAME_OFFSET, FRAME_HEADER_BYTES, ParsedFrame, SEGMENT_HEADER_BYTES, SegmentHeader,
    TailState,
};
use super::scanner::SegmentScanner;
use super::sparse_index::IndexPoint;
use super::{LogContents, Segment, segment_path};
use crate::storage::file_system::list_entries;
use crate::storage::record::RecordError;
use crate::storage::{StorageError, StorageOperation};

pub(super) const EXTENSION: &str = "segment";
/// The additional extension of a segment that is being created.
const UNFINISHED_EXTENSION: &str = "new";

pub(super) struct RecoveredLog {
    pub(super) contents: LogContents,
    /// Number of the newest segment; 0: none.
    pub(super) number: u64,
    /// The offset at which the newest segment's last complete write ends.
    pub(super) end: u64,
    pub(super) next_sequence: u64,
    /// Whether the next frame needs a new segment: there is none yet, or the remains of a torn write follow `end`.
    pub(super) needs_new_segment: bool,
}

impl RecoveredLog {
    pub(super) fn empty() -> Self {
        Self { contents: LogContents::default(), number: 0, end: 0, next_sequence: 1, needs_new_segment: true }
    }

    /// Replays the frames of one segment. `declared_end` is where the next segment's header says that this one ends;
    /// `None` for the newest segment.
    fn replay(
        &mut self,
        file: &SegmentFile,
        header: &SegmentHeader,
        declared_end: Option<u64>,
    ) -> Result<(), StorageError> {
        let mut scanner = SegmentScanner::new(file, SEGMENT_HEADER_BYTES, declared_end)?;
        let mut offset = SEGMENT_HEADER_BYTES;
        let mut sequence = self.next_sequence;
        // The frames of the current write, which are applied only once its last frame has been read.
        let mut pending_frames = Vec::new();
        self.number = header.number;
        self.end = FIRST_FRAME_OFFSET;
        loop {
            let mut parsed = frame::parse(scanner.bytes_at(offset, FRAME_HEADER_BYTES)?, header.salt);
            if let ParsedFrame::Partial(frame_bytes) = parsed {
                parsed = frame::parse(scanner.bytes_at(offset, frame_bytes)?, header.salt);
            }
            let ParsedFrame::Frame(frame_header, body) = parsed else { break };
            if frame_header.sequence != sequence {
                break;
            }
            let decoded =
                frame::decode(&frame_header, body).map_err(|error| unreadable(file.path(), offset, &error))?;
            pending_frames.push((decoded, offset));
            offset += frame_header.frame_bytes();
            sequence += 1;
            if frame_header.is_last {
                for (decoded, offset) in pending_frames.drain(..) {
                    self.apply(&decoded, offset, file.path())?;
                }
                self.next_sequence = sequence;
                self.end = offset as u64;
            }
        }
        if let Some(declared) = declared_end {
            self.needs_new_segment = false;
            return match self.end == declared {
                true => Ok(()),
                false => Err(corrupt(file.path(), offset, "the frame is corrupt")),
            };
        }
        let tail = match scanner.has_only_zeros(offset)? {
            true => TailState::Empty,
            false => {
                let mut whole_file = SegmentScanner::new(file, 0, None)?;
                frame::classify_tail(whole_file.bytes_at(0, usize::MAX)?, offset, header.salt, sequence)
            }
        };
        match tail {
            TailState::Corrupt => return Err(corrupt(file.path(), offset, "the frame is corrupt")),
            // Valid frames without the last frame of their write are a torn write too.
            TailState::Empty => self.needs_new_segment = !pending_frames.is_empty(),
            TailState::Torn => self.needs_new_segment = true,
        }
        if self.needs_new_segment {
            let file = text::path(file.path());
            tracing::warn!(%file, offset = self.end, "discarded an incomplete write that a crash left in the log");
        }
        Ok(())
    }

    fn apply(&mut self, decoded: &DecodedFrame, offset: usize, path: &Path) -> Result<(), StorageError> {
        let inconsistency_error = || corrupt(path, offset, "the frame is inconsistent with the preceding frames");
        let DecodedFrame { operation, last_entry } = decoded;
        let position_of = |_| last_entry.ok_or_else(inconsistency_error);
        let dropped = self.contents.log.apply(operation, path, position_of).map_err(|_| inconsistency_error())?;
        if let Some(dropped) = dropped {
            self.contents.index.drop_entries(&dropped);
        }
        match operation {
            StorageOperation::Append(record) => {
                self.contents
                    .index
                    .append(self.number, IndexPoint { index: record.position.index.get(), offset: offset as u64 });
            }
            StorageOperation::TruncateAfter(_) if self.contents.log.state.last != *last_entry => {
                return Err(inconsistency_error());
            }
            _ => {}
        }
        Ok(())
    }
}

pub(super) fn temporary_segment_path(directory: &Path, number: u64) -> PathBuf {
    segment_path(directory, number).with_extension(format!("{EXTENSION}.{UNFINISHED_EXTENSION}"))
}

/// Removes segments whose creation was interrupted; with `also_complete`, complete segments too.
pub(super) fn remove_unfinished_segments(directory: &Path, also_complete: bool) -> Result<(), StorageError> {
    for path in list_files(directory)? {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let is_unfinished = name.ends_with(&format!(".{EXTENSION}.{UNFINISHED_EXTENSION}"));
        if is_unfinished || also_complete && segment_number(&path).is_some() {
            disk::remove(&path)?;
        }
    }
    Ok(())
}

pub(super) fn recover(directory: &Path) -> Result<RecoveredLog, StorageError> {
    let mut segment_numbers: Vec<u64> = list_files(directory)?.iter().filter_map(|path| segment_number(path)).collect();
    segment_numbers.sort_unstable();
    for pair in segment_numbers.windows(2) {
        if pair[1] != pair[0] + 1 {
            let missing = segment_path(directory, pair[0] + 1);
            return Err(StorageError::Corrupt { what: "log".into(), path: missing, message: "it is missing".into() });
        }
    }
    let mut segments = Vec::with_capacity(segment_numbers.len());
    for number in segment_numbers {
        let file = SegmentFile::open(&segment_path(directory, number))?;
        let header = read_header(&file, number)?;
        segments.push((Arc::new(file), header));
    }
    let Some((_, oldest_header)) = segments.first() else { return Err(no_segments_error(directory)) };

    let mut recovered = RecoveredLog::empty();
    recovered.contents.log = oldest_header.log.clone();
    recovered.next_sequence = oldest_header.first_sequence;
    if let Some(stored_indexes) = oldest_header.log.stored_range() {
        // These entries were in deleted segments, so later frames must have purged them.
        recovered.contents.index.append_without_segment(stored_indexes);
    }
    for (i, (file, header)) in segments.iter().enumerate() {
        let declared_end = segments.get(i + 1).map(|(_, next)| next.previous_end);
        if header.first_sequence != recovered.next_sequence || header.log != recovered.contents.log {
            return Err(corrupt(file.path(), 0, "it does not continue the previous segment"));
        }
        recovered.contents.segments.insert(header.number, Segment { file: Arc::clone(file), salt: header.salt });
        recovered.replay(file, header, declared_end)?;
    }
    // Segment number 0 stands for the entries that were added above without a segment, and that no frame has purged.
    match (recovered.contents.index.first_segment(), recovered.contents.log.first) {
        (Some(0), Some(first)) => Err(super::corrupt_entry(first.get(), directory, "its segment is missing".into())),
        _ => Ok(recovered),
    }
}

pub(super) fn no_segments_error(directory: &Path) -> StorageError {
    StorageError::Corrupt { what: "log".into(), path: directory.into(), message: "it contains no segment".into() }
}

fn read_header(file: &SegmentFile, number: u64) -> Result<SegmentHeader, StorageError> {
    let mut block = vec![0; SEGMENT_HEADER_BYTES];
    let length = file.read(&mut block, 0)?;
    let header = SegmentHeader::decode(&block[..length]).map_err(|error| unreadable(file.path(), 0, &error))?;
    if header.number != number {
        return Err(corrupt(file.path(), 0, &format!("its header identifies it as segment {:x}", header.number)));
    }
    Ok(header)
}

pub(super) fn list_files(directory: &Path) -> Result<Vec<PathBuf>, StorageError> {
    Ok(list_entries(directory)?.iter().map(fs::DirEntry::path).collect())
}

fn segment_number(path: &Path) -> Option<u64> {
    if path.extension()? != EXTENSION {
        return None;
    }
    u64::from_str_radix(path.file_stem()?.to_str()?, 16).ok()
}

fn unreadable(path: &Path, offset: usize, error: &RecordError) -> StorageError {
    error.newer_format(path).unwrap_or_else(|| corrupt(path, offset, &error.to_string()))
}

fn corrupt(path: &Path, offset: usize, message: &str) -> StorageError {
    StorageError::Corrupt {
        what: "log segment".into(),
        path: path.into(),
        message: format!("at byte {offset}: {message}"),
    }
}
