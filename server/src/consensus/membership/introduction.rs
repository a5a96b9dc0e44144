//! Verifies what a node says about itself in a hello: that it has moved, or that it asks to join.

use d_engine_common::reached;
use d_engine_proto::v1;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::bootstrap::{COPY_FOUND, is_at, may_abort_move};
use super::manager::MembershipTask;
use crate::config::Profile;
use crate::consensus::peers::RepeatedWarning;
use crate::consensus::types::Member;

/// The advice for a move that too few other voters can confirm.
pub(crate) const MOVE_WITHOUT_QUORUM: &str = "start the other members; or, only if the process at the old address is \
    stopped for good, restart the running members with the new address in cluster.initial_cluster (--initial-cluster): \
    if that process runs again, there can be two leaders";

/// What a node says about itself in a hello.
#[derive(Debug)]
pub(crate) struct Introduction {
    pub(super) id: u32,
    pub(super) incarnation: u64,
    pub(super) addresses: v1::Addresses,
    /// Whether it is to become a voter, if it asks to be added; `None`: it does not ask.
    pub(super) joins: Option<bool>,
}

impl Introduction {
    /// `None` if the hello says nothing of use.
    pub(crate) fn of(request: v1::HelloRequest) -> Option<Self> {
        let (route, addresses) = (request.route?, request.addresses?);
        let own = request.initial_cluster.into_iter().find(|member| member.id == route.from)?;
        let joins = (own.joining || own.learner).then_some(own.joining);
        Some(Self { id: route.from, incarnation: route.from_incarnation, addresses, joins })
    }
}

impl MembershipTask {
    /// Returns what the membership has to record. Uses the new address of a member at once if this node may decide that
    /// it has moved: a leader may need it to reach a quorum.
    pub(super) async fn accept_introduction(
        &self,
        news: Introduction,
        unreachable_warning: &RepeatedWarning,
    ) -> Option<Introduction> {
        let recorded = self.raft.metrics().borrow_watched().membership_config.membership().get_node(&news.id).cloned();
        let known = recorded.as_ref().filter(|member| member.incarnation == news.incarnation);
        let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        // This node may have accepted a move that no leader has recorded, and that is undone now.
        let is_back = |member: &Member| {
            member.peer_address == news.addresses.peer && self.peers.address_of(news.id, member) != member.peer_address
        };
        let moved = known.filter(|member| !is_at(member, &news.addresses) || is_back(member));
        let arrives = recorded.is_none() && leads && news.joins.is_some();
        let starts = leads && recorded.as_ref().is_some_and(|member| is_waiting_for(member, &news.addresses));
        if moved.is_none() && !arrives && !starts {
            return None;
        }
        // Only believed if that very node answers there. This node does not introduce itself in turn, or two members that
        // have both moved would greet each other without end.
        let address = &news.addresses.peer;
        let hello = self.peers.hello(news.id, address, Vec::new(), None).await.and_then(|hello| {
            let is_sender = (hello.node_id, hello.incarnation) == (news.id, news.incarnation);
            if is_sender { Ok(hello) } else { Err("another node responds there".to_owned()) }
        });
        if let Err(reason) = &hello
            && unreachable_warning.is_due()
        {
            tracing::warn!(
                node = news.id,
                address,
                reason,
                "a node reports an address at which this node cannot reach it: unless it has stopped, check that \
                 address and the firewall"
            );
        }
        let hello = hello.ok()?;
        let is_left_behind = self.peers.addresses.current().is_left_behind(address, &hello);
        if is_left_behind && !may_abort_move(&self.raft.metrics().borrow_watched().membership_config, news.id) {
            reached!("clone/left-behind");
            tracing::warn!(
                member = news.id,
                address,
                "rejected a process that a member's move has left behind: stop it, and keep its data until the \
                 member votes at its new address"
            );
            return None;
        }
        if let Some(member) = moved {
            let before = self.peers.address_of(news.id, member);
            if before != *address {
                let others = self.peers.hello(news.id, &before, Vec::new(), None).await;
                let is_member =
                    |other: &v1::HelloResponse| (other.node_id, other.incarnation) == (news.id, news.incarnation);
                if others.is_ok_and(|other| is_member(&other) && other.process != hello.process) {
                    reached!("clone/introduces-itself");
                    tracing::warn!(member = news.id, at = before, copy = address, "{COPY_FOUND}");
                    return None;
                }
                let is_accepted = !is_left_behind && self.peers.accept_move(news.id, member, address);
                let is_leaderless =
                    !leads && self.leadership.leader_silent_for() > self.transfer.timings.liveness_timeout();
                if !is_accepted && is_leaderless {
                    reached!("membership/move-without-leader");
                    tracing::warn!(
                        member = news.id,
                        from = before,
                        to = address,
                        "a member reports a new address, but it could be a copy: {MOVE_WITHOUT_QUORUM}"
                    );
                }
            }
        } else if hello.was_added && !starts {
            // It was removed and still runs for a moment: it is not added again just because it asks.
            return None;
        } else if let Err(unfit) = self.check_fitness(address, &hello) {
            tracing::warn!(node = news.id, %unfit, "rejected a node's request to join");
            return None;
        }
        leads.then_some(news)
    }
}

/// Whether the member was added before it started, at this peer address: see `placement`.
pub(super) fn is_waiting_for(member: &Member, addresses: &v1::Addresses) -> bool {
    !member.has_started() && member.peer_address == addresses.peer
}

pub(super) fn with_addresses(member: &Member, addresses: v1::Addresses) -> Member {
    // A member that still names the peer address that an operator has replaced keeps the new one.
    if let (Some(recorded), Some(own)) =
        (Profile::parse(&member.application_address), Profile::parse(&addresses.application))
        && recorded.moved_from == Some(addresses.peer.as_str())
    {
        let application_address = Profile { moved_from: recorded.moved_from, ..own }.to_string();
        return Member { client_address: addresses.client, application_address, ..member.clone() };
    }
    Member {
        peer_address: addresses.peer,
        client_address: addresses.client,
        application_address: addresses.application,
        ..member.clone()
    }
}
