//! Verifies what a node announces in a hello request: that it has moved, that it asks to join, or that it is the *first
//! start* of a member that an operator has added. A seeming move may come from a clone.

use d_engine_common::reached;
use d_engine_proto::v1;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::bootstrap::{CLONE_FOUND, may_return_to_former_address, membership_records_addresses};
use super::manager::MembershipTask;
use crate::config::EtcdMemberInfo;
use crate::consensus::types::Member;
use crate::limits::LogRateLimit;

/// The advice for a member that has moved while the cluster has no leader that could record the new address.
pub(crate) const MOVE_WITHOUT_QUORUM: &str = "start the other members; or, only if the process at the old address is \
    stopped for good, restart the running members with the new address in cluster.initial_cluster (--initial-cluster): \
    if that process runs again, there can be two leaders";

#[derive(Debug)]
pub(crate) struct Announcement {
    pub(super) id: u32,
    pub(super) incarnation: u64,
    pub(super) addresses: v1::Addresses,
    /// If the node asks to be added, whether it is to become a voter; `None`: it does not ask.
    pub(super) joins_as_voter: Option<bool>,
}

impl Announcement {
    pub(crate) fn from_hello(request: v1::HelloRequest) -> Option<Self> {
        let (route, addresses) = (request.route?, request.addresses?);
        let sender = request.initial_cluster.into_iter().find(|member| member.id == route.from)?;
        // In `initial_cluster`, `joining` asks to be added and then promoted, and `learner` alone asks to stay a
        // learner.
        let joins_as_voter = (sender.joining || sender.learner).then_some(sender.joining);
        Some(Self { id: route.from, incarnation: route.from_incarnation, addresses, joins_as_voter })
    }
}

impl MembershipTask {
    /// Verifies an announcement, and returns it if this node leads and has to record it in the membership.
    ///
    /// Electing a leader or reaching a quorum may need a moved member's new address. So this node uses that address at
    /// once, if it may accept the move without the leader.
    pub(super) async fn verify_announcement(
        &self,
        announced: Announcement,
        warning: &LogRateLimit,
    ) -> Option<Announcement> {
        let recorded =
            self.raft.metrics().borrow_watched().membership_config.membership().get_node(&announced.id).cloned();
        let same_incarnation = recorded.as_ref().filter(|member| member.incarnation == announced.incarnation);
        let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        // The member may be back at its recorded address, after a move that this node accepted and no leader recorded.
        let has_moved_back = |member: &Member| {
            member.peer_address == announced.addresses.peer
                && self.peers.address_of(announced.id, member) != member.peer_address
        };
        let moved = same_incarnation
            .filter(|member| !membership_records_addresses(member, &announced.addresses) || has_moved_back(member));
        let asks_to_join = recorded.is_none() && leads && announced.joins_as_voter.is_some();
        let is_first_start =
            leads && recorded.as_ref().is_some_and(|member| is_unstarted_member_at(member, &announced.addresses));
        if moved.is_none() && !asks_to_join && !is_first_start {
            return None;
        }
        // The announcement counts only if that same node responds at the address. The probe is a hello that announces
        // no addresses, or two members that have both moved would exchange hellos forever.
        let address = &announced.addresses.peer;
        let hello = self.peers.probe_address(announced.id, address).await.and_then(|hello| {
            let is_sender = (hello.node_id, hello.incarnation) == (announced.id, announced.incarnation);
            if is_sender { Ok(hello) } else { Err("another node responds there".to_owned()) }
        });
        if let Err(reason) = &hello
            && warning.should_log()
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
        let is_left_behind = self.peers.addresses.current().is_stale_copy_at_old_address(address, &hello);
        // A stale copy that a move has left behind at the member's old address is rejected, unless the move is
        // unfinished. A voter that moves is demoted, and may return to its old address until it is promoted again.
        if is_left_behind
            && !may_return_to_former_address(&self.raft.metrics().borrow_watched().membership_config, announced.id)
        {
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
            let old_address = self.peers.address_of(announced.id, member);
            if old_address != *address {
                let hello_at_old_address = self.peers.probe_address(announced.id, &old_address).await;
                let is_member = |other: &v1::HelloResponse| {
                    (other.node_id, other.incarnation) == (announced.id, announced.incarnation)
                };
                // If the member still runs at its old address as another process, the announcement comes from a clone.
                if hello_at_old_address.is_ok_and(|other| is_member(&other) && other.process != hello.process) {
                    reached!("clone/introduces-itself");
                    tracing::warn!(member = announced.id, at = old_address, copy = address, "{CLONE_FOUND}");
                    return None;
                }
                let is_accepted = !is_left_behind && self.peers.accept_new_address(announced.id, member, address);
                let is_leaderless =
                    !leads && self.leadership.leader_silent_for() > self.transfer.timings.liveness_timeout();
                if !is_accepted && is_leaderless {
                    reached!("membership/move-without-leader");
                    tracing::warn!(
                        member = announced.id,
                        from = old_address,
                        to = address,
                        "a member reports a new address, but it could be a copy: {MOVE_WITHOUT_QUORUM}"
                    );
                }
            }
        } else if hello.was_added && !is_first_start {
            // The node's own log says that it was a member, so it was removed and is still running for a moment. Its
            // request must not add it again.
            return None;
        } else if let Err(unfit) = self.check_compatibility(address, &hello) {
            tracing::warn!(node = announced.id, %unfit, "rejected a node's request to join");
            return None;
        } else if asks_to_join && let Err(unfit) = self.check_may_grow(address) {
            // The node repeats its request until an operator has restarted this node.
            if warning.should_log() {
                tracing::warn!(node = announced.id, %unfit, "rejected a node's request to join");
            }
            return None;
        }
        leads.then_some(announced)
    }
}

pub(super) fn is_unstarted_member_at(member: &Member, addresses: &v1::Addresses) -> bool {
    !member.has_started() && member.peer_address == addresses.peer
}

pub(super) fn member_with_addresses(member: &Member, addresses: v1::Addresses) -> Member {
    // A member that still announces an address that an operator has replaced keeps the operator's new address.
    if let (Some(recorded), Some(announced)) =
        (EtcdMemberInfo::parse(&member.application_address), EtcdMemberInfo::parse(&addresses.application))
        && recorded.moved_from == Some(addresses.peer.as_str())
    {
        let application_address = EtcdMemberInfo { moved_from: recorded.moved_from, ..announced }.to_string();
        return Member { client_address: addresses.client, application_address, ..member.clone() };
    }
    Member {
        peer_address: addresses.peer,
        client_address: addresses.client,
        application_address: addresses.application,
        ..member.clone()
    }
}
