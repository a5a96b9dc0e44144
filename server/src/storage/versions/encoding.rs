//! The on-disk encoding of the MVCC history: key versions, their index by revision, the records of leases, sessions and
//! users, and the store's state. Pure functions, without I/O.
//!
//! Everything is in one ordered key space. A version's key is the user's key, in an order-preserving, prefix-free
//! encoding, followed by its revision. So the versions of a key are adjacent, oldest first, and keys are in byte order.
//! The index lists the same changes sorted by revision and then by key; the changes of one log entry share one or a few
//! records, each stored under its last change. The table shows each kind of RocksDB key, which begins with a letter,
//! and its value. `[..]` is optional, and `[..]*` repeats.
//!
//! ```text
//! e <revision> <key>                   checksum [, revision, length of key, key, details]*, details of the last change
//!                                      details: put or delete, the replaced version's revision (or 0) and value length
//! g, h, q                              the journal, in `journal`
//! l <lease id>                         checksum, the lease
//! m                                    checksum, the store's state: revision, applied log position, membership, etc.
//! n                                    checksum, the epoch, which each restore from a backup raises; 0 if missing
//! o                                    checksum [, 1 if users or roles were ever changed]; a marker that exists once
//!                                      an etcd transaction, an etcd compaction or such a change was applied
//! p                                    checksum; a marker that exists once an `Increment` command was applied
//! s <session id>                       checksum, the session
//! t <user or role id>                  checksum, the user or the role; ID 0 holds the authentication mode
//! v <escaped key> 00 01 <revision>     checksum, put or delete [, create revision, puts since creation, lease, value]
//! ```
//!
//! A zero byte inside a key becomes `00 ff`, and `00 01` ends the key. So no encoded key is a prefix of another, and
//! the order `"a" < "a\0" < "ab"` is preserved.

use bytes::{Buf, BufMut, Bytes, TryGetError};
use d_engine_proto::{LeaseId, Revision, SessionId};

use super::{Change, KeyVersion, RecordKey, VersionNumbers};

const INDEX_TAG: u8 = b'e';
/// First byte string after every key of the index.
pub(super) const INDEX_END_KEY: &[u8] = b"f";

const LEASE_TAG: u8 = b'l';
const SESSION_TAG: u8 = b's';
const AUTH_TAG: u8 = b't';
/// The two key intervals (end exclusive) of the records of leases, and of sessions, users and roles.
pub(super) const RECORD_KEY_RANGES: [(&[u8], &[u8]); 2] = [(b"l", b"m"), (b"s", b"u")];

const VERSION_TAG: u8 = b'v';
/// First byte string after every version's key.
pub(super) const VERSIONS_END_KEY: &[u8] = b"w";

const REVISION_BYTES: usize = 8;
/// How much longer a version's key is than a user's key without zero bytes: the tag, `00 01` and the revision.
pub(super) const VERSION_KEY_OVERHEAD_BYTES: usize = 3 + REVISION_BYTES;
const ID_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;
const KIND_DELETE: u8 = 0;
const KIND_PUT: u8 = 1;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("the record is too short")]
    TooShort,
    #[error("the checksum does not match")]
    Checksum,
    /// A byte that selects a variant, such as put or delete, has a value that is never written.
    #[error("unknown record kind {0}")]
    Kind(u8),
    /// A key that the encoding cannot produce.
    #[error("the key is malformed")]
    Key,
    #[error("it is missing")]
    Missing,
    #[error(transparent)]
    Message(#[from] prost::DecodeError),
}

impl From<TryGetError> for DecodeError {
    fn from(_: TryGetError) -> Self {
        Self::TooShort
    }
}

/// Appends the encoded `key`, with which the keys of all its versions begin.
pub(super) fn put_escaped_key(out: &mut Vec<u8>, key: &[u8]) {
    out.push(VERSION_TAG);
    for (index, part) in key.split(|byte| *byte == 0).enumerate() {
        if index > 0 {
            out.extend_from_slice(&[0x00, 0xff]);
        }
        out.extend_from_slice(part);
    }
    out.extend_from_slice(&[0x00, 0x01]);
}

/// The bounds of all versions of the keys from `start` (inclusive) to `end` (exclusive; `None`: unbounded).
pub(super) fn version_key_range(start: &[u8], end: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
    let encode = |key: &[u8]| {
        let mut encoded = Vec::with_capacity(key.len() + 8);
        put_escaped_key(&mut encoded, key);
        encoded
    };
    (encode(start), end.map_or_else(|| VERSIONS_END_KEY.to_vec(), encode))
}

