//! The records of the *journal*: the changes that history rules keep, independently of compaction. Each rule has its own
//! copy of a change, under the rule's *slot*.
//!
//! ```text
//! g <slot> <revision> <key>                    checksum
//! h <slot> v <escaped key> 00 01 <revision>    checksum, a `KeyChange` without its key
//! q                                            checksum [, a `StoredJournal`]
//! ```
//!
//! The two records of a change are written, and removed, by the same batch. The record `q` says which changes are
//! visible, and marks the feature level. The others are removed some time after they have become invisible.

mod cleaner;

use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::{Revision, v1};
use prost::Message;

use super::batch::BatchSink;
use super::encoding::{self, DecodeError};
use super::{Change, KeyVersion};
pub(super) use cleaner::{JournalCleaner, JournalGarbage};

pub(super) const SUMMARY_KEY: &[u8] = b"q";
const BY_REVISION_TAG: u8 = b'g';
const BY_KEY_TAG: u8 = b'h';
/// The length of a tag and a slot.
const HEAD_BYTES: usize = 2;
/// The approximate size of a change's two records, without its key, values and author.
const CHANGE_OVERHEAD_BYTES: usize = 100;

/// When a change was made, and by whom. The changes of one command share it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) time_unix_ms: u64,
    pub(crate) author: String,
    pub(crate) is_expiry: bool,
}

/// A change that one rule keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptChange {
    pub(crate) slot: u32,
    pub(crate) change: Change,
    pub(crate) origin: Arc<Origin>,
}

impl KeptChange {
    /// The size that counts towards the journal's limit. It is replicated state, so the formula must not change.
    pub(crate) fn bytes(&self) -> usize {
        CHANGE_OVERHEAD_BYTES + 2 * self.change.key().len() + self.change.value_bytes() + self.origin.author.len()
    }
}

/// The message for a change, without its key.
pub(super) fn change_message(change: &Change, origin: &Origin) -> v1::KeyChange {
    let without_key = |version: &KeyVersion| v1::KeyValue {
        key: Bytes::new(),
        value: version.to_value(),
        create_revision: version.create_revision.get(),
        mod_revision: version.mod_revision.get(),
        version: version.version,
        lease: version.lease.get(),
    };
    v1::KeyChange {
        key: Bytes::new(),
        revision: change.revision().get(),
        kv: change.after().map(without_key),
        previous: change.before.as_ref().map(without_key),
        time_unix_ms: origin.time_unix_ms,
        author: origin.author.clone(),
        expired: origin.is_expiry,
    }
}

fn head(tag: u8, slot: u32) -> [u8; HEAD_BYTES] {
    // A slot is below `HISTORY_RULES_MAX`.
    [tag, slot.to_le_bytes()[0]]
}

/// With an empty `key`, a bound before all changes of the revision.
pub(super) fn by_revision_key(slot: u32, revision: Revision, key: &[u8]) -> Vec<u8> {
    [&head(BY_REVISION_TAG, slot)[..], &revision.get().to_be_bytes(), key].concat()
}

/// The bytes that precede a version's key in the records by key.
pub(super) fn by_key_head(slot: u32) -> [u8; HEAD_BYTES] {
    head(BY_KEY_TAG, slot)
}

fn by_key_key(slot: u32, revision: Revision, key: &[u8]) -> Vec<u8> {
    let mut stored_key = by_key_head(slot).to_vec();
    encoding::put_version_key(&mut stored_key, key, revision);
    stored_key
}

/// The revision and the user's key in either kind of record.
pub(super) fn decode_key(stored_key: &[u8]) -> Result<(Revision, Vec<u8>), DecodeError> {
    match stored_key {
        [BY_REVISION_TAG, _, rest @ ..] => {
            let (revision, key) = rest.split_first_chunk().ok_or(DecodeError::Key)?;
            Ok((Revision(u64::from_be_bytes(*revision)), key.to_vec()))
        }
        [BY_KEY_TAG, _, rest @ ..] => encoding::decode_version_key(rest).map(|(key, revision)| (revision, key)),
        _ => Err(DecodeError::Key),
    }
}

pub(super) fn is_change_record(stored_key: &[u8]) -> bool {
    matches!(stored_key.first(), Some(&(BY_REVISION_TAG | BY_KEY_TAG)))
}

pub(super) fn decode_change(stored_key: &[u8], record: &[u8]) -> Result<v1::KeyChange, DecodeError> {
    Ok(v1::KeyChange::decode(encoding::verified_body(stored_key, record)?)?)
}

pub(super) fn encode_summary(summary: Option<&v1::StoredJournal>) -> Vec<u8> {
    encoding::encode_record(SUMMARY_KEY, &summary.map(Message::encode_to_vec).unwrap_or_default())
}

pub(super) fn decode_summary(record: &[u8]) -> Result<Option<Arc<v1::StoredJournal>>, DecodeError> {
    // A summary always has a size limit, so its encoding is never empty.
    match encoding::verified_body(SUMMARY_KEY, record)? {
        [] => Ok(None),
        body => Ok(Some(Arc::new(v1::StoredJournal::decode(body)?))),
    }
}

/// Writes the records of `changes`, and deletes the records `removed`, in key order.
pub(super) fn write<'a>(
    changes: &[KeptChange],
    removed: impl Iterator<Item = &'a [u8]>,
    sink: &mut impl BatchSink,
) -> Result<(), rocksdb::Error> {
    let mut records: Vec<(Vec<u8>, Option<&KeptChange>)> = removed.map(|key| (key.to_vec(), None)).collect();
    for kept in changes {
        let (revision, key) = (kept.change.revision(), kept.change.key());
        let stored_keys = [by_revision_key(kept.slot, revision, key), by_key_key(kept.slot, revision, key)];
        records.extend(stored_keys.map(|stored_key| (stored_key, Some(kept))));
    }
    records.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    // A sweep and an erasure may remove the same record.
    records.dedup_by(|a, b| a.0 == b.0);
    records.iter().try_for_each(|(stored_key, kept)| match kept {
        None => sink.delete(stored_key),
        Some(_) if stored_key[0] == BY_REVISION_TAG => sink.put(stored_key, &encoding::encode_record(stored_key, &[])),
        Some(kept) => {
            let body = change_message(&kept.change, &kept.origin).encode_to_vec();
            sink.put(stored_key, &encoding::encode_record(stored_key, &body))
        }
    })
}
