//! Adds a member, or changes its peer address, before any node runs at that address. This is a *placement* in the
//! protocol, and implements etcd's `MemberAdd` and `MemberUpdate`.
//!
//! A member that is added before it starts is a learner with incarnation 0. No node has that incarnation, so the member
//! gets no entries, counts for no quorum and cannot be promoted. The first node that sends a hello with the member's
//! ID, and responds at its address, becomes the member. The leader records that node's incarnation, and from then on
//! the member is an ordinary learner.
//!
//! A voter's address is never replaced while it is a voter, unless it is the only voter. Otherwise the processes at the
//! old and the new address could each count towards a different quorum (`docs/internals/clones-and-moves.md`). The
//! voter is demoted first, and promoted again once it has caught up and responds at the new address.

use std::collections::BTreeSet;

use d_engine_proto::{NodeId, v1};

use super::changes::{demotion, set_member};
use super::manager::MembershipTask;
use super::preconditions::check_quorum;
use super::request::ChangeError;
use crate::config::EtcdMemberInfo;
use crate::consensus::cluster::ClusterView;
use crate::consensus::types::Member;
use crate::limits::UNSTARTED_MEMBERS_MAX;

impl MembershipTask {
    /// Adds or moves a member. Idempotent.
    pub(super) async fn add_or_move_member(
        &self,
        view: &ClusterView,
        placement: v1::MemberPlacement,
    ) -> Result<(), ChangeError> {
        let v1::MemberPlacement { id, peer_address, is_new, promotable } = placement;
        let unfit = |reason: String| ChangeError::Unfit { address: peer_address.clone(), reason };
        match view.members.iter().find(|(_, member)| member.peer_address == peer_address) {
            Some((owner, _)) if *owner == id => return Ok(()),
            Some((owner, _)) => return Err(unfit(format!("member {owner} has that address"))),
            None => {}
        }
        match (view.members.get(&id), is_new) {
            (Some(member), false) => self.update_peer_address(view, id, member, &peer_address).await,
            (None, false) => Err(ChangeError::NoMember { id: NodeId(id) }),
            (Some(_), true) => Err(ChangeError::IdTaken { id: NodeId(id) }),
            (None, true) => {
                self.check_may_grow(&peer_address)?;
                if view.members.values().filter(|member| !member.has_started()).count() >= UNSTARTED_MEMBERS_MAX {
                    return Err(unfit(format!(
                        "{UNSTARTED_MEMBERS_MAX} members have not started: start or remove them"
                    )));
                }
                self.add_learner(id, Member { peer_address, promotable, ..Member::default() }).await
            }
        }
    }

    /// Whether a member runs at its recorded address, and has the entry that records that address. openraft's match
    /// index proves neither. After a move, the match index belongs to the process at the old address for a while. After
    /// an empty node has replaced a member that lost its data, the match index belongs to the lost data directory until
    /// the new node has rejected an append.
    pub(super) async fn runs_at_recorded_address(&self, view: &ClusterView, id: u32) -> bool {
        let Some(member) = view.members.get(&id) else { return true };
        let Ok(hello) = self.peers.probe_address(id, &member.peer_address).await else { return false };
        // A node that is missing from its own `initial_cluster` never sets `in_place_at`.
        let can_report_address = hello.initial_cluster.iter().any(|listed| listed.id == id);
        (hello.node_id, hello.incarnation) == (id, member.incarnation)
            && hello.was_added
            && (hello.in_place_at.is_some() || !can_report_address)
    }

    /// Whether this leader may record `address` for a member. Another member's address was verified when it was
    /// announced. The leader verifies its own address by connecting to it. Not every node can reach itself, so the
    /// leader skips that check if it reaches another member at a configured address that the log does not record yet:
    /// that is evidence that its configuration is newer than the log.
    pub(super) async fn may_record_address(&self, view: &ClusterView, id: u32, address: &str) -> bool {
        let local = &self.bootstrap.local;
        let is_new_address = view.members.get(&id).is_some_and(|member| member.peer_address != address);
        if id != local.node_id
            || !is_new_address
            || view.members.len() == 1
            || self.peers.addresses.current().has_unrecorded_moves()
        {
            return true;
        }
        let is_here = self.peers.probe_address(id, address).await.is_ok_and(|hello| hello.process == local.process_id);
        if !is_here && self.bootstrap.address_warning.should_log() {
            tracing::warn!(
                "the leader does not record its new peer address, {address}, because it cannot reach itself there: \
                 correct that address, or let another member check it with `d-engine member transfer`"
            );
        }
        is_here
    }

    /// Changes a member's peer address. If the member is this leader and there are other voters, transfers leadership
    /// instead and returns `NotLeader`.
    async fn update_peer_address(
        &self,
        view: &ClusterView,
        id: u32,
        member: &Member,
        address: &str,
    ) -> Result<(), ChangeError> {
        let mut member = member.clone();
        let others: BTreeSet<u32> = view.voters().iter().copied().filter(|voter| *voter != id).collect();
        if view.voters().contains(&id) && !others.is_empty() {
            let force = false;
            check_quorum(view, &others, force)?;
            if id == self.bootstrap.local.node_id {
                let any_successor = None;
                self.transfer.run(any_successor).await.map_err(ChangeError::HandOver)?;
                return Err(ChangeError::NotLeader);
            }
            // The demotion keeps the old address: with only two voters, it commits only if the member acknowledges it
            // there. A `promotable` learner becomes a voter again once it has caught up.
            member.promotable = true;
            self.commit_change(demotion(id, member.clone())).await?;
        }
        // Until it restarts, the member announces its old address, which the leader must not treat as a move back.
        if let Some(etcd_info) = EtcdMemberInfo::parse(&member.application_address) {
            let announced = etcd_info.moved_from.unwrap_or(&member.peer_address);
            let moved_from = Some(announced).filter(|announced| *announced != address);
            member.application_address = EtcdMemberInfo { moved_from, ..etcd_info }.to_string();
        }
        tracing::info!(node = id, from = member.peer_address, to = address, "updating a member's peer address");
        address.clone_into(&mut member.peer_address);
        self.commit_change(set_member(id, member)).await
    }
}
