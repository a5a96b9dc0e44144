//! Backups of this node's state, streamed at the pace of the receiver.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use d_engine_proto::v1;
use futures_util::Stream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::backup::{Backup, BackupOutput, Origin, WriteBackupFn, remove_leftover_backup_copy};
use crate::clock::{milliseconds, unix_time};
use crate::consensus::Consensus;
use crate::engine::availability::unavailable;
use crate::engine::read::read_barrier;
use crate::engine::write::forwarding::{is_transient_error, pause_before_retry};
use crate::engine::{Deadline, Engine, EngineError};
use crate::limits::{BACKUP_PIECE_BYTES, BACKUP_PIECES_WAITING_MAX, BACKUP_STALL_TIMEOUT, FORWARD_RETRY_PAUSE};
use crate::metrics::Metrics;
use crate::storage::layout::BACKUP_STAGING_DIRECTORY;
use crate::work::return_after_yield;

/// How long a backup waits for a quorum. It outlasts an election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

pub(in crate::engine) struct Backups {
    /// Allows one backup at a time, because each backup keeps files on disk that the store no longer needs.
    slot: Arc<Semaphore>,
    /// Notified every second while a backup waits for the slot. The running backup then checks whether its client has
    /// stopped reading, and aborts if so. Its thread cannot use a timer for that, because the thread may outlive the
    /// runtime.
    slot_wanted: Arc<Notify>,
    /// The directory for a backup's temporary files; `None` if this engine has no data directory.
    directory: Option<PathBuf>,
    metrics: Arc<Metrics>,
    stopped: CancellationToken,
}

impl Backups {
    pub(in crate::engine) fn new(metrics: Arc<Metrics>, data_directory: Option<&PathBuf>) -> Self {
        let directory = data_directory.map(|data| data.join(BACKUP_STAGING_DIRECTORY));
        Self {
            slot: Arc::new(Semaphore::new(1)),
            slot_wanted: Arc::new(Notify::new()),
            directory,
            metrics,
            stopped: CancellationToken::new(),
        }
    }

    /// Aborts the backup in progress, which could wait for its receiver forever.
    pub(in crate::engine) fn abort(&self) {
        self.stopped.cancel();
    }
}

impl Engine {
    /// Streams a backup of this node's state, in chunks. Dropping the stream aborts the backup.
    ///
    /// # Errors
    /// [`EngineError::Overloaded`] while another backup is running, [`EngineError::Backup`], or the error that makes
    /// the node unavailable. The stream itself may end with an error too: the received data is then not a valid backup.
    pub async fn backup(
        &self,
    ) -> Result<impl Stream<Item = Result<v1::SnapshotPiece, EngineError>> + use<>, EngineError> {
        let slot = async { self.inner.backups.try_acquire_slot() };
        return_after_yield(self.backup_as(Backup::write_archive, slot).await).await
    }

    /// The read barrier before a backup: waits until this node has applied every acknowledged write. Fails without a
    /// quorum.
    pub(crate) async fn catch_up_for_backup(&self) -> Result<(), EngineError> {
        let (deadline, mut backoff) = (Deadline::now() + CATCH_UP_TIMEOUT, FORWARD_RETRY_PAUSE);
        loop {
            match read_barrier(self.consensus(), v1::Consistency::Linearizable, deadline).await {
                Err(error)
                    if is_transient_error(&error)
                        && pause_before_retry(self.consensus(), &mut backoff, deadline).await => {}
                passed => return passed.map(drop),
            }
        }
    }

    /// As [`backup`](Self::backup), in any format. It waits for earlier backups, because etcd's clients do not retry.
    pub(crate) async fn backup_queued(&self, format: WriteBackupFn) -> Result<BackupChunkStream, EngineError> {
        let Backups { slot, slot_wanted, stopped, .. } = &self.inner.backups;
        let slot = async {
            if slot.available_permits() == 0 {
                tracing::info!("a backup waits until the client of an earlier one has received all of it");
            }
            let mut acquiring = Box::pin(stopped.run_until_cancelled(slot.clone().acquire_owned()));
            let slot = loop {
                match tokio::time::timeout(Duration::from_secs(1), acquiring.as_mut()).await {
                    Ok(slot) => break slot,
                    Err(_) => slot_wanted.notify_waiters(),
                }
            };
            let slot = slot.and_then(Result::ok).ok_or(EngineError::Stopped)?;
            // Check the permissions again after the wait: the backup contains the writes up to now, so the current
            // permissions apply.
            self.audit_if_denied("Maintenance/Snapshot", self.authorize_admin())?;
            // A new member that has not caught up has only the beginning of the cluster's history.
            if self.is_joining() { Err(self.unavailable("it has no data to back up yet")) } else { Ok(slot) }
        };
        self.backup_as(format, slot).await
    }

