//! Receives a snapshot chunk by chunk, and resumes an interrupted transfer.
//!
//! The *manifest* lists a snapshot's files with their lengths and checksums. A file that does not match the manifest is
//! fetched again. Every chunk has a checksum too. The files become a snapshot only once they are complete and the
//! key-value store's records in them match their own checksums.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d_engine_proto::v1;

use super::manifest::{Manifest, corrupt_snapshot_error, length_and_checksum};
use super::{RECEIVING_DIRECTORY, SNAPSHOT_STATE_DIRECTORY, Snapshot, SnapshotStore, remove_directory};
use crate::limits::{SNAPSHOT_DISK_RESERVED_BYTES, SNAPSHOT_UNSYNCED_BYTES_MAX};
use crate::state_machine::kv::verify_snapshot;
use crate::storage::crash_points;
use crate::storage::{LogPosition, StorageError, disk_space, io_error};

#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    directory: PathBuf,
    manifest: Manifest,
    /// The number of the only transfer that may write to this snapshot. A newer transfer takes over.
    transfer: u64,
    /// The file that is being received, as its position in the manifest. The next three fields are its handle, and the
    /// length and checksum of its content so far.
    file_index: usize,
    handle: Option<File>,
    offset: u64,
    crc32c: u32,
    unsynced: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    /// The data is corrupt or out of order.
    #[error("{0}; the snapshot transfer must restart")]
    Rejected(String),
    /// The snapshot was corrupt before it was sent.
    #[error(
        "the leader's snapshot is corrupt, and was not installed: transfer leadership to another voter, and replace the \
         former leader once the receiver has caught up"
    )]
    CorruptAtLeader,
    #[error("another snapshot transfer has replaced this one")]
    Superseded,
    /// The disk has no space for the snapshot.
    ///
    /// The message must not include the free space: that changes all the time, and each new message is logged.
    #[error("the disk has no space for {needed} bytes of a snapshot: enlarge the disk, or free some space")]
    NoSpace {
        /// The bytes of the snapshot that are still missing.
        needed: u64,
    },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl SnapshotStore {
    /// Begins or resumes the transfer of the snapshot with this manifest. Returns the number of the transfer, and the
    /// file and offset at which it resumes.
    pub(crate) fn begin_transfer(
        &self,
        manifest: Manifest,
    ) -> Result<(u64, v1::snapshot_response::Resume), ReceiveError> {
        let _io_guard = self.file_io_gate.try_acquire()?;
        let mut slot = self.incoming.lock();
        if *self.id_corrupt_at_leader.lock() == Some(manifest.id()) {
            return Err(ReceiveError::CorruptAtLeader);
        }
        let transfer = self.next_transfer_number.fetch_add(1, Ordering::Relaxed);
        let incoming = match slot.take() {
            Some(incoming) if incoming.manifest == manifest => incoming,
            _ => IncomingSnapshot::open(self.root.join(RECEIVING_DIRECTORY), manifest)?,
        };
        let incoming = slot.insert(IncomingSnapshot { transfer, ..incoming });
        let resume = incoming.resume_point();
        let needed = incoming.missing_bytes();
        if needed > disk_space(&self.root)?.free_bytes.saturating_sub(SNAPSHOT_DISK_RESERVED_BYTES) {
            // The partial snapshot is removed, because the Raft log needs the disk space more urgently.
            let directory = incoming.directory.clone();
            *slot = None;
            remove_directory(&directory)?;
            return Err(ReceiveError::NoSpace { needed });
        }
        Ok((transfer, resume))
    }

    /// Writes the next chunk. An error ends the transfer, and a new transfer resumes it.
    pub(crate) fn write_chunk(&self, transfer: u64, chunk: &v1::SnapshotChunk) -> Result<(), ReceiveError> {
        let mut slot = self.incoming.lock();
        let incoming = slot.as_mut().filter(|incoming| incoming.transfer == transfer);
        let written = incoming.ok_or(ReceiveError::Superseded)?.write_chunk(chunk);
        if let Err(ReceiveError::Storage(_)) = &written
            && let Some(failed) = slot.take()
        {
            // The disk is most likely full, so the partial snapshot is removed to leave the space to the Raft log.
            drop(failed.handle);
            remove_directory(&failed.directory)?;
        }
        written
    }

    /// Removes a partially received snapshot, unless it is newer than this position.
    pub(super) fn remove_incoming(&self, position: LogPosition) -> Result<(), StorageError> {
        let mut slot = self.incoming.lock();
        let directory = self.root.join(RECEIVING_DIRECTORY);
        if Manifest::read(&directory).is_ok_and(|manifest| manifest.position() > position) {
            return Ok(());
        }
        *slot = None;
        remove_directory(&directory)
    }

    pub(crate) fn is_transfer_complete(&self, transfer: u64) -> bool {
        let slot = self.incoming.lock();
        slot.as_ref().is_some_and(|incoming| incoming.transfer == transfer && incoming.is_complete())
    }

    /// Turns the received files into a complete snapshot, which is not yet the current snapshot. It survives a crash:
    /// the next start [installs](super::recover_at_startup) it if it is newer than the state.
    pub(crate) fn complete_transfer(&self, transfer: u64) -> Result<Arc<Snapshot>, ReceiveError> {
        let _io_guard = self.file_io_gate.try_acquire()?;
        let mut slot = self.incoming.lock();
        let complete = |incoming: &mut IncomingSnapshot| incoming.transfer == transfer && incoming.is_complete();
        let incoming = slot.take_if(complete).ok_or(ReceiveError::Superseded)?;
        match verify_snapshot(&incoming.directory.join(SNAPSHOT_STATE_DIRECTORY)) {
            Err(StorageError::Corrupt { message, .. }) => {
                // A file that no longer matches the manifest was corrupted by this node's disk, and the next transfer
                // fetches it again. If all files match, the leader has sent corrupt records.
                if incoming.manifest.verify(&incoming.directory).is_err() {
                    return Err(ReceiveError::Rejected(format!("a file was corrupted after it arrived: {message}")));
                }
                tracing::error!(cause = message, "{}", ReceiveError::CorruptAtLeader);
                *self.id_corrupt_at_leader.lock() = Some(incoming.manifest.id());
                remove_directory(&incoming.directory)?;
                return Err(ReceiveError::CorruptAtLeader);
            }
            verified => verified?,
        }
        incoming.manifest.write(&incoming.directory)?;
        crash_points::reach("receive/described")?;
        let snapshot = self.rename_to_complete(&incoming.directory, incoming.manifest)?;
        crash_points::reach("receive/renamed")?;
        Ok(snapshot)
    }
}

