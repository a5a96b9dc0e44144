//! Reads the metadata of a history directory without changing a file or a mode. RocksDB's read-only mode takes no lock,
//! and writes no info log.

use std::path::Path;

use bytes::Bytes;
use rocksdb::DB;

use super::database::read_state;
use super::{RecordKey, StoreState, encoding, generations, is_history_directory};
use crate::storage::{rocksdb_options, rocksdb_records};

/// The durable state of the history at `path`, and the record `key` if it exists. `None` if there is no history, or it
/// cannot be read; opening it then reports the reason. Blocks.
pub(crate) fn read_summary(path: &Path, key: RecordKey) -> Option<(StoreState, Option<(RecordKey, Bytes)>)> {
    let path = generations::current(path).ok().filter(|current| is_history_directory(current))?;
    rocksdb_records::check_record_types(&path).ok()?;
    let error_if_wal_exists = false;
    let rocks = DB::open_for_read_only(&rocksdb_options::defaults(), &path, error_if_wal_exists).ok()?;
    let key = encoding::record_key(key);
    let record = rocks.get(key).ok()?.map(|record| encoding::decode_record(&key, &record)).transpose().ok()?;
    Some((read_state(&rocks, &path).ok()?, record))
}