/// Appends the storage key of the version of `key` at `revision`.
pub(super) fn put_version_key(out: &mut Vec<u8>, key: &[u8], revision: Revision) {
    put_escaped_key(out, key);
    out.extend_from_slice(&revision.get().to_be_bytes());
}

pub(super) fn split_version_key(bytes: &[u8]) -> Result<(&[u8], Revision), DecodeError> {
    let (key, revision) = bytes.split_last_chunk::<REVISION_BYTES>().ok_or(DecodeError::Key)?;
    Ok((key, Revision(u64::from_be_bytes(*revision))))
}

/// Decodes a key that [`put_escaped_key`] encoded, and appends it to `out`.
pub(super) fn unescape_key(out: &mut Vec<u8>, escaped: &[u8]) -> Result<(), DecodeError> {
    let body = escaped.strip_prefix(&[VERSION_TAG]).and_then(|rest| rest.strip_suffix(&[0x00, 0x01]));
    let mut rest = body.ok_or(DecodeError::Key)?;
    while let Some(zero) = rest.iter().position(|byte| *byte == 0) {
        if rest.get(zero + 1) != Some(&0xff) {
            return Err(DecodeError::Key);
        }
        out.put_slice(&rest[..=zero]);
        rest = &rest[zero + 2..];
    }
    out.put_slice(rest);
    Ok(())
}

/// Encodes a version or a tombstone into `out`, replacing its content. The checksum covers `version_key` too, so that a
/// record under the wrong key is detected.
pub(super) fn encode_version(out: &mut Vec<u8>, version_key: &[u8], written: &KeyVersion) {
    out.clear();
    out.put_u32(0);
    if written.is_deletion() {
        out.put_u8(KIND_DELETE);
    } else {
        out.put_u8(KIND_PUT);
        out.put_u64(written.create_revision.get());
        out.put_u64(written.version);
        out.put_u64(written.lease.get());
        out.put_slice(written.value());
    }
    put_checksum(out, version_key);
}

/// Decodes a version record; `None` for a tombstone.
pub(super) fn decode_version(version_key: &[u8], record: &[u8]) -> Result<Option<KeyVersion>, DecodeError> {
    let mut record = verified_body(version_key, record)?;
    match record.try_get_u8()? {
        KIND_DELETE => return Ok(None),
        KIND_PUT => {}
        unknown => return Err(DecodeError::Kind(unknown)),
    }
    let (key, mod_revision) = decode_version_key(version_key)?;
    let create_revision = Revision(record.try_get_u64()?);
    let version = record.try_get_u64()?;
    let lease = LeaseId(record.try_get_u64()?);
    Ok(Some(KeyVersion::new(&key, record, VersionNumbers { create_revision, mod_revision, version, lease })))
}

/// Decodes a version record as a put or a deletion, without the version that it replaced.
pub(super) fn decode_change(version_key: &[u8], record: &[u8]) -> Result<Change, DecodeError> {
    match decode_version(version_key, record)? {
        Some(version) => Ok(Change::put(version, None)),
        None => decode_version_key(version_key).map(|(key, revision)| Change::deletion(&key, revision, None)),
    }
}

pub(super) fn decode_version_key(version_key: &[u8]) -> Result<(Vec<u8>, Revision), DecodeError> {
    let (escaped, revision) = split_version_key(version_key)?;
    let mut key = Vec::with_capacity(escaped.len());
    unescape_key(&mut key, escaped)?;
    Ok((key, revision))
}

pub(super) const INDEX_RECORD_CHANGES_MAX: usize = 256;
/// The size of a change in the index, besides its revision and key.
const INDEX_CHANGE_BYTES: usize = 13;

/// Encodes consecutive changes as one index record. Replaces the contents of `index_key` and `out`.
pub(super) fn encode_index_record<'a>(
    index_key: &mut Vec<u8>,
    out: &mut Vec<u8>,
    mut changes: impl DoubleEndedIterator<Item = IndexEntry<'a>> + Clone,
) {
    index_key.clear();
    out.clear();
    let Some(last) = changes.next_back() else { return };
    // Reserved exactly: many of these may wait in memory until they are written.
    index_key.reserve_exact(1 + REVISION_BYTES + last.key.len());
    let earlier_sizes =
        changes.clone().map(|change| REVISION_BYTES + size_of::<u32>() + change.key.len() + INDEX_CHANGE_BYTES);
    out.reserve_exact(CHECKSUM_BYTES + earlier_sizes.sum::<usize>() + INDEX_CHANGE_BYTES);
    out.put_u32(0);
    for change in changes {
        out.put_u64(change.revision.get());
        // Keys are far shorter: the limit is part of the protocol.
        out.put_u32(u32::try_from(change.key.len()).unwrap_or(u32::MAX));
        out.put_slice(change.key);
        change.put_details(out);
    }
    index_key.extend_from_slice(&index_start_key(last.revision));
    index_key.extend_from_slice(last.key);
    last.put_details(out);
    put_checksum(out, index_key);
}

