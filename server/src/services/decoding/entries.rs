//! Counts the entries of all repeated fields (lists) in an encoded protobuf message without decoding it, so that a
//! message that would take too much memory can be rejected first.
//!
//! The count must cover everything that prost allocates, even for a message that prost rejects halfway. So the counter
//! rejects every field that extends beyond its message, which prost notices only after it has decoded the field.

use std::mem;

use d_engine_proto::fields::Malformed;

use super::schema::{MessageType, SCHEMA};

/// The nesting limit for messages with lists. prost's own limit is 100.
const DEPTH_MAX: usize = 128;

/// Scans one message, which may arrive in chunks. It reads only the keys (field number and wire type) and lengths of
/// fields, and only in messages that have lists.
pub(super) struct EntryCounter {
    entries: usize,
    /// The innermost message that is being read.
    current: OpenMessage,
    /// The enclosing messages.
    outer: Vec<OpenMessage>,
    /// Bytes to skip before the next varint.
    skip_bytes: usize,
    /// The meaning of the next varint.
    expected: Expected,
    /// The partly read varint: its value so far, and the number of bits read.
    varint: (u64, u32),
}

#[derive(Clone, Copy)]
struct OpenMessage {
    message_type: Option<MessageType>,
    /// The bytes that are not yet read or skipped, excluding those of an open nested message.
    remaining_bytes: usize,
}

#[derive(Clone, Copy)]
enum Expected {
    Key,
    /// The value of a varint field.
    IgnoredValue,
    /// The length of a field. The field's content is scanned if it is a message with lists.
    Length(Option<MessageType>),
}

impl EntryCounter {
    /// A counter for a message of `bytes` bytes. Without a `message_type`, the whole message is skipped.
    pub(super) fn new(message_type: Option<MessageType>, bytes: usize) -> Self {
        let (remaining_bytes, skip_bytes) = if message_type.is_some() { (bytes, 0) } else { (0, bytes) };
        let current = OpenMessage { message_type, remaining_bytes };
        Self { entries: 0, current, outer: Vec::new(), skip_bytes, expected: Expected::Key, varint: (0, 0) }
    }

    pub(super) fn entries(&self) -> usize {
        self.entries
    }

    pub(super) fn read(&mut self, mut chunk: &[u8]) -> Result<(), Malformed> {
        loop {
            let skip_bytes = self.skip_bytes.min(chunk.len());
            self.skip_bytes -= skip_bytes;
            let Some((&byte, rest)) = chunk[skip_bytes..].split_first() else { return Ok(()) };
            chunk = rest;
            let (value, bits) = self.varint;
            // A message may end only between two fields.
            while self.current.remaining_bytes == 0 && bits == 0 && matches!(self.expected, Expected::Key) {
                self.current = self.outer.pop().ok_or(Malformed)?;
            }
            self.consume(1)?;
            // Each byte of a varint has seven bits of the value. The high bit is set if another byte follows.
            let value = value | u64::from(byte & 0x7f).checked_shl(bits).ok_or(Malformed)?;
            if byte < 0x80 {
                self.varint = (0, 0);
                self.handle_varint(value)?;
            } else {
                self.varint = (value, bits + 7);
            }
        }
    }

    fn handle_varint(&mut self, varint: u64) -> Result<(), Malformed> {
        match mem::replace(&mut self.expected, Expected::Key) {
            // The low three bits of a key are the wire type: 0 is a varint, 1 is 64 bits, 2 is length-delimited and 5
            // is 32 bits.
            Expected::Key => match varint & 7 {
                0 => self.expected = Expected::IgnoredValue,
                1 => self.skip_bytes = self.consume(8)?,
                2 => {
                    let field =
                        self.current.message_type.and_then(|message_type| SCHEMA.field(message_type, varint >> 3));
                    self.entries += usize::from(field.is_some_and(|field| field.is_list));
                    self.expected = Expected::Length(field.and_then(|field| field.nested));
                }
                // The start or end of a group. prost skips a group's fields, and here they count as fields of the
                // message.
                3 | 4 => {}
                5 => self.skip_bytes = self.consume(4)?,
                _ => return Err(Malformed),
            },
            Expected::IgnoredValue => {}
            Expected::Length(None) => self.skip_bytes = self.consume(varint)?,
            Expected::Length(_) if self.outer.len() == DEPTH_MAX => return Err(Malformed),
            Expected::Length(message_type) => {
                let nested = OpenMessage { message_type, remaining_bytes: self.consume(varint)? };
                self.outer.push(mem::replace(&mut self.current, nested));
            }
        }
        Ok(())
    }

