//! Reads the MVCC history on disk: changes in revision order through the revision index, single versions, and records.
//!
//! The index and the versions are written, and removed, by the same batches. So in one snapshot of the database, every
//! version that the index lists exists, and so does the one that it replaced.

use std::ops::RangeInclusive;

use bytes::Bytes;
use d_engine_proto::Revision;
use rocksdb::{DBRawIterator, ReadOptions};

use super::database::{Database, bounded};
use super::encoding::{self, DecodeError, INDEX_END_KEY, IndexEntry, RECORD_KEY_RANGES};
use super::{Change, KeyVersion, RecordKey};
use crate::storage::StorageError;

/// The fixed cost of scanning an index entry, which counts towards a read's byte limit along with the entry's key.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// A read that has collected this many bytes is large: it checks for free memory, and checks again after every further
/// `LARGE_STEP_BYTES`.
const LARGE_BYTES: usize = if cfg!(test) { 2 << 10 } else { 8 << 20 };
const LARGE_STEP_BYTES: usize = LARGE_BYTES / 8;

pub(crate) struct ChangesQuery<'a> {
    pub(crate) start: &'a [u8],
    pub(crate) end: Option<&'a [u8]>,
    pub(crate) revisions: RangeInclusive<Revision>,
    /// Whether each change includes the key's previous version.
    pub(crate) includes_previous: bool,
    /// No further revision is started once this many bytes were read.
    pub(crate) bytes_max: usize,
    /// Whether there is memory for a large read to continue. `bytes_max` alone does not bound the memory: a revision is
    /// never split, and a single one may have deleted every key.
    pub(crate) has_memory: &'a dyn Fn() -> bool,
}

pub(crate) struct ChangesPage {
    pub(crate) changes: Vec<Change>,
    /// The last revision that the changes cover.
    pub(crate) through: Revision,
    /// Whether the next revision was left out because it does not fit into memory.
    pub(crate) is_out_of_memory: bool,
}

impl ChangesPage {
    pub(super) fn new(changes: Vec<Change>, through: Revision) -> Self {
        Self { changes, through, is_out_of_memory: false }
    }

    fn out_of_memory_at(revision: Revision, mut changes: Vec<Change>) -> Self {
        changes.retain(|change| change.revision() < revision);
        changes.shrink_to_fit();
        Self { changes, through: Revision(revision.get() - 1), is_out_of_memory: true }
    }
}

impl ChangesQuery<'_> {
    pub(super) fn run_by_revision_index(&self, database: &Database) -> Result<ChangesPage, StorageError> {
        let snapshot = database.rocks().snapshot();
        let mut in_snapshot = ReadOptions::default();
        in_snapshot.set_snapshot(&snapshot);
        let version = |key: &[u8], revision| read_exact_version(database, key, revision, &in_snapshot);

        let (first, last) = (*self.revisions.start(), *self.revisions.end());
        let options = index_read_options(encoding::index_start_key(first));
        let mut iterator = snapshot.raw_iterator_opt(options);
        iterator.seek_to_first();
        // `scanned_bytes` counts towards `bytes_max`, and includes the entries of keys outside the range.
        let (mut changes, mut scanned_bytes, mut current_revision) = (Vec::new(), 0, first);
        // The memory that `changes` takes, and the amount at which free memory is checked next.
        let (mut kept_bytes, mut next_check_bytes) = (0, LARGE_BYTES);
        while let Some(entries) = index_record_at(database, &iterator)? {
            for entry in entries.into_iter().skip_while(|entry| entry.revision < first) {
                if entry.revision > last {
                    return Ok(ChangesPage::new(changes, last));
                }
                if entry.revision > current_revision {
                    // Checked only between revisions: none is ever split, however large it is.
                    if scanned_bytes > self.bytes_max {
                        return Ok(ChangesPage::new(changes, current_revision));
                    }
                    current_revision = entry.revision;
                }
                scanned_bytes += ENTRY_OVERHEAD_BYTES + entry.key.len();
                if entry.key >= self.start && self.end.is_none_or(|end| entry.key < end) {
                    let previous_revision = entry.prev_revision.filter(|_| self.includes_previous);
                    let before = previous_revision.map(|revision| version(entry.key, revision)).transpose()?;
                    let change = if entry.deletes {
                        Change::deletion(entry.key, entry.revision, before)
                    } else {
                        Change::put(version(entry.key, entry.revision)?, before)
                    };
                    scanned_bytes += change.value_bytes();
                    kept_bytes +=
                        change.written().memory_bytes() + change.before.as_ref().map_or(0, KeyVersion::memory_bytes);
                    if kept_bytes > next_check_bytes {
                        if !(self.has_memory)() {
                            return Ok(ChangesPage::out_of_memory_at(entry.revision, changes));
                        }
                        next_check_bytes = kept_bytes + LARGE_STEP_BYTES;
                    }
                    changes.push(change);
                }
            }
            iterator.next();
        }
        Ok(ChangesPage::new(changes, last))
    }
}

