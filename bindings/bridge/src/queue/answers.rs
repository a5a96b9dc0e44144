//! Encodes answers into an `AnswerBatch`, one at a time.

use std::mem;

use d_engine_proto::fields::put_number;

use super::ReservedSlot;
use crate::messages::Reply;

// Fields of `v1::AnswerBatch` and `v1::Answer`.
const ANSWERS: u8 = 1;
const ID: u32 = 1;

/// The size of an answer's length prefix. It is fixed, because the length is known only after encoding. Five bytes
/// allow 32 GiB, which the answer to `WatchFromSnapshot` may need.
const LENGTH_BYTES: usize = 5;

#[derive(Debug, Default)]
pub(super) struct AnswerBuffer {
    pub(super) encoded: Vec<u8>,
    pub(super) count: usize,
    /// The slots that become free when these answers are drained.
    pub(super) slots: Vec<ReservedSlot>,
}

impl AnswerBuffer {
    pub(super) fn push(&mut self, id: u64, reply: &Reply) {
        let encoded = &mut self.encoded;
        encoded.push(ANSWERS << 3 | 2);
        let length_at = encoded.len();
        encoded.extend_from_slice(&[0; LENGTH_BYTES]);
        put_number(encoded, ID, id);
        reply.encode(encoded);
        let length = encoded.len() - length_at - LENGTH_BYTES;
        let bits = |shift: u32| (length >> shift).to_le_bytes()[0] & 0x7f;
        let varint = [bits(0) | 0x80, bits(7) | 0x80, bits(14) | 0x80, bits(21) | 0x80, bits(28)];
        encoded[length_at..length_at + LENGTH_BYTES].copy_from_slice(&varint);
        self.count += 1;
    }

    /// Moves all answers of `other` here, without a copy if this buffer is empty.
    pub(super) fn append(&mut self, other: &mut Self) {
        self.count += mem::take(&mut other.count);
        self.slots.append(&mut other.slots);
        if self.encoded.is_empty() {
            mem::swap(&mut self.encoded, &mut other.encoded);
        } else {
            self.encoded.append(&mut other.encoded);
        }
    }
}
