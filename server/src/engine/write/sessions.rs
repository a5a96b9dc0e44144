//! Encodes commands for the Raft log. A command in a client session also carries the session, its sequence number and a
//! hash of its payload, with which the state machine deduplicates retries: the hash shows whether a repeated sequence
//! number is really the same command.

use std::hash::Hasher;

use bytes::{Bytes, BytesMut};
use d_engine_proto::defaults;
use d_engine_proto::v1::{self, command::Command};
use prost::Message;
use siphasher::sip::SipHasher24;

/// The most bytes that the session and the hash add to an encoded command. The trace context is counted with the
/// command.
const SESSION_BYTES_MAX: usize = 64;

/// Writes the default TTL into a command that opens a session without one: the default may differ on the members that
/// apply the command.
pub(in crate::engine) fn set_default_ttl(command: &mut Command) {
    if let Command::SessionRegister(request @ v1::SessionRegisterRequest { ttl_ms: 0 }) = command {
        request.ttl_ms = defaults::SESSION_TTL_MS;
    }
}

/// Encodes a command for the log, with a hash of its payload if it has a session. `buffer` must be empty, and is left
/// empty: the result is split off from it, so that many commands share one allocation.
pub(in crate::engine) fn encode(mut command: v1::Command, buffer: &mut BytesMut) -> Bytes {
    let session = command.session.take();
    buffer.reserve(command.encoded_len() + if session.is_some() { SESSION_BYTES_MAX } else { 0 });
    // The trace context, the stamp and the author are not hashed: a retry is the same command in another span, later,
    // and perhaps after another login.
    let (trace, author) = (command.trace.take(), std::mem::take(&mut command.author));
    let stamp = command.stamp.take();
    command.encode_raw(buffer);
    // The buffer now holds only the payload. Append the other fields: in protobuf, the concatenated encodings of two
    // parts of a message are an encoding of the whole.
    // The command's `session_owner` (the owner of a session that it opens) was encoded with the payload. The 0 below
    // does not overwrite it, because protobuf does not encode a 0.
    if session.is_some() {
        let payload_hash = payload_hash(buffer);
        v1::Command { command: None, session, payload_hash, trace, author, session_owner: 0, stamp }.encode_raw(buffer);
    } else if trace.is_some() || author != 0 || stamp.is_some() {
        v1::Command { trace, author, stamp, ..v1::Command::default() }.encode_raw(buffer);
    }
    buffer.split().freeze()
}

/// SipHash-2-4 with the key zero. The log keeps the hash, to compare it with that of a retry. A retry may come through
/// a node of another version, so the hash must be the same in every version.
fn payload_hash(bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher24::new();
    hasher.write(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::operation::take_session;

    fn put(value: &'static str) -> Command {
        let session = Some(v1::SessionCall { session: 7, sequence: u64::MAX, acknowledged_through: u64::MAX });
        Command::Put(v1::PutRequest { key: "k".into(), value: value.into(), session, ..Default::default() })
    }

    fn proposed(mut command: Command) -> v1::Command {
        let session = take_session(&mut command);
        let command = v1::Command { command: Some(command), session, ..v1::Command::default() };
        v1::Command::decode(encode(command, &mut BytesMut::new())).unwrap()
    }

    #[test]
    fn encoded_command_carries_session_and_payload_hash() {
        let command = proposed(put("v"));
        assert_eq!(command.session.unwrap().session, 7);
        let Some(Command::Put(request)) = command.command else { panic!("not a put") };
        assert_eq!((request.session, &request.value[..]), (None, b"v".as_slice()));
        assert_eq!(command.payload_hash, proposed(put("v")).payload_hash);
        assert_ne!(command.payload_hash, proposed(put("w")).payload_hash);
    }

    #[test]
    fn payload_hash_ignores_trace_context() {
        let encoded_with_trace = |trace: Option<v1::TraceContext>| {
            let mut command = put("v");
            let session = take_session(&mut command);
            let command = v1::Command { command: Some(command), session, trace, ..v1::Command::default() };
            v1::Command::decode(encode(command, &mut BytesMut::new())).unwrap()
        };
        let span = |id| v1::TraceContext::new([7; 16], [id; 8], 1);
        let (first, second) = (encoded_with_trace(span(1)), encoded_with_trace(span(2)));
        assert_eq!((first.trace.clone(), second.trace.clone()), (span(1), span(2)));
        assert_eq!(first.payload_hash, encoded_with_trace(None).payload_hash);
        assert_eq!(v1::Command { trace: span(1), ..second }, first);
    }

    #[test]
    fn payload_hash_is_stable_across_releases() {
        // The expected values come from an independent implementation that passes the hash's reference test vectors.
        assert_eq!(payload_hash(b""), 0x1e92_4b9d_7377_00d7);
        assert_eq!(payload_hash(b"a command"), 0x25e9_6403_d839_a6f7);
        assert_eq!(proposed(put("v")).payload_hash, payload_hash(&[10, 6, 10, 1, b'k', 18, 1, b'v']));
    }
}
