//! Reads the key versions in a RocksDB checkpoint of the MVCC history in revision order, in bounded memory, to export
//! them in etcd's format.
//!
//! Versions are stored in key order. The history also has an index by revision, but that index lacks the versions that
//! were written before the last compaction and are still visible. So the keys of all versions are sorted in a temporary
//! file inside the checkpoint. Large values are not copied. An entry of that file is:
//! ```text
//! <is deletion> <size reported by the caller> <length of the RocksDB key> <RocksDB key> <encoded version, if small>
//! ```

use std::path::{Path, PathBuf};

use bytes::Bytes;
use d_engine_proto::Revision;
use rocksdb::{DB, ReadOptions};

use super::database::{open_error, table_options};
use super::encoding::{self, DecodeError, RECORD_KEY_RANGES};
use super::sorter::{ExternalSorter, SortedRuns};
use super::state::read_state;
use super::{KeyVersion, RecordKey, StoreState};
use crate::storage::{StorageError, rocksdb_options};

const ORDER_FILE: &str = "order";
/// An encoded version of up to this size is sorted with its key, which costs less than a random read.
const INLINE_VERSION_BYTES_MAX: usize = 256;

/// An open checkpoint that nothing else uses. All methods block on the disk.
pub(crate) struct CheckpointReader {
    checkpoint: DB,
    /// The path that errors show.
    source: PathBuf,
    state: StoreState,
    in_memory: MemoryLookup,
}

/// Looks up a key's current version in the node's memory. That version may be newer than the one that is needed.
type MemoryLookup = Box<dyn Fn(&[u8]) -> Option<KeyVersion>>;

/// An entry of the sorted file: a version whose value may not have been read yet.
pub(crate) struct SortedVersion<'a> {
    pub(crate) revision: Revision,
    pub(crate) is_deletion: bool,
    /// The size that the `measure` callback of [`CheckpointReader::sort_by_revision`] returned for this version.
    pub(crate) size: usize,
    version_key: &'a [u8],
    /// The encoded version; empty if it is too large to be sorted with its key.
    encoded: &'a [u8],
}

impl<'a> SortedVersion<'a> {
    fn encode(out: &mut Vec<u8>, is_deletion: bool, size: usize, version_key: &[u8], encoded: &[u8]) {
        out.clear();
        out.push(is_deletion.into());
        out.extend_from_slice(&size.to_ne_bytes());
        out.extend_from_slice(&version_key.len().to_ne_bytes());
        out.extend_from_slice(version_key);
        if encoded.len() <= INLINE_VERSION_BYTES_MAX {
            out.extend_from_slice(encoded);
        }
    }

    fn decode(entry: &'a [u8]) -> Option<Self> {
        let (deleted, rest) = entry.split_first()?;
        let (size, rest) = rest.split_first_chunk()?;
        let (key_length, rest) = rest.split_first_chunk()?;
        let (version_key, encoded) = rest.split_at_checked(usize::from_ne_bytes(*key_length))?;
        let (_, revision) = encoding::split_version_key(version_key).ok()?;
        Some(Self { revision, is_deletion: *deleted == 1, size: usize::from_ne_bytes(*size), version_key, encoded })
    }
}

impl CheckpointReader {
    /// Opens `checkpoint`, a copy of the history directory `source`. `source` is not read: it only appears in errors.
    pub(crate) fn open(checkpoint: &Path, source: &Path) -> Result<Self, StorageError> {
        let mut options = rocksdb_options::defaults();
        options.set_block_based_table_factory(&table_options());
        let error_if_wal_exists = false;
        let checkpoint = DB::open_for_read_only(&options, checkpoint, error_if_wal_exists)
            .map_err(|error| open_error(source, &error))?;
        let state = read_state(&checkpoint, source)?;
        Ok(Self { checkpoint, source: source.to_owned(), state, in_memory: Box::new(|_| None) })
    }

    /// Lets [`read`](Self::read) try the memory of a running node first: on disk, each version costs a random read.
    pub(crate) fn with_memory_lookup(self, find: impl Fn(&[u8]) -> Option<KeyVersion> + 'static) -> Self {
        Self { in_memory: Box::new(find), ..self }
    }

    pub(crate) fn state(&self) -> &StoreState {
        &self.state
    }

