//! The payload of a log entry and its encoding. The same bytes go to the disk, to the peers and, as zero-copy slices,
//! to the state machine.
//!
//! ```text
//! payload    = kind:u8 body
//! kind 0     blank       body is empty
//! kind 1     commands    body = store_time_nanoseconds:u64 count:u32 (length:u32 command)*
//! kind 2     membership  body = a protobuf StoredMembership
//! kind 3...  commands    as kind 1, but some of the commands need a higher feature level
//! ```
//! Numbers are little-endian. The encoding is stored on disk, so a change needs a new kind. Each feature level has its
//! own kind, so that an older release rejects the entry and does not misread it.

use std::fmt;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use d_engine_proto::v1;
use prost::Message;

use super::member::Member;
use super::raft::{Entry, Payload, RaftMembership, to_log_id, to_log_position};
use crate::feature_level::FeatureLevel;
use crate::state_machine::{EntryContent, StoreTime};
use crate::storage::LogRecord;

const KIND_BLANK: u8 = 0;
const KIND_MEMBERSHIP: u8 = 2;
const COMMANDS_HEADER_BYTES: usize = 1 + 8 + 4;
/// The bytes that a batch needs for each command, in addition to the command itself.
pub(crate) const COMMAND_OVERHEAD_BYTES: usize = 4;

/// Why a payload cannot be decoded. Its checksum was valid, so the cause is a newer version or a bug.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum DecodeError {
    #[error("the payload is truncated")]
    Truncated,
    #[error("payload kind {0} is unknown to this version")]
    UnknownKind(u8),
    #[error("the membership is malformed: {0}")]
    Membership(String),
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CommandBatch(Bytes);

impl CommandBatch {
    pub(crate) fn encode<'a>(
        store_time: StoreTime,
        commands: impl ExactSizeIterator<Item = &'a Bytes> + Clone,
    ) -> Self {
        Self::encode_for_level(FeatureLevel::Base, store_time, commands)
    }

    /// As [`encode`](Self::encode), with an entry kind that members below `level` reject.
    pub(crate) fn encode_for_level<'a>(
        level: FeatureLevel,
        store_time: StoreTime,
        commands: impl ExactSizeIterator<Item = &'a Bytes> + Clone,
    ) -> Self {
        let commands_bytes: usize = commands.clone().map(|command| COMMAND_OVERHEAD_BYTES + command.len()).sum();
        let mut buffer = BytesMut::with_capacity(COMMANDS_HEADER_BYTES + commands_bytes);
        buffer.put_u8(level.info().entry_kind);
        buffer.put_u64_le(u64::try_from(store_time.0.as_nanos()).unwrap_or(u64::MAX));
        // Lengths fit: a batch is capped far below 4 GiB.
        buffer.put_u32_le(u32::try_from(commands.len()).unwrap_or(u32::MAX));
        for command in commands {
            buffer.put_u32_le(u32::try_from(command.len()).unwrap_or(u32::MAX));
            buffer.put_slice(command);
        }
        Self(buffer.freeze())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.0.get(COMMANDS_HEADER_BYTES..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (command, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(command)
        })
    }

    /// The store time and the commands, sharing this batch's memory.
    pub(super) fn decode(&self) -> Result<(StoreTime, Vec<Bytes>), DecodeError> {
        let mut rest = self.0.clone();
        if rest.remaining() < COMMANDS_HEADER_BYTES {
            return Err(DecodeError::Truncated);
        }
        rest.advance(1);
        let store_time = StoreTime(Duration::from_nanos(rest.get_u64_le()));
        let count = rest.get_u32_le() as usize;
        // The count is untrusted, so the capacity is bounded by the remaining bytes.
        let mut commands = Vec::with_capacity(count.min(rest.remaining() / COMMAND_OVERHEAD_BYTES));
        for _ in 0..count {
            let length = rest.try_get_u32_le().map_err(|_| DecodeError::Truncated)? as usize;
            if rest.remaining() < length {
                return Err(DecodeError::Truncated);
            }
            commands.push(rest.split_to(length));
        }
        if rest.has_remaining() { Err(DecodeError::Truncated) } else { Ok((store_time, commands)) }
    }
}

