//! The records that hold a [`StoreState`]: `m`, `n`, `o`, `p` and `q` in the [`encoding`](super::encoding).
//!
//! The markers `o` and `p` persist the cluster's feature level, which sets the directory's format version.

use std::path::Path;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use d_engine_proto::{Epoch, LeaseId, LogIndex, Revision, SessionId, Term};
use rocksdb::DB;

use super::batch::BatchSink;
use super::database::open_error;
use super::encoding::{DecodeError, encode_record, verified_body};
use super::{StoreState, journal};
use crate::storage::{LogPosition, StorageError};

pub(super) const STATE_KEY: &[u8] = b"m";
/// Key of the record of the restore epoch.
const EPOCH_KEY: &[u8] = b"n";
/// Key of the marker for the feature levels `Etcd` and `Users`.
const ETCD_LEVEL_KEY: &[u8] = b"o";
/// Key of the marker for the feature level `Counters`.
const INCREMENT_USED_KEY: &[u8] = b"p";

pub(super) fn write_state(state: &StoreState, sink: &mut impl BatchSink) -> Result<(), rocksdb::Error> {
    // No `..`: a new field must be stored. `encode_state` stores those that are ignored here.
    let StoreState {
        epoch,
        uses_etcd_commands,
        uses_auth,
        uses_counters,
        uses_journal,
        journal: ref summary,
        position: _,
        store_time: _,
        membership: _,
        revision: _,
        compacted: _,
        last_lease: _,
        last_session: _,
    } = *state;
    sink.put(STATE_KEY, &encode_state(state))?;
    // These fields were added to the format later, so each has its own key, which exists only once the field is set.
    if epoch != Epoch(0) {
        sink.put(EPOCH_KEY, &encode_epoch(epoch))?;
    }
    if uses_etcd_commands {
        sink.put(ETCD_LEVEL_KEY, &encode_etcd_level_marker(uses_auth))?;
    }
    if uses_counters {
        sink.put(INCREMENT_USED_KEY, &encode_record(INCREMENT_USED_KEY, &[]))?;
    }
    if uses_journal {
        sink.put(journal::SUMMARY_KEY, &journal::encode_summary(summary.as_deref()))?;
    }
    Ok(())
}

/// Reads the store's state. The fields that were added to the format later have their own records, which may be
/// missing.
pub(super) fn read_state(rocks: &DB, path: &Path) -> Result<StoreState, StorageError> {
    let corrupt =
        |what: &str, message: String| StorageError::Corrupt { what: what.to_owned(), path: path.into(), message };
    let to_error = |error: rocksdb::Error| open_error(path, &error);
    let record = rocks.get_pinned(STATE_KEY).map_err(to_error)?;
    let record = record.ok_or_else(|| corrupt("state record", "it is missing".to_owned()))?;
    let state = decode_state(&record).map_err(|error| corrupt("state record", error.to_string()))?;
    let epoch = rocks.get_pinned(EPOCH_KEY).map_err(to_error)?.map_or(Ok(Epoch(0)), |record| decode_epoch(&record));
    let epoch = epoch.map_err(|error| corrupt("epoch record", error.to_string()))?;
    let etcd_marker = rocks.get_pinned(ETCD_LEVEL_KEY).map_err(to_error)?;
    let auth_ever_changed = etcd_marker.as_ref().map(|record| decode_etcd_level_marker(record)).transpose();
    let auth_ever_changed =
        auth_ever_changed.map_err(|error| corrupt("record of newer commands", error.to_string()))?;
    let increment_marker = rocks.get_pinned(INCREMENT_USED_KEY).map_err(to_error)?;
    if increment_marker.as_ref().is_some_and(|record| record[..] != encode_record(INCREMENT_USED_KEY, &[])[..]) {
        return Err(corrupt("record of counters", DecodeError::Checksum.to_string()));
    }
    let summary = rocks.get_pinned(journal::SUMMARY_KEY).map_err(to_error)?;
    let summary = summary.map(|record| journal::decode_summary(&record)).transpose();
    let summary = summary.map_err(|error| corrupt("record of history rules", error.to_string()))?;
    Ok(StoreState {
        epoch,
        uses_journal: summary.is_some(),
        journal: summary.flatten(),
        uses_etcd_commands: auth_ever_changed.is_some(),
        uses_auth: auth_ever_changed == Some(true),
        uses_counters: increment_marker.is_some(),
        ..state
    })
}

