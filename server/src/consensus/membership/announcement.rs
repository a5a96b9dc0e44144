//! Verifies what a node announces in a hello request: that it has moved, or that it asks to join.

use d_engine_common::reached;
use d_engine_proto::v1;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::bootstrap::{CLONE_FOUND, has_addresses, may_abort_move};
use super::manager::MembershipTask;
use crate::config::EtcdMemberInfo;
use crate::consensus::peers::RepeatedWarning;
use crate::consensus::types::Member;

/// The advice for a move that too few other voters can confirm.
pub(crate) const MOVE_WITHOUT_QUORUM: &str = "start the other members; or, only if the process at the old address is \
    stopped for good, restart the running members with the new address in cluster.initial_cluster (--initial-cluster): \
    if that process runs again, there can be two leaders";

/// The identity and addresses that a node announces in a hello request.
#[derive(Debug)]
pub(crate) struct Announcement {
    pub(super) id: u32,
    pub(super) incarnation: u64,
    pub(super) addresses: v1::Addresses,
    /// If the node asks to be added, whether it is to become a voter; `None`: it does not ask.
    pub(super) joins: Option<bool>,
}

impl Announcement {
    /// `None` if the hello announces nothing.
    pub(crate) fn of(request: v1::HelloRequest) -> Option<Self> {
        let (route, addresses) = (request.route?, request.addresses?);
        let own = request.initial_cluster.into_iter().find(|member| member.id == route.from)?;
        let joins = (own.joining || own.learner).then_some(own.joining);
        Some(Self { id: route.from, incarnation: route.from_incarnation, addresses, joins })
    }
}

impl MembershipTask {
    /// Verifies an announcement, and returns it if the membership has to record it. Uses a member's new address at once
    /// if this node may decide the move, because a leader may need that address to reach a quorum.
    pub(super) async fn verify_announcement(
        &self,
        announced: Announcement,
        unreachable_warning: &RepeatedWarning,
    ) -> Option<Announcement> {
        let recorded =
            self.raft.metrics().borrow_watched().membership_config.membership().get_node(&announced.id).cloned();
        let known = recorded.as_ref().filter(|member| member.incarnation == announced.incarnation);
        let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        // This node may have accepted a move that no leader has recorded, and that is now undone.
        let is_back = |member: &Member| {
            member.peer_address == announced.addresses.peer
                && self.peers.address_of(announced.id, member) != member.peer_address
        };
        let moved = known.filter(|member| !has_addresses(member, &announced.addresses) || is_back(member));
        let arrives = recorded.is_none() && leads && announced.joins.is_some();
        let starts = leads && recorded.as_ref().is_some_and(|member| is_waiting_for(member, &announced.addresses));
        if moved.is_none() && !arrives && !starts {
            return None;
        }
        // The announcement counts only if that same node responds at the address. This hello announces nothing in turn,
        // or two members that have both moved would exchange hellos forever.
        let address = &announced.addresses.peer;
        let hello = self.peers.hello(announced.id, address, Vec::new(), None).await.and_then(|hello| {
            let is_sender = (hello.node_id, hello.incarnation) == (announced.id, announced.incarnation);
            if is_sender { Ok(hello) } else { Err("another node responds there".to_owned()) }
        });
        if let Err(reason) = &hello
            && unreachable_warning.is_due()
        {
            tracing::warn!(
                node = announced.id,
                address,
                reason,
                "a node reports an address at which this node cannot reach it: unless it has stopped, check that \
                 address and the firewall"
            );
        }
        let hello = hello.ok()?;
        let is_left_behind = self.peers.addresses.current().is_left_behind(address, &hello);
        if is_left_behind && !may_abort_move(&self.raft.metrics().borrow_watched().membership_config, announced.id) {
            reached!("clone/left-behind");
            tracing::warn!(
                member = announced.id,
                address,
                "rejected a process that a member's move has left behind: stop it, and keep its data until the \
                 member votes at its new address"
            );
            return None;
        }
        if let Some(member) = moved {
            let before = self.peers.address_of(announced.id, member);
            if before != *address {
                let others = self.peers.hello(announced.id, &before, Vec::new(), None).await;
                let is_member = |other: &v1::HelloResponse| {
                    (other.node_id, other.incarnation) == (announced.id, announced.incarnation)
                };
                if others.is_ok_and(|other| is_member(&other) && other.process != hello.process) {
                    reached!("clone/introduces-itself");
                    tracing::warn!(member = announced.id, at = before, copy = address, "{CLONE_FOUND}");
                    return None;
                }
                let is_accepted = !is_left_behind && self.peers.accept_move(announced.id, member, address);
                let is_leaderless =
                    !leads && self.leadership.leader_silent_for() > self.transfer.timings.liveness_timeout();
                if !is_accepted && is_leaderless {
                    reached!("membership/move-without-leader");
                    tracing::warn!(
                        member = announced.id,
                        from = before,
                        to = address,
                        "a member reports a new address, but it could be a copy: {MOVE_WITHOUT_QUORUM}"
                    );
                }
            }
        } else if hello.was_added && !starts {
            // The node was removed and is still running for a moment. Its request must not add it again.
            return None;
        } else if let Err(unfit) = self.check_compatibility(address, &hello) {
            tracing::warn!(node = announced.id, %unfit, "rejected a node's request to join");
            return None;
        }
        leads.then_some(announced)
    }
}

/// Whether the member was added before it started, at this peer address: see `placement`.
pub(super) fn is_waiting_for(member: &Member, addresses: &v1::Addresses) -> bool {
    !member.has_started() && member.peer_address == addresses.peer
}

pub(super) fn with_addresses(member: &Member, addresses: v1::Addresses) -> Member {
    // A member that still announces the peer address that an operator has replaced keeps the new address.
    if let (Some(recorded), Some(own)) =
        (EtcdMemberInfo::parse(&member.application_address), EtcdMemberInfo::parse(&addresses.application))
        && recorded.moved_from == Some(addresses.peer.as_str())
    {
        let application_address = EtcdMemberInfo { moved_from: recorded.moved_from, ..own }.to_string();
        return Member { client_address: addresses.client, application_address, ..member.clone() };
    }
    Member {
        peer_address: addresses.peer,
        client_address: addresses.client,
        application_address: addresses.application,
        ..member.clone()
    }
}
