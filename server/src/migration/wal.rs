//! Finds the writes in etcd's write-ahead log (WAL) that its database lacks. etcd commits the database every 100 ms,
//! so a member that was killed has acknowledged writes that are only in the WAL.
//!
//! ```text
//! <sequence>-<first index>.wal = frame* zero*
//! frame = length:u64 record padding      little-endian; if the top bit is set, the top byte has the padding's length
//! ```
//!
//! A truncated WAL must be detected, because it would look like a WAL without unapplied writes. etcd preallocates the
//! last file with zeros, which distinguishes a torn write from corruption:
//!
//! | found | means |
//! | --- | --- |
//! | the last record lacks a sector, and only zeros follow | a torn write, which etcd had not acknowledged |
//! | any other invalid record, or data after the zeros | corrupt |
//! | the last file ends without zeros | incomplete |
//! | a file does not continue the checksum of the one before | incomplete |
//! | the entries begin after the database's last one, or end before it | incomplete |
//!
//! In case of doubt the WAL is rejected, although etcd might accept it: after a power loss that wrote sectors out of
//! order, or once etcd has repaired the file by truncating it. Zeros in place of the last records go unnoticed if the
//! database has applied none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use d_engine_proto::etcd::{self, request_op::Request as Operation};
use prost::Message;
use prost::encoding::decode_varint;

use super::MigrationError;
use crate::backup::io_error;

pub(super) const METADATA_RECORD: i64 = 1;
pub(super) const ENTRY_RECORD: i64 = 2;
const STATE_RECORD: i64 = 3;
const CHECKSUM_RECORD: i64 = 4;
pub(super) const SNAPSHOT_RECORD: i64 = 5;
const NORMAL_ENTRY: i32 = 0;
/// A longer record counts as corrupt. This is far above 10 MiB, the largest request size that etcd advises.
const RECORD_BYTES_MAX: u64 = 128 << 20;
const SECTOR_BYTES: usize = 512;

/// `walpb.Record`
#[derive(Message)]
pub(super) struct Record {
    #[prost(int64, tag = "1")]
    pub(super) kind: i64,
    /// The rolling CRC of the data of all records up to this one.
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

/// `walpb.Snapshot`
#[derive(Message)]
pub(super) struct Snapshot {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
}

/// `raftpb.Entry`
#[derive(Message)]
pub(super) struct Entry {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

/// The variants of `etcdserverpb.InternalRaftRequest` that change keys, leases, users or roles.
#[derive(Message)]
struct Request {
    #[prost(bytes = "bytes", optional, tag = "4")]
    put: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    delete: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
    #[prost(message, optional, tag = "8")]
    grant: Option<etcd::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    revoke: Option<etcd::LeaseRevokeRequest>,
    #[prost(oneof = "AuthChange", tags = "1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204")]
    auth: Option<AuthChange>,
}

#[derive(prost::Oneof)]
enum AuthChange {
    #[prost(message, tag = "1000")]
    Enable(()),
    #[prost(message, tag = "1011")]
    Disable(()),
    #[prost(message, tag = "1100")]
    AddUser(()),
    #[prost(message, tag = "1101")]
    DeleteUser(()),
    #[prost(message, tag = "1103")]
    ChangePassword(()),
    #[prost(message, tag = "1104")]
    GrantRole(()),
    #[prost(message, tag = "1105")]
    RevokeRole(()),
    #[prost(message, tag = "1200")]
    AddRole(()),
    #[prost(message, tag = "1201")]
    DeleteRole(()),
    #[prost(message, tag = "1203")]
    GrantPermission(()),
    #[prost(message, tag = "1204")]
    RevokePermission(()),
}

/// An entry after the last one that the database records as applied.
enum Write {
    /// A lease grant or revocation, after which the lease `exists` or not. etcd 3.4 applies these without recording
    /// their index, so one counts as unapplied only if the database's leases disagree with it.
    Lease {
        id: i64,
        exists: bool,
    },
    Other,
}

/// Counts the writes in the WAL in `directory` that may be missing from a database which has applied the entries up to
/// `applied` and has these `leases`.
pub(super) fn count_unapplied_writes(
    directory: &Path,
    applied: u64,
    leases: &BTreeSet<i64>,
) -> Result<u64, MigrationError> {
    let files = files_with_entries_after(directory, applied)?;
    let first_index = files.first().map_or(0, |(index, _)| *index);
    let (mut writes, mut last_index, mut checksum) = (BTreeMap::new(), first_index.saturating_sub(1), None);
    if last_index > applied {
        let what = format!("it begins at log entry {first_index}, but the database ends at entry {applied}");
        return Err(incomplete(directory, what));
    }
    for (position, (_, path)) in files.iter().enumerate() {
        let end_checksum = read_records(path, checksum, position + 1 == files.len(), |record| {
            match record.kind {
                ENTRY_RECORD => {
                    let entry = Entry::decode(record.data)?;
                    // A new leader's entry replaces those from its index on.
                    drop(writes.split_off(&entry.index));
                    last_index = entry.index;
                    if entry.index > applied && entry.kind == NORMAL_ENTRY {
                        writes.extend(decode_write(entry.data).map(|write| (entry.index, write)));
                    }
                }
                // A snapshot beyond `applied` came from the leader and is not installed yet. It counts as one write.
                SNAPSHOT_RECORD => {
                    let index = Snapshot::decode(record.data)?.index;
                    last_index = last_index.max(index);
                    writes.extend((index > applied).then_some((index, Write::Other)));
                }
                _ => {}
            }
            Ok(())
        });
        checksum = Some(end_checksum?);
    }
    if last_index < applied {
        let what = format!("it ends at log entry {last_index}, but the database has applied entry {applied}");
        return Err(incomplete(directory, what));
    }
    // For each lease, only its last grant or revocation is compared with the database.
    let (mut non_lease_writes, mut should_exist) = (0, BTreeMap::new());
    for write in writes.into_values() {
        match write {
            Write::Lease { id, exists } => drop(should_exist.insert(id, exists)),
            Write::Other => non_lease_writes += 1,
        }
    }
    Ok(non_lease_writes + should_exist.iter().filter(|(id, exists)| leases.contains(*id) != **exists).count() as u64)
}

fn decode_write(data: Bytes) -> Option<Write> {
    // An entry that does not decode is a v2 API request, with which etcd 3.4 and 3.5 publish their own attributes.
    let request = Request::decode(data).ok()?;
    let granted = request.grant.map(|grant| Write::Lease { id: grant.id, exists: true });
    let revoked = request.revoke.map(|revoke| Write::Lease { id: revoke.id, exists: false });
    let is_other_write = request.put.is_some()
        || request.delete.is_some()
        || request.auth.is_some()
        || request.txn.is_some_and(|txn| etcd::TxnRequest::decode(txn).ok().as_ref().is_none_or(may_write));
    granted.or(revoked).or(is_other_write.then_some(Write::Other))
}

/// Whether a transaction contains a write. The decoder limits the nesting, and so this recursion.
fn may_write(txn: &etcd::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Operation::RequestRange(_)) | None => false,
        Some(Operation::RequestPut(_) | Operation::RequestDeleteRange(_)) => true,
        Some(Operation::RequestTxn(nested)) => may_write(nested),
    })
}

