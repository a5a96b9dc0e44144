//! Reads a snapshot chunk by chunk to send it to a follower, from the position at which the receiver resumes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use d_engine_proto::v1;

use super::Snapshot;
use super::manifest::corrupt_snapshot_error;
use crate::limits::SNAPSHOT_CHUNK_BYTES;
use crate::storage::{StorageError, descriptors, io_error};

/// A snapshot that is being sent. Its files stay on disk until this value is dropped.
pub(crate) struct OutgoingSnapshot {
    snapshot: Arc<Snapshot>,
    file_index: usize,
    offset: u64,
    /// The checksum of the file up to `offset`. `None` if the file was not read from its beginning: then only the
    /// receiver can verify the file.
    crc32c: Option<u32>,
}

impl OutgoingSnapshot {
    pub(crate) fn new(snapshot: Arc<Snapshot>, resume: v1::snapshot_response::Resume) -> Self {
        let crc32c = (resume.offset == 0).then_some(0);
        Self { snapshot, file_index: resume.file as usize, offset: resume.offset, crc32c }
    }

    /// The next chunk; `None` at the end. Blocks.
    ///
    /// # Errors
    /// [`StorageError::Io`] or [`StorageError::Corrupt`]. After either error, the snapshot counts as corrupt and is
    /// rebuilt, which shows whether the error persists.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<v1::SnapshotChunk>, StorageError> {
        // A corrupt snapshot is not sent again. Otherwise the receiver would keep fetching the corrupt file until there
        // is another snapshot.
        if self.snapshot.is_corrupt() {
            return Err(io_error("send", &self.snapshot.directory, &io::Error::other("an earlier read failed")));
        }
        let result = self.snapshot.verify_once().and_then(|()| self.read_chunk());
        result.inspect_err(|_| self.snapshot.is_corrupt.store(true, Ordering::Relaxed))
    }

    fn read_chunk(&mut self) -> Result<Option<v1::SnapshotChunk>, StorageError> {
        let (file_info, path) = loop {
            let Some(file_info) = self.snapshot.manifest.files().get(self.file_index) else { return Ok(None) };
            let path = self.snapshot.directory.join(&file_info.path);
            if self.offset < file_info.bytes {
                break (file_info, path);
            }
            if self.crc32c.is_some_and(|crc32c| crc32c != file_info.crc32c) {
                return Err(corrupt_snapshot_error(&path, "checksum mismatch".into()));
            }
            (self.file_index, self.offset, self.crc32c) = (self.file_index + 1, 0, Some(0));
        };
        // The file is opened for each chunk: a transfer that waits for its receiver may outlive the node, and a stopped
        // node must have no file open.
        let file = descriptors::retry_on_fd_exhaustion(|| File::open(&path))
            .map_err(|error| io_error("read", &path, &error))?;
        let bytes_left = usize::try_from(file_info.bytes - self.offset).unwrap_or(usize::MAX);
        let mut data = vec![0; bytes_left.min(SNAPSHOT_CHUNK_BYTES)];
        file.read_exact_at(&mut data, self.offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => corrupt_snapshot_error(&path, error.to_string()),
            _ => io_error("read", &path, &error),
        })?;
        let file_index = u32::try_from(self.file_index).unwrap_or(u32::MAX);
        let chunk = v1::SnapshotChunk {
            file: file_index,
            offset: self.offset,
            crc32c: crc32c::crc32c(&data),
            data: Bytes::from(data),
        };
        self.offset += chunk.data.len() as u64;
        self.crc32c = self.crc32c.map(|crc32c| crc32c::crc32c_append(crc32c, &chunk.data));
        Ok(Some(chunk))
    }
}