pub(super) fn encode_state(state: &StoreState) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.put_u64(state.revision.get());
    out.put_u64(state.compacted.get());
    out.put_u64(state.store_time.as_secs());
    out.put_u32(state.store_time.subsec_nanos());
    out.put_u64(state.last_lease.get());
    out.put_u64(state.last_session.get());
    put_position(&mut out, state.position);
    put_position(&mut out, state.membership.as_ref().map(|(position, _)| *position));
    if let Some((_, membership)) = &state.membership {
        out.put_slice(membership);
    }
    encode_record(STATE_KEY, &out)
}

/// The fields that have their own records get default values.
pub(super) fn decode_state(record: &[u8]) -> Result<StoreState, DecodeError> {
    let mut record = verified_body(STATE_KEY, record)?;
    let revision = Revision(record.try_get_u64()?);
    let compacted = Revision(record.try_get_u64()?);
    let seconds = record.try_get_u64()?;
    let store_time = Duration::new(seconds, record.try_get_u32()?);
    let last_lease = LeaseId(record.try_get_u64()?);
    let last_session = SessionId(record.try_get_u64()?);
    let position = get_position(&mut record)?;
    let membership = get_position(&mut record)?.map(|position| (position, Bytes::copy_from_slice(record)));
    Ok(StoreState {
        position,
        store_time,
        membership,
        revision,
        compacted,
        last_lease,
        last_session,
        ..Default::default()
    })
}

fn encode_epoch(epoch: Epoch) -> Vec<u8> {
    encode_record(EPOCH_KEY, &epoch.get().to_be_bytes())
}

fn decode_epoch(record: &[u8]) -> Result<Epoch, DecodeError> {
    Ok(Epoch(verified_body(EPOCH_KEY, record)?.try_get_u64()?))
}

/// The marker under [`ETCD_LEVEL_KEY`].
fn encode_etcd_level_marker(auth_ever_changed: bool) -> Vec<u8> {
    encode_record(ETCD_LEVEL_KEY, if auth_ever_changed { &[1] } else { &[] })
}

fn decode_etcd_level_marker(record: &[u8]) -> Result<bool, DecodeError> {
    // Only two records are valid, so comparing with both also verifies the checksum.
    let mut matching = [false, true].into_iter().filter(|changed| record == encode_etcd_level_marker(*changed));
    matching.next().ok_or(DecodeError::Checksum)
}

fn put_position(out: &mut Vec<u8>, position: Option<LogPosition>) {
    out.put_u8(u8::from(position.is_some()));
    if let Some(position) = position {
        out.put_u64(position.term.get());
        out.put_u64(position.index.get());
    }
}

fn get_position(record: &mut &[u8]) -> Result<Option<LogPosition>, DecodeError> {
    match record.try_get_u8()? {
        0 => Ok(None),
        1 => Ok(Some(LogPosition { term: Term(record.try_get_u64()?), index: LogIndex(record.try_get_u64()?) })),
        unknown => Err(DecodeError::Kind(unknown)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::versions::encoding::tests::assert_damage_is_detected;

    #[test]
    fn state_round_trips_and_damage_is_detected() {
        let position = |index| LogPosition { term: Term(4), index: LogIndex(index) };
        assert_eq!(decode_epoch(&encode_epoch(Epoch(7))), Ok(Epoch(7)));
        assert_damage_is_detected(&[], &encode_epoch(Epoch(7)), |_, record| decode_epoch(record).is_err());
        for auth_ever_changed in [false, true] {
            let record = encode_etcd_level_marker(auth_ever_changed);
            assert_eq!(decode_etcd_level_marker(&record), Ok(auth_ever_changed));
            assert_damage_is_detected(&[], &record, |_, record| decode_etcd_level_marker(record).is_err());
        }
        let full = StoreState {
            position: Some(position(17)),
            store_time: Duration::new(5, 6),
            membership: Some((position(3), Bytes::from_static(b"members"))),
            revision: Revision(11),
            compacted: Revision(2),
            last_lease: LeaseId(8),
            last_session: SessionId(9),
            ..StoreState::default()
        };
        for state in [StoreState::default(), full] {
            let record = encode_state(&state);
            assert_eq!(decode_state(&record), Ok(state));
            assert_damage_is_detected(&[], &record, |_, record| decode_state(record).is_err());
        }
    }
}
