//! The resources that a node keeps open. They are closed when the node has stopped, or when its runtime ends first.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::revocable::{RevocableProxy, RootCause};
use super::{Components, NodeError, RequestEngine, StateMachineKind, other_layout, run_blocking};
use crate::backup::remove_leftover_backup_copy;
use crate::config::RaftNodeConfig;
use crate::consensus::StartError;
use crate::state_machine::kv::KvStateMachine;
use crate::state_machine::{ContractChecked, StateMachine};
use crate::storage::layout::{
    BACKUP_STAGING_DIRECTORY, LOG_DIRECTORY, SNAPSHOT_DIRECTORY, STATE_DIRECTORY, etcd_marker, has_node_data,
};
use crate::storage::log_engine::open_log;
use crate::storage::memory_limit::MemoryLimit;
use crate::storage::versions::VersionStore;
use crate::storage::{
    DirectoryLock, FileIoGate, StorageEngine, StorageError, create_dir_durably, io_error, lock_directory,
};

/// How long a drop blocks for a hung disk or state machine. After that, closing continues in the background.
///
/// A disk that is merely slow must finish in this time. The drop is often the last thing before `main` returns, and
/// RocksDB's exit handlers then abort the process if another thread is still closing a database.
const DROP_WAIT_MAX: Duration = Duration::from_secs(60);

/// A clone of this guard exists while a node has any file or port open. Nothing is sent: receivers wait for the channel
/// to close.
pub(crate) type ShutdownGuard = watch::Sender<()>;

/// The open storage engine, state machine and directory lock of a node.
pub(super) struct Resources {
    pub(super) storage: Arc<RevocableProxy<dyn StorageEngine>>,
    pub(super) state_machine: Arc<RevocableProxy<dyn StateMachine>>,
    /// The key-value store, which must be closed explicitly, because readers hold references that bypass the proxy.
    /// `None` in two cases: the application continues to use the store, or the node has a custom state machine.
    owned_kv_store: Option<Arc<KvStateMachine>>,
    file_io_gate: FileIoGate,
    _lock: DirectoryLock,
    /// Dropped last.
    _shutdown_guard: ShutdownGuard,
}

/// Why the resources are closed. Only an orderly stop flushes the state machine; a drop does not.
#[derive(Clone, Copy)]
enum CloseReason {
    Stopped,
    Dropped,
}

impl Resources {
    /// Opens the storage engine and the state machine, and locks the data directory. Also returns the key-value store,
    /// if that is the state machine. Blocks.
    pub(super) fn open(
        config: &RaftNodeConfig,
        components: Components,
        file_io_gate: FileIoGate,
        cause: &RootCause,
    ) -> Result<(Self, Option<Arc<KvStateMachine>>), NodeError> {
        let root = &config.cluster.db_root_dir;
        let log_directory = root.join(LOG_DIRECTORY);
        let open_built_in = || open_log(config.raft.persistence.engine, &log_directory);
        // A missing log is created only after the check below, so that a rejected start leaves no log behind.
        let existing = match components.storage {
            Some(storage) => Some(storage.0),
            None => log_directory.exists().then(open_built_in).transpose()?,
        };
        let existing = existing.map(|log| RevocableProxy::new(log, cause));
        // The node must not start empty while its data is in subdirectories that this start does not open.
        if !components.was_quarantined {
            let log = existing.as_deref().map(|log| log as &dyn StorageEngine);
            other_layout::reject_overlooked_data(
                root,
                log,
                components.state_machine.as_ref().map(|machine| &machine.0),
            )?;
        }
        let storage = existing.map_or_else(|| open_built_in().map(|log| RevocableProxy::new(log, cause)), Ok)?;
        let machine = match components.state_machine {
            Some(state_machine) => state_machine.0,
            None => {
                let memory = MemoryLimit(config.store.memory_limit_bytes);
                let versions = VersionStore::open_newest(&root.join(STATE_DIRECTORY))?;
                StateMachineKind::Kv(Arc::new(KvStateMachine::load_with_memory_limit(versions, memory)?))
            }
        };
        let lock = lock_data_directory(root)?;
        // With the lock held, no other process can be making a backup.
        if let Err(error) = remove_leftover_backup_copy(&root.join(BACKUP_STAGING_DIRECTORY)) {
            tracing::warn!(%error, "cannot delete the temporary files of an interrupted backup");
        }
        // The marker keeps etcd from starting on a directory that has the data of a node.
        if has_node_data(root)
            && let Err(error) = etcd_marker::ensure_exists(root)
        {
            // Not fatal, because a node must be able to start on a full disk.
            tracing::warn!(%error, "nothing keeps etcd from starting on this data directory; the next start tries again");
        }
        let (state_machine, owned_kv_store, kv): (Arc<dyn StateMachine>, _, _) = match machine {
            StateMachineKind::Kv(kv) => {
                // An application that supplied the store and kept an `Arc` may still use it after the node has stopped.
                let owned_kv_store = (Arc::strong_count(&kv) == 1).then(|| kv.clone());
                (kv.clone(), owned_kv_store, Some(kv))
            }
            StateMachineKind::Custom(custom) => (Arc::new(ContractChecked::new(custom)), None, None),
        };
        let state_machine = RevocableProxy::new(state_machine, cause);
        let _shutdown_guard = components.shutdown_guard;
        Ok((Self { storage, state_machine, owned_kv_store, file_io_gate, _lock: lock, _shutdown_guard }, kv))
    }

