//! The last phase of a start: runs the bootstrap, and stops the node if it is rejected or cannot continue.

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::task::JoinHandle;

use crate::consensus::failure::{StartError, StopReason};
use crate::consensus::handle::RaftNode;
use crate::storage::StorageError;

/// Watches for a rejection by the cluster, a disk error, or the end of openraft, with which `leadership_monitor` ends.
pub(super) fn watch_for_failure(node: &RaftNode, leadership_monitor: JoinHandle<()>) {
    let RaftNode { raft, log, fatal_error, .. } = node;
    let mut disk_error = log.disk_error();
    let rejected_by_cluster = {
        let (raft, log) = (raft.clone(), log.clone());
        let (bootstrap, peers, leadership) = (node.bootstrap.clone(), node.peers.clone(), node.leadership.clone());
        async move {
            match bootstrap.run(raft, log, peers, leadership).await {
                Err(rejected) => StartError::Refused(rejected),
                Ok(()) => std::future::pending().await,
            }
        }
    };
    let disk_error_at_end = log.disk_error();
    let raft = raft.clone();
    let (node_fatal_error, stop_record) = (fatal_error.clone(), node.bootstrap.stop_record.clone());
    tokio::spawn(fatal_error.guard("failure monitoring", async move {
        let broken_disk = async {
            match disk_error.wait_for(Option::is_some).await.ok().and_then(|disk_error| disk_error.clone()) {
                Some(error) => StartError::Storage(error),
                None => std::future::pending().await,
            }
        };
        let raft_ended = async {
            let _ = leadership_monitor.await;
            // The monitor may notice the end before openraft has published its cause.
            let mut metrics = raft.metrics();
            while metrics.borrow_watched().running_state.is_ok() && WatchReceiver::changed(&mut metrics).await.is_ok() {
            }
            // A disk error stops openraft too, but the log has the more precise error.
            if let Some(error) = disk_error_at_end.borrow().clone() {
                return StartError::Storage(error);
            }
            match raft.metrics().borrow_watched().running_state.clone() {
                Err(Fatal::Stopped) => StartError::Stopped,
                Err(error) => StartError::Raft(error.to_string()),
                Ok(()) => StartError::Panicked { task: "a task of openraft" },
            }
        };
        let reason = tokio::select! {
            reason = rejected_by_cluster => reason,
            reason = broken_disk => reason,
            reason = raft_ended => reason,
        };
        if let StartError::Storage(error) = &reason
            && let StorageError::LostByOthers { committed, leaders } = **error
        {
            stop_record.save(StopReason::LogConflict { committed, leaders }).await;
        }
        node_fatal_error.fail(reason);
    }));
}
