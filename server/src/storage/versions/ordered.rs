//! Reads the versions of a checkpoint in the order of revisions, in bounded memory.
//!
//! Versions are stored in the order of keys, and the index lists only those since the last compaction. So their keys are
//! sorted on disk, by a temporary RocksDB inside the checkpoint. The values stay where they are.
//! ```text
//! order/     <revision> <key of the version>     whether it is a deletion, its size
//! ```

use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use d_engine_proto::Revision;
use rocksdb::{DB, DBCompressionType, ReadOptions, WriteOptions};

use super::database::{open_error, read_state, table_options};
use super::encoding::{self, Malformed, RECORD_INTERVALS};
use super::{KeyVersion, RecordKey, StoreState};
use crate::storage::{StorageError, directory, rocksdb_options};

const ORDER_DIRECTORY: &str = "order";
const MEMTABLE_BYTES: usize = 8 << 20;
/// Left free for a node on the same disk, which stops if a write fails.
const DISK_RESERVE_BYTES: u64 = 128 << 20;

/// An open checkpoint that nothing else uses. All methods block on the disk.
pub(crate) struct OrderedCheckpoint {
    copy: DB,
    order: DB,
    /// What errors call it.
    source: PathBuf,
    state: StoreState,
    in_memory: InMemory,
}

/// Finds some version of a key without the disk.
type InMemory = Box<dyn Fn(&[u8]) -> Option<KeyVersion>>;

/// A version whose value has not been read.
pub(crate) struct Listed<'a> {
    pub(crate) revision: Revision,
    pub(crate) is_deletion: bool,
    /// As measured for [`OrderedCheckpoint::sort`].
    pub(crate) size: usize,
    version_key: &'a [u8],
}

impl OrderedCheckpoint {
    /// Opens `copy`, a checkpoint of the store in `source`.
    pub(crate) fn open(copy: &Path, source: &Path) -> Result<Self, StorageError> {
        let (mut options, path) = (rocksdb_options::defaults(), copy.join(ORDER_DIRECTORY));
        let mut reading = rocksdb_options::defaults();
        reading.set_block_based_table_factory(&table_options());
        let copy = DB::open_for_read_only(&reading, copy, false).map_err(|error| open_error(source, &error))?;
        let state = read_state(&copy, source)?;
        options.create_if_missing(true);
        options.set_compression_type(DBCompressionType::None);
        options.set_write_buffer_size(MEMTABLE_BYTES);
        rocksdb_options::bound_log_and_manifest(&mut options);
        let order =
            rocksdb_options::fail_when_disk_is_full(&mut options, &path).and_then(|()| DB::open(&options, &path));
        let order = order.map_err(|error| directory::refused("create", &path, &error))?;
        Ok(Self { copy, order, source: source.to_owned(), state, in_memory: Box::new(|_| None) })
    }

    /// Lets [`read`](Self::read) try the memory of a running node first: on disk, each version costs a random read.
    pub(crate) fn with_memory(self, find: impl Fn(&[u8]) -> Option<KeyVersion> + 'static) -> Self {
        Self { in_memory: Box::new(find), ..self }
    }

    pub(crate) fn state(&self) -> &StoreState {
        &self.state
    }