/// Decodes a record from [`encode_index_record`], in revision order.
pub(super) fn decode_index_record<'a>(
    index_key: &'a [u8],
    record: &'a [u8],
) -> Result<Vec<IndexEntry<'a>>, DecodeError> {
    let mut record = verified_body(index_key, record)?;
    let mut entries = Vec::new();
    // The last change is shorter than the others, because its revision and its key are in `index_key`.
    while record.len() > INDEX_CHANGE_BYTES {
        let revision = Revision(record.try_get_u64()?);
        let key_bytes = record.try_get_u32()? as usize;
        let (key, rest) = record.split_at_checked(key_bytes).ok_or(DecodeError::TooShort)?;
        record = rest;
        entries.push(IndexEntry::get_details(revision, key, &mut record)?);
    }
    let rest = index_key.strip_prefix(&[INDEX_TAG]).ok_or(DecodeError::Key)?;
    let (revision, key) = rest.split_first_chunk::<REVISION_BYTES>().ok_or(DecodeError::Key)?;
    entries.push(IndexEntry::get_details(Revision(u64::from_be_bytes(*revision)), key, &mut record)?);
    Ok(entries)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry<'a> {
    pub(super) revision: Revision,
    pub(crate) key: &'a [u8],
    /// Whether the revision deleted the key, so that the version of that revision is a tombstone.
    pub(crate) deletes: bool,
    /// The revision of the version that the change replaced; `None` if the key did not exist.
    pub(crate) prev_revision: Option<Revision>,
    /// The length of the value that the change replaced.
    pub(super) prev_value_bytes: u32,
}

impl<'a> IndexEntry<'a> {
    pub(super) fn of(change: &'a Change) -> Self {
        let prev_value_bytes = change.before.as_ref().map_or(0, |before| before.value().len());
        Self {
            revision: change.revision(),
            key: change.key(),
            deletes: change.after().is_none(),
            prev_revision: change.before.as_ref().map(|before| before.mod_revision),
            prev_value_bytes: u32::try_from(prev_value_bytes).unwrap_or(u32::MAX),
        }
    }

    fn put_details(&self, out: &mut Vec<u8>) {
        out.put_u8(if self.deletes { KIND_DELETE } else { KIND_PUT });
        // No change has revision 0, so 0 can mean that the key did not exist.
        out.put_u64(self.prev_revision.map_or(0, Revision::get));
        out.put_u32(self.prev_value_bytes);
    }

    fn get_details(revision: Revision, key: &'a [u8], record: &mut &[u8]) -> Result<Self, DecodeError> {
        let deletes = match record.try_get_u8()? {
            KIND_DELETE => true,
            KIND_PUT => false,
            unknown => return Err(DecodeError::Kind(unknown)),
        };
        let prev_revision = Some(Revision(record.try_get_u64()?)).filter(|revision| *revision != Revision(0));
        Ok(Self { revision, key, deletes, prev_revision, prev_value_bytes: record.try_get_u32()? })
    }
}

/// A bound in the index: records whose last change is of `revision` or later come after it, all others before. No
/// record has it as its key.
pub(super) fn index_start_key(revision: Revision) -> [u8; 1 + REVISION_BYTES] {
    tagged(INDEX_TAG, revision.get())
}

/// The RocksDB key of the record of a lease, a session, or (`Access`) a user, a role or the authentication mode.
pub(super) fn record_key(key: RecordKey) -> [u8; 1 + ID_BYTES] {
    match key {
        RecordKey::Lease(lease) => tagged(LEASE_TAG, lease.get()),
        RecordKey::Session(session) => tagged(SESSION_TAG, session.get()),
        RecordKey::Access(user_or_role_id) => tagged(AUTH_TAG, user_or_role_id),
    }
}

fn tagged(tag: u8, number: u64) -> [u8; 1 + 8] {
    let mut out = [tag; 1 + 8];
    out[1..].copy_from_slice(&number.to_be_bytes());
    out
}

pub(super) fn encode_record(stored_key: &[u8], body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(CHECKSUM_BYTES + body.len());
    out.put_u32(0);
    out.put_slice(body);
    put_checksum(&mut out, stored_key);
    out
}

