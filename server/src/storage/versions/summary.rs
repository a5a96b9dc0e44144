//! Reads the metadata of a history directory without changing a file or a mode. RocksDB's read-only mode takes no lock,
//! and writes no info log.

use std::path::Path;

use bytes::Bytes;

use super::database::{open_error, open_read_only};
use super::state::read_state;
use super::{RecordKey, StoreState, encoding, generations, is_versions_directory};

/// The durable state of the history at `path`, and the record `key` if it exists. `None` if there is no history, or it
/// cannot be read; opening it then reports the reason. Blocks.
pub(crate) fn read_summary(path: &Path, key: RecordKey) -> Option<(StoreState, Option<(RecordKey, Bytes)>)> {
    let path = generations::current(path).ok().filter(|current| is_versions_directory(current))?;
    let rocks = open_read_only(&path, |error| open_error(&path, &error)).ok()?;
    let key = encoding::record_key(key);
    let record = rocks.get(key).ok()?.map(|record| encoding::decode_record(&key, &record)).transpose().ok()?;
    Some((read_state(&rocks, &path).ok()?, record))
}