impl fmt::Debug for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub(crate) fn encode(entry: &Entry) -> LogRecord {
    let payload = match &entry.payload {
        Payload::Blank => Bytes::from_static(&[KIND_BLANK]),
        Payload::Normal(batch) => batch.0.clone(),
        Payload::Membership(membership) => {
            let mut buffer = BytesMut::new();
            buffer.put_u8(KIND_MEMBERSHIP);
            buffer.put_slice(&encode_membership(membership));
            buffer.freeze()
        }
    };
    LogRecord { position: to_log_position(&entry.log_id), payload }
}

/// The inverse of [`encode`]; a batch stays encoded until it is applied.
pub(crate) fn decode(record: LogRecord) -> Result<Entry, DecodeError> {
    let payload = match record.payload.first() {
        None => return Err(DecodeError::Truncated),
        Some(&KIND_BLANK) => Payload::Blank,
        Some(&kind) if FeatureLevel::ALL.iter().any(|level| level.info().entry_kind == kind) => {
            Payload::Normal(CommandBatch(record.payload))
        }
        Some(&KIND_MEMBERSHIP) => Payload::Membership(decode_membership(&record.payload.slice(1..))?),
        Some(&kind) => return Err(DecodeError::UnknownKind(kind)),
    };
    Ok(Entry { log_id: to_log_id(record.position), payload })
}

/// Returns the store time after an entry, and the entry's content for the state machine. `before` is the store time
/// before the entry.
pub(crate) fn decode_for_state_machine(
    payload: &Payload,
    before: StoreTime,
) -> Result<(StoreTime, EntryContent), DecodeError> {
    Ok(match payload {
        Payload::Blank => (before, EntryContent::Blank),
        Payload::Normal(batch) => {
            let (proposed_time, commands) = batch.decode()?;
            // The leader may have proposed the batch before it knew its predecessor's last store time. All nodes apply
            // the log in the same order, so they compute the same maximum.
            let store_time = before.max(proposed_time);
            (store_time, EntryContent::Commands { store_time, commands })
        }
        Payload::Membership(membership) => (before, EntryContent::Membership(encode_membership(membership))),
    })
}

pub(crate) fn encode_membership(membership: &RaftMembership) -> Bytes {
    let voter_sets =
        membership.get_joint_config().iter().map(|set| v1::VoterSet { ids: set.iter().copied().collect() }).collect();
    let members = membership
        .nodes()
        .map(|(id, member)| v1::StoredMember {
            id: *id,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            application_address: member.application_address.clone(),
            incarnation: member.incarnation,
            promotable: member.promotable,
        })
        .collect();
    v1::StoredMembership { voter_sets, members }.encode_to_vec().into()
}