    /// Waits for all file operations and for every call into the components, and closes the components that the
    /// application does not use itself. Blocks.
    fn close(self, request_engine: Option<RequestEngine>, reason: CloseReason) -> Result<(), NodeError> {
        // Lets the log writer thread finish its writes, and then closes `file_io_gate`.
        let written =
            request_engine.as_ref().map_or(Ok(()), |request_engine| request_engine.consensus().stop_writing());
        // After a cancelled or failed start, there is no consensus layer that would have closed `file_io_gate`.
        self.file_io_gate.close();
        let has_started = request_engine.is_some();
        let flushed = match reason {
            CloseReason::Stopped if has_started => self.state_machine.flush_and_revoke(),
            _ => self.state_machine.revoke(),
        };
        if let Some(RequestEngine::Kv(engine)) = &request_engine {
            engine.close_audit_log();
        }
        if let Some(kv) = &self.owned_kv_store {
            kv.close();
        }
        let closed = self.storage.revoke();
        drop(request_engine);
        written?;
        Ok(flushed.and(closed)?)
    }
}

/// Closes the resources in `close`, or else when it is dropped. It is dropped unclosed if the start is cancelled, and
/// if the runtime ends while the node is running.
pub(super) struct ResourceCloser {
    /// `None` once closing has begun.
    open: Option<Resources>,
    /// `None` until the node has started.
    request_engine: Option<RequestEngine>,
}

impl ResourceCloser {
    pub(super) fn new(open: Resources) -> Self {
        Self { open: Some(open), request_engine: None }
    }

    /// Closes everything, however long that takes.
    pub(super) async fn close(mut self) -> Result<(), NodeError> {
        self.request_engine.iter().for_each(RequestEngine::abort_tasks);
        if let Some(RequestEngine::Kv(engine)) = &self.request_engine {
            engine.wait_for_aborted_tasks().await;
        }
        let closing = move || {
            self.open.take().map_or(Ok(()), |open| open.close(self.request_engine.take(), CloseReason::Stopped))
        };
        run_blocking("closing the data directories", closing).await?
    }

    /// Spawns a task that closes everything when [`CloseHandle::close`] is called, or else when the runtime ends.
    pub(super) fn spawn_close_task(mut self, request_engine: RequestEngine) -> CloseHandle {
        self.request_engine = Some(request_engine);
        let (close_request, requested) = oneshot::channel();
        let task = tokio::spawn(async move {
            if requested.await.is_err() {
                // The `Node` was dropped, and the node keeps running.
                std::future::pending::<()>().await;
            }
            self.close().await
        });
        CloseHandle { close_request, task }
    }
}

impl Drop for ResourceCloser {
    fn drop(&mut self) {
        let (Some(open), request_engine) = (self.open.take(), self.request_engine.take()) else { return };
        if let Some(request_engine) = &request_engine {
            tracing::warn!("the runtime is shutting down while its node is still running; call stop() first");
            request_engine.abort_tasks();
        }
        if cfg!(simulation) {
            // This simulates a crash: the storage accepts no more writes from the node.
            return drop(open.close(request_engine, CloseReason::Dropped));
        }
        let (result_sender, result_receiver) = mpsc::sync_channel(1);
        // A dedicated thread may block for longer than the runtime's shutdown waits for it.
        let thread = std::thread::Builder::new().name("d-engine-close".into()).spawn(move || {
            let _ = result_sender.send(open.close(request_engine, CloseReason::Dropped));
        });
        if thread.is_ok() {
            let _ = result_receiver.recv_timeout(DROP_WAIT_MAX);
        }
    }
}

/// Asks the task of `ResourceCloser::spawn_close_task` to close a node's resources, and awaits the result.
pub(super) struct CloseHandle {
    close_request: oneshot::Sender<()>,
    task: JoinHandle<Result<(), NodeError>>,
}

impl CloseHandle {
    /// Closes the resources. Returns an error if the last sync of the log or the flush of the state machine fails.
    pub(super) async fn close(self) -> Result<(), NodeError> {
        let _ = self.close_request.send(());
        // A task that was cancelled or has panicked has no result, and is reported as a stopped node.
        self.task.await.unwrap_or(Err(StartError::Stopped.into()))
    }
}

/// Keeps a second node from using this data directory. The lock is taken on the snapshot subdirectory, not on `root`:
/// an application may have opened its own storage engine or state machine in `root`, and that component may lock `root`
/// itself.
pub(super) fn lock_data_directory(root: &Path) -> Result<DirectoryLock, StorageError> {
    let snapshots = root.join(SNAPSHOT_DIRECTORY);
    create_dir_durably(&snapshots).map_err(|error| io_error("create", &snapshots, &error))?;
    lock_directory(&snapshots).map_err(|error| match error {
        StorageError::Locked { .. } => StorageError::Locked { path: root.to_owned() },
        error => error,
    })
}
