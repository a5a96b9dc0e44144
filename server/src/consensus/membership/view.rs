//! A leader's view of the membership and of the members' progress, at one point in time.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_common::quorum::Quorum;
use d_engine_common::{guard, reached};
use d_engine_proto::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use super::announcement::member_with_addresses;
use super::bootstrap::membership_records_addresses;
use super::manager::MembershipTask;
use super::request::ChangeError;
use crate::consensus::election::responsive_members;
use crate::consensus::types::{LogId, Member, RaftVote};
use crate::limits::LEARNER_LAG_ENTRIES_MAX;

/// The cluster as its leader sees it.
pub(super) struct LeaderView {
    /// The leader's Raft vote, which has its term.
    pub(super) vote: RaftVote,
    /// The log position of the latest membership.
    pub(super) membership_log_id: Option<LogId>,
    pub(super) members: BTreeMap<u32, Member>,
    /// The voters; during joint consensus, those of the new configuration.
    pub(super) voters: BTreeSet<u32>,
    /// Whether the latest membership is a joint configuration.
    pub(super) is_joint: bool,
    /// Whether the latest membership is committed.
    pub(super) is_committed: bool,
    /// The leader's member record with its actual addresses, if it has restarted at other addresses than the membership
    /// records. Until that record is committed, the leader must not change the voters. Otherwise, if another process
    /// runs at the recorded address on a copy of this data directory, the new voters could commit entries with this
    /// process, and also elect a second leader with the other process.
    pub(super) unrecorded_own_move: Option<Member>,
    /// This leader and the members that have responded to it within the liveness timeout (twice the maximum election
    /// timeout), each with how many log entries it lacks.
    pub(super) responsive_member_lags: BTreeMap<u32, u64>,
}

impl LeaderView {
    /// Fails unless a quorum of `voters` responds, or the change is forced.
    pub(super) fn check_quorum(&self, voters: &BTreeSet<u32>, force: bool) -> Result<(), ChangeError> {
        let live = voters.iter().filter(|id| self.responsive_member_lags.contains_key(id)).count();
        let needed = Quorum::of(voters.len()).size();
        if live >= needed || force {
            return Ok(());
        }
        reached!("membership/quorum-at-risk");
        Err(ChangeError::QuorumAtRisk { voters: voters.len(), live, needed })
    }

    /// Fails while the latest change may still be lost, the cluster still needs a quorum of the previous voters, or the
    /// leader's own move is not recorded.
    pub(super) fn check_no_change_in_progress(&self) -> Result<(), ChangeError> {
        let is_complete = !self.is_joint && self.is_committed && self.may_change_voters();
        if is_complete { Ok(()) } else { Err(ChangeError::InProgress) }
    }

    pub(super) fn may_change_voters(&self) -> bool {
        guard!("own-address", self.unrecorded_own_move.is_none())
    }

    pub(super) fn check_caught_up(&self, id: u32) -> Result<(), ChangeError> {
        let behind = self.responsive_member_lags.get(&id).copied();
        match behind {
            Some(behind) if behind <= LEARNER_LAG_ENTRIES_MAX => Ok(()),
            _ => Err(ChangeError::NotCaughtUp { id: NodeId(id), behind }),
        }
    }
}

impl MembershipTask {
    /// The current view of the cluster; `None` unless this node leads.
    pub(super) async fn leader_view(&self) -> Option<LeaderView> {
        let (vote, effective, is_committed) = self
            .raft
            .with_raft_state(|state| {
                let membership = &state.membership_state;
                let is_committed = membership.committed().log_id() == membership.effective().log_id();
                (state.vote_ref().to_owned(), membership.effective().clone(), is_committed)
            })
            .await
            .ok()?;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // Returns early unless this node leads. A member counts as responsive if `latency` shows a recent response.
        let responsive_member_lags = responsive_members(&metrics, &self.transfer.table)?;
        let members: BTreeMap<u32, Member> = effective.nodes().map(|(id, member)| (*id, member.clone())).collect();
        let configs = effective.membership().get_joint_config();
        // This node's member record, paired with the addresses at which it is configured to run.
        let own = members.get(&self.bootstrap.local.node_id).zip(self.bootstrap.addresses());
        let moved = own.filter(|(member, addresses)| !membership_records_addresses(member, addresses));
        Some(LeaderView {
            vote,
            membership_log_id: *effective.log_id(),
            voters: configs.last().cloned().unwrap_or_default(),
            is_joint: configs.len() > 1,
            is_committed,
            unrecorded_own_move: moved.map(|(member, addresses)| member_with_addresses(member, addresses)),
            members,
            responsive_member_lags,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A view with no membership change in progress.
    fn stable_view() -> LeaderView {
        let (members, voters, responsive_member_lags) = Default::default();
        let vote = RaftVote::new_committed(1, 1);
        LeaderView {
            vote,
            membership_log_id: None,
            members,
            voters,
            is_joint: false,
            is_committed: true,
            unrecorded_own_move: None,
            responsive_member_lags,
        }
    }

    #[test]
    fn a_change_is_complete_only_once_its_final_configuration_is_committed() {
        let is_complete = |(is_joint, is_committed)| {
            LeaderView { is_joint, is_committed, ..stable_view() }.check_no_change_in_progress().is_ok()
        };
        let steps = [(true, false), (true, true), (false, false), (false, true)];
        assert_eq!(steps.map(is_complete), [false, false, false, true]);
    }

    #[test]
    fn unrecorded_leader_address_change_blocks_membership_changes() {
        let moved = LeaderView { unrecorded_own_move: Some(Member::default()), ..stable_view() };
        assert_eq!(moved.check_no_change_in_progress(), Err(ChangeError::InProgress));
    }
}
