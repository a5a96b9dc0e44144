//! Reads a segment file of the Raft log from front to back through one small buffer. A buffer of the segment's size
//! would cost more in page faults than verifying the segment does.

use super::READ_BYTES;
use super::disk::SegmentFile;
use crate::storage::StorageError;

/// The bytes that are read at once. Small in tests, so that frames cross the buffer's end in every way.
const STEP_BYTES: usize = if cfg!(test) { 1000 } else { READ_BYTES };

pub(super) struct SegmentScanner<'a> {
    file: &'a SegmentFile,
    end: usize,
    /// Begins with the bytes of the file from offset `start` up to offset `filled`; the rest is unused.
    buffer: Vec<u8>,
    start: usize,
    filled: usize,
}

impl<'a> SegmentScanner<'a> {
    /// Reads from `start` to `end`, or to the end of the file.
    pub(super) fn new(file: &'a SegmentFile, start: usize, end: Option<u64>) -> Result<Self, StorageError> {
        let end = usize::try_from(file.length()?.min(end.unwrap_or(u64::MAX))).unwrap_or(usize::MAX).max(start);
        Ok(Self { file, end, buffer: Vec::new(), start, filled: start })
    }

    /// Returns at least `bytes_min` bytes from `offset` on, or all remaining bytes. `offset` must lie within the
    /// previous result, or at its end.
    pub(super) fn bytes_at(&mut self, offset: usize, bytes_min: usize) -> Result<&[u8], StorageError> {
        let buffered = self.filled - offset;
        if buffered < bytes_min && self.filled < self.end {
            self.buffer.copy_within(offset - self.start..self.filled - self.start, 0);
            let wanted = bytes_min.max(STEP_BYTES).min(self.end - offset);
            self.buffer.resize(wanted.max(self.buffer.len()), 0);
            self.start = offset;
            self.filled += self.file.read(&mut self.buffer[buffered..wanted], self.filled as u64)?;
        }
        Ok(&self.buffer[offset - self.start..self.filled - self.start])
    }

    /// Whether nothing but zeros follows `offset`.
    pub(super) fn has_only_zeros(mut self, mut offset: usize) -> Result<bool, StorageError> {
        loop {
            let bytes = self.bytes_at(offset, 1)?;
            // `fold` instead of `any`: without an early exit, the compiler uses vector instructions.
            if bytes.is_empty() || bytes.iter().fold(0, |all, byte| all | byte) != 0 {
                return Ok(bytes.is_empty());
            }
            offset += bytes.len();
        }
    }
}