pub(crate) fn decode_membership(bytes: &[u8]) -> Result<RaftMembership, DecodeError> {
    let stored = v1::StoredMembership::decode(bytes).map_err(|error| DecodeError::Membership(error.to_string()))?;
    let voter_sets = stored.voter_sets.into_iter().map(|set| set.ids.into_iter().collect()).collect();
    let members: std::collections::BTreeMap<u32, Member> = stored
        .members
        .into_iter()
        .map(|member| {
            let id = member.id;
            let member = Member {
                peer_address: member.peer_address,
                client_address: member.client_address,
                application_address: member.application_address,
                incarnation: member.incarnation,
                promotable: member.promotable,
            };
            (id, member)
        })
        .collect();
    RaftMembership::new(voter_sets, members).map_err(|error| DecodeError::Membership(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::LogPosition;
    use d_engine_proto::{LogIndex, Term};

    fn position() -> LogPosition {
        LogPosition { term: Term(3), index: LogIndex(17) }
    }

    #[test]
    fn batch_entry_round_trips() {
        let commands = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
        let time = StoreTime(Duration::from_millis(1234));
        let entry = Entry {
            log_id: to_log_id(position()),
            payload: Payload::Normal(CommandBatch::encode(time, commands.iter())),
        };
        let Payload::Normal(batch) = decode(encode(&entry)).unwrap().payload else { panic!("not a batch") };
        assert_eq!(batch.decode().unwrap(), (time, commands.to_vec()));
    }

    #[test]
    fn newer_feature_levels_use_entry_kinds_unknown_to_older_versions() {
        let commands = [Bytes::from_static(b"one")];
        for (level, kind) in [(FeatureLevel::Etcd, 3), (FeatureLevel::Users, 4), (FeatureLevel::Counters, 5)] {
            let payload = Payload::Normal(CommandBatch::encode_for_level(level, StoreTime::default(), commands.iter()));
            let entry = Entry { log_id: to_log_id(position()), payload };
            let record = encode(&entry);
            assert_eq!(record.payload[0], kind);
            assert_eq!(decode(record).unwrap(), entry);
        }
    }

    #[test]
    fn membership_entry_round_trips() {
        let member = Member { peer_address: "a:1".into(), incarnation: 7, promotable: true, ..Member::default() };
        let members = std::collections::BTreeMap::from([(1, member.clone()), (2, member)]);
        let membership = RaftMembership::new(vec![[1].into(), [1, 2].into()], members).unwrap();
        let entry = Entry { log_id: to_log_id(position()), payload: Payload::Membership(membership.clone()) };
        assert_eq!(decode(encode(&entry)).unwrap().payload, Payload::Membership(membership));
    }

    #[test]
    fn truncated_batch_is_rejected_at_every_length() {
        let commands = [Bytes::from_static(b"one"), Bytes::from_static(b"two")];
        let whole = CommandBatch::encode(StoreTime::default(), commands.iter()).0;
        for length in 0..whole.len() {
            assert_eq!(CommandBatch(whole.slice(..length)).decode(), Err(DecodeError::Truncated), "cut at {length}");
        }
    }

    #[test]
    fn unknown_entry_kind_is_reported_in_error() {
        let record = LogRecord { position: position(), payload: Bytes::from_static(&[9]) };
        assert_eq!(decode(record).unwrap_err(), DecodeError::UnknownKind(9));
    }

    /// Payloads of kinds 0 to 2, as they are stored in existing logs. If this test fails, the encoding
    /// has changed: give the new encoding a new kind, and keep reading these payloads.
    #[test]
    fn payloads_of_format_1_are_read_and_written() {
        const BLANK: &str = "00";
        const BATCH: &str = "0180588d490000000002000000030000006f6e6500000000";
        const MEMBERSHIP: &str = concat!(
            "020a030a01010a040a020102121a08011203613a311a03633a312203617070290700000000000000121008021203623a3229",
            "efcdab8967452301"
        );
        let commands = [Bytes::from_static(b"one"), Bytes::new()];
        let time = StoreTime(Duration::from_millis(1234));
        let full = Member {
            peer_address: "a:1".into(),
            client_address: "c:1".into(),
            application_address: "app".into(),
            incarnation: 7,
            promotable: false,
        };
        let other = Member { peer_address: "b:2".into(), incarnation: 0x0123_4567_89ab_cdef, ..Member::default() };
        let members = std::collections::BTreeMap::from([(1, full), (2, other)]);
        let membership = RaftMembership::new(vec![[1].into(), [1, 2].into()], members).unwrap();
        for (hex, payload) in [
            (BLANK, Payload::Blank),
            (BATCH, Payload::Normal(CommandBatch::encode(time, commands.iter()))),
            (MEMBERSHIP, Payload::Membership(membership)),
        ] {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
            let entry = Entry { log_id: to_log_id(position()), payload };
            let record = LogRecord { position: position(), payload: bytes.into() };
            assert_eq!(encode(&entry), record);
            assert_eq!(decode(record).unwrap(), entry);
        }
    }
}
