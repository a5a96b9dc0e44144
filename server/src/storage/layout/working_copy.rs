//! A copy of a stopped node's log and state. Opening either of them writes to it, so a data directory that must not
//! change is read through a copy.

use std::path::{Path, PathBuf};

use super::{LOG_DIRECTORY, STATE_DIRECTORY, replacement};
use crate::storage::StorageError;
use crate::storage::file_system::{DirectoryLock, copy_files, lock_directory};
use crate::storage::versions::copy_current_generation;

/// A private copy of a data directory. No node can start on the original until this is dropped, and dropping it does
/// not remove the copy.
#[derive(Debug)]
pub(crate) struct WorkingCopy {
    original: PathBuf,
    copy: PathBuf,
    _lock: DirectoryLock,
}

impl WorkingCopy {
    /// Copies the log from `original`, which may be read-only, into `copy`. Fails if the node runs. Blocks.
    pub(crate) fn copy_log(original: &Path, copy: &Path) -> Result<Self, StorageError> {
        if replacement::is_unfinished(original) {
            let message =
                "a move of its data was interrupted: start `d-engine etcd` on it to finish the move".to_owned();
            return Err(StorageError::Io { action: "read", path: original.to_owned(), message });
        }
        let log = original.join(LOG_DIRECTORY);
        let lock = lock_directory(&log)?;
        copy_files(&log, &copy.join(LOG_DIRECTORY))?;
        Ok(Self { original: original.to_owned(), copy: copy.to_owned(), _lock: lock })
    }

    /// Copies the state too, and fails as [`copy_log`](Self::copy_log) does. Blocks.
    pub(crate) fn and_copy_state(self) -> Result<Self, StorageError> {
        copy_current_generation(&self.original.join(STATE_DIRECTORY), &self.copy.join(STATE_DIRECTORY)).map(|()| self)
    }

    /// Rewrites the paths in an error about the copy to those of the original, which an operator can examine.
    pub(crate) fn with_original_paths(&self, mut error: StorageError) -> StorageError {
        if let StorageError::Corrupt { path, .. }
        | StorageError::NewerFormat { path, .. }
        | StorageError::OlderFormat { path, .. }
        | StorageError::Foreign { path, .. } = &mut error
            && let Ok(original) = path.strip_prefix(&self.copy).map(|relative| self.original.join(relative))
        {
            *path = original;
        }
        if let StorageError::Corrupt { message, .. } = &mut error {
            *message = message.replace(&*self.copy.to_string_lossy(), &self.original.to_string_lossy());
        }
        error
    }
}
