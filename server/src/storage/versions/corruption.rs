//! Remembers that a reader has found the MVCC history on disk corrupt.
//!
//! Corruption of the history raises an alarm, but does not stop the node: the node's memory may have the only intact
//! copy of the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::storage::StorageError;

/// A flag that says whether one history directory was found corrupt. Clones share the flag, and keep no file open.
#[derive(Clone, Debug, Default)]
pub(crate) struct CorruptionFlag(Arc<AtomicBool>);

impl CorruptionFlag {
    /// Sets the flag, and logs the first corruption. Ignores errors of other kinds.
    pub(crate) fn set_if_corrupt(&self, error: &StorageError) {
        if matches!(error, StorageError::Corrupt { .. }) && !self.0.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "the key history on disk is corrupt");
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
