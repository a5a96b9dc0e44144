//! Keeps a copy of a member's data away from the cluster that its log remembers.
//!
//! ```text
//! staging 1' starts on a copy of member 1, and lists only 2' and 3'
//! 1 reboots ──► 1' tells 2 and 3, which its log names, that member 1 has moved ──► they believe it
//! ```
//! So a node that starts at another address than its log records is confined to the addresses in its configuration, until
//! that configuration turns out to mean the cluster in the log. Elsewhere it only asks who is there, without introducing
//! itself. That changes nothing at the receiver, and keeps the copies from electing a leader while their originals run.
//! It names neither the members nor the leader to its clients, which would write to the originals.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use d_engine_common::without;
use d_engine_proto::v1;

use crate::consensus::types::StoredMembership;

/// The addresses in a node's configuration.
pub(super) struct Confinement {
    /// `None` in etcd mode without a peer URL.
    own: Option<String>,
    listed: Vec<String>,
    /// The address of the leader that the member at each listed address has named last.
    leaders: BTreeMap<String, String>,
}

impl Confinement {
    pub(super) fn new(node_id: u32, initial_cluster: &[v1::InitialMember]) -> Option<Self> {
        let own = initial_cluster.iter().find(|member| member.id == node_id).map(|own| own.address.clone());
        let listed = initial_cluster.iter().map(|member| member.address.clone()).collect();
        Some(Self { own, listed, leaders: BTreeMap::new() }).filter(|_| !without!("confinement"))
    }

    pub(super) fn allows(&self, address: &str) -> bool {
        self.lists(address) || self.leaders.values().any(|leader| leader == address)
    }

    fn lists(&self, address: &str) -> bool {
        self.listed.iter().any(|listed| listed == address)
    }

    /// Whether there are other members, and the configuration has the address of no member, not even of this one.
    pub(super) fn applies_under(&self, node_id: u32, membership: &StoredMembership) -> bool {
        let Some(own) = membership.get_node(&node_id) else { return false };
        membership.nodes().count() > 1
            && !own.moved_from().is_some_and(|address| self.lists(address))
            && !membership.nodes().any(|(_, member)| self.lists(&member.peer_address))
    }

    /// Takes note of the response of a node of the cluster. The confinement ends if an unlisted member's configuration
    /// shares an address, however outdated, with this one. A listed member only vouches for its leader: it may belong to
    /// a cluster of copies, while this node's log still names the originals.
    pub(super) fn note_response(&mut self, address: &str, hello: &v1::HelloResponse) -> ControlFlow<()> {
        if !self.allows(address) && hello.initial_cluster.iter().any(|theirs| self.lists(&theirs.address)) {
            return ControlFlow::Break(());
        }
        if self.lists(address) && hello.in_place_at.is_some() && hello.leader_id != 0 {
            self.leaders.insert(address.to_owned(), hello.leader_address.clone());
        }
        ControlFlow::Continue(())
    }

    /// A node without a configured address is in no copy's list, so it is called only at the member's address.
    pub(super) fn ends_when_called(&self) -> bool {
        self.own.is_none()
    }
}
