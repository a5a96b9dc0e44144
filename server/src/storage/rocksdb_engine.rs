//! The [`StorageEngine`] on RocksDB: one instance per node, with RocksDB's write-ahead log enabled.
//!
//! A write is one atomic RocksDB batch with the appended entries, the deleted ranges, and the new [state
//! record](super::record). RocksDB's checksums protect its files, this engine's checksums over key and value protect
//! each record, and the state says which entries must exist. A record that fails a check or is missing is reported as
//! [`StorageError::Corrupt`], never skipped.
//!
//! # Distinguishing a torn write from corruption
//!
//! | at the end of the write-ahead log | means | on opening |
//! | --- | --- | --- |
//! | the last record is truncated, or zeros follow | a write that was never acknowledged | it is dropped |
//! | a record whose checksum fails | corruption | `Corrupt` |
//! | a truncated record, with valid records after it | a corrupt length | `Corrupt`, by [`rocksdb_records`] |
//! | a file is truncated, and the next one has writes | writes are missing | `Corrupt`, by [`rocksdb_records`] |
//! | anything wrong before the end | corruption | `Corrupt`, on opening or on reading the entry |
//!
//! So RocksDB recovers in the mode that tolerates a truncated tail and nothing else. The mode "point in time" would
//! silently drop acknowledged writes after a corrupt record, and "absolute consistency" would fail to start after a
//! power failure. One case cannot be decided: a corrupt *length* in the very last record looks like a torn write, and
//! that write is lost silently, even if it was acknowledged. So an idle log is *sealed* with a record that only repeats
//! the state.
//!
//! Opening always rewrites the state, so that the write-ahead log has a copy against which the SST files can be
//! checked: if an SST file and its entry in RocksDB's manifest are both lost, the state still names the missing log
//! entries.

use std::path::Path;

use d_engine_proto::LogIndex;
use parking_lot::Mutex;
use rocksdb::{
    Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, ErrorKind, Options,
    ReadOptions, WriteBatch, WriteOptions,
};

use super::directory::{DirectoryFormat, LockedDirectory};
use super::file_system::os_or_rocksdb_error;
use super::log_state::{FirstFailure, LogState, appended_position};
use super::record::{self, RecordError, STATE_KEY};
use super::{
    Durability, LogPosition, LogRecord, StorageEngine, StorageError, StorageOperation, StorageState, rocksdb_options,
    rocksdb_records,
};

const LOG_FORMAT: DirectoryFormat =
    DirectoryFormat { kind: "raft-log", version: 1, newest_readable: 1, oldest_readable: 1 };
const STATE_FAMILY: &str = "default";
const ENTRY_FAMILY: &str = "entries";

const MIB: usize = 1 << 20;
/// The state is one small record, rewritten by every write.
const STATE_MEMTABLE_BYTES: usize = MIB;
const TABLE_BYTES: u64 = 32 * MIB as u64;
/// Lagging followers read the log sequentially, so only table indexes are worth caching.
const CACHE_BYTES: usize = 4 * MIB;
const BLOCK_BYTES: usize = 32 << 10;
const OPEN_FILES_MAX: i32 = 128;

/// The thresholds at which RocksDB flushes memtables to SST files. Tests choose smaller ones, so that flushes happen.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// The size of a memtable for entries. The log keeps up to two in memory.
    entry_memtable_bytes: usize,
    /// Limits how much has to be replayed on opening.
    write_ahead_log_bytes_max: u64,
}

const SIZES: Sizes = Sizes { entry_memtable_bytes: 16 * MIB, write_ahead_log_bytes_max: 64 * MIB as u64 };

/// Raft log, vote and identity in a RocksDB directory.
#[derive(Debug)]
pub struct RocksDBStorageEngine {
    db: DB,
    writer: Mutex<Writer>,
    /// Dropped last: it keeps other processes out until RocksDB has closed.
    directory: LockedDirectory,
}

