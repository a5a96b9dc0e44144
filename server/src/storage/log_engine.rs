//! Selects and opens the storage engine of a node's Raft log.

use std::path::Path;
use std::sync::Arc;

use d_engine_common::text;
use serde::{Deserialize, Serialize};

use super::layout::{LOG_DIRECTORY, effective_data_directory, has_log};
use super::{RocksDBStorageEngine, SegmentStorageEngine, StorageEngine, StorageError, StorageState, quarantine};

/// The storage engine of a Raft log. An existing log never changes its engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum LogEngine {
    /// A dedicated RocksDB instance.
    #[serde(rename = "RocksDB")]
    RocksDb,
    /// A journal in segment files.
    Segments,
}

impl LogEngine {
    fn open(self, directory: &Path) -> Result<Arc<dyn StorageEngine>, StorageError> {
        match self {
            Self::RocksDb => Ok(Arc::new(RocksDBStorageEngine::open(directory)?)),
            Self::Segments => Ok(Arc::new(SegmentStorageEngine::open(directory)?)),
        }
    }
}

/// Reads the log's metadata from the data directory of a stopped node: the node's ID, incarnation and cluster ID, its
/// vote, and the positions of the last purged, last committed and last entries. Blocks on the disk.
///
/// `None` if there is no log, or if the log cannot be opened; starting the node then reports the reason.
#[must_use]
pub fn read_log_state(data_directory: &Path) -> Option<StorageState> {
    let data_directory = &effective_data_directory(data_directory);
    // Opening what an interrupted move into quarantine has left of the log could create files in it.
    let has_openable_log = has_log(data_directory) && !quarantine::is_unfinished(data_directory);
    has_openable_log.then(|| open_existing_log(&data_directory.join(LOG_DIRECTORY)))?.ok()?.state().ok()
}

/// Opens the log in `directory` with the engine that created it, for a caller that has no configured engine.
pub(crate) fn open_existing_log(directory: &Path) -> Result<Arc<dyn StorageEngine>, StorageError> {
    open_log(None, directory)
}

/// Opens the log in `directory` with the engine that created it, and warns if that is not the configured one. A new log
/// gets the configured engine, or [`LogEngine::Segments`] if none is configured.
pub(crate) fn open_log(
    configured: Option<LogEngine>,
    directory: &Path,
) -> Result<Arc<dyn StorageEngine>, StorageError> {
    let engine = configured.unwrap_or(LogEngine::Segments);
    match engine.open(directory) {
        Err(StorageError::OtherEngine { found, expected, .. }) => {
            if configured.is_some() {
                tracing::warn!(
                    log = %text::path(directory),
                    "the log was created by the storage engine {found}, so the node uses {found} instead of \
                     {expected}: set raft.persistence.engine = \"{found}\", or remove the setting"
                );
            }
            let other = match engine {
                LogEngine::RocksDb => LogEngine::Segments,
                LogEngine::Segments => LogEngine::RocksDb,
            };
            other.open(directory)
        }
        opened => opened,
    }
}