/// The files that can hold entries after `applied`, oldest first, each with the index at which it begins.
pub(super) fn files_with_entries_after(directory: &Path, applied: u64) -> Result<Vec<(u64, PathBuf)>, MigrationError> {
    let missing = || MigrationError::NoWal { path: directory.to_owned() };
    if !directory.exists() {
        return Err(missing());
    }
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).map_err(io_error("list", directory))? {
        let path = entry.map_err(io_error("list", directory))?.path();
        let parse_name = || {
            let (sequence, index) = path.file_name()?.to_str()?.strip_suffix(".wal")?.split_once('-')?;
            u64::from_str_radix(sequence, 16).ok().zip(u64::from_str_radix(index, 16).ok())
        };
        if let Some(sequence_and_index) = parse_name().filter(|_| path.is_file()) {
            files.insert(sequence_and_index, path);
        }
    }
    if files.is_empty() {
        return Err(missing());
    }
    let first = files.keys().rposition(|(_, index)| *index <= applied).unwrap_or(0);
    Ok(files.into_iter().skip(first).map(|((_, index), path)| (index, path)).collect())
}

/// Visits the records of one file, and returns the rolling checksum at its end. `previous` is the checksum of the
/// preceding file, if that was read.
pub(super) fn read_records(
    path: &Path,
    previous: Option<u32>,
    is_last: bool,
    mut visit: impl FnMut(Record) -> Result<(), prost::DecodeError>,
) -> Result<u32, MigrationError> {
    let mut input = BufReader::new(File::open(path).map_err(io_error("open", path))?);
    let (mut offset, mut checksum) = (0, 0);
    let corrupt = |offset: usize| MigrationError::CorruptWal { path: path.to_owned(), offset: offset as u64 };
    loop {
        let mut take = |bytes: u64| {
            let mut buffer = Vec::new();
            input.by_ref().take(bytes).read_to_end(&mut buffer).map_err(io_error("read", path))?;
            Ok::<_, MigrationError>(Bytes::from(buffer))
        };
        let truncated = || incomplete(path, format!("it is truncated after its first {offset} valid bytes"));
        let length = match take(8)?.try_get_u64_le() {
            // Every file begins with a checksum record.
            Ok(0) if offset == 0 => return Err(corrupt(offset)),
            Ok(0) => break,
            Ok(length) => length,
            // etcd removes the zeros when it begins the next file, whose first record shows whether this file is
            // complete.
            Err(_) if !is_last && offset > 0 => break,
            Err(_) => return Err(truncated()),
        };
        let (record_bytes, padding) =
            (length & (u64::MAX >> 8), if length >> 63 == 1 { (length >> 56) & 7 } else { 0 });
        if record_bytes > RECORD_BYTES_MAX || !(record_bytes + padding).is_multiple_of(8) {
            return Err(corrupt(offset));
        }
        let data = take(record_bytes)?;
        let frame_bytes = 8 + data.len() + take(padding)?.len();
        if (frame_bytes as u64) < 8 + record_bytes + padding {
            return Err(truncated());
        }
        let Some(record) = decode_verified(data.clone(), checksum) else {
            // An invalid record is tolerated only as a torn write at the end of the last file. If a prefix of the frame
            // is a valid record, the frame's length is corrupt instead.
            let has_wrong_length =
                declared_record(&data).and_then(|declared| decode_verified(declared, checksum)).is_some();
            if is_last && !has_wrong_length && has_unwritten_sector(&data, offset + 8) {
                break;
            }
            return Err(corrupt(offset));
        };
        if !has_valid_kind(&record) {
            return Err(corrupt(offset));
        }
        if offset == 0 && previous.is_some_and(|previous| previous != record.checksum) {
            return Err(incomplete(path, "the file before it is missing or truncated".to_owned()));
        }
        checksum = record.checksum;
        visit(record).map_err(|_| corrupt(offset))?;
        offset += frame_bytes;
    }
    match is_all_zeros(input).map_err(io_error("read", path))? {
        true => Ok(checksum),
        false => Err(corrupt(offset)),
    }
}

