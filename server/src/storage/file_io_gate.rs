//! Keeps the background work of a stopped node away from the data directory, which a node that was started later may
//! have opened.

use std::sync::Arc;

use parking_lot::RwLock;

use super::StorageError;

/// A gate that admits a node's file I/O until it is closed. Clones share it.
///
/// Work on a blocking thread keeps running even if the async task that awaits it is cancelled. So all blocking work
/// that uses a file, other than through the storage engine or the state machine, must hold a guard from `try_acquire`
/// while it runs, and must close its files before it drops the guard.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileIoGate {
    /// Work in progress holds the read lock, and `close` takes the write lock.
    is_closed: Arc<RwLock<bool>>,
}

impl FileIoGate {
    /// Returns a guard for which [`close`](Self::close) waits, or an error once `close` was called. Never blocks.
    pub(crate) fn try_acquire(&self) -> Result<impl Sized + '_, StorageError> {
        self.is_closed.try_read().filter(|is_closed| !**is_closed).ok_or_else(StorageError::node_stopped)
    }

    /// Wraps `work` for another thread, on which it runs only if [`try_acquire`](Self::try_acquire) succeeds.
    pub(crate) fn unless_closed<T, F: FnOnce() -> T>(
        &self,
        work: F,
    ) -> impl FnOnce() -> Result<T, StorageError> + use<T, F> {
        let gate = self.clone();
        move || gate.try_acquire().map(|_guard| work())
    }

    /// Waits for the work in progress, and rejects all later work. Blocks.
    pub(crate) fn close(&self) {
        *self.is_closed.write() = true;
    }
}

impl StorageError {
    pub(crate) fn node_stopped() -> Self {
        Self::Io { action: "use", path: "the data directory".into(), message: "the node has stopped".to_owned() }
    }
}
