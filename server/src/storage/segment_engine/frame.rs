//! The format of a segment file of the Raft log: a header, followed by one frame for each operation.
//!
//! ```text
//! header   4096 bytes, the rest zero:
//!          "d-engine segment" · number u64 · salt u64 · end offset of the previous segment u64 ·
//!          sequence of the first frame u64 · length of the state u32 · state as in `record` · crc32c of all this u32
//! salt     drawn at random, so that no client data can be mistaken for a frame
//!
//! frame    crc32c of the segment's salt and the rest of the frame's header u32 ·
//!          kind u8 · last of its write u8 · 0 u16 · length of the body u32 · crc32c of the body u32 ·
//!          sequence u64 · synced u64 · body · 0xe5
//! synced   every frame with a smaller sequence was on the disk before this one was written
//!
//! body     1 append    term u64 · index u64 · payload      4 vote       term u64 · node u32 · committed u8
//!          2 truncate  the last entry left: position?      5 committed  position
//!          3 purge     position                            6 identity   node u32 · incarnation u64 · cluster u64?
//! ```
//! Numbers are little-endian, `·` separates fields, and `x?`, `position` and the state are as in
//! [`record`](super::super::record). A *write* is a group of frames that take effect together. The last byte of a frame
//! is not zero, so that a missing end of a frame is noticed: frames only overwrite zeros or extend the file, so any
//! part that did not reach the disk is zeros or absent.

use bytes::{Buf, BufMut};
use d_engine_proto::{LogIndex, Term};

use crate::storage::log_state::LogState;
use crate::storage::record::{self, RecordError};
use crate::storage::{LogPosition, LogRecord, StorageOperation};

/// Bytes of a segment's header. Frames share no page with it.
pub(super) const SEGMENT_HEADER_BYTES: usize = 4096;
pub(super) const FIRST_FRAME_OFFSET: u64 = SEGMENT_HEADER_BYTES as u64;
const MAGIC: &[u8; 16] = b"d-engine segment";
pub(super) const FRAME_HEADER_BYTES: usize = 32;
const END_MARK: u8 = 0xe5;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

const APPEND: u8 = 1;
const TRUNCATE: u8 = 2;
const PURGE: u8 = 3;
const VOTE: u8 = 4;
const COMMITTED: u8 = 5;
const IDENTITY: u8 = 6;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// Number of the segment, from 1.
    pub(super) number: u64,
    /// Seeds the checksums of its frames.
    pub(super) salt: u64,
    /// The offset at which the frames of the previous segment end; anything after it is ignored. 0: there is none.
    pub(super) previous_end: u64,
    pub(super) first_sequence: u64,
    /// The state after all previous segments.
    pub(super) log: LogState,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut state = Vec::new();
        record::encode_state(&self.log, &mut state);
        let mut block = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        block.put_slice(MAGIC);
        block.put_u64_le(self.number);
        block.put_u64_le(self.salt);
        block.put_u64_le(self.previous_end);
        block.put_u64_le(self.first_sequence);
        block.put_u32_le(u32::try_from(state.len()).unwrap_or(u32::MAX));
        block.put_slice(&state);
        block.put_u32_le(crc32c::crc32c(&block));
        block.resize(SEGMENT_HEADER_BYTES, 0);
        block
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut rest = bytes.strip_prefix(MAGIC).ok_or(RecordError::Checksum)?;
        let (number, salt, previous_end) = (rest.try_get_u64_le()?, rest.try_get_u64_le()?, rest.try_get_u64_le()?);
        let (first_sequence, length) = (rest.try_get_u64_le()?, rest.try_get_u32_le()? as usize);
        let (state, mut checksum) = rest.split_at_checked(length).ok_or(RecordError::Checksum)?;
        let checksummed_bytes = bytes.len() - rest.len() + length;
        if crc32c::crc32c(&bytes[..checksummed_bytes]) != checksum.try_get_u32_le()? {
            return Err(RecordError::Checksum);
        }
        Ok(Self { number, salt, previous_end, first_sequence, log: record::decode_state(state)? })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    kind: u8,
    /// Whether it is the last frame of its write.
    pub(super) is_last: bool,
    length: u32,
    body_checksum: u32,
    /// The frame's sequence number, consecutive across all segments.
    pub(super) sequence: u64,
    /// Every frame with a smaller sequence number was synced before this frame was written.
    pub(super) synced: u64,
}