    /// Checks the caller's permission, awaits `slot` (the permit to run the node's one backup), and starts the backup.
    async fn backup_as(
        &self,
        format: WriteBackupFn,
        slot: impl Future<Output = Result<OwnedSemaphorePermit, EngineError>>,
    ) -> Result<BackupChunkStream, EngineError> {
        let permitted = self.authorize_admin();
        let accessed_keys = None;
        self.audit_permission_check("Maintenance/Snapshot", accessed_keys, permitted.as_ref().copied());
        permitted?;
        let (slot, kv) = (slot.await?, self.inner.kv.clone());
        let copy = move |into: &Path, origin| Backup::begin(&kv, into, origin);
        self.inner.backups.stream(self.consensus(), slot, copy, format).await
    }
}

impl Backups {
    pub(super) fn try_acquire_slot(&self) -> Result<OwnedSemaphorePermit, EngineError> {
        let reason = "another backup of this node is under way: wait for its end, or ask another member".to_owned();
        self.slot.clone().try_acquire_owned().map_err(|_| EngineError::Overloaded { reason })
    }

    /// Starts a backup, and returns its stream once `copy` has succeeded. `copy` captures the node's state, using the
    /// directory for temporary files that it is given. `format` then writes that state to the stream as one file.
    pub(super) async fn stream(
        &self,
        consensus: &Consensus,
        slot: OwnedSemaphorePermit,
        copy: impl FnOnce(&Path, Origin) -> Result<Backup, crate::backup::BackupError> + Send + 'static,
        format: WriteBackupFn,
    ) -> Result<BackupChunkStream, EngineError> {
        let failed = consensus.failure().borrow().as_ref().map(ToString::to_string);
        if let Some(failure) = failed {
            return Err(unavailable(consensus, failure));
        }
        let (Some(directory), Some(cluster_id)) = (self.directory.clone(), consensus.cluster_id()) else {
            return Err(unavailable(consensus, "it has no data to back up yet"));
        };
        let start_unix_time = unix_time();
        let unix_ms = milliseconds(start_unix_time);
        let origin = Origin { cluster_id, node_id: consensus.node_id(), unix_ms };
        let metrics = self.metrics.clone();
        let io_gate = consensus.file_io_gate().clone();
        let (stopped, slot_wanted, runtime) = (self.stopped.clone(), self.slot_wanted.clone(), Handle::current());
        let (copy_result_sender, copy_result) = oneshot::channel();
        // The backup runs on a dedicated thread. On Tokio's blocking pool, it would keep the runtime from shutting down
        // while a receiver holds the stream and reads nothing. The channel's extra place is reserved for an error.
        let sending =
            crate::work::spawn_producer_thread("d-engine-backup", BACKUP_PIECES_WAITING_MAX + 1, move |chunks| {
                // The slot is released only after the backup is dropped: the next backup uses the same directory.
                let _slot = slot;
                let Ok(_io_guard) = io_gate.try_acquire() else { return };
                // A killed process may have left files. This backup holds the slot, so no other one uses the directory.
                let backup = match remove_leftover_backup_copy(&directory).and_then(|()| copy(&directory, origin)) {
                    Ok(backup) => backup,
                    Err(error) => return drop(copy_result_sender.send(Err(error))),
                };
                let _ = copy_result_sender.send(Ok(()));
                let sender = Sender {
                    chunks,
                    stopped,
                    slot_wanted,
                    runtime,
                    blocked_since: None,
                    buffer: BytesMut::new(),
                    total_bytes: 0,
                };
                send(&backup, format, sender, &metrics, start_unix_time);
            });
        let chunks = sending
            .map_err(|error| unavailable(consensus, format!("it cannot start a thread for the backup: {error}")))?;
        copy_result.await.map_err(|_| EngineError::Stopped)?.map_err(backup_error)?;
        Ok(ReceiverStream::new(chunks))
    }
}