    /// Reads and verifies all versions. Writes to the temporary file the changes since the compacted revision, and the
    /// keys as they were just before that revision, each with the size that `measure` returns.
    pub(crate) fn sort_by_revision<E: From<StorageError>>(
        &self,
        mut measure: impl FnMut(&KeyVersion) -> Result<usize, E>,
    ) -> Result<SortedRuns, E> {
        let mut sorter = ExternalSorter::create(self.checkpoint.path().join(ORDER_FILE))?;
        let (start, end) = encoding::version_key_range(&[], None);
        // Each version is held back in `previous`, and encoded in `entry`, until the next one shows whether it is
        // needed.
        let (mut previous, mut entry) = (None::<KeyVersion>, Vec::new());
        self.scan::<E>(&start, &end, |key, encoded| {
            let next = self.decode(key, encoded)?;
            let is_compacted = next.mod_revision < self.state.compacted;
            // Garbage collection may not have run yet. So skip the previous version if `next` replaced it before the
            // compacted revision.
            if let Some(kept) = previous.take().filter(|previous| !is_compacted || previous.key() != next.key()) {
                sorter.add(kept.mod_revision, &entry)?;
            }
            // A tombstone of the empty key is no change: it only records that the revision was raised, as by a restore.
            let is_revision_marker = next.key().is_empty();
            if is_revision_marker || (next.is_deletion() && is_compacted) {
                return Ok(());
            }
            SortedVersion::encode(&mut entry, next.is_deletion(), measure(&next)?, key, encoded);
            previous = Some(next);
            Ok(())
        })?;
        if let Some(last) = previous {
            sorter.add(last.mod_revision, &entry)?;
        }
        Ok(sorter.finish()?)
    }

    /// Visits the versions that [`sort_by_revision`](Self::sort_by_revision) has written, by revision and then by key.
    pub(crate) fn for_each<E: From<StorageError>>(
        &self,
        sorted: &SortedRuns,
        mut visit: impl FnMut(SortedVersion<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        sorted.for_each(|entry| {
            visit(SortedVersion::decode(entry).ok_or_else(|| self.corrupt(entry, &DecodeError::TooShort))?)
        })
    }

    /// Reads the whole version: from the sorted entry, else from the node's memory, else from the checkpoint.
    pub(crate) fn read(&self, sorted_version: &SortedVersion<'_>) -> Result<KeyVersion, StorageError> {
        if !sorted_version.encoded.is_empty() {
            return self.decode(sorted_version.version_key, sorted_version.encoded);
        }
        let (key, revision) = encoding::decode_version_key(sorted_version.version_key)
            .map_err(|error| self.corrupt(sorted_version.version_key, &error))?;
        if let Some(version) = (self.in_memory)(&key).filter(|version| version.mod_revision == revision) {
            return Ok(version);
        }
        let encoded =
            self.checkpoint.get_pinned(sorted_version.version_key).map_err(|error| open_error(&self.source, &error))?;
        self.decode(sorted_version.version_key, encoded.as_deref().unwrap_or_default())
    }

    /// Visits the leases, sessions, users and roles, each kind sorted by ID.
    pub(crate) fn for_each_record<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(RecordKey, Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        RECORD_KEY_RANGES.into_iter().try_for_each(|(start, end)| {
            self.scan(start, end, |key, record| {
                let (key, record) = encoding::decode_record(key, record).map_err(|error| self.corrupt(key, &error))?;
                visit(key, record)
            })
        })
    }

    fn scan<E: From<StorageError>>(
        &self,
        start: &[u8],
        end: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(end);
        let mut iterator = self.checkpoint.raw_iterator_opt(options);
        iterator.seek(start);
        while let Some((key, value)) = iterator.item() {
            visit(key, value)?;
            iterator.next();
        }
        Ok(iterator.status().map_err(|error| open_error(&self.source, &error))?)
    }

    fn decode(&self, version_key: &[u8], encoded: &[u8]) -> Result<KeyVersion, StorageError> {
        let change =
            encoding::decode_change(version_key, encoded).map_err(|error| self.corrupt(version_key, &error))?;
        Ok(change.written().clone())
    }

    fn corrupt(&self, key: &[u8], malformed: &DecodeError) -> StorageError {
        let what = format!("record {}", key.escape_ascii());
        StorageError::Corrupt { what, path: self.source.clone(), message: malformed.to_string() }
    }
}
