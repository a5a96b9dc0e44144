//! Records on disk why a member must stay stopped, even if its supervisor restarts it.
//!
//! Each reason has its own file name in the data directory. After a downgrade, an earlier release looks for exactly
//! those names. With one file name for all reasons, that release would either start the member, or treat intact data as
//! corrupt and replace it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_common::{guard, text};

use super::{MembershipRefused, StartError};
use crate::storage::layout::{CLUSTER_REPLACED_FILE, DIVERGED_FILE, LOG_CONFLICT_FILE, read_divergence_marker};
use crate::storage::position_file::PositionFile;
use crate::storage::{FileIoGate, LogPosition, StorageError, durable_file, io_error};
use crate::work::spawn_blocking;

/// Why a member must not run again.
pub(crate) enum StopReason {
    /// A consistency check has found that its state differs from the cluster's. Holds a description of the mismatch.
    Diverged(String),
    /// The other members have lost committed entries. This node may have the only copy of them. `committed` is this
    /// node's last committed entry, and `leaders` is the leader's entry that conflicts with it.
    LogConflict { committed: LogPosition, leaders: LogPosition },
    /// An operator has recovered a new cluster from another member's data, as with `--force-new-cluster`. If this
    /// node's cluster kept running too, two clusters would accept writes.
    ClusterReplaced,
}

#[derive(Clone)]
pub(crate) struct StopRecord {
    pub(crate) directory: PathBuf,
    pub(crate) node_id: u32,
    pub(crate) incarnation: u64,
    pub(crate) file_io_gate: FileIoGate,
}

impl StopRecord {
    /// Fails if an earlier run has recorded a reason to stay stopped. Does blocking I/O.
    pub(crate) fn check(&self, cluster_id: Option<u64>) -> Result<(), StartError> {
        Self::check_not_diverged(&self.directory)?;
        let conflict = self.file(LOG_CONFLICT_FILE).map_err(Arc::new)?.positions();
        if let Some([committed, leaders]) = conflict.filter(|_| guard!("conflict-record")) {
            return Err(Arc::new(StorageError::LostByOthers { committed, leaders }).into());
        }
        // This file holds no positions: its existence is the record.
        match self.file::<0>(CLUSTER_REPLACED_FILE).map_err(Arc::new)?.positions() {
            Some([]) => Err(self.report_cluster_replaced(cluster_id).into()),
            None => Ok(()),
        }
    }

    /// The part of [`check`](Self::check) that needs no open log. Data that has diverged must not be used to recover a
    /// cluster either.
    pub(crate) fn check_not_diverged(directory: &Path) -> Result<(), StartError> {
        read_divergence_marker(directory).map_or(Ok(()), |found| Err(StartError::MarkedDiverged { found }))
    }

    /// Records the reason durably, or logs that it cannot.
    pub(crate) async fn save(&self, reason: StopReason) {
        let record = self.clone();
        if let Ok(Err(error)) =
            spawn_blocking(self.file_io_gate.unless_closed(move || record.write(reason))).await.map(Result::flatten)
        {
            tracing::error!(%error, "cannot record why this node stops: keep it from restarting, and keep its data");
        }
    }

    /// Logs how to recover from a replaced cluster, and returns `Removed`, because the public error type has no variant
    /// for that case.
    pub(crate) fn report_cluster_replaced(&self, cluster_id: Option<u64>) -> MembershipRefused {
        tracing::error!(
            "another member was forced into a new cluster, which replaces this one; this node stays stopped; keep its \
             data, which may have writes that the new cluster lacks; to run the old cluster instead, stop the new one, \
             and delete {}",
            text::path(&self.directory.join(CLUSTER_REPLACED_FILE))
        );
        MembershipRefused::Removed { node_id: self.node_id, cluster_id: cluster_id.unwrap_or(0) }
    }

    fn write(&self, reason: StopReason) -> Result<(), StorageError> {
        match reason {
            StopReason::LogConflict { committed, leaders } => {
                self.file(LOG_CONFLICT_FILE)?.save(Some([committed, leaders]))
            }
            StopReason::ClusterReplaced => self.file(CLUSTER_REPLACED_FILE)?.save(Some([])),
            StopReason::Diverged(description) => {
                let path = self.directory.join(DIVERGED_FILE);
                durable_file::overwrite(&path, description + "\n").map_err(|error| io_error("write", &path, &error))
            }
        }
    }

    /// Opens a file that holds `N` log positions, if it exists. A file from an earlier incarnation is removed.
    fn file<const N: usize>(&self, name: &str) -> Result<PositionFile<N>, StorageError> {
        PositionFile::open(self.directory.join(name), self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn every_stop_reason_blocks_restart_and_keeps_its_file_format() {
        let [committed, leaders] = [3, 5].map(|term: u64| LogPosition { term: term.into(), index: 9.into() });
        for (reason, name, content, error) in [
            (StopReason::Diverged("found wrong".into()), "DIVERGED", "found wrong\n", "found wrong"),
            (StopReason::LogConflict { committed, leaders }, "LOG_CONFLICT", "00000000000000ab 3 9 5 9\n", "term 5"),
            (StopReason::ClusterReplaced, "CLUSTER_REPLACED", "00000000000000ab \n", "was removed"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let record = StopRecord {
                directory: root.path().into(),
                node_id: 1,
                incarnation: 0xab,
                file_io_gate: FileIoGate::default(),
            };
            record.check(None).unwrap();
            record.write(reason).unwrap();
            assert_eq!(fs::read_to_string(root.path().join(name)).unwrap(), content);
            assert!(record.check(None).unwrap_err().to_string().contains(error), "{name}");
        }
    }
}
