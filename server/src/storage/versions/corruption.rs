//! Remembers that a reader has found the history corrupt.
//!
//! That does not stop the node: its memory may have the only intact copy of the store. It raises an alarm.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::storage::StorageError;

/// Whether one directory of versions was found corrupt. Clones share it, and keep no file open.
#[derive(Clone, Debug, Default)]
pub(crate) struct Corruption(Arc<AtomicBool>);

impl Corruption {
    /// Logs the first corruption, and ignores errors of other kinds.
    pub(crate) fn note(&self, error: &StorageError) {
        if matches!(error, StorageError::Corrupt { .. }) && !self.0.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "the key history on disk is corrupt");
        }
    }

    pub(crate) fn is_found(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
