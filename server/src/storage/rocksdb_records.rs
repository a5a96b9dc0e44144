//! Finds corruption in RocksDB's own files that RocksDB would miss or hang on. It runs before RocksDB opens them.
//!
//! RocksDB's write-ahead logs and manifests are blocks of 32 KiB holding physical records:
//!
//! ```text
//! masked crc32c of type and content: u32 · length of content: u16 · type: u8 · content
//! ```
//!
//! In the last block, RocksDB treats a record as the end of the log if its length reaches past the end of the file, or
//! if its header is all zeros. That is correct after a torn write, when nothing follows. But one flipped bit in a
//! length looks the same, and would silently drop the rest of the block: up to 32 KiB of acknowledged writes.
//! [`check_last_blocks`] looks for a valid record after such an end.
//!
//! RocksDB also acts on the type of a record before it verifies the checksum. If one flipped bit turns it into a type
//! for recycled files (old log files that RocksDB reuses), `log::Reader::ReadPhysicalRecord` returns without advancing,
//! and its caller loops forever. [`check_record_types`] looks for such records.
//!
//! Finally, RocksDB tolerates a truncated tail in every write-ahead log, not only in the last one. It would apply the
//! writes after such a gap to the state before it. [`check_wal_continuity`] compares the writes' sequence numbers. All
//! checks are read-only.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use rocksdb::{DB, Options, properties};

use super::StorageError;
use super::file_system::{io_error, list_entries};

const BLOCK_BYTES: u64 = 32 << 10;
const HEADER_BYTES: usize = 7;
/// An upper bound on the record types that the databases here write. Types start at 1; 0 is space never written.
const RECORD_TYPE_MAX: u8 = 13;
/// The types of a record that has a whole write, its first part, and its last part.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;
/// The types in `db/log_format.h` for recycled files. No database here recycles its files.
const RECYCLABLE_TYPES: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Checks the record types of every write-ahead log and manifest in `directory`, and that the current manifest exists.
pub(super) fn check_record_types(directory: &Path) -> Result<(), StorageError> {
    for path in record_files(directory)? {
        if let Some(offset) = first_recyclable(&path).map_err(|error| io_error("read", &path, &error))? {
            return Err(corrupt(path, format!("the record at byte {offset} is corrupt")));
        }
    }
    // RocksDB reports a lost manifest as an I/O error, so check for that here. It does detect a corrupt `CURRENT`.
    let current = fs::read_to_string(directory.join("CURRENT")).unwrap_or_default();
    let manifest = directory.join(current.trim_end());
    if current.starts_with("MANIFEST-") && matches!(manifest.try_exists(), Ok(false)) {
        return Err(corrupt(manifest, "it is missing".into()));
    }
    Ok(())
}

/// Checks the last block of every write-ahead log and manifest in `directory`.
pub(super) fn check_last_blocks(directory: &Path) -> Result<(), StorageError> {
    for path in record_files(directory)? {
        let block = last_block(&path).map_err(|error| io_error("read", &path, &error))?;
        if let Some(offset) = premature_end(&block) {
            return Err(corrupt(path, format!("the record {} bytes before its end is corrupt", block.len() - offset)));
        }
    }
    Ok(())
}

/// Checks that each write-ahead log in `directory` ends where the next one begins.
///
/// The check may open the database read-only, so `options` must be the database's own. RocksDB crashes if the manifest
/// was written with `track_and_verify_wals_in_manifest`, and a read-only open lacks that option.
pub(super) fn check_wal_continuity(directory: &Path, options: &Options) -> Result<(), StorageError> {
    let number_of = |path: &Path| path.file_name()?.to_str()?.strip_suffix(".log")?.parse::<u64>().ok();
    let mut logs: Vec<_> =
        record_files(directory)?.into_iter().filter_map(|path| Some((number_of(&path)?, path))).collect();
    logs.sort();
    // Go from the newest file to the oldest. `next_start` is the first sequence number of the following file.
    let mut next_start = 0;
    for (number, path) in logs.into_iter().rev() {
        let sequences = sequence_numbers(&path).map_err(|error| io_error("read", &path, &error))?;
        if sequences.end < next_start && !is_obsolete(directory, options, number) {
            return Err(corrupt(path, "its last writes are missing, and later ones follow in the next file".into()));
        }
        next_start = sequences.start;
    }
    Ok(())
}

/// Whether all writes of a write-ahead log have been flushed to tables. A crash can leave any such obsolete file
/// behind.
fn is_obsolete(directory: &Path, options: &Options, number: u64) -> bool {
    let error_if_wal_exists = false;
    let oldest = DB::open_for_read_only(options, directory, error_if_wal_exists)
        .and_then(|db| db.property_int_value(properties::MIN_LOG_NUMBER_TO_KEEP));
    matches!(oldest, Ok(Some(oldest)) if number < oldest)
}

/// The sequence numbers of the complete writes in a write-ahead log; `0..0` if it has none. RocksDB numbers the
/// operations of all writes consecutively from 1. A write begins with the number of its first operation, a `u64`, and
/// the count of its operations, a `u32` (`db/write_batch.cc`). That header may span two records.
fn sequence_numbers(path: &Path) -> io::Result<Range<u64>> {
    let file = File::open(path)?;
    let (mut block, mut write_header, mut sequences) = (Vec::new(), Vec::<u8>::new(), 0..0);
    while (&file).take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        let mut rest = &block[..];
        while let Some(record) = record_length(rest).and_then(|length| rest.split_off(..length)) {
            let kind = record[HEADER_BYTES - 1];
            if matches!(kind, FULL | FIRST) {
                write_header.clear();
            }
            write_header.extend(record[HEADER_BYTES..].iter().take(size_of::<u64>() + size_of::<u32>()));
            if matches!(kind, FULL | LAST)
                && let Some((first, after)) = write_header.split_first_chunk()
                && let Some(count) = after.first_chunk()
            {
                let first = u64::from_le_bytes(*first);
                let start = if sequences.start == 0 { first } else { sequences.start };
                sequences = start..first.saturating_add(u32::from_le_bytes(*count).into());
            }
        }
        block.clear();
    }
    Ok(sequences)
}