/// The body that was passed to [`encode_record`].
pub(super) fn verified_body<'a>(stored_key: &[u8], mut record: &'a [u8]) -> Result<&'a [u8], DecodeError> {
    if record.try_get_u32()? == checksum(stored_key, record) { Ok(record) } else { Err(DecodeError::Checksum) }
}

pub(super) fn decode_record(stored_key: &[u8], record: &[u8]) -> Result<(RecordKey, Bytes), DecodeError> {
    let record = verified_body(stored_key, record)?;
    let (tag, id) = stored_key.split_last_chunk::<ID_BYTES>().ok_or(DecodeError::Key)?;
    let id = u64::from_be_bytes(*id);
    let key = match tag {
        [LEASE_TAG] => RecordKey::Lease(LeaseId(id)),
        [SESSION_TAG] => RecordKey::Session(SessionId(id)),
        [AUTH_TAG] => RecordKey::Access(id),
        _ => return Err(DecodeError::Key),
    };
    Ok((key, Bytes::copy_from_slice(record)))
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), body)
}

/// Fills in the checksum, for which the first four bytes of `record` are reserved.
fn put_checksum(record: &mut [u8], key: &[u8]) {
    let (checksum_field, body) = record.split_at_mut(CHECKSUM_BYTES);
    checksum_field.copy_from_slice(&checksum(key, body).to_be_bytes());
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::storage::versions::{StoreState, state};

    fn escaped(key: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_escaped_key(&mut out, key);
        out
    }

    fn unescaped(bytes: &[u8]) -> Result<Vec<u8>, DecodeError> {
        let mut out = Vec::new();
        unescape_key(&mut out, bytes).map(|()| out)
    }

    /// Every key of up to four bytes over the bytes that matter to the encoding.
    fn edge_case_keys() -> Vec<Vec<u8>> {
        let mut keys = vec![Vec::new()];
        for length in 1..=4 {
            for mut number in 0..5_usize.pow(length) {
                let mut key = Vec::new();
                for _ in 0..length {
                    key.push([0x00, 0x01, b'a', 0xfe, 0xff][number % 5]);
                    number /= 5;
                }
                keys.push(key);
            }
        }
        keys.sort();
        keys
    }

    #[test]
    fn escaped_keys_preserve_order_and_are_prefix_free() {
        for pair in edge_case_keys().windows(2) {
            let (smaller, larger) = (escaped(&pair[0]), escaped(&pair[1]));
            assert!(smaller < larger, "{:?} {:?}", pair[0], pair[1]);
            assert!(!larger.starts_with(&smaller), "{:?} {:?}", pair[0], pair[1]);
            // A bound without a revision is before every version of its key and after those of the key before.
            let mut last_of_smaller = smaller.clone();
            last_of_smaller.extend_from_slice(&u64::MAX.to_be_bytes());
            assert!(last_of_smaller < larger, "{:?} {:?}", pair[0], pair[1]);
        }
    }

    #[test]
    fn keys_round_trip() {
        for key in edge_case_keys() {
            assert_eq!(unescaped(&escaped(&key)).unwrap(), key);
        }
    }

    #[test]
    fn malformed_keys_are_rejected() {
        for bad in [&b""[..], b"v", b"va", b"x\0\x01", b"va\0\x02b\0\x01", b"va\0\0\x01"] {
            assert_eq!(unescaped(bad), Err(DecodeError::Key), "{bad:?}");
        }
        assert_eq!(split_version_key(b"v\0\x01"), Err(DecodeError::Key));
    }

    fn sample_put() -> (Vec<u8>, Change) {
        let (create_revision, mod_revision) = (Revision(3), Revision(9));
        let numbers = VersionNumbers { create_revision, mod_revision, version: 2, lease: LeaseId(7) };
        let version = KeyVersion::new(b"k\0\xff", b"value", numbers);
        let mut key = Vec::new();
        put_version_key(&mut key, version.key(), version.mod_revision);
        (key, Change::put(version, None))
    }

    #[test]
    fn changes_round_trip() {
        let (key, put) = sample_put();
        let mut record = Vec::new();
        encode_version(&mut record, &key, put.written());
        assert_eq!(decode_version(&key, &record), Ok(put.after().cloned()));

        let delete = Change::deletion(put.key(), put.revision(), None);
        encode_version(&mut record, &key, delete.written());
        assert_eq!(decode_version(&key, &record), Ok(None));
    }

    #[test]
    fn bit_flip_in_record_or_key_is_detected() {
        let (key, put) = sample_put();
        let mut record = Vec::new();
        encode_version(&mut record, &key, put.written());
        assert_damage_is_detected(&key, &record, |key, record| decode_version(key, record).is_err());
    }

    /// Checks that every flipped bit of the key or the record, and every truncation of the record, is detected.
    pub(in super::super) fn assert_damage_is_detected(
        key: &[u8],
        record: &[u8],
        is_detected: impl Fn(&[u8], &[u8]) -> bool,
    ) {
        let flipped = |bytes: &[u8], bit: usize| {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            damaged
        };
        for bit in 0..key.len() * 8 {
            assert!(is_detected(&flipped(key, bit), record), "bit {bit} of the key");
        }
        for bit in 0..record.len() * 8 {
            assert!(is_detected(key, &flipped(record, bit)), "bit {bit} of the record");
        }
        for length in 0..record.len() {
            assert!(is_detected(key, &record[..length]), "length {length}");
        }
    }

    #[test]
    fn index_records_round_trip_and_damage_is_detected() {
        let (_, put) = sample_put();
        let delete = Change::deletion(put.key(), Revision(10), put.after().cloned());
        assert_eq!(IndexEntry::of(&put).prev_revision, None);
        let delete_entry = IndexEntry::of(&delete);
        assert_eq!((delete_entry.prev_revision, delete_entry.prev_value_bytes), (Some(Revision(9)), 5));
        let (mut key, mut record) = (Vec::new(), Vec::new());
        let changes = [put, delete, Change::deletion(b"", Revision(11), None)];
        for listed in [&changes[..1], &changes[1..2], &changes[..2], &changes] {
            encode_index_record(&mut key, &mut record, listed.iter().map(IndexEntry::of));
            let expected: Vec<_> = listed.iter().map(IndexEntry::of).collect();
            assert_eq!(decode_index_record(&key, &record), Ok(expected));
            let last = listed.last().unwrap().revision();
            assert!(key[..] >= index_start_key(last)[..] && key[..] < index_start_key(last.next())[..]);
            assert_damage_is_detected(&key, &record, |key, record| decode_index_record(key, record).is_err());
        }
    }

    #[test]
    fn records_round_trip_and_damage_is_detected() {
        for key in [RecordKey::Lease(LeaseId(7)), RecordKey::Session(SessionId(u64::MAX)), RecordKey::Access(3)] {
            let stored_key = record_key(key);
            assert!(RECORD_KEY_RANGES.iter().any(|(start, end)| stored_key[..] >= **start && stored_key[..] < **end));
            let record = encode_record(&stored_key, b"what it holds");
            assert_eq!(decode_record(&stored_key, &record), Ok((key, Bytes::from_static(b"what it holds"))));
            assert_damage_is_detected(&stored_key, &record, |key, record| decode_record(key, record).is_err());
        }
        let stray = encode_record(b"x2345678", b"");
        assert_eq!(decode_record(b"x2345678", &stray), Err(DecodeError::Key));
    }

    /// The bytes that format 3 has on disk. If this fails, the format changed: give it a new number instead. Format 2
    /// had one index record for each change, which is a valid format 3 record with a single change.
    #[test]
    fn format_3_encoding_is_stable() {
        let (key, put) = sample_put();
        assert_eq!(key, b"vk\0\xff\xff\0\x01\0\0\0\0\0\0\0\x09");
        let mut record = Vec::new();
        encode_version(&mut record, &key, put.written());
        assert_eq!(record[4..], *b"\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x07value");
        let (mut index_key, mut record) = (Vec::new(), Vec::new());
        let delete = Change::deletion(b"k", Revision(10), put.after().cloned());
        encode_index_record(&mut index_key, &mut record, [&put, &delete].map(IndexEntry::of).into_iter());
        assert_eq!(index_key, b"e\0\0\0\0\0\0\0\x0ak");
        let first = b"\0\0\0\0\0\0\0\x09\0\0\0\x03k\0\xff\x01\0\0\0\0\0\0\0\0\0\0\0\0";
        assert_eq!(record[4..], [&first[..], b"\0\0\0\0\0\0\0\0\x09\0\0\0\x05"].concat());
        assert_eq!(record_key(RecordKey::Lease(LeaseId(7))), *b"l\0\0\0\0\0\0\0\x07");
        assert_eq!(record_key(RecordKey::Session(SessionId(7))), *b"s\0\0\0\0\0\0\0\x07");
        assert_eq!(encode_record(b"", b"body")[4..], *b"body");
        assert_eq!(state::encode_state(&StoreState::default())[4..], [0; 46]);
    }
}