/// The record in `data`, if it continues `checksum`.
fn decode_verified(data: Bytes, checksum: u32) -> Option<Record> {
    let record = Record::decode(data).ok()?;
    let is_intact = record.kind == CHECKSUM_RECORD || record.checksum == crc32c::crc32c_append(checksum, &record.data);
    is_intact.then_some(record)
}

/// Whether a record's kind agrees with its data. No checksum covers the kind, and an entry that is mistaken for another
/// record would be an uncounted write.
fn has_valid_kind(record: &Record) -> bool {
    match record.kind {
        CHECKSUM_RECORD => record.data.is_empty(),
        // None of these kinds has a field with the protobuf tag of `Entry::data`. So a record that decodes as an entry
        // with data is an entry whose kind is corrupt.
        METADATA_RECORD | STATE_RECORD | SNAPSHOT_RECORD => {
            !Entry::decode(record.data.clone()).is_ok_and(|entry| !entry.data.is_empty())
        }
        kind => kind == ENTRY_RECORD,
    }
}

/// The prefix of `data` that is a record according to its own protobuf fields. No checksum covers a frame's length, and
/// a length that is too large extends over the later records into the zeros, like a torn write.
fn declared_record(data: &Bytes) -> Option<Bytes> {
    let mut rest = &data[..];
    // Skips five varints: the tag and value of `kind`, the tag and value of `checksum`, and the tag of `data`.
    for _ in 0..5 {
        decode_varint(&mut rest).ok()?;
    }
    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
    (length <= rest.len()).then(|| data.slice(..data.len() - rest.len() + length))
}

fn is_all_zeros(mut input: impl BufRead) -> io::Result<bool> {
    const ZEROS: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];
    loop {
        let buffer = input.fill_buf()?;
        let buffered_bytes = buffer.len();
        if buffered_bytes == 0 || buffer.chunks(SECTOR_BYTES).any(|chunk| chunk != &ZEROS[..chunk.len()]) {
            return Ok(buffered_bytes == 0);
        }
        input.consume(buffered_bytes);
    }
}

fn incomplete(path: &Path, what: String) -> MigrationError {
    MigrationError::IncompleteWal { path: path.to_owned(), what }
}

