//! A leader whose snapshot is corrupt transfers leadership, so that another voter sends its own.
//!
//! A snapshot shares its files with the state. If one of those is corrupt, no new snapshot can be built, and a member
//! that needs one would stay behind for as long as this node leads. The node itself keeps serving from memory.

use std::sync::Weak;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use super::liveness::responsive_members;
use super::transfer::Transfer;
use crate::consensus::failure::StartError;
use crate::consensus::snapshots::Snapshots;
use crate::limits::SNAPSHOT_RETRY_PAUSE;

/// Watches over the snapshot that a leader sends.
pub(crate) struct CorruptSnapshot {
    pub(crate) transfer: Transfer,
    /// Weak, so that this task keeps no directory locked after the node has stopped.
    pub(crate) snapshots: Weak<Snapshots>,
}

impl CorruptSnapshot {
    /// Runs until `failure` reports the node's failure, or its regular end.
    pub(crate) async fn run(self, mut failure: watch::Receiver<Option<StartError>>) {
        while tokio::time::timeout(SNAPSHOT_RETRY_PAUSE, failure.wait_for(Option::is_some)).await.is_err() {
            if let Some(member) = self.waiting_member() {
                tracing::warn!(
                    member,
                    "a member needs a snapshot, and this node's snapshot is corrupt; transferring leadership. Check \
                     this node's disk, and replace this node once that member has caught up"
                );
                // If it fails, the next round tries again.
                let _ = self.transfer.run(None).await;
            }
        }
    }

    /// A member that responds to this leader and needs its corrupt snapshot.
    fn waiting_member(&self) -> Option<u32> {
        self.snapshots.upgrade()?.current().filter(|current| current.is_damaged())?;
        let metrics = self.transfer.raft.metrics();
        let metrics = metrics.borrow_watched();
        let retained_entries = metrics.last_log_index?.saturating_sub(metrics.purged.as_ref()?.index());
        let lags = responsive_members(&metrics, self.transfer.timings.liveness_timeout())?;
        lags.into_iter().find(|(_, lag)| *lag > retained_entries).map(|(id, _)| id)
    }
}