    /// Subtracts `bytes` from the rest of the current message, and returns them as `usize`.
    fn consume(&mut self, bytes: u64) -> Result<usize, Malformed> {
        let bytes = usize::try_from(bytes).map_err(|_| Malformed)?;
        self.current.remaining_bytes = self.current.remaining_bytes.checked_sub(bytes).ok_or(Malformed)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1::{self, txn_operation::Operation};
    use prost::Message;

    use super::*;

    fn count_encoded(message: &[u8], chunk_bytes: usize) -> Result<usize, Malformed> {
        let mut counter = EntryCounter::new(SCHEMA.method("/d_engine.v1.Kv/Txn").input, message.len());
        message.chunks(chunk_bytes).try_for_each(|chunk| counter.read(chunk)).map(|()| counter.entries())
    }

    fn count_decoded(txn: &v1::TxnRequest) -> usize {
        let operations = txn.then.iter().chain(&txn.otherwise).map(|operation| match &operation.operation {
            Some(Operation::Txn(nested)) => 1 + count_decoded(nested),
            _ => 1,
        });
        txn.compare.len() + operations.sum::<usize>()
    }

    fn random_txn(random: &mut fastrand::Rng, depth: u32) -> v1::TxnRequest {
        let [then, otherwise] = [random.usize(..4), random.usize(..3)].map(|count| {
            let operations = (0..count).map(|_| match random.u32(..3) {
                0 if depth > 0 => Some(Operation::Txn(random_txn(random, depth - 1))),
                // A value whose bytes look like encoded list entries, and must not be counted.
                1 => Some(Operation::Put(v1::PutRequest { value: b"\x12\0".repeat(70).into(), ..Default::default() })),
                _ => None,
            });
            operations.map(|operation| v1::TxnOperation { operation }).collect()
        });
        let compare = vec![v1::Compare { relation: 1, ..Default::default() }; random.usize(..3)];
        v1::TxnRequest { compare, then, otherwise, read: Some(v1::ReadOptions::default()), session: None }
    }

    #[test]
    fn entries_are_never_undercounted_even_in_corrupt_message() {
        let mut random = fastrand::Rng::with_seed(crate::seed::seed());
        for _ in 0..2000 {
            let txn = random_txn(&mut random, 3);
            let mut message = txn.encode_to_vec();
            assert_eq!(count_encoded(&message, random.usize(1..50)), Ok(count_decoded(&txn)), "{txn:?}");

            let at = random.usize(..message.len());
            message[at] = random.u8(..);
            // `merge` keeps the fields that it decoded before an error.
            let mut partial = v1::TxnRequest::default();
            let _ = partial.merge(&message[..]);
            let entries = count_encoded(&message, random.usize(1..50));
            assert!(entries.is_err() || entries.is_ok_and(|entries| entries >= count_decoded(&partial)), "{message:?}");
        }
    }

    #[test]
    fn unknown_fields_do_not_affect_entry_count() {
        // `entry` is an empty operation. The unknown fields are, in order: a varint, 64 bits, bytes that look like an
        // entry, a group, and 32 bits.
        let entry: &[u8] = &[0x12, 0];
        let group: &[u8] = &[0x2b, 0x30, 1, 0x2c];
        for unknown in [&[0x28, 0x80, 1][..], &[0x29; 9], &[0x2a, 2, 0x12, 0], group, &[0x2d; 5]] {
            let message = [entry, unknown, entry].concat();
            assert_eq!(v1::TxnRequest::decode(&message[..]).map(|txn| count_decoded(&txn)), Ok(2), "{unknown:?}");
            assert_eq!(count_encoded(&message, 1), Ok(2), "{unknown:?}");
        }
    }

    #[test]
    fn field_overrunning_its_message_is_malformed() {
        // An operation of two bytes, whose nested transaction declares a length of four bytes.
        assert_eq!(count_encoded(&[0x12, 2, 0x32, 4, 0x12, 0, 0x12, 0], 8), Err(Malformed));
        // An operation that ends between the field key and the length of its nested transaction.
        assert_eq!(count_encoded(&[0x12, 1, 0x32, 4, 0x12, 0, 0x12, 0], 8), Err(Malformed));
    }
}
