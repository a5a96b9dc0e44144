//! The log, wire and snapshot formats of a typed state machine (a [`Machine`]): protobuf envelopes around the
//! application's encoded values. Every later release must be able to read these formats: `typed/tests/recording.rs`
//! tests that with recorded bytes.
//!
//! ```text
//! a command, in the log and when forwarded     MAGIC  format  Request
//! its result, when forwarded                   Reply
//! a snapshot's `METADATA_FILE`                 MAGIC  format  SnapshotMetadata
//! a snapshot's `STATE_FILE`                    what Machine::save wrote
//! ```
//!
//! `MAGIC` and `format` (the format number) are one byte each.
//!
//! Protobuf skips unknown fields, so a new field that affects the state needs a new format. Format 2 adds
//! [`Machine::VERSION`]. Messages whose machine version is 0 are written in format 1.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use d_engine_proto::v1;
use prost::Message;

use super::{Machine, codec};
use crate::storage::LogPosition;

/// The first byte of an envelope. The log of another state machine is likely to contain text or MessagePack, and
/// neither can begin with this byte.
const MAGIC: u8 = 0xc1;
const FORMAT_MAX: u8 = 2;

pub(super) const METADATA_FILE: &str = "engine";
pub(super) const STATE_FILE: &str = "machine";

/// The minimum lifetime of an unused session; far longer than any request is retried. All members must agree on it.
pub(super) const SESSION_TTL_MS: u64 = 3_600_000;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    /// The client's session and sequence number, for deduplication. A request without them has no command: it opens a
    /// session if `version` is 0, and otherwise makes the cluster agree on `version`.
    #[prost(message, optional, tag = "1")]
    pub(crate) call: Option<v1::SessionCall>,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) command: Bytes,
    /// A [`Machine::VERSION`]. In the log, it is a version that all members support. In a forwarded request, it is the
    /// lowest version that the sender needs.
    #[prost(uint32, tag = "3")]
    pub(crate) version: u32,
}

impl Request {
    pub(crate) fn agree_on_version(version: u32) -> Self {
        Self { version, ..Self::default() }
    }

    /// A request that only advances the store time. Format 1 has no no-op, so this is a command in a session that never
    /// exists, which every member rejects without applying it. A member decodes the command before it looks up the
    /// session, so `command` must be decodable by every member.
    pub(crate) fn no_op(command: Bytes) -> Self {
        Self {
            call: Some(v1::SessionCall { session: u64::MAX, sequence: 1, acknowledged_through: 0 }),
            command,
            version: 0,
        }
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        encode(self, self.version)
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Reply {
    /// The log entry that carried the request.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) session: u64,
    /// The application's encoded response to the command; empty if it could not be encoded.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) response: Bytes,
    #[prost(message, optional, tag = "4")]
    pub(crate) error: Option<v1::ForwardedError>,
}

impl Reply {
    pub(crate) fn failed(detail: v1::ErrorDetail, message: String) -> Self {
        Self { error: Some(v1::ForwardedError { detail: Some(detail), message }), ..Self::default() }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub(super) position: Option<Position>,
    #[prost(uint64, tag = "2")]
    pub(super) store_time_ns: u64,
    #[prost(message, optional, tag = "3")]
    pub(super) membership_position: Option<Position>,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) membership: Bytes,
    #[prost(uint64, tag = "5")]
    pub(super) last_session: u64,
    /// Encoded [`v1::StoredSession`]s. The key is the session ID. Each cached response in a session carries the CRC-32C
    /// of its command, by which a retry is recognized.
    #[prost(btree_map = "uint64, bytes", tag = "6")]
    pub(super) sessions: BTreeMap<u64, Vec<u8>>,
    #[prost(uint32, tag = "7")]
    pub(super) version: u32,
}

impl SnapshotMetadata {
    pub(super) fn to_bytes(&self) -> Bytes {
        encode(self, self.version)
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Position {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
}

impl From<LogPosition> for Position {
    fn from(position: LogPosition) -> Self {
        Self { term: position.term.get(), index: position.index.get() }
    }
}

impl From<Position> for LogPosition {
    fn from(position: Position) -> Self {
        Self { term: position.term.into(), index: position.index.into() }
    }
}

/// Wraps `message` in an envelope of the oldest format that can carry `machine_version`.
fn encode(message: &impl Message, machine_version: u32) -> Bytes {
    let mut encoded = Vec::with_capacity(2 + message.encoded_len());
    encoded.extend([MAGIC, if machine_version > 0 { 2 } else { 1 }]);
    message.encode_raw(&mut encoded);
    encoded.into()
}

pub(super) fn decode<T: Message + Default>(encoded: &Bytes) -> io::Result<T> {
    match encoded[..] {
        [MAGIC, 1..=FORMAT_MAX, ..] => Ok(T::decode(encoded.slice(2..))?),
        [MAGIC, format, ..] => {
            Err(io::Error::other(format!("it has format {format}, but this d-engine only reads up to {FORMAT_MAX}")))
        }
        _ => Err(io::Error::other("it was not written by a Replica")),
    }
}

/// A decoded [`Request`]. `hash` is the CRC-32C of the encoded command, by which a retry is recognized.
pub(crate) enum DecodedRequest<C> {
    OpenSession,
    AgreeOnVersion(u32),
    Apply { call: v1::SessionCall, hash: u64, command: C },
}

pub(crate) fn decode_request<M: Machine>(encoded: &Bytes) -> io::Result<DecodedRequest<M::Command>> {
    let Request { call, command, version } = decode(encoded)?;
    check_version_supported::<M>(version)?;
    let Some(call) = call else {
        return Ok(if version == 0 { DecodedRequest::OpenSession } else { DecodedRequest::AgreeOnVersion(version) });
    };
    Ok(DecodedRequest::Apply { call, hash: crc32c::crc32c(&command).into(), command: codec::read(&command[..])? })
}

pub(super) fn check_version_supported<M: Machine>(needed: u32) -> io::Result<()> {
    if needed <= M::VERSION {
        return Ok(());
    }
    Err(io::Error::other(format!("it needs version {needed} of the machine, but this node has version {}", M::VERSION)))
}
