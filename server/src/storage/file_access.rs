//! Keeps the background work of a stopped node away from files that its successor may have opened.

use std::sync::Arc;

use parking_lot::RwLock;

use super::StorageError;

/// The permission to use some files, until it is closed. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileAccess {
    is_closed: Arc<RwLock<bool>>,
}

impl FileAccess {
    /// Returns a guard for which [`close`](Self::close) waits, or an error after that. Calls may be nested.
    pub(crate) fn enter(&self) -> Result<impl Sized + '_, StorageError> {
        Some(self.is_closed.read_recursive()).filter(|is_closed| !**is_closed).ok_or_else(StorageError::stopped)
    }

    /// Waits for the work in progress, and rejects all later work. Blocks.
    pub(crate) fn close(&self) {
        *self.is_closed.write() = true;
    }
}

impl StorageError {
    /// The error for work that comes after the end of its node.
    pub(crate) fn stopped() -> Self {
        Self::Io { action: "use", path: "the data directory".into(), message: "the node has stopped".to_owned() }
    }
}