impl FrameHeader {
    /// Decodes the header at the start of `bytes`; `None` if there is none or it is corrupt.
    fn decode(bytes: &[u8], salt: u64) -> Option<Self> {
        let header = bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
        let mut rest = &header[4..];
        // A cheap check first: after corruption, every byte is tried as the start of a frame.
        let plausible = (APPEND..=IDENTITY).contains(&rest[0]) && rest[1] <= 1 && rest[2..4] == [0, 0];
        if !plausible || header[..4] != header_checksum(rest, salt).to_le_bytes() {
            return None;
        }
        let (kind, is_last) = (rest.get_u8(), rest.get_u8() == 1);
        rest.advance(2);
        let (length, body_checksum) = (rest.get_u32_le(), rest.get_u32_le());
        Some(Self { kind, is_last, length, body_checksum, sequence: rest.get_u64_le(), synced: rest.get_u64_le() })
    }

    pub(super) fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.length as usize + 1
    }
}

fn header_checksum(rest: &[u8], salt: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), rest)
}

/// An operation decoded from a frame, with the data that its replay needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DecodedFrame {
    /// The operation; the payload of an entry is left out.
    pub(super) operation: StorageOperation,
    /// For a truncation, the last remaining entry.
    pub(super) last_entry: Option<LogPosition>,
}

/// The most bytes that [`encode`] appends for an operation.
pub(super) fn encoded_bytes_max(operation: &StorageOperation) -> u64 {
    // An append's body is a position of 16 bytes and the payload. No other body exceeds 32 bytes.
    let body_bytes = match operation {
        StorageOperation::Append(record) => 16 + record.payload.len(),
        _ => 32,
    };
    (FRAME_HEADER_BYTES + body_bytes + 1) as u64
}

