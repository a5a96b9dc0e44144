//! Writes an SST file (a *table*) for RocksDB to ingest. The file shares the disk with the Raft log, so it is synced in
//! small steps.

use std::fs::File;
use std::path::Path;

use rocksdb::{Options, SstFileWriter};

use super::batch::BatchSink;
use crate::storage::file_checksum;

/// Bytes that are synced at a time. An fsync of the log waits for one such step at most.
const STEP_BYTES: u64 = 256 << 10;
/// As [`STEP_BYTES`], for an urgent table: one that a caller waits for, or that is falling behind the incoming writes.
/// Its writer never pauses, and fewer syncs let it keep up.
const URGENT_STEP_BYTES: u64 = 1 << 20;

/// A throttling callback. After each step, it receives the bytes added so far, and may block to slow the writer down.
/// Returns whether the table is urgent.
pub(super) type ThrottleFn<'a> = &'a dyn Fn(u64) -> bool;

/// Writes an SST file, and syncs it incrementally. RocksDB does that only for files that a database writes itself.
/// Otherwise the whole file would be synced when it is finished, and the log's next write would wait for that.
///
/// The file's checksum is [saved](file_checksum) for snapshots. RocksDB removes synced files from the page cache, so a
/// snapshot would otherwise have to read the whole file from disk.
pub(super) struct SstWriter<'a> {
    writer: SstFileWriter<'a>,
    /// A second handle to the file, to sync it and to compute its checksum. `None` if it could not be opened.
    file: Option<File>,
    added_bytes: u64,
    next_sync: u64,
    throttle: ThrottleFn<'a>,
    /// The length and checksum of the part of `file` that was read so far.
    length_and_checksum: (u64, u32),
}

impl<'a> SstWriter<'a> {
    pub(super) fn create(options: &'a Options, path: &Path, throttle: ThrottleFn<'a>) -> Result<Self, rocksdb::Error> {
        let writer = SstFileWriter::create(options);
        writer.open(path)?;
        Ok(Self {
            writer,
            file: File::open(path).ok(),
            added_bytes: 0,
            next_sync: STEP_BYTES,
            throttle,
            length_and_checksum: (0, 0),
        })
    }

    /// Completes the table and makes it durable.
    pub(super) fn finish(mut self) -> Result<(), rocksdb::Error> {
        self.writer.finish()?;
        if let Some(mut file) = self.file
            && file_checksum::update_from_reader(&mut file, &mut self.length_and_checksum).is_ok()
        {
            file_checksum::save_in_xattr(&file, self.length_and_checksum);
        }
        Ok(())
    }

    fn count_and_sync(&mut self, bytes: usize) {
        self.added_bytes += bytes as u64;
        if self.added_bytes >= self.next_sync {
            if let Some(file) = &mut self.file {
                // If this fails, `finish` reads the rest.
                let _ = file_checksum::update_from_reader(file, &mut self.length_and_checksum);
                // The system reports a failed sync to every file handle, so `finish` fails too.
                let _ = file.sync_data();
            }
            let is_urgent = (self.throttle)(self.added_bytes);
            self.next_sync = self.added_bytes + if is_urgent { URGENT_STEP_BYTES } else { STEP_BYTES };
        }
    }
}

impl BatchSink for SstWriter<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), rocksdb::Error> {
        self.count_and_sync(key.len() + value.len());
        self.writer.put(key, value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), rocksdb::Error> {
        self.count_and_sync(key.len());
        self.writer.delete(key)
    }

    /// Writes an ordinary deletion, because `SstFileWriter` does not support RocksDB's `SingleDelete`.
    fn delete_single(&mut self, key: &[u8]) -> Result<(), rocksdb::Error> {
        self.delete(key)
    }
}
