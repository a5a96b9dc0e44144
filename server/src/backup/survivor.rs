//! Inspects the data directories that are left of a lost cluster, so that an operator can choose which one to recover
//! from.

use std::path::Path;

use d_engine_proto::NodeId;

use super::BackupError;
use crate::storage::LogPosition;
use crate::storage::layout::{LOG_DIRECTORY, WorkingCopy, effective_data_directory, read_divergence_marker};
use crate::storage::log_engine::open_existing_log;

/// A summary of a stopped node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survivor {
    /// `None` if the node never joined a cluster.
    pub cluster_id: Option<u64>,
    /// `None` if its first start was interrupted.
    pub node_id: Option<NodeId>,
    /// The last entry of its log. The survivor whose log is most up to date, by term and then by index, has every
    /// committed write that any of the survivors has.
    pub last_entry: Option<LogPosition>,
    /// Whether a consistency check has marked the node as diverged: its state differed from that of other members.
    pub is_diverged: bool,
}

impl Survivor {
    /// Reads a data directory without changing it, through a copy of its log in the empty directory `scratch`. Blocks.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the node runs, or its log cannot be read.
    pub fn read(data_directory: &Path, scratch: &Path) -> Result<Self, BackupError> {
        let copy = WorkingCopy::copy_log(&effective_data_directory(data_directory), scratch)?;
        let log_state = open_existing_log(&scratch.join(LOG_DIRECTORY)).and_then(|log| log.state());
        let log_state = log_state.map_err(|error| copy.with_original_paths(error))?;
        Ok(Self {
            cluster_id: log_state.identity.and_then(|identity| identity.cluster_id),
            node_id: log_state.identity.map(|identity| identity.node_id),
            // If the log holds no entries, its last entry is the last one that was purged.
            last_entry: log_state.last.or(log_state.purged),
            is_diverged: read_divergence_marker(data_directory).is_some(),
        })
    }
}
