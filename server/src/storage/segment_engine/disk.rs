//! The file operations on the segment files of the Raft log. Tests record them, to simulate a crash before, during and
//! after each one.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::uncached;
use crate::storage::StorageError;
use crate::storage::file_system::io_error;

/// The unit of the page cache. Direct I/O is aligned to it, which every disk accepts.
pub(super) const PAGE_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct SegmentFile {
    file: File,
    path: PathBuf,
}

impl SegmentFile {
    /// Creates an empty file, or truncates one that a crash has left.
    pub(super) fn create(path: &Path) -> Result<Self, StorageError> {
        let created = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path);
        #[cfg(test)]
        record::note(record::Step::Create(path.into()));
        created.map(|file| Self { file, path: path.into() }).map_err(|error| io_error("create", path, &error))
    }

    pub(super) fn open(path: &Path) -> Result<Self, StorageError> {
        let opened = OpenOptions::new().read(true).write(true).open(path);
        opened.map(|file| Self { file, path: path.into() }).map_err(|error| io_error("open", path, &error))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn length(&self) -> Result<u64, StorageError> {
        self.file.metadata().map(|metadata| metadata.len()).map_err(|error| io_error("read", &self.path, &error))
    }

    /// Fills `buffer` from `offset`, or reads to the end of the file. Returns the number of bytes read.
    pub(super) fn read(&self, mut buffer: &mut [u8], mut offset: u64) -> Result<usize, StorageError> {
        let wanted = buffer.len();
        while !buffer.is_empty() {
            match self.file.read_at(buffer, offset) {
                Ok(0) => break,
                Ok(count) => {
                    buffer = &mut buffer[count..];
                    offset += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(io_error("read", &self.path, &error)),
            }
        }
        Ok(wanted - buffer.len())
    }

    pub(super) fn write(&self, bytes: &[u8], offset: u64) -> Result<(), StorageError> {
        self.write_through_handle(&self.file, bytes, offset)
    }

    /// Writes through `file`, which is this file's ordinary handle or a second one for direct I/O.
    fn write_through_handle(&self, file: &File, bytes: &[u8], offset: u64) -> Result<(), StorageError> {
        #[cfg(test)]
        record::note(record::Step::Write(
            self.path.clone(),
            usize::try_from(offset).unwrap_or(usize::MAX),
            bytes.to_vec(),
        ));
        file.write_all_at(bytes, offset).map_err(|error| io_error("write log to", &self.path, &error))
    }

    /// Makes the content durable, and the length if it grew. Writing with `RWF_DSYNC`, or past the page cache with
    /// `O_DSYNC`, was measured to be no faster.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        let synced = self.file.sync_data().map_err(|error| io_error("sync", &self.path, &error));
        #[cfg(test)]
        record::note(record::Step::Sync(self.path.clone()));
        synced
    }

    /// Fills an empty file with zeros, `step_bytes` for each item of `permits`. The caller sets the pace, since the
    /// iterator may block. The zeros are never read, so this bypasses the page cache if the file system supports direct
    /// I/O.
    pub(super) fn fill_with_zeros(
        self,
        step_bytes: usize,
        permits: impl IntoIterator<Item = ()>,
    ) -> Result<Self, StorageError> {
        let direct = uncached::open_for_direct_io(&self.path).ok();
        // Direct I/O needs a page-aligned buffer, so allocate one page more and use an aligned slice.
        let zeros = vec![0; step_bytes + PAGE_BYTES];
        let zeros = &zeros[zeros.as_ptr().align_offset(PAGE_BYTES)..][..step_bytes];
        for (step, ()) in permits.into_iter().enumerate() {
            let offset = (step * step_bytes) as u64;
            match &direct {
                Some(direct) if self.write_through_handle(direct, zeros, offset).is_ok() => {}
                // Fall back to a buffered write, which also reports any real error. Sync it at once, or the next fsync
                // of the log would have to wait for all these zeros.
                _ => self.write(zeros, offset).and_then(|()| self.sync())?,
            }
        }
        Ok(self)
    }

    /// Renames the file, replacing any other file of that name. This is durable only once the directory is synced.
    pub(super) fn rename(&mut self, path: &Path) -> Result<(), StorageError> {
        fs::rename(&self.path, path).map_err(|error| io_error("rename", &self.path, &error))?;
        #[cfg(test)]
        record::note(record::Step::Rename(self.path.clone(), path.into()));
        self.path = path.into();
        Ok(())
    }
}

/// Removes a file. Readers that have it open can continue.
pub(super) fn remove(path: &Path) -> Result<(), StorageError> {
    #[cfg(test)]
    record::note(record::Step::Remove(path.into()));
    fs::remove_file(path).map_err(|error| io_error("remove", path, &error))
}

#[cfg(test)]
pub(super) mod record {
    use std::cell::RefCell;
    use std::path::PathBuf;

    /// One file operation, or an acknowledgement that the test records in between.
    #[derive(Clone, Debug)]
    pub(in super::super) enum Step {
        Create(PathBuf),
        /// The file, the offset and the bytes.
        Write(PathBuf, usize, Vec<u8>),
        Sync(PathBuf),
        Rename(PathBuf, PathBuf),
        Remove(PathBuf),
        SyncDirectory,
        /// The number of writes acknowledged so far, and whether the last one was acknowledged as durable.
        Acknowledged {
            writes: usize,
            on_disk: bool,
        },
    }

    thread_local! {
        static STEPS: RefCell<Option<Vec<Step>>> = const { RefCell::new(None) };
    }

    pub(in super::super) fn note(step: Step) {
        STEPS.with_borrow_mut(|steps| steps.as_mut().map(|steps| steps.push(step)));
    }

    pub(in super::super) fn is_recording() -> bool {
        STEPS.with_borrow(Option::is_some)
    }

    /// Runs `work`, and returns the file operations that it made on this thread.
    pub(in super::super) fn during<T>(work: impl FnOnce() -> T) -> (T, Vec<Step>) {
        STEPS.set(Some(Vec::new()));
        let result = work();
        (result, STEPS.take().unwrap_or_default())
    }
}
