//! What the simulation's invariants need to know of Raft's state.

use std::collections::BTreeSet;

use d_engine_proto::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use super::handle::Consensus;
use super::types::{Membership, StoredMembership, to_position};
use crate::storage::LogPosition;

impl Consensus {
    /// The voters of the latest membership: two sets in a joint configuration, and otherwise one.
    #[must_use]
    pub fn voter_sets(&self) -> Vec<BTreeSet<u32>> {
        self.inner.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().to_vec()
    }

    /// The latest membership that this node knows to be committed.
    #[must_use]
    pub fn committed_membership(&self) -> Membership {
        Membership::of(&self.inner.raft.metrics().borrow_watched().committed_membership_config)
    }

    /// The entries of the latest membership and of the committed one.
    #[must_use]
    pub fn membership_positions(&self) -> (Option<LogPosition>, Option<LogPosition>) {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let position = |membership: &StoredMembership| membership.log_id().as_ref().map(to_position);
        (position(&metrics.membership_config), position(&metrics.committed_membership_config))
    }

    /// The last entry that a member has acknowledged, if this node leads.
    #[must_use]
    pub fn matched(&self, id: NodeId) -> Option<LogPosition> {
        self.inner.raft.metrics().borrow_watched().replication.as_ref()?.get(&id.get())?.as_ref().map(to_position)
    }
}
