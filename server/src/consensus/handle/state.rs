//! Snapshots, disk space, and the consistency check of the state machine.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_proto::{LogIndex, NodeId};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{oneshot, watch};

use super::Consensus;
use crate::consensus::log::SnapshotError;
use crate::consensus::peers::StateHash;
use crate::consensus::types::{CommandBatch, ProposalCallback, WriteResult};
use crate::state_machine::{MachineVersions, StoreTime};
use crate::work::{cooperative_yield, return_after_yield};

impl Consensus {
    /// Builds a snapshot of the applied state, unless one exists already, and purges the log behind it. Returns the
    /// last entry in the snapshot. Dropping the future does not cancel the snapshot.
    ///
    /// # Errors
    /// See [`SnapshotError`]. The node keeps running without the snapshot.
    pub async fn trigger_snapshot(&self) -> Result<LogIndex, SnapshotError> {
        return_after_yield(self.inner.compactor.build_snapshot().await).await
    }

    pub(crate) fn is_state_corrupt(&self) -> bool {
        self.inner.snapshots.is_state_corrupt()
    }

    pub(crate) fn snapshot_failure(&self) -> Option<String> {
        self.inner.snapshots.build_failure()
    }

    pub(crate) async fn compact_log_to_free_space(
        &self,
        bytes_min: u64,
        is_disk_full: bool,
    ) -> Result<(), SnapshotError> {
        self.inner.compactor.reclaim_disk_space(bytes_min, is_disk_full).await
    }

    pub(crate) fn set_disk_full(&self, is_full: bool) {
        self.inner.health.is_disk_full.store(is_full, Ordering::Relaxed);
    }

    pub(crate) fn applied_bytes(&self) -> u64 {
        self.inner.compactor.applied_bytes()
    }

    /// Whether this node is the leader and replicates its log to `member`, which is a voter. A member that waits for a
    /// snapshot gets no entries, so writes take none of its disk space.
    pub(crate) fn replicates_to_voter(&self, member: NodeId) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|members| members.get(&member.get()));
        // A member whose log ends before the purged part of the leader's log needs a snapshot.
        matched.is_some_and(|matched| *matched >= metrics.purged)
            && metrics.membership_config.voter_ids().any(|id| id == member.get())
    }

    /// Proposes the entry after which all members hash an application's state machine, and returns its index once it is
    /// applied here; `None` unless this node leads until then. The application defines the format of every command, so
    /// the entry is a batch without commands. No other code proposes an empty batch.
    pub(crate) async fn propose_consistency_check(&self) -> Option<LogIndex> {
        if !self.is_leader() {
            return None;
        }
        let (index_sender, applied_index) = oneshot::channel();
        let completed = Box::new(move |result: WriteResult| {
            let _ = index_sender.send(result.ok().map(|response| LogIndex(response.log_id.index())));
        });
        let write = self.inner.raft.write(CommandBatch::encode(StoreTime::default(), std::iter::empty()));
        write.responder(ProposalCallback { committed: Vec::new(), completed }).await.ok()?;
        applied_index.await.ok()?
    }

    pub(crate) async fn publish_state_digests(self) {
        self.inner.state_hashes.publish_digests().await;
    }

    pub(crate) fn machine_versions(&self) -> MachineVersions {
        self.inner.state_machine.machine_versions()
    }

    pub(crate) fn publish_state_hash(&self, hash: StateHash) {
        self.inner.state_hashes.local_hash.send_replace(Some(hash));
    }

    #[must_use]
    pub(crate) fn state_hash(&self) -> Option<StateHash> {
        *self.inner.state_hashes.local_hash.borrow()
    }

    /// The state hash of every member, including this node, after the entry at `index`; `None` for a member that
    /// reports no hash within `timeout`.
    pub(crate) async fn state_hashes(&self, index: LogIndex, timeout: Duration) -> BTreeMap<NodeId, Option<StateHash>> {
        cooperative_yield().await;
        let (membership, node) = (self.membership(), self.node_id());
        let responses = membership.members.iter().map(async |(id, (member, _))| {
            if *id == node {
                return (*id, self.inner.state_hashes.wait_for_hash_at(index, timeout).await);
            }
            let hash = self.inner.peers.fetch_state_hash(id.get(), member, index, timeout).await;
            if let Err(error) = &hash {
                tracing::debug!(peer = id.get(), %error, "cannot get the member's state hash");
            }
            (*id, hash.ok().flatten())
        });
        join_all(responses).await.into_iter().collect()
    }

    pub(crate) fn snapshot_recipients(&self) -> Vec<NodeId> {
        self.inner.network.snapshot_recipients.lock().iter().copied().map(NodeId).collect()
    }

    pub(crate) fn clear_verified_snapshot_recipients(&self, members: &[NodeId]) {
        self.inner.network.snapshot_recipients.lock().retain(|id| !members.contains(&NodeId(*id)));
    }

    /// Tells a member, which may be this node, that its state has diverged from the cluster's. The member then stops.
    pub(crate) async fn tell_diverged(&self, id: NodeId, expected: StateHash) {
        cooperative_yield().await;
        if id == self.node_id() {
            self.inner.state_hashes.report_mismatch(expected);
        } else if let Some(member) = self.membership().get(id)
            && let Err(error) = self.inner.peers.notify_diverged(id.get(), member, expected).await
        {
            tracing::warn!(peer = id.get(), %error, "cannot notify a diverged member; it keeps serving requests");
        }
    }

    #[must_use]
    pub(crate) fn state_mismatch(&self) -> watch::Receiver<Option<StateHash>> {
        self.inner.state_hashes.mismatch.subscribe()
    }
}