fn corrupt(path: PathBuf, message: String) -> StorageError {
    StorageError::Corrupt { what: "RocksDB file".into(), path, message }
}

fn record_files(directory: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let names = list_entries(directory)?.into_iter().map(|entry| entry.file_name().to_string_lossy().into_owned());
    let wanted = names.filter(|name| name.ends_with(".log") || name.starts_with("MANIFEST-"));
    Ok(wanted.map(|name| directory.join(name)).collect())
}

/// The offset in the file of the first record with one of the [`RECYCLABLE_TYPES`].
fn first_recyclable(path: &Path) -> io::Result<Option<usize>> {
    let file = File::open(path)?;
    let (mut block, mut block_start) = (Vec::new(), 0);
    while (&file).take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        let mut offset = 0;
        while let Some(kind) = block.get(offset + HEADER_BYTES - 1) {
            if RECYCLABLE_TYPES.contains(kind) {
                return Ok(Some(block_start + offset));
            }
            let Some(length) = record_length(&block[offset..]) else { break };
            offset += length;
        }
        block_start += block.len();
        block.clear();
    }
    Ok(None)
}

fn last_block(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(1) / BLOCK_BYTES * BLOCK_BYTES))?;
    let mut block = Vec::new();
    file.take(BLOCK_BYTES).read_to_end(&mut block)?;
    Ok(block)
}

/// The offset at which RocksDB would stop reading the block, if a valid record follows that offset.
fn premature_end(block: &[u8]) -> Option<usize> {
    let mut offset = 0;
    while let Some(length) = record_length(&block[offset..]) {
        offset += length;
    }
    (offset + 1..block.len()).any(|start| is_valid_record(&block[start..])).then_some(offset)
}

/// Length of the record at the start of `bytes`, header included, if all of it is there.
fn record_length(bytes: &[u8]) -> Option<usize> {
    let header = bytes.first_chunk::<HEADER_BYTES>()?;
    let content_length = u16::from_le_bytes([header[4], header[5]]);
    let length = HEADER_BYTES + usize::from(content_length);
    ((header[6], content_length) != (0, 0) && length <= bytes.len()).then_some(length)
}

fn is_valid_record(bytes: &[u8]) -> bool {
    let Some(record) = record_length(bytes).map(|length| &bytes[..length]) else { return false };
    let checksum = crc32c::crc32c(&record[HEADER_BYTES - 1..]);
    // RocksDB stores a checksum in this masked form.
    let masked = checksum.rotate_right(15).wrapping_add(0xa282_ead8);
    (1..=RECORD_TYPE_MAX).contains(&record[HEADER_BYTES - 1]) && record[..4] == masked.to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a valid record of type 1 (`FULL`).
    fn record(content: &[u8]) -> Vec<u8> {
        let mut typed = vec![1];
        typed.extend_from_slice(content);
        let masked = crc32c::crc32c(&typed).rotate_right(15).wrapping_add(0xa282_ead8);
        let length = u16::try_from(content.len()).unwrap();
        [&masked.to_le_bytes()[..], &length.to_le_bytes(), &typed].concat()
    }

    #[test]
    fn truncated_tail_is_not_corruption() {
        let block = [record(b"first"), record(b""), record(&[9; 300])].concat();
        for length in 0..=block.len() {
            assert_eq!(premature_end(&block[..length]), None, "cut at {length}");
            let zeros = [&block[..length], &[0; 64]].concat();
            assert_eq!(premature_end(&zeros), None, "zeros from {length}");
        }
    }

    #[test]
    fn recyclable_record_type_is_detected_after_first_block() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("MANIFEST-000005");
        // The record's content consists of bytes that equal a recyclable type, and it leaves a trailer too short for a
        // header.
        let block = [record(&[5; (32 << 10) - HEADER_BYTES - 3]), vec![0; 3]].concat();
        let mut bytes = [block.clone(), record(b"first"), record(b"second")].concat();
        fs::write(&path, &bytes).unwrap();
        assert_eq!(first_recyclable(&path).unwrap(), None);
        let second = block.len() + record(b"first").len();
        // One flipped bit turns the type from 1 (`FULL`) into 5, which is recyclable.
        bytes[second + HEADER_BYTES - 1] ^= 4;
        fs::write(&path, &bytes).unwrap();
        assert_eq!(first_recyclable(&path).unwrap(), Some(second));
    }

    #[test]
    fn valid_record_after_apparent_end_indicates_damage() {
        let first = record(b"first");
        let block = [first.clone(), record(b"second"), record(b"third")].concat();
        let mut longer = block.clone();
        // Flips a bit in the second record's length, so that the record extends past the end of the block.
        longer[first.len() + 5] ^= 0x40;
        assert_eq!(premature_end(&longer), Some(first.len()));
        let mut zeroed = block.clone();
        zeroed[first.len()..first.len() + HEADER_BYTES].fill(0);
        assert_eq!(premature_end(&zeroed), Some(first.len()));
    }
}
