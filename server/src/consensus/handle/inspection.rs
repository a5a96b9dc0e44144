//! Accessors for Raft's internal state, with which the deterministic simulation checks its invariants.

use std::collections::BTreeSet;

use d_engine_proto::{LogIndex, NodeId};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::Consensus;
use crate::consensus::types::{Membership, StoredMembership, to_log_position};
use crate::state_machine::StoreTime;
use crate::storage::LogPosition;

impl Consensus {
    /// Whether this node may run on a copy of another node's data directory, and so must stay out of the cluster that
    /// its log describes.
    #[must_use]
    pub fn is_confined(&self) -> bool {
        self.may_be_clone()
    }

    /// Whether openraft is in the leader state. [`role`](Self::role) lags behind this value.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.inner.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// The store time of the last applied entry.
    #[must_use]
    pub fn applied_store_time(&self) -> StoreTime {
        self.inner.applied.borrow().store_time
    }

    /// The last applied entry. [`progress`](Self::progress) lags behind this value.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.inner.applied.borrow().position.map_or(LogIndex(0), |position| position.index)
    }

    /// The entry that a linearizable read would wait for; `None` if no leader confirms the read.
    pub async fn read_index(&self) -> Option<LogIndex> {
        Some(self.inner.read_index.confirm_via_leader().await.ok()?.index)
    }

    /// Sets whether this node asks for pre-votes before it campaigns.
    pub fn set_pre_vote(&self, is_enabled: bool) {
        self.inner.raft.runtime_config().pre_vote(is_enabled);
    }

    /// The voters of the latest membership: two sets in a joint configuration, and otherwise one.
    #[must_use]
    pub fn voter_sets(&self) -> Vec<BTreeSet<u32>> {
        self.inner.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().to_vec()
    }

    /// The latest membership that this node knows to be committed.
    #[must_use]
    pub fn committed_membership(&self) -> Membership {
        Membership::from_stored(&self.inner.raft.metrics().borrow_watched().committed_membership_config)
    }

    /// The log positions of the latest membership entry and of the latest committed one.
    #[must_use]
    pub fn membership_positions(&self) -> (Option<LogPosition>, Option<LogPosition>) {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let position = |membership: &StoredMembership| membership.log_id().as_ref().map(to_log_position);
        (position(&metrics.membership_config), position(&metrics.committed_membership_config))
    }

    /// The last entry that a member has acknowledged, if this node leads.
    #[must_use]
    pub fn matched(&self, id: NodeId) -> Option<LogPosition> {
        self.inner.raft.metrics().borrow_watched().replication.as_ref()?.get(&id.get())?.as_ref().map(to_log_position)
    }
}