/// Reads the version of `key` that `revision` wrote, which must exist.
pub(super) fn read_exact_version(
    database: &Database,
    key: &[u8],
    revision: Revision,
    options: &ReadOptions,
) -> Result<KeyVersion, StorageError> {
    let version_key = version_key(key, revision);
    let record =
        database.rocks().get_pinned_opt(&version_key, options).map_err(|error| read_error(database, &error))?;
    let record = record.ok_or_else(|| database.corrupt_version_error(&version_key, &DecodeError::Missing))?;
    let version = encoding::decode_version(&version_key, &record)
        .map_err(|malformed| database.corrupt_version_error(&version_key, &malformed))?;
    version.ok_or_else(|| database.corrupt_version_error(&version_key, &DecodeError::Missing))
}

/// The version of `key` that is visible at `revision`, found with a single seek.
pub(super) fn read_visible_version(
    database: &Database,
    key: &[u8],
    revision: Revision,
) -> Result<Option<KeyVersion>, StorageError> {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(version_key(key, Revision(0)));
    let mut iterator = database.rocks().raw_iterator_opt(options);
    iterator.seek_for_prev(version_key(key, revision));
    let Some((found, record)) = iterator.item() else {
        return iterator.status().map(|()| None).map_err(|error| read_error(database, &error));
    };
    encoding::decode_version(found, record).map_err(|malformed| database.corrupt_version_error(found, &malformed))
}

fn version_key(key: &[u8], revision: Revision) -> Vec<u8> {
    let mut version_key = Vec::with_capacity(key.len() + encoding::VERSION_KEY_OVERHEAD_BYTES);
    encoding::put_version_key(&mut version_key, key, revision);
    version_key
}

/// Visits the index entries of these revisions, in order.
pub(super) fn for_each_index_entry<E: From<StorageError>>(
    database: &Database,
    revisions: RangeInclusive<Revision>,
    mut visit: impl FnMut(&IndexEntry<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut iterator =
        database.rocks().raw_iterator_opt(index_read_options(encoding::index_start_key(*revisions.start())));
    iterator.seek_to_first();
    while let Some(entries) = index_record_at(database, &iterator)? {
        entries.iter().filter(|entry| revisions.contains(&entry.revision)).try_for_each(&mut visit)?;
        if entries.last().is_some_and(|entry| entry.revision > *revisions.end()) {
            break;
        }
        iterator.next();
    }
    Ok(())
}

/// The records of all leases, then of all sessions, then of all users and roles, each kind sorted by ID.
pub(super) fn read_records(database: &Database) -> Result<Vec<(RecordKey, Bytes)>, StorageError> {
    let mut records = Vec::new();
    for (start, end) in RECORD_KEY_RANGES {
        let mut iterator = database.rocks().raw_iterator_opt(bounded(start, end));
        iterator.seek_to_first();
        while let Some((key, record)) = iterator.item() {
            let record = encoding::decode_record(key, record).map_err(|malformed| {
                database.corruption_error(&format!("record {}", key.escape_ascii()), malformed.to_string())
            });
            records.push(record?);
            iterator.next();
        }
        iterator.status().map_err(|error| read_error(database, &error))?;
    }
    Ok(records)
}

pub(super) fn index_read_options(start: impl Into<Vec<u8>>) -> ReadOptions {
    bounded(start, INDEX_END_KEY)
}

/// The changes in the index record at an iterator's position; `None` at the end.
pub(super) fn index_record_at<'a>(
    database: &Database,
    iterator: &'a DBRawIterator<'_>,
) -> Result<Option<Vec<IndexEntry<'a>>>, StorageError> {
    let Some((index_key, record)) = iterator.item() else {
        return iterator.status().map(|()| None).map_err(|error| read_error(database, &error));
    };
    encoding::decode_index_record(index_key, record).map(Some).map_err(|malformed| {
        database.corruption_error(&format!("index entry {}", index_key.escape_ascii()), malformed.to_string())
    })
}

pub(super) fn read_error(database: &Database, error: &rocksdb::Error) -> StorageError {
    database.convert_error("read history in", error)
}