/// Whether the part of `data` in some sector is all zeros, as the preallocated file was. `data` begins at `offset` in
/// the file.
fn has_unwritten_sector(data: &[u8], offset: usize) -> bool {
    let (first, rest) = data.split_at((SECTOR_BYTES - offset % SECTOR_BYTES).min(data.len()));
    std::iter::once(first).chain(rest.chunks(SECTOR_BYTES)).any(|sector| sector.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file with a put for each index, and the offset at which each of its frames ends. Advances `checksum`.
    fn file(indexes: std::ops::RangeInclusive<u64>, checksum: &mut u32) -> (Vec<u8>, Vec<usize>) {
        let put = Bytes::from(Request { put: Some(vec![7; 1200].into()), ..Request::default() }.encode_to_vec());
        let entries = indexes.map(|index| Entry { kind: NORMAL_ENTRY, index, data: put.clone() }.encode_to_vec());
        let (mut bytes, mut ends) = (Vec::new(), Vec::new());
        for (kind, data) in [(CHECKSUM_RECORD, Vec::new())].into_iter().chain(entries.map(|data| (ENTRY_RECORD, data)))
        {
            *checksum = crc32c::crc32c_append(*checksum, &data);
            let record = Record { kind, checksum: *checksum, data: data.into() }.encode_to_vec();
            let padding = record.len().next_multiple_of(8) - record.len();
            bytes.extend((record.len() as u64 | ((0x80 | padding as u64) << 56)).to_le_bytes());
            bytes.extend(record.into_iter().chain(vec![0; padding]));
            ends.push(bytes.len());
        }
        (bytes, ends)
    }

    fn preallocated(bytes: &[u8]) -> Vec<u8> {
        [bytes, &vec![0; 128 << 10]].concat()
    }

    /// Counts the writes after index `applied` in these WAL files, each given as its first index and its content.
    fn count(files: &[(u64, &[u8])], applied: u64) -> Result<u64, String> {
        let directory = tempfile::tempdir().unwrap();
        for (sequence, (index, bytes)) in files.iter().enumerate() {
            fs::write(directory.path().join(format!("{sequence:016x}-{index:016x}.wal")), bytes).unwrap();
        }
        count_unapplied_writes(directory.path(), applied, &BTreeSet::new()).map_err(|error| error.to_string())
    }

    #[track_caller]
    fn assert_rejected(counted: Result<u64, String>, expected_text: &str) {
        let message = counted.unwrap_err();
        assert!(message.contains(expected_text), "{message}");
    }

    #[test]
    fn torn_last_write_is_not_counted() {
        let (whole, ends) = file(1..=5, &mut 0);
        assert_eq!(count(&[(0, &preallocated(&whole))], 3), Ok(2));
        let torn = preallocated(&whole[..(ends[4] + 8).next_multiple_of(SECTOR_BYTES)]);
        assert_eq!(count(&[(0, &torn)], 3), Ok(1));
        assert_rejected(count(&[(0, &torn)], 5), "ends at log entry 4, but the database has applied entry 5");
    }

    #[test]
    fn truncated_file_is_rejected_wherever_it_ends() {
        let (whole, ends) = file(1..=5, &mut 0);
        for length in ends.iter().flat_map(|end| [end - 11, end - 1, *end]).chain([0]) {
            assert_rejected(count(&[(0, &whole[..length])], 3), "is incomplete");
        }
    }

    #[test]
    fn damage_before_the_last_record_is_not_a_torn_write() {
        let (whole, ends) = file(1..=5, &mut 0);
        let (whole, fourth) = (preallocated(&whole), ends[3]);
        let sector = (fourth + 8).next_multiple_of(SECTOR_BYTES);
        for (range, byte) in [(sector..sector + SECTOR_BYTES, 0), (fourth..fourth + 8, 0), (fourth + 2..fourth + 3, 1)]
        {
            let mut corrupt = whole.clone();
            corrupt[range].fill(byte);
            assert_rejected(count(&[(0, &corrupt)], 3), &format!("is corrupt at byte {fourth}"));
        }
    }

    #[test]
    fn entry_with_a_corrupt_kind_is_not_skipped() {
        let (whole, ends) = file(1..=5, &mut 0);
        for kind in [0, 1, 3, 4, 5, 6, 66] {
            let mut corrupt = preallocated(&whole);
            // After the frame's length and the field's tag.
            corrupt[ends[4] + 9] = kind;
            assert_rejected(count(&[(0, &corrupt)], 4), &format!("is corrupt at byte {}", ends[4]));
        }
    }

    #[test]
    fn missing_wal_file_is_rejected_unless_its_entries_are_applied() {
        let mut checksum = 0;
        let [(a, ends), (b, _), (c, _)] = [1..=3, 4..=6, 7..=9].map(|indexes| file(indexes, &mut checksum));
        let c = preallocated(&c);
        assert_eq!(count(&[(0, &a), (4, &b), (7, &c)], 2), Ok(7));
        assert_eq!(count(&[(7, &c)], 6), Ok(3));
        assert_rejected(count(&[(7, &c)], 5), "begins at log entry 7");
        assert_rejected(count(&[(0, &a), (7, &c)], 2), "the file before it");
        assert_rejected(count(&[(0, &a[..ends[2]]), (4, &b), (7, &c)], 2), "the file before it");
        assert_rejected(count(&[(0, &a), (4, &b)], 6), "is truncated");
    }
}