/// Appends the frame of an operation to `buffer`. `last_entry` is the last log entry after the operation.
pub(super) fn encode(
    operation: &StorageOperation,
    last_entry: Option<LogPosition>,
    salt: u64,
    sequence: u64,
    synced: u64,
    is_last: bool,
    buffer: &mut Vec<u8>,
) {
    let start = buffer.len();
    buffer.put_bytes(0, FRAME_HEADER_BYTES);
    let kind = match operation {
        StorageOperation::Append(record) => {
            record::put_position(buffer, record.position);
            buffer.put_slice(&record.payload);
            APPEND
        }
        StorageOperation::TruncateAfter(_) => {
            record::put_option(buffer, last_entry, record::put_position);
            TRUNCATE
        }
        StorageOperation::PurgeTo(position) => {
            record::put_position(buffer, *position);
            PURGE
        }
        StorageOperation::SaveVote(vote) => {
            record::put_vote(buffer, *vote);
            VOTE
        }
        StorageOperation::SaveCommitted(position) => {
            record::put_position(buffer, *position);
            COMMITTED
        }
        StorageOperation::SaveIdentity(identity) => {
            record::put_identity(buffer, *identity);
            IDENTITY
        }
    };
    let body = &buffer[start + FRAME_HEADER_BYTES..];
    let (length, body_checksum) = (u32::try_from(body.len()).unwrap_or(u32::MAX), crc32c::crc32c(body));
    buffer.put_u8(END_MARK);
    let mut header = &mut buffer[start + 4..start + FRAME_HEADER_BYTES];
    header.put_u8(kind);
    header.put_u8(u8::from(is_last));
    header.put_u16_le(0);
    header.put_u32_le(length);
    header.put_u32_le(body_checksum);
    header.put_u64_le(sequence);
    header.put_u64_le(synced);
    let checksum = header_checksum(&buffer[start + 4..start + FRAME_HEADER_BYTES], salt);
    buffer[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedFrame<'a> {
    Frame(FrameHeader, &'a [u8]),
    /// A valid header. The frame has this many bytes, not all of which are in the buffer.
    Partial(usize),
    Invalid,
}

pub(super) fn parse(bytes: &[u8], salt: u64) -> ParsedFrame<'_> {
    let Some(header) = FrameHeader::decode(bytes, salt) else { return ParsedFrame::Invalid };
    let Some(frame) = bytes.get(..header.frame_bytes()) else { return ParsedFrame::Partial(header.frame_bytes()) };
    let body = &frame[FRAME_HEADER_BYTES..frame.len() - 1];
    match frame.last() == Some(&END_MARK) && crc32c::crc32c(body) == header.body_checksum {
        true => ParsedFrame::Frame(header, body),
        false => ParsedFrame::Invalid,
    }
}

pub(super) fn decode(header: &FrameHeader, mut body: &[u8]) -> Result<DecodedFrame, RecordError> {
    let body = &mut body;
    let mut last_entry = None;
    let operation = match header.kind {
        APPEND => {
            let position = record::get_position(body)?;
            *body = &[];
            StorageOperation::Append(LogRecord { position, payload: bytes::Bytes::new() })
        }
        TRUNCATE => {
            last_entry = record::get_option(body, record::get_position)?;
            StorageOperation::TruncateAfter(last_entry.map(|last_entry| last_entry.index))
        }
        PURGE => StorageOperation::PurgeTo(record::get_position(body)?),
        VOTE => StorageOperation::SaveVote(record::get_vote(body)?),
        COMMITTED => StorageOperation::SaveCommitted(record::get_position(body)?),
        IDENTITY => StorageOperation::SaveIdentity(record::get_identity(body)?),
        _ => return Err(RecordError::Malformed),
    };
    if body.is_empty() { Ok(DecodedFrame { operation, last_entry }) } else { Err(RecordError::Malformed) }
}

/// The log entry in the body of a valid frame; `None` if the frame has another operation.
pub(super) fn log_entry<'a>(header: &FrameHeader, body: &'a [u8]) -> Option<(LogPosition, &'a [u8])> {
    let mut rest = body;
    if header.kind != APPEND || rest.len() < 16 {
        return None;
    }
    let position = LogPosition { term: Term(rest.get_u64_le()), index: LogIndex(rest.get_u64_le()) };
    Some((position, rest))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TailState {
    /// Nothing was written there.
    Empty,
    /// A torn write, which lost its end or some sectors in a power failure. It was never completely on disk.
    Torn,
    /// A write that was completely on disk, and was corrupted later.
    Corrupt,
}

/// Classifies the bytes of a segment from `offset` to its end. The frame with number `sequence` should begin at
/// `offset`.
pub(super) fn classify_tail(bytes: &[u8], offset: usize, salt: u64, sequence: u64) -> TailState {
    let tail = &bytes[offset.min(bytes.len())..];
    let Some(last_nonzero) = tail.iter().rposition(|byte| *byte != 0) else { return TailState::Empty };
    // If a later frame says that the expected frame had been synced, the expected frame cannot be a torn write.
    let proves_durable =
        |start: usize| FrameHeader::decode(&tail[start..], salt).is_some_and(|header| header.synced > sequence);
    if (1..=last_nonzero).any(proves_durable) {
        return TailState::Corrupt;
    }
    // The length of the frame. If its header is corrupt, the length is unknown, so only the header and the first byte
    // of the body are checked. That byte is included because an intact header may end in zeros, which would look like a
    // lost sector, while a body begins with a term, an ID or the like, whose first byte is rarely zero.
    let length = FrameHeader::decode(tail, salt).map_or(FRAME_HEADER_BYTES + 1, |header| header.frame_bytes());
    let lacks_its_end = last_nonzero + 1 < length;
    if lacks_its_end || lacks_a_sector(tail, offset, length) { TailState::Torn } else { TailState::Corrupt }
}

/// Whether the first `length` bytes of `tail` are all zeros within one of the sectors that they span, which means that
/// the sector never reached the disk. `offset` is the position of `tail` in the file.
fn lacks_a_sector(tail: &[u8], offset: usize, length: usize) -> bool {
    let mut start = 0;
    while start < length.min(tail.len()) {
        let end = start + SECTOR_BYTES - (offset + start) % SECTOR_BYTES;
        let part = &tail[start..end.min(length).min(tail.len())];
        if part.iter().all(|byte| *byte == 0) {
            return true;
        }
        start = end;
    }
    false
}

#[cfg(test)]
mod tests {
    use d_engine_proto::NodeId;

    use super::*;
    use crate::storage::Vote;

    /// The frame is the only one of its write (`is_last` is true), and no later frame says that it was synced.
    #[test]
    fn damaged_and_torn_last_frames_are_distinguished_at_any_offset() {
        let (salt, sequence) = (7, 9);
        let vote = Vote { term: Term(3), node_id: NodeId(2), committed: true };
        let mut frame = Vec::new();
        encode(&StorageOperation::SaveVote(vote), None, salt, sequence, 0, true, &mut frame);
        for offset in SEGMENT_HEADER_BYTES..SEGMENT_HEADER_BYTES + SECTOR_BYTES {
            let mut intact = vec![0; 2 * SEGMENT_HEADER_BYTES];
            intact[offset..offset + frame.len()].copy_from_slice(&frame);
            for changed in 0..frame.len() {
                let mut bytes = intact.clone();
                bytes[offset + changed] ^= 1;
                assert_eq!(
                    classify_tail(&bytes, offset, salt, sequence),
                    TailState::Corrupt,
                    "byte {changed} of one at {offset}"
                );
            }
            let sector_boundary = offset.next_multiple_of(SECTOR_BYTES);
            if sector_boundary > offset && sector_boundary < offset + frame.len() {
                for missing in [offset..sector_boundary, sector_boundary..offset + frame.len()] {
                    let mut bytes = intact.clone();
                    bytes[missing].fill(0);
                    assert_eq!(classify_tail(&bytes, offset, salt, sequence), TailState::Torn, "of one at {offset}");
                }
            }
        }
    }
}