/// Reports a full disk as `Overloaded`, so that the CLI's `snapshot save` goes on to the next member.
fn backup_error(error: crate::backup::BackupError) -> EngineError {
    match error {
        crate::backup::BackupError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => {
            EngineError::Overloaded { reason: source.to_string() }
        }
        error => EngineError::Backup(Arc::new(error)),
    }
}

pub(super) type BackupChunkStream = ReceiverStream<Result<v1::SnapshotPiece, EngineError>>;
type ChunkSender = mpsc::Sender<Result<v1::SnapshotPiece, EngineError>>;

fn send(backup: &Backup, format: WriteBackupFn, mut sender: Sender, metrics: &Metrics, start_unix_time: Duration) {
    // Reserves space in the channel for an error, which must not wait for the receiver.
    let Ok(error_slot) = sender.chunks.clone().try_reserve_owned() else { return };
    match backup.write_as(format, &mut sender) {
        // The metrics call a backup a snapshot.
        Ok(()) => metrics.snapshot_saved(start_unix_time),
        Err(_) if sender.stopped.is_cancelled() => drop(error_slot.send(Err(EngineError::Stopped))),
        // A receiver that is gone is no failure.
        Err(error) if !sender.chunks.is_closed() => {
            tracing::warn!(%error, "a backup failed");
            error_slot.send(Err(EngineError::Backup(Arc::new(error))));
        }
        Err(_) => tracing::info!("a backup was aborted because its client disconnected"),
    }
}

/// Splits the written bytes into chunks, and blocks while the receiver is behind.
struct Sender {
    chunks: ChunkSender,
    stopped: CancellationToken,
    slot_wanted: Arc<Notify>,
    /// Used only to block on `chunks`, `stopped` and `slot_wanted`, which also works after the runtime has shut down.
    runtime: Handle,
    /// When the current send began. Stays set after a failure, so that a writer that flushes when it is dropped does
    /// not wait again.
    blocked_since: Option<Instant>,
    buffer: BytesMut,
    /// Size of the archive; 0 once the first chunk has carried it.
    total_bytes: u64,
}

impl Sender {
    fn send(&mut self, data: Bytes) -> io::Result<()> {
        let chunk = v1::SnapshotPiece { data, total_bytes: std::mem::take(&mut self.total_bytes) };
        let since = *self.blocked_since.get_or_insert_with(Instant::now);
        self.runtime.block_on(self.send_unless_stalled(chunk, since))?;
        self.blocked_since = None;
        Ok(())
    }

    /// Sends a chunk. Fails if the send has been blocked for `BACKUP_STALL_TIMEOUT` and another backup is waiting.
    async fn send_unless_stalled(&self, chunk: v1::SnapshotPiece, since: Instant) -> io::Result<()> {
        let stalled = async {
            while since.elapsed() < BACKUP_STALL_TIMEOUT {
                self.slot_wanted.notified().await;
            }
        };
        tokio::select! {
            biased;
            sent = self.stopped.run_until_cancelled(self.chunks.send(Ok(chunk))) => {
                sent.and_then(Result::ok).ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))
            }
            () = stalled => {
                let cause = "the client has stopped reading, and another backup is waiting";
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, cause))
            }
        }
    }
}

impl BackupOutput for Sender {
    fn set_size(&mut self, bytes: u64) {
        self.total_bytes = bytes;
    }

    fn check_open(&self) -> io::Result<()> {
        let is_closed = self.stopped.is_cancelled() || self.chunks.is_closed();
        if is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }
}

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken_bytes = bytes.len().min(BACKUP_PIECE_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken_bytes]);
        if self.buffer.len() == BACKUP_PIECE_BYTES {
            let data = self.buffer.split().freeze();
            self.send(data)?;
        }
        Ok(taken_bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let data = self.buffer.split().freeze();
        self.send(data)
    }
}
