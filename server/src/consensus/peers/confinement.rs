//! Keeps a possible clone away from the cluster that its log records. In this example, 1, 2 and 3 are production
//! members, and 1', 2' and 3' are their clones:
//!
//! ```text
//! staging node 1' starts on a clone of member 1, and its configuration lists only 2' and 3'
//! 1 reboots ──► 1' tells 2 and 3, which its log names, that member 1 has moved ──► they accept the move
//! ```
//! The clone would then have taken the place of member 1 in the production cluster. So a node that starts at
//! another address than its log records is *confined*: it may contact only the addresses in its configuration, and the
//! leaders that the nodes there report. The confinement ends once the configuration turns out to describe the cluster
//! in the log, which shows that the node is no clone and has only moved.
//!
//! To any other address, a confined node sends only hellos that do not announce its own address. Such a hello changes
//! nothing at the receiver, but the response shows that an original member still runs. A member that responds at its
//! old address is not accepted at a new one, so the clones cannot elect a leader while their originals run.
//!
//! A confined node reports neither the members nor the leader to its clients, which would then write to the originals.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use d_engine_common::guard;
use d_engine_proto::v1;

use crate::consensus::types::StoredMembership;

pub(super) struct Confinement {
    /// This node's address in its configuration. `None` if `initial_cluster` does not list this node, as when the node
    /// runs in etcd mode without a peer URL.
    own_address: Option<String>,
    configured: Vec<String>,
    /// For each configured address, the address of the leader that the member there has last reported.
    reported_leaders: BTreeMap<String, String>,
}

impl Confinement {
    pub(super) fn new(node_id: u32, initial_cluster: &[v1::InitialMember]) -> Option<Self> {
        let own_address = initial_cluster.iter().find(|member| member.id == node_id).map(|own| own.address.clone());
        let configured = initial_cluster.iter().map(|member| member.address.clone()).collect();
        guard!("confinement").then_some(Self { own_address, configured, reported_leaders: BTreeMap::new() })
    }

    pub(super) fn allows(&self, address: &str) -> bool {
        self.is_configured(address) || self.reported_leaders.values().any(|leader| leader == address)
    }

    fn is_configured(&self, address: &str) -> bool {
        self.configured.iter().any(|configured| configured == address)
    }

    /// Whether the node must be confined: there are other members, and the configuration lists none of the peer
    /// addresses in `membership`, not even this node's.
    pub(super) fn applies_under(&self, node_id: u32, membership: &StoredMembership) -> bool {
        let Some(own_record) = membership.get_node(&node_id) else { return false };
        membership.nodes().count() > 1
            // `moved_from` is this node's former address, if an operator has replaced it in the membership.
            && !own_record.moved_from().is_some_and(|address| self.is_configured(address))
            && !membership.nodes().any(|(_, member)| self.is_configured(&member.peer_address))
    }

    /// Records a hello response from the node of the cluster at `address`, and returns `Break` if the confinement ends.
    ///
    /// It ends if the responder is outside the allowed addresses, and its `initial_cluster` shares an address, however
    /// outdated, with this node's: both were then configured for the same cluster. A response from a listed address
    /// proves less, because the responder may be another clone. It only allows the address of the responder's leader.
    pub(super) fn note_response(&mut self, address: &str, hello: &v1::HelloResponse) -> ControlFlow<()> {
        if !self.allows(address) && hello.initial_cluster.iter().any(|theirs| self.is_configured(&theirs.address)) {
            return ControlFlow::Break(());
        }
        let runs_at_recorded_address = hello.in_place_at.is_some();
        let knows_leader = hello.leader_id != 0;
        if self.is_configured(address) && runs_at_recorded_address && knows_leader {
            self.reported_leaders.insert(address.to_owned(), hello.leader_address.clone());
        }
        ControlFlow::Continue(())
    }

    /// Whether an incoming hello ends the confinement. It does for a node without a configured address. Other clones
    /// cannot have such a node in their configuration, so the sender must have used the address that the log records
    /// for this member. The process that receives a hello at that address is the member, not a clone.
    pub(super) fn ends_on_incoming_hello(&self) -> bool {
        self.own_address.is_none()
    }
}