#[derive(Debug)]
struct Writer {
    /// The content of the state record after the last successful write.
    log: LogState,
    /// Whether the last record only repeats the state.
    is_sealed: bool,
    failure: FirstFailure,
    buffer: Vec<u8>,
}

impl RocksDBStorageEngine {
    /// An alias of [`open`](Self::open).
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn new(path: impl AsRef<Path>) -> Result<Self, StorageError> {
        Self::open(path)
    }

    /// Opens the log in the directory at `path`, or creates an empty log if the directory is empty or absent.
    ///
    /// # Errors
    /// Any [`StorageError`]. The directory's content is preserved, so it can be examined or copied.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StorageError> {
        Self::open_sized(&super::file_system::absolute_path(path.as_ref())?, SIZES)
    }

    fn open_sized(path: &Path, sizes: Sizes) -> Result<Self, StorageError> {
        let mut directory = LockedDirectory::open_locked(path, LOG_FORMAT)?;
        let is_new = !directory.is_initialized();
        if !is_new {
            rocksdb_records::check_record_types(directory.path())?;
            rocksdb_records::check_last_blocks(directory.path())?;
            rocksdb_records::check_wal_continuity(directory.path(), &database_options(is_new, sizes))?;
        }
        let mut state_options = family_options(STATE_MEMTABLE_BYTES);
        // Setting this on one column family affects the whole database.
        rocksdb_options::fail_when_disk_is_full(&mut state_options, path).map_err(|error| open_error(path, &error))?;
        let families = [
            ColumnFamilyDescriptor::new(STATE_FAMILY, state_options),
            ColumnFamilyDescriptor::new(ENTRY_FAMILY, family_options(sizes.entry_memtable_bytes)),
        ];
        let db = DB::open_cf_descriptors(&database_options(is_new, sizes), directory.path(), families)
            .map_err(|error| open_error(directory.path(), &error))?;

        let log = if is_new { LogState::default() } else { load_state(&db, directory.path())? };
        let writer = Writer { log: log.clone(), is_sealed: true, failure: FirstFailure::default(), buffer: Vec::new() };
        // A new state must be durable before `mark_initialized`. An existing state is only rewritten, unchanged.
        let durability = if is_new { Durability::Fsync } else { Durability::OperatingSystem };
        let mut batch = WriteBatch::default();
        put_state(&mut batch, &log, &mut Vec::new());
        db.write_opt(batch, &write_options(durability))
            .map_err(|error| storage_error("write log in", directory.path(), &error))?;
        if is_new {
            directory.mark_initialized()?;
        }
        Ok(Self { db, writer: Mutex::new(writer), directory })
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl StorageEngine for RocksDBStorageEngine {
    fn state(&self) -> Result<StorageState, StorageError> {
        let value = self.db.get_pinned(STATE_KEY).map_err(|error| read_error(self.path(), &error))?;
        decode_state(value.as_deref(), self.path()).map(|log| log.state)
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        // Use one RocksDB snapshot, so that the state and the entries are consistent while another thread writes.
        let snapshot = self.db.snapshot();
        let value = snapshot.get_pinned(STATE_KEY).map_err(|error| read_error(self.path(), &error))?;
        let Some(stored) = decode_state(value.as_deref(), self.path())?.stored_range() else { return Ok(Vec::new()) };
        let start = start.get().max(*stored.start());
        let end = end.get().min(stored.end().saturating_add(1));
        if start >= end {
            return Ok(Vec::new());
        }

        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(record::entry_key(end));
        let mut iterator = snapshot.raw_iterator_cf_opt(entry_family(&self.db, self.path())?, options);
        iterator.seek(record::entry_key(start));

        let mut bytes = 0_usize;
        let mut records = Vec::new();
        for index in start..end {
            let Some((key, value)) = iterator.item() else {
                iterator.status().map_err(|error| read_error(self.path(), &error))?;
                return Err(missing_error(index, self.path()));
            };
            if key != record::entry_key(index) {
                return Err(missing_error(index, self.path()));
            }
            let record = record::decode_entry(key, value)
                .map_err(|error| record_error(describe_entry(index), self.path(), &error))?;
            bytes = bytes.saturating_add(record.payload.len());
            records.push(record);
            if bytes >= bytes_max {
                break;
            }
            iterator.next();
        }
        Ok(records)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.writer.lock().failure.check(self.path())?;
        let fsync = true;
        let synced = self.db.flush_wal(fsync).map_err(|error| storage_error("sync log in", self.path(), &error));
        synced.inspect_err(|error| self.writer.lock().failure.record(error))
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        writer.failure.check(self.path())?;
        writer.write(&self.db, self.path(), operations, durability).inspect_err(|error| writer.failure.record(error))
    }

    fn seal(&self) -> Result<(), StorageError> {
        let is_sealed = self.writer.lock().is_sealed;
        if is_sealed { Ok(()) } else { self.write(&[], Durability::Fsync) }
    }
}

impl Writer {
    fn write(
        &mut self,
        db: &DB,
        path: &Path,
        operations: &[StorageOperation],
        durability: Durability,
    ) -> Result<(), StorageError> {
        let entries_family = entry_family(db, path)?;
        let mut log = self.log.clone();
        let mut batch = WriteBatch::default();
        for (step, operation) in operations.iter().enumerate() {
            let dropped =
                log.apply(operation, path, |index| position_of(index, &operations[..step], db, entries_family, path))?;
            if let Some(dropped) = dropped {
                let (from, to) = (record::entry_key(*dropped.start()), record::key_after_entry(*dropped.end()));
                batch.delete_range_cf(entries_family, &from[..], &to[..]);
            }
            if let StorageOperation::Append(record) = operation {
                record::encode_entry(record, &mut self.buffer);
                batch.put_cf(entries_family, record::entry_key(record.position.index.get()), &self.buffer);
            }
        }
        put_state(&mut batch, &log, &mut self.buffer);
        db.write_opt(batch, &write_options(durability)).map_err(|error| storage_error("write log in", path, &error))?;
        self.log = log;
        self.is_sealed = operations.is_empty();
        Ok(())
    }
}

fn put_state(batch: &mut WriteBatch, log: &LogState, buffer: &mut Vec<u8>) {
    record::encode_state(log, buffer);
    batch.put(STATE_KEY, buffer);
}

fn position_of(
    index: LogIndex,
    earlier: &[StorageOperation],
    db: &DB,
    entries_family: &ColumnFamily,
    path: &Path,
) -> Result<LogPosition, StorageError> {
    if let Some(position) = appended_position(earlier, index) {
        return Ok(position);
    }
    let key = record::entry_key(index.get());
    let value = db.get_pinned_cf(entries_family, key).map_err(|error| read_error(path, &error))?;
    let value = value.ok_or_else(|| missing_error(index.get(), path))?;
    record::decode_entry_position(&key, &value).map_err(|error| record_error(describe_entry(index.get()), path, &error))
}

/// Reads the state, and checks it against the first and the last stored entry.
fn load_state(db: &DB, path: &Path) -> Result<LogState, StorageError> {
    let value = db.get_pinned(STATE_KEY).map_err(|error| read_error(path, &error))?;
    let log = decode_state(value.as_deref(), path)?;

    let mut iterator = db.raw_iterator_cf(entry_family(db, path)?);
    iterator.seek_to_first();
    let first = iterator.key().map(record::entry_index).transpose();
    let first = first.map_err(|error| record_error("first key of the log".into(), path, &error))?;
    iterator.status().map_err(|error| read_error(path, &error))?;
    iterator.seek_to_last();
    let last = iterator.item().map(|(key, value)| record::decode_entry_position(key, value)).transpose();
    let last = last.map_err(|error| record_error("last log entry".into(), path, &error))?;
    iterator.status().map_err(|error| read_error(path, &error))?;

    if (first, last) == (log.first, log.state.last) {
        return Ok(log);
    }
    let describe = |first: Option<LogIndex>, last: Option<LogPosition>| match (first, last) {
        (Some(first), Some(last)) => format!("entries {first} to {} of term {}", last.index, last.term),
        _ => "no entries".to_owned(),
    };
    Err(StorageError::Corrupt {
        what: "log".into(),
        path: path.into(),
        message: format!("it contains {} instead of {}", describe(first, last), describe(log.first, log.state.last)),
    })
}

fn decode_state(value: Option<&[u8]>, path: &Path) -> Result<LogState, StorageError> {
    let what = || "state of the log".to_owned();
    match value {
        Some(value) => record::decode_state(value).map_err(|error| record_error(what(), path, &error)),
        None => Err(StorageError::Corrupt { what: what(), path: path.into(), message: "it is missing".into() }),
    }
}

fn entry_family<'a>(db: &'a DB, path: &Path) -> Result<&'a ColumnFamily, StorageError> {
    db.cf_handle(ENTRY_FAMILY).ok_or_else(|| StorageError::Corrupt {
        what: format!("column family {ENTRY_FAMILY}"),
        path: path.into(),
        message: "it is missing".into(),
    })
}