impl IncomingSnapshot {
    /// Resumes from the files that an earlier process left, if they belong to this snapshot.
    fn open(directory: PathBuf, manifest: Manifest) -> Result<Self, StorageError> {
        if Manifest::read(&directory).ok().as_ref() != Some(&manifest) {
            remove_directory(&directory)?;
            fs::create_dir(&directory).map_err(|error| io_error("create", &directory, &error))?;
            manifest.write(&directory)?;
        }
        crash_points::reach("receive/begun")?;
        let mut incoming =
            Self { directory, manifest, transfer: 0, file_index: 0, handle: None, offset: 0, crc32c: 0, unsynced: 0 };
        incoming.open_next_file()?;
        Ok(incoming)
    }

    fn open_next_file(&mut self) -> Result<(), StorageError> {
        while let Some(file) = self.manifest.files().get(self.file_index) {
            let path = self.directory.join(&file.path);
            let failed = |error| io_error("open", &path, &error);
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent).map_err(failed)?;
            }
            let mut handle = OpenOptions::new().append(true).create(true).open(&path).map_err(failed)?;
            let (mut length, mut crc32c) = length_and_checksum(&path).map_err(failed)?;
            if length == file.bytes && crc32c == file.crc32c {
                handle.sync_all().map_err(failed)?;
                self.file_index += 1;
                continue;
            }
            // A file that is long enough but does not match is corrupt, so it is received again from its start.
            if length >= file.bytes {
                handle.set_len(0).and_then(|()| handle.flush()).map_err(failed)?;
                (length, crc32c) = (0, 0);
            }
            (self.handle, self.offset, self.crc32c) = (Some(handle), length, crc32c);
            return Ok(());
        }
        (self.handle, self.offset) = (None, 0);
        Ok(())
    }

    fn write_chunk(&mut self, chunk: &v1::SnapshotChunk) -> Result<(), ReceiveError> {
        let rejected = |message: &str| Err(ReceiveError::Rejected(message.to_owned()));
        if (chunk.file as usize, chunk.offset) != (self.file_index, self.offset) {
            return rejected("a chunk arrived out of order");
        }
        if chunk.crc32c != crc32c::crc32c(&chunk.data) {
            return rejected("a chunk was corrupted in transit");
        }
        let Some((file, handle)) = self.manifest.files().get(self.file_index).zip(self.handle.as_mut()) else {
            return rejected("a chunk arrived after the end of the snapshot");
        };
        let path = self.directory.join(&file.path);
        let length = self.offset + chunk.data.len() as u64;
        if chunk.data.is_empty() || length > file.bytes {
            return rejected("a chunk has the wrong length");
        }
        crash_points::reach("receive/piece")?;
        handle.write_all(&chunk.data).map_err(|error| io_error("write", &path, &error))?;
        self.offset = length;
        self.crc32c = crc32c::crc32c_append(self.crc32c, &chunk.data);
        self.unsynced += chunk.data.len() as u64;
        if length < file.bytes {
            if self.unsynced >= SNAPSHOT_UNSYNCED_BYTES_MAX {
                handle.sync_data().map_err(|error| io_error("write", &path, &error))?;
                self.unsynced = 0;
            }
            return Ok(());
        }
        let is_intact = self.crc32c == file.crc32c;
        handle.sync_all().map_err(|error| io_error("write", &path, &error))?;
        self.unsynced = 0;
        if is_intact {
            self.file_index += 1;
        }
        // This truncates a corrupt file, which is then fetched again.
        self.open_next_file()?;
        if is_intact {
            Ok(())
        } else {
            Err(ReceiveError::Rejected(corrupt_snapshot_error(&path, "checksum mismatch".into()).to_string()))
        }
    }

    fn is_complete(&self) -> bool {
        self.file_index >= self.manifest.files().len()
    }

    fn resume_point(&self) -> v1::snapshot_response::Resume {
        v1::snapshot_response::Resume { file: u32::try_from(self.file_index).unwrap_or(u32::MAX), offset: self.offset }
    }

    fn missing_bytes(&self) -> u64 {
        let rest = self.manifest.files().iter().skip(self.file_index).map(|it| it.bytes).fold(0, u64::saturating_add);
        rest.saturating_sub(self.offset)
    }
}