    /// Reads and verifies all versions. Lists the changes since the compacted revision, and the keys as they were just
    /// before it, each with the size that `measure` returns.
    pub(crate) fn sort<E: From<StorageError>>(
        &self,
        mut measure: impl FnMut(&KeyVersion) -> Result<usize, E>,
    ) -> Result<(), E> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let mut bytes = 0;
        let mut list = |version: &KeyVersion| -> Result<(), E> {
            // The empty key only marks a jump of the revision.
            if version.key().is_empty() || version.is_deletion() && version.mod_revision < self.state.compacted {
                return Ok(());
            }
            let mut key = version.mod_revision.get().to_be_bytes().to_vec();
            encoding::put_version_key(&mut key, version.key(), version.mod_revision);
            let value = [&[u8::from(version.is_deletion())][..], &measure(version)?.to_ne_bytes()].concat();
            if bytes % MEMTABLE_BYTES + key.len() >= MEMTABLE_BYTES {
                self.check_space(bytes as u64)?;
            }
            bytes += key.len();
            let written = self.order.put_opt(key, value, &options);
            Ok(written.map_err(|error| directory::refused("sort keys in", self.order.path(), &error))?)
        };
        let (start, end) = encoding::version_bounds(&[], None);
        let mut previous: Option<KeyVersion> = None;
        self.scan(&self.copy, &start, &end, |key, record| {
            let next = self.decode(key, record)?;
            // The cleaner may not have removed it yet.
            let is_compacted = |old: &KeyVersion| old.key() == next.key() && next.mod_revision < self.state.compacted;
            previous.replace(next.clone()).filter(|old| !is_compacted(old)).map_or(Ok(()), |old| list(&old))
        })?;
        previous.map_or(Ok(()), |last| list(&last))
    }

    /// Visits what [`sort`](Self::sort) has listed, in the order of revisions and, within one, of keys.
    pub(crate) fn for_each<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(Listed<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.scan(&self.order, &[0], &[0xff], |mut key, value| {
            let (Ok(revision), Some(size)) = (key.try_get_u64(), value.last_chunk()) else {
                return Err(self.corrupt(key, &Malformed::TooShort).into());
            };
            let (revision, size) = (Revision(revision), usize::from_ne_bytes(*size));
            visit(Listed { revision, is_deletion: value[0] == 1, size, version_key: key })
        })
    }

    pub(crate) fn read(&self, listed: &Listed<'_>) -> Result<KeyVersion, StorageError> {
        let (key, revision) = encoding::decode_version_key(listed.version_key)
            .map_err(|error| self.corrupt(listed.version_key, &error))?;
        if let Some(version) = (self.in_memory)(&key).filter(|version| version.mod_revision == revision) {
            return Ok(version);
        }
        let record = self.copy.get_pinned(listed.version_key).map_err(|error| open_error(&self.source, &error))?;
        self.decode(listed.version_key, record.as_deref().unwrap_or_default())
    }

    /// Visits the leases, sessions, users and roles, each kind in the order of IDs.
    pub(crate) fn for_each_record<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(RecordKey, Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        RECORD_INTERVALS.into_iter().try_for_each(|(start, end)| {
            self.scan(&self.copy, start, end, |key, record| {
                let (key, record) = encoding::decode_record(key, record).map_err(|error| self.corrupt(key, &error))?;
                visit(key, record)
            })
        })
    }

    /// A merge may write the `sorted` bytes once more.
    fn check_space(&self, sorted: u64) -> Result<(), StorageError> {
        match directory::disk_space(self.order.path()) {
            Ok(disk) if disk.size_bytes > 0 && disk.free_bytes < sorted + DISK_RESERVE_BYTES => Err(StorageError::Io {
                action: "sort keys in",
                path: self.order.path().to_owned(),
                message: "the disk is nearly full: free some space, or save a backup in d-engine's format".to_owned(),
            }),
            _ => Ok(()),
        }
    }

    fn scan<E: From<StorageError>>(
        &self,
        database: &DB,
        start: &[u8],
        end: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(end);
        let mut records = database.raw_iterator_opt(options);
        records.seek(start);
        while let Some((key, value)) = records.item() {
            visit(key, value)?;
            records.next();
        }
        Ok(records.status().map_err(|error| open_error(&self.source, &error))?)
    }

    fn decode(&self, version_key: &[u8], record: &[u8]) -> Result<KeyVersion, StorageError> {
        let change = encoding::decode_change(version_key, record).map_err(|error| self.corrupt(version_key, &error))?;
        Ok(change.left().clone())
    }

    fn corrupt(&self, key: &[u8], malformed: &Malformed) -> StorageError {
        let what = format!("record {}", key.escape_ascii());
        StorageError::Corrupt { what, path: self.source.clone(), message: malformed.to_string() }
    }
}
