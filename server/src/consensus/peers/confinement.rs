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

use d_engine_common::without;
use d_engine_proto::v1;

use crate::consensus::types::StoredMembership;

/// The addresses in a node's configuration.
pub(super) struct Confinement {
    /// `None` in etcd mode without a peer URL.
    own: Option<String>,
    listed: Vec<String>,
}

impl Confinement {
    pub(super) fn new(node_id: u32, initial_cluster: &[v1::InitialMember]) -> Option<Self> {
        let own = initial_cluster.iter().find(|member| member.id == node_id).map(|own| own.address.clone());
        let listed = initial_cluster.iter().map(|member| member.address.clone()).collect();
        Some(Self { own, listed }).filter(|_| !without!("confinement"))
    }

    pub(super) fn lists(&self, address: &str) -> bool {
        self.listed.iter().any(|listed| listed == address)
    }

    /// Whether there are other members, and the configuration has the address of no member, not even of this one.
    pub(super) fn applies_under(&self, node_id: u32, membership: &StoredMembership) -> bool {
        let Some(own) = membership.get_node(&node_id) else { return false };
        membership.nodes().count() > 1
            && !own.moved_from().is_some_and(|address| self.lists(address))
            && !membership.nodes().any(|(_, member)| self.lists(&member.peer_address))
    }

    /// Whether this response of a node of the cluster shows that the configuration means that cluster: it lists a member
    /// that is no copy, or shares an address, however outdated, with a member's configuration.
    pub(super) fn ends_with(&self, address: &str, hello: &v1::HelloResponse) -> bool {
        if self.lists(address) {
            return hello.in_place_at.is_some();
        }
        hello.initial_cluster.iter().any(|theirs| self.lists(&theirs.address))
    }

    /// A node without a configured address is in no copy's list, so it is called only at the member's address.
    pub(super) fn ends_when_called(&self) -> bool {
        self.own.is_none()
    }
}
