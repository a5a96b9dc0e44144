//! Reads puts field by field on their way into the log and out of it, and writes their replies in the same way. With 64
//! puts in flight, one takes 23,000 instructions in a client and a single member together. The generated types would add
//! 1,300 to [`request`], 2,700 on every member to [`command`] and [`write_reply`], and 1,100 to [`reply`].
//!
//! The result is the same as with the generated types. `None` stands for unusual fields or malformed bytes: use the
//! generated types for those.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::fields::{Field, Fields, number_len};
use crate::v1;

/// A put as the log has it, under its session if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Put<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The session's call, and the hash of the command.
    pub call: Option<(v1::SessionCall, u64)>,
    /// The author, as in [`v1::Command`].
    pub author: u64,
}

/// The put request in `part`, which shares the memory of `whole`.
#[must_use]
pub fn request(whole: &Bytes, part: &[u8]) -> Option<v1::PutRequest> {
    let mut put = v1::PutRequest::default();
    for field in Fields::of(part) {
        match field.ok()? {
            (1, Field::Bytes(key)) => put.key = whole.slice_ref(key),
            (2, Field::Bytes(value)) => put.value = whole.slice_ref(value),
            (15, Field::Bytes(session)) if put.session.is_none() => put.session = Some(session_call(session)?),
            _ => return None,
        }
    }
    Some(put)
}

/// The put in an encoded [`v1::Command`] whose fields are in order.
#[must_use]
pub fn command(command: &[u8]) -> Option<Put<'_>> {
    let mut fields = Fields::of(command);
    let mut request = Fields::of(fields.next_part(1)?);
    let (key, value) = (request.next_bytes(1), request.next_bytes(2));
    let session = match fields.next_part(16) {
        Some(call) => Some(session_call(call)?),
        None => None,
    };
    let (payload_hash, author) = (fields.next_fixed64(17), fields.next_number(22));
    let is_usual = request.rest() == 0 && fields.rest() == 0;
    is_usual.then(|| Put { key, value, call: session.map(|session| (session, payload_hash)), author })
}

/// Appends the [`v1::CommandReply`] to a put, if it says nothing but the store's revision after the put.
pub fn write_reply(reply: &mut BytesMut, revision: u64) {
    // Two keys, an empty message, and the number.
    let mut bytes = [0; 13];
    let mut rest = &mut bytes[..];
    if revision != 0 {
        encode_key(1, WireType::Varint, &mut rest);
        encode_varint(revision, &mut rest);
    }
    encode_key(2, WireType::LengthDelimited, &mut rest);
    rest.put_u8(0);
    let length = 13 - rest.len();
    reply.extend_from_slice(&bytes[..length]);
}

/// Bytes that [`write_reply`] writes.
#[must_use]
pub fn reply_len(revision: u64) -> usize {
    number_len(revision) + 2
}

/// The revision in what [`write_reply`] wrote.
#[must_use]
pub fn reply(reply: &[u8]) -> Option<u64> {
    let mut fields = Fields::of(reply);
    let (revision, put) = (fields.next_number(1), fields.next_part(2)?);
    (revision != 0 && put.is_empty() && fields.rest() == 0).then_some(revision)
}

fn session_call(part: &[u8]) -> Option<v1::SessionCall> {
    let mut fields = Fields::of(part);
    let (session, sequence) = (fields.next_number(1), fields.next_number(2));
    let call = v1::SessionCall { session, sequence, acknowledged_through: fields.next_number(3) };
    (fields.rest() == 0).then_some(call)
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn put(bytes: usize) -> v1::PutRequest {
        v1::PutRequest { key: vec![b'k'; bytes].into(), value: vec![b'v'; 2 * bytes].into(), ..Default::default() }
    }

    fn proposed(put: v1::PutRequest, session: Option<v1::SessionCall>) -> v1::Command {
        let command = Some(v1::command::Command::Put(put));
        v1::Command { command, session, payload_hash: u64::from(session.is_some()) << 60, ..Default::default() }
    }

    #[test]
    fn puts_read_as_the_generated_types_read_them() {
        for bytes in [0, 1, 300, 20_000] {
            for number in [0, 1, 300, u64::MAX] {
                let call = v1::SessionCall { session: number, sequence: number / 2, acknowledged_through: number / 3 };
                for session in [None, Some(call)] {
                    let put = v1::PutRequest { session, ..put(bytes) };
                    let whole = Bytes::from(put.encode_to_vec());
                    assert_eq!(request(&whole, &whole), Some(put.clone()));
                    let put = v1::PutRequest { session: None, ..put };
                    let (key, value) = (put.key.clone(), put.value.clone());
                    let whole = v1::Command { author: number, ..proposed(put, session) };
                    let call = session.map(|session| (session, whole.payload_hash));
                    assert_eq!(
                        command(&whole.encode_to_vec()),
                        Some(Put { key: &key, value: &value, call, author: number })
                    );
                }
            }
        }
    }

    #[test]
    fn unusual_commands_are_left_to_the_generated_types() {
        let usual = proposed(put(1), None).encode_to_vec();
        assert!(command(&usual).is_some());
        let delete = v1::command::Command::Delete(v1::DeleteRequest { key: "k".into(), ..Default::default() });
        let delete = v1::Command { command: Some(delete), ..Default::default() }.encode_to_vec();
        let leased = proposed(v1::PutRequest { lease: 7, ..put(1) }, None).encode_to_vec();
        let trace = v1::TraceContext::new([7; 16], [7; 8], 1);
        let traced = v1::Command { trace, ..proposed(put(1), None) }.encode_to_vec();
        let call = Some(v1::SessionCall { session: 1, ..v1::SessionCall::default() });
        let misplaced = proposed(v1::PutRequest { session: call, ..put(1) }, None).encode_to_vec();
        // Of several commands the last one counts, and two puts are one with the fields of both.
        let (twice, other) = ([&usual[..], &usual].concat(), [&usual[..], &delete].concat());
        for unusual in [delete, leased, traced, misplaced, twice, other, usual[..3].to_vec(), Vec::new()] {
            assert_eq!(command(&unusual), None);
        }
    }

    #[test]
    fn replies_are_those_of_the_generated_types() {
        let encoded = |revision, put| {
            v1::CommandReply { revision, reply: Some(v1::command_reply::Reply::Put(put)) }.encode_to_vec()
        };
        for revision in [0, 1, 127, 128, u64::MAX] {
            let mut written = BytesMut::new();
            write_reply(&mut written, revision);
            assert_eq!(written, encoded(revision, v1::PutResponse::default()));
            assert_eq!(reply_len(revision), written.len());
            assert_eq!(reply(&written), Some(revision).filter(|revision| *revision != 0));
        }
        assert_eq!(reply(&encoded(7, v1::PutResponse { lease: 3, ..Default::default() })), None);
        let error = v1::command_reply::Reply::Error(v1::CommandError::default());
        assert_eq!(reply(&v1::CommandReply { revision: 7, reply: Some(error) }.encode_to_vec()), None);
    }
}