fn database_options(is_new: bool, sizes: Sizes) -> Options {
    let mut options = Options::default();
    // An initialized directory without a database has lost its data: never create an empty database there.
    options.create_if_missing(is_new);
    options.create_missing_column_families(is_new);
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_total_wal_size(sizes.write_ahead_log_bytes_max);
    // Syncs table files while they are written. Otherwise the fsync of a vote would wait for megabytes of them.
    options.set_bytes_per_sync(MIB as u64);
    options.set_max_background_jobs(2);
    options.set_max_open_files(OPEN_FILES_MAX);
    rocksdb_options::limit_info_log_and_manifest_size(&mut options);
    options
}

fn family_options(memtable_bytes: usize) -> Options {
    let mut table = rocksdb_options::table_defaults();
    table.set_block_size(BLOCK_BYTES);
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    // The default depends on how RocksDB was built, and a node built otherwise could not read the files.
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(memtable_bytes);
    options.set_max_write_buffer_number(2);
    options.set_target_file_size_base(TABLE_BYTES);
    options
}

fn write_options(durability: Durability) -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(durability == Durability::Fsync);
    options
}

fn open_error(path: &Path, error: &rocksdb::Error) -> StorageError {
    match error.kind() {
        // This process holds d-engine's lock on the directory, so one of RocksDB's own tools must be using it.
        ErrorKind::IOError if error.as_ref().contains("lock file") => StorageError::Locked { path: path.into() },
        // The database or a column family is missing, or unknown.
        ErrorKind::InvalidArgument | ErrorKind::NotFound | ErrorKind::NotSupported => corrupt(path, error),
        _ => storage_error("open log in", path, error),
    }
}

fn read_error(path: &Path, error: &rocksdb::Error) -> StorageError {
    storage_error("read log in", path, error)
}

fn storage_error(action: &'static str, path: &Path, error: &rocksdb::Error) -> StorageError {
    match error.kind() {
        ErrorKind::Corruption => corrupt(path, error),
        _ => os_or_rocksdb_error(action, path, error),
    }
}

fn corrupt(path: &Path, error: &rocksdb::Error) -> StorageError {
    StorageError::Corrupt { what: "log".into(), path: path.into(), message: error.to_string() }
}

fn record_error(what: String, path: &Path, error: &RecordError) -> StorageError {
    error.newer_format(path).unwrap_or_else(|| StorageError::Corrupt {
        what,
        path: path.into(),
        message: error.to_string(),
    })
}

fn describe_entry(index: u64) -> String {
    format!("log entry {index}")
}

fn missing_error(index: u64, path: &Path) -> StorageError {
    StorageError::Corrupt { what: describe_entry(index), path: path.into(), message: "it is missing".into() }
}

#[cfg(test)]
mod tests;
