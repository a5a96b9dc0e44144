//! Finds corruption in a RocksDB checkpoint of the MVCC history, before the checkpoint is sent as a snapshot or saved
//! as a backup.
//!
//! A corrupt file is copied like any other, and a checksum that is computed afterwards proves nothing. Only the
//! checksums that were written with its blocks and records reveal corruption, and those are verified only on a read.

use std::path::Path;

use d_engine_proto::Revision;
use rocksdb::ReadOptions;

use super::database::{VERSIONS_FORMAT, open_error, open_read_only};
use super::encoding::{self, INDEX_END_KEY, RECORD_KEY_RANGES};
use super::journal;
use crate::storage::{StorageError, descriptors, directory};

/// Whether `path` is a history directory in a format that this version reads. Does blocking I/O.
pub(crate) fn is_versions_directory(path: &Path) -> bool {
    directory::has_readable_format(path, VERSIONS_FORMAT)
}

/// Reads all of `copy`, a checkpoint of the history in `source`, which errors name. Blocks, and changes no file.
pub(crate) fn verify_checkpoint(copy: &Path, source: &Path) -> Result<(), StorageError> {
    // Errors name the file in `source`, because the copy is gone by the time an operator looks.
    let to_error = |error: rocksdb::Error| match open_error(source, &error) {
        StorageError::Corrupt { what, path, message } => {
            let message = message.replace(&*copy.to_string_lossy(), &source.to_string_lossy());
            StorageError::Corrupt { what, path, message }
        }
        other => other,
    };
    let rocks = descriptors::retry_on_fd_exhaustion(|| open_read_only(copy, to_error))?;
    let (index_start, all_versions) = (encoding::index_start_key(Revision(0)), encoding::version_key_range(&[], None));
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let mut records = rocks.raw_iterator_opt(options);
    records.seek_to_first();
    while let Some((key, record)) = records.item() {
        let is_in = |start: &[u8], end: &[u8]| start <= key && key < end;
        // Decoding a record verifies its checksum.
        let malformed = if is_in(&all_versions.0, &all_versions.1) {
            encoding::decode_version(key, record).err()
        } else if is_in(&index_start, INDEX_END_KEY) {
            encoding::decode_index_record(key, record).err()
        } else if RECORD_KEY_RANGES.iter().any(|(start, end)| is_in(start, end)) {
            encoding::decode_record(key, record).err()
        } else if journal::is_change_record(key) {
            encoding::verified_body(key, record).err()
        } else {
            // The store's metadata, such as its revision, which was verified when the checkpoint was made.
            None
        };
        if let Some(malformed) = malformed {
            let what = format!("record {}", key.escape_ascii());
            return Err(StorageError::Corrupt { what, path: source.into(), message: malformed.to_string() });
        }
        records.next();
    }
    records.status().map_err(to_error)
}
