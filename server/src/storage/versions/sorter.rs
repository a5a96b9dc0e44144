//! A stable external merge sort of byte strings by revision. A backup in etcd's format needs it, because the history is
//! stored by key and etcd's database by revision. Sorted runs follow one another in a single file, and are merged while
//! they are read.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use d_engine_proto::Revision;

use crate::storage::{StorageError, file_system};

/// The size of a run, which is sorted in memory. Small in tests, so that they get many runs.
const RUN_BYTES: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };
/// A merge takes this much memory for each run.
const BUFFER_BYTES: usize = 32 << 10;
/// The sort fails if less disk space than this is free, because a node on the same disk would stop if its write failed.
const DISK_RESERVE_BYTES: u64 = 128 << 20;
const ACTION: &str = "sort keys in";

/// Collects the entries to sort, each a byte string with a revision. All methods block on the disk.
pub(super) struct ExternalSorter {
    sorted: SortedRuns,
    /// The unfinished run as it will be written: the revision, the length and the bytes of each entry.
    bytes: Vec<u8>,
    /// The revision of each entry of the unfinished run, and its position in `bytes`.
    spans: Vec<(Revision, Range<usize>)>,
}

pub(crate) struct SortedRuns {
    file: File,
    path: PathBuf,
    /// Where each run starts, and its number of entries.
    runs: Vec<(u64, usize)>,
    file_bytes: u64,
}

impl ExternalSorter {
    /// Creates the file `path`, which the caller removes.
    pub(super) fn create(path: PathBuf) -> Result<Self, StorageError> {
        let file = File::create_new(&path).map_err(|error| file_system::io_error("create", &path, &error))?;
        let sorted = SortedRuns { file, path, runs: Vec::new(), file_bytes: 0 };
        Ok(Self { sorted, bytes: Vec::new(), spans: Vec::new() })
    }

    pub(super) fn add(&mut self, revision: Revision, entry: &[u8]) -> Result<(), StorageError> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&revision.get().to_ne_bytes());
        self.bytes.extend_from_slice(&entry.len().to_ne_bytes());
        self.bytes.extend_from_slice(entry);
        self.spans.push((revision, start..self.bytes.len()));
        if self.bytes.len() < RUN_BYTES {
            return Ok(());
        }
        self.check_space()?;
        self.write_run().map_err(|error| self.sorted.storage_error(&error))
    }

    pub(super) fn finish(mut self) -> Result<SortedRuns, StorageError> {
        self.write_run().map_err(|error| self.sorted.storage_error(&error))?;
        Ok(self.sorted)
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.spans.sort_by_key(|(revision, _)| *revision);
        self.sorted.runs.push((self.sorted.file_bytes, self.spans.len()));
        self.sorted.file_bytes += self.bytes.len() as u64;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, &self.sorted.file);
        for (_, span) in self.spans.drain(..) {
            out.write_all(&self.bytes[span])?;
        }
        self.bytes.clear();
        out.flush()
    }

    fn check_space(&self) -> Result<(), StorageError> {
        match file_system::disk_space(&self.sorted.path) {
            // A file system that reports a size of 0 cannot be checked.
            Ok(disk) if disk.size_bytes > 0 && disk.free_bytes < DISK_RESERVE_BYTES => Err(StorageError::Io {
                action: ACTION,
                path: self.sorted.path.clone(),
                message: "the disk is nearly full: free some space, or save a backup in d-engine's format".to_owned(),
            }),
            _ => Ok(()),
        }
    }
}

impl SortedRuns {
    /// Visits the entries in the order of revisions and, within one, in the order in which they were added.
    pub(super) fn for_each<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut runs, mut heap) = (Vec::new(), BinaryHeap::new());
        let advance = |run: &mut Run<'_>, run_index: usize| match run.advance() {
            Ok(next) => Ok(next.map(|revision| Reverse((revision, run_index)))),
            Err(error) => Err(self.storage_error(&error)),
        };
        for &(offset, entries_left) in &self.runs {
            let reader = BufReader::with_capacity(BUFFER_BYTES, ReadAt { file: &self.file, offset });
            let mut run = Run { reader, entries_left, entry: Vec::new() };
            heap.extend(advance(&mut run, runs.len())?);
            runs.push(run);
        }
        while let Some(Reverse((_, run_index))) = heap.pop() {
            visit(&runs[run_index].entry)?;
            if let Some(heap_entry) = advance(&mut runs[run_index], run_index)? {
                heap.push(heap_entry);
            }
        }
        Ok(())
    }

    fn storage_error(&self, error: &io::Error) -> StorageError {
        file_system::io_error(ACTION, &self.path, error)
    }
}

struct Run<'a> {
    reader: BufReader<ReadAt<'a>>,
    entries_left: usize,
    entry: Vec<u8>,
}

impl Run<'_> {
    fn advance(&mut self) -> io::Result<Option<u64>> {
        let Some(entries_left) = self.entries_left.checked_sub(1) else { return Ok(None) };
        self.entries_left = entries_left;
        let (mut revision, mut length) = ([0; size_of::<u64>()], [0; size_of::<usize>()]);
        self.reader.read_exact(&mut revision)?;
        self.reader.read_exact(&mut length)?;
        let length = usize::from_ne_bytes(length);
        self.entry.try_reserve(length.saturating_sub(self.entry.len())).map_err(io::Error::other)?;
        self.entry.resize(length, 0);
        self.reader.read_exact(&mut self.entry)?;
        Ok(Some(u64::from_ne_bytes(revision)))
    }
}

/// Lets all runs share one file descriptor.
struct ReadAt<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for ReadAt<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes_read = self.file.read_at(buffer, self.offset)?;
        self.offset += bytes_read as u64;
        Ok(bytes_read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_is_stable_across_runs() {
        let (mut rng, directory) = (fastrand::Rng::with_seed(crate::seed::seed()), tempfile::tempdir().unwrap());
        for count in [0, 1, 1000] {
            let mut entries: Vec<_> = (0..count).map(|_| (rng.u64(..20), vec![rng.u8(..); rng.usize(..90)])).collect();
            let mut sorter = ExternalSorter::create(directory.path().join(count.to_string())).unwrap();
            entries.iter().for_each(|(revision, entry)| sorter.add(Revision(*revision), entry).unwrap());
            entries.sort_by_key(|(revision, _)| *revision);
            let mut expected = entries.iter();
            let result = sorter.finish().unwrap().for_each::<StorageError>(|entry| {
                assert_eq!(entry, expected.next().unwrap().1.as_slice());
                Ok(())
            });
            result.unwrap();
            assert_eq!(expected.len(), 0);
        }
    }
}
