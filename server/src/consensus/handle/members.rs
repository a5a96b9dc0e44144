//! The members: their roles, changes and capabilities.

use std::time::Duration;

use bytes::Bytes;
use d_engine_common::quorum::Quorum;
use d_engine_proto::{NodeId, v1};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use super::Consensus;
use crate::consensus::cluster::median_wall_clock_ms;
use crate::consensus::membership::{ChangeError, ChangeRequest, MemberChange, ReportedMembers, reported};
use crate::consensus::peers::FeatureLevelError;
use crate::consensus::requests::{EntryRequirements, ProposalFlow, ProposeError};
use crate::consensus::types::{Member, Membership};
use crate::feature_level::FeatureLevel;
use crate::limits::FORWARD_RETRY_PAUSE;
use crate::storage::LogPosition;
use crate::work::return_after_yield;

impl Consensus {
    /// The members as this node knows them.
    #[must_use]
    pub fn membership(&self) -> Membership {
        let membership = self.inner.raft.metrics().borrow_watched().membership_config.clone();
        Membership::from_stored(&membership)
    }

    /// Watches the committed membership. The channel closes once the node has stopped.
    #[must_use]
    pub fn membership_changes(&self) -> watch::Receiver<Membership> {
        self.inner.membership.clone()
    }

    /// Whether these members include a majority of the voters; in a joint configuration, of both sets of voters.
    pub(crate) fn is_quorum(&self, members: &[NodeId]) -> bool {
        let membership = self.inner.raft.metrics().borrow_watched().membership_config.clone();
        Quorum::is_reached_in(membership.get_joint_config(), |voter| members.contains(&NodeId(voter)))
    }

    /// A possible clone reports no members: its clients would otherwise write to the original cluster.
    pub(crate) fn may_be_clone(&self) -> bool {
        self.inner.peers.addresses.current().is_confined_as_possible_clone()
    }

    /// The members, as of the last membership change that this node knows to be complete.
    pub(crate) fn reported_members(&self) -> ReportedMembers {
        if self.may_be_clone() {
            return ReportedMembers::new();
        }
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        reported(&metrics.membership_config, &metrics.committed_membership_config)
    }

    /// As [`reported_members`](Self::reported_members), with every change that this node has applied: openraft may
    /// apply an entry before it updates its metrics.
    pub(crate) async fn reported_members_as_applied(&self) -> ReportedMembers {
        let members = self.inner.raft.with_raft_state(|state| {
            let memberships = &state.membership_state;
            reported(memberships.effective(), memberships.committed())
        });
        members.await.unwrap_or_else(|_| self.reported_members())
    }

    /// How many of these voters respond to this node now, including itself.
    pub(crate) async fn count_responding_voters(&self, members: &ReportedMembers) -> usize {
        let mut responses = Vec::new();
        for (id, entry) in members.iter().filter(|(_, entry)| entry.is_voter) {
            responses.push(async move {
                *id == self.node_id() || self.inner.peers.probe_record(id.get(), &entry.member).await.is_ok()
            });
        }
        join_all(responses).await.into_iter().filter(|responds| *responds).count()
    }

    /// Whether this node is about to become a voter, even if its addition is not committed yet.
    pub(crate) fn awaits_promotion(&self) -> bool {
        match self.reported_members().get(&self.node_id()) {
            Some(own) => own.awaits_promotion,
            None => self.membership().get(self.node_id()).is_some_and(|own| own.promotable),
        }
    }

    /// Whether the state machine has everything that was committed when this member joined.
    pub(crate) fn has_joined(&self) -> bool {
        let node = &*self.inner;
        node.join_index.is_known()
            || node.join_index.find_in(node.state_machine.applied().membership.as_ref(), &node.local)
    }

    /// As [`has_joined`](Self::has_joined), for a read view of the state, with its last entry and last membership.
    #[inline(always)] // Every read passes here.
    pub(crate) fn has_joined_in_view(
        &self,
        applied: Option<LogPosition>,
        membership: Option<&(LogPosition, Bytes)>,
    ) -> bool {
        self.inner.join_index.is_reached_by(applied) || self.inner.join_index.find_in(membership, &self.inner.local)
    }

    pub(crate) async fn wait_until_joined(&self) {
        while !self.has_joined() {
            tokio::time::sleep(FORWARD_RETRY_PAUSE).await;
        }
    }

    /// The median of the voters' wall clocks, as Unix time in milliseconds; `None` until those of a quorum are known.
    pub(crate) fn cluster_time_ms(&self) -> Option<u64> {
        let voters = self.reported_members().into_iter().filter(|(_, it)| it.is_voter).map(|(id, _)| id.get());
        median_wall_clock_ms(&self.inner.peers.table, self.inner.local.node_id, voters)
    }

    pub(crate) async fn check_members_support_level(
        &self,
        level: FeatureLevel,
        timeout: Duration,
    ) -> Result<(), FeatureLevelError> {
        self.inner.feature_levels.check_members(&self.inner.peers, &self.membership(), level, timeout).await
    }

    pub(crate) async fn probe_member_with_hello(
        &self,
        id: NodeId,
        member: &Member,
        timeout: Duration,
    ) -> Result<v1::HelloResponse, String> {
        self.inner.peers.probe_member_within(id.get(), member, timeout).await
    }

    /// Changes the membership, and returns once the change is committed. Only the leader can do so. Changes are made
    /// one at a time. Dropping the future does not withdraw the change.
    ///
    /// A leader that is to be removed or demoted transfers leadership and returns [`ChangeError::NotLeader`]: send the
    /// change to its successor. With `force`, the change is made even if too few voters respond to form a quorum
    /// afterwards.
    ///
    /// # Errors
    /// See [`ChangeError`]. Only [`ChangeError::Interrupted`] leaves the outcome unknown.
    pub async fn change_members(&self, change: MemberChange, force: bool) -> Result<(), ChangeError> {
        return_after_yield(self.inner.membership_manager.change(ChangeRequest::Change(change), force).await).await
    }

    /// As [`change_members`](Self::change_members): adds a member that has not started, or records a new peer address.
    pub(crate) async fn add_or_move_member(&self, placement: v1::MemberPlacement) -> Result<(), ChangeError> {
        let force = false;
        self.inner.membership_manager.change(ChangeRequest::AddOrMove(placement), force).await
    }

    /// Proposes a command that is valid only for these members; `None` if the membership has changed. No membership
    /// change begins until the command is applied here, even if this future is dropped.
    pub(crate) async fn propose_if_membership_unchanged(
        &self,
        members: Membership,
        command: Bytes,
    ) -> Result<Option<Bytes>, ProposeError> {
        let change_lock = self.inner.membership_manager.change_lock.clone().lock_owned().await;
        if self.membership() != members {
            return Ok(None);
        }
        let reply = self.inner.proposer.propose(ProposalFlow::Local, command, EntryRequirements::NONE);
        let applied = tokio::spawn(async move {
            let _change_lock = change_lock;
            reply.await
        });
        applied.await.ok().and_then(Result::ok).unwrap_or(Err(ProposeError::Stopped)).map(Some)
    }
}
