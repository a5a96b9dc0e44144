//! Garbage collection for the MVCC history: deletes the key versions that are no longer visible at any readable
//! revision.
//!
//! The revision index lists every change with the version that it replaced. For a change before the compacted revision,
//! the replaced version is deleted, and so is the change's tombstone if it is a deletion. The index entry is deleted in
//! the same batch, so the index always shows the remaining work, even after a restart. The versions that were current
//! just before the compacted revision are all kept, because watch events at that revision report them as previous
//! values.
//!
//! An index record is rewritten if only some of its entries are removed.
//!
//! A version is written once and deleted once, as RocksDB's `single_delete` requires. Unlike an ordinary deletion,
//! `single_delete` leaves no RocksDB tombstone. It is available only in a write to a memtable, so a chunk that is
//! written to an SST file uses ordinary deletions.

use std::ops::Range;

use d_engine_proto::Revision;

use super::database::Database;
use super::encoding;
use super::history::{index_read_options, index_record_at};
use super::journal::JournalGarbage;
use crate::storage::StorageError;

/// The progress of garbage collection, which works in chunks so that its thread can do other work in between.
pub(super) struct GarbageCollector {
    /// The changes of revisions before this one are to be collected.
    compacted: Revision,
    /// The index key from which to resume. Avoids iterating over the RocksDB tombstones of the removed records.
    resume_key: Vec<u8>,
    /// Whether anything may be left.
    has_work: bool,
    /// The minimum and maximum bytes of keys that one chunk removes.
    chunk_bytes: Range<usize>,
}

/// The deletions of one chunk, each kind in key order.
#[derive(Default)]
pub(super) struct GarbageChunk {
    index_keys: Vec<Vec<u8>>,
    /// The key and the remaining content of an index record that is only partly removed. It sorts after the deleted
    /// records.
    rewritten_index_record: Option<(Vec<u8>, Vec<u8>)>,
    version_keys: Vec<Vec<u8>>,
    /// In any order.
    journal_keys: Vec<Vec<u8>>,
    key_bytes: usize,
    /// Bytes of the values removed, which the disk gets back once the removal is flushed and RocksDB has compacted the
    /// SST files.
    freed_bytes: usize,
}

impl GarbageChunk {
    pub(super) fn index_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.index_keys.iter().map(Vec::as_slice)
    }

    pub(super) fn rewritten_index_record(&self) -> Option<(&[u8], &[u8])> {
        self.rewritten_index_record.as_ref().map(|(key, record)| (&**key, &**record))
    }

    pub(super) fn version_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.version_keys.iter().map(Vec::as_slice)
    }

    pub(super) fn journal_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.journal_keys.iter().map(Vec::as_slice)
    }

    pub(super) fn with_journal(self, garbage: JournalGarbage) -> Self {
        Self { journal_keys: garbage.keys, freed_bytes: self.freed_bytes + garbage.bytes, ..self }
    }

    pub(super) fn freed_bytes(&self) -> usize {
        self.freed_bytes
    }

    /// As [`freed_bytes`](Self::freed_bytes), plus each key twice: once in its version, and once in the index.
    pub(super) fn garbage_bytes(&self) -> usize {
        self.freed_bytes + 2 * self.key_bytes
    }
}

impl GarbageCollector {
    /// Starts at the beginning of the index, which shows where the last process stopped.
    pub(super) fn new(compacted: Revision, chunk_bytes: Range<usize>) -> Self {
        let resume_key = encoding::index_start_key(Revision(0)).to_vec();
        Self { compacted, resume_key, has_work: compacted > Revision(0), chunk_bytes }
    }

    /// Allows collecting the changes of revisions before `compacted`. The batch that records this compacted revision
    /// must already be written. Batches become durable in the order in which they are written, so a crash then cannot
    /// keep a removal and lose the compaction that allows it.
    pub(super) fn set_compacted_revision(&mut self, compacted: Revision) {
        if compacted > self.compacted {
            self.compacted = compacted;
            self.has_work = true;
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_work
    }

    /// The next chunk of removals, which covers about `changes` index entries: more if the chunk would be below the
    /// minimum of `chunk_bytes`, and fewer if it reaches the maximum. The caller must write the chunk before the next
    /// call.
    pub(super) fn next_chunk(&mut self, database: &Database, changes: usize) -> Result<GarbageChunk, StorageError> {
        let mut removals = GarbageChunk::default();
        if !self.has_work {
            return Ok(removals);
        }
        let mut collected_changes = 0;
        let mut options = index_read_options(&*self.resume_key);
        // These records are removed right after they are read. In the block cache, they would evict blocks that readers
        // need again.
        options.fill_cache(false);
        let mut iterator = database.rocks().raw_iterator_opt(options);
        iterator.seek_to_first();
        while removals.key_bytes < self.chunk_bytes.start
            || (collected_changes < changes && removals.key_bytes < self.chunk_bytes.end)
        {
            let (Some(entries), Some(index_key)) = (index_record_at(database, &iterator)?, iterator.key()) else {
                self.has_work = false;
                break;
            };
            let (collectable, rest) =
                entries.split_at(entries.partition_point(|entry| entry.revision < self.compacted));
            for entry in collectable {
                // Remove the version that the change replaced and, if the change is a deletion, its tombstone.
                for revision in entry.prev_revision.into_iter().chain(entry.deletes.then_some(entry.revision)) {
                    let mut key = Vec::with_capacity(entry.key.len() + encoding::VERSION_KEY_OVERHEAD_BYTES);
                    encoding::put_version_key(&mut key, entry.key, revision);
                    removals.key_bytes += key.len();
                    removals.version_keys.push(key);
                }
                removals.freed_bytes += entry.prev_value_bytes as usize;
            }
            collected_changes += collectable.len();
            self.resume_key.clear();
            self.resume_key.extend_from_slice(index_key);
            // This record reaches the compacted revision, so it is the last one to collect. Its newer entries are kept.
            if !rest.is_empty() {
                if !collectable.is_empty() {
                    let (mut key, mut record) = (Vec::new(), Vec::new());
                    encoding::encode_index_record(&mut key, &mut record, rest.iter().copied());
                    removals.rewritten_index_record = Some((key, record));
                }
                self.has_work = false;
                break;
            }
            removals.key_bytes += index_key.len();
            removals.index_keys.push(index_key.to_vec());
            iterator.next();
        }
        removals.version_keys.sort_unstable();
        Ok(removals)
    }
}
