//! One round of hellos: which nodes to ask, and what to do with their responses.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_common::{guard, reached};
use d_engine_proto::v1;
use futures_util::future::join_all;

use super::{Bootstrap, CLONE_FOUND, MissingNodes};
use crate::consensus::failure::{MembershipRefused, StopReason};
use crate::consensus::membership::handshake::{
    HandshakeStage, HelloOutcome, HelloResponses, HelloResult, HelloRound, LocalMembership,
};
use crate::consensus::peers::{Peers, TOO_OLD, is_too_old};
use crate::limits::LogRateLimit;
use crate::state_machine::are_state_machines_compatible;

impl Bootstrap {
    /// Sends a hello to every node that has not responded yet. A node that is not a member asks all nodes in every
    /// round, since their responses change. Returns the nodes that did not respond.
    pub(super) async fn send_hellos(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &mut HelloResponses,
        stage: HandshakeStage,
    ) -> Result<MissingNodes, MembershipRefused> {
        let addresses = self.addresses_to_ask(peers, local_membership, hellos);
        if !local_membership.is_member {
            hellos.clear();
        }
        let calls = addresses.iter().flat_map(|(id, addresses)| addresses.iter().map(move |address| (*id, address)));
        let ask = async |(id, address): (u32, &String)| HelloResult {
            id,
            address: address.clone(),
            response: self.hello(peers, id, address).await,
        };
        let probes = join_all(calls.map(ask)).await;
        let members = local_membership.members.iter();
        let round = HelloRound {
            node_id: self.local.node_id,
            incarnation: self.local.incarnation,
            cluster_id: self.local.cluster_id(),
            own_address: self.addresses().map(|own| own.peer),
            state_machine: self.local.state_machine_name,
            initial_cluster: &self.initial_cluster,
            local_membership,
            known_addresses: members.map(|(id, member)| (*id, peers.address_of(*id, member))).collect(),
            stage,
            probes: &probes,
        };
        // A node that was recovered from a member's data has formed a new cluster, which replaces this node's cluster.
        if round.finds_force_recovered_member() {
            self.stop_record.save(StopReason::ClusterReplaced).await;
            return Err(self.stop_record.report_cluster_replaced(self.local.cluster_id()));
        }
        let mut missing = MissingNodes::new();
        for HelloResult { id, address, response } in &probes {
            let problem = match response {
                Ok(hello) => process_response(&round, peers, &self.address_warning, *id, address, hello)?,
                Err(reason) => Some(reason.as_str()),
            };
            if let Some(problem) = problem {
                let address = if address.is_empty() { "an unknown address" } else { address };
                missing.entry(*id).or_default().push(format!("{address}: {problem}"));
            } else if let Ok(hello) = response {
                hellos.entry(*id).or_insert_with(|| hello.clone());
            }
        }
        missing.retain(|id, _| !hellos.contains_key(id));
        Ok(missing)
    }

    fn addresses_to_ask(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &HelloResponses,
    ) -> BTreeMap<u32, Vec<String>> {
        let mut addresses: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        if local_membership.is_member {
            for (id, member) in &local_membership.members {
                addresses.entry(*id).or_default().push(peers.address_of(*id, member));
            }
        } else {
            let leaders = hellos.values().filter(|hello| hello.leader_id != 0);
            for leader in leaders {
                addresses.entry(leader.leader_id).or_default().push(leader.leader_address.clone());
            }
        }
        for initial in &self.initial_cluster {
            // An initial member that was removed is not waited for. A node that has a log forms no cluster, so it need
            // not ask the joining members, whose listed IDs may be mere placeholders (`node::auto_id`).
            let should_ask = if local_membership.is_member {
                local_membership.members.contains_key(&initial.id)
            } else {
                !initial.joining || (local_membership.members.is_empty() && guard!("ask-joining"))
            };
            let known = addresses.entry(initial.id).or_default();
            if should_ask && !known.contains(&initial.address) {
                known.push(initial.address.clone());
            }
        }
        addresses.remove(&self.local.node_id);
        let has_answered = |id: &u32| local_membership.is_member && hellos.contains_key(id);
        addresses.retain(|id, addresses| !addresses.is_empty() && !has_answered(id));
        addresses
    }

    /// Checks for a clone at every address that is known for this node. Also finds out whether the configured peer
    /// address is outdated, perhaps for years, because etcd reads that address only at the first start.
    pub(super) async fn check_for_clone(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &HelloResponses,
    ) -> Result<(), MembershipRefused> {
        // A node that listens on no port has no address to check.
        let own = self.initial_cluster.iter().find(|member| member.id == self.local.node_id);
        if let Some(configured) = own.map(|own| &own.address).filter(|_| !self.client_address.is_empty()) {
            let recorded = local_membership.members.get(&self.local.node_id).map(|member| &member.peer_address);
            let reported = hellos.values().filter_map(|hello| local_membership.reported_address(hello));
            let addresses: BTreeSet<&String> = reported.chain(recorded).chain([configured]).collect();
            let calls = addresses
                .into_iter()
                .map(async |address| Some((address, self.hello(peers, self.local.node_id, address).await.ok()?)));
            let mut responses: BTreeMap<_, _> = join_all(calls).await.into_iter().flatten().collect();
            let is_here =
                |address: &String| responses.get(address).is_some_and(|hello| hello.process == self.local.process_id);
            if is_here(configured) {
                self.retained_peer_address.lock().take();
            } else if let Some(recorded) = recorded.filter(|recorded| is_here(recorded)) {
                self.retain_recorded_address(recorded, configured);
                // A clone at the configured address is no reason for the member to stop.
                responses.remove(configured);
            }
            responses.retain(|_, hello| self.local.is_clone(hello.node_id, hello.incarnation, hello.process));
            if let Some(there) = responses.into_keys().next() {
                reached!("clone/stops");
                let (here, there) = (configured.clone(), there.clone());
                return Err(MembershipRefused::InUse { node_id: self.local.node_id, here, there });
            }
        }
        self.clone_check_passed.send_replace(true);
        Ok(())
    }

    fn retain_recorded_address(&self, recorded: &str, configured: &str) {
        if self.retained_peer_address.lock().replace(recorded.to_owned()).is_none() {
            tracing::warn!(
                "this node keeps its peer address {recorded}, because it does not respond at the configured one, \
                 {configured}: correct cluster.initial_cluster (--initial-cluster and --initial-advertise-peer-urls); \
                 to move the node, make it reachable at the new address and restart it"
            );
        }
    }

    /// Sends this node's addresses to the leader, which alone can record them. They are new, or the leader erased them
    /// because this node was absent when the whole cluster moved. This node's log may be too old to locate the leader,
    /// so this also asks the initial members that the log lacks, then sends a hello to each leader that is reported.
    pub(super) async fn announce_to_leader(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &HelloResponses,
    ) {
        let unknown = self.initial_cluster.iter().filter(|listed| !local_membership.members.contains_key(&listed.id));
        let responses = join_all(unknown.map(|listed| self.hello(peers, listed.id, &listed.address))).await;
        let responses = responses.iter().flatten().filter(|hello| Some(hello.cluster_id) == self.local.cluster_id());
        let leaders = hellos.values().chain(responses).map(|hello| (hello.leader_id, &hello.leader_address));
        let uncontacted: BTreeSet<_> =
            leaders.filter(|(id, _)| ![0, self.local.node_id].contains(id) && !hellos.contains_key(id)).collect();
        join_all(uncontacted.into_iter().map(|(id, address)| self.hello(peers, id, address))).await;
    }

    /// Warns of initial members that belong to other clusters: nodes that first ran alone each have their own cluster,
    /// and never merge by listing each other. Each node is asked once.
    pub(super) async fn warn_of_other_clusters(&self, peers: &Peers) {
        for other in &self.initial_cluster {
            if other.id != self.local.node_id
                && let Ok(hello) = self.hello(peers, other.id, &other.address).await
                && hello.cluster_id != 0
                && Some(hello.cluster_id) != self.local.cluster_id()
            {
                tracing::warn!(
                    node = other.id,
                    address = other.address,
                    cluster = format_args!("{:016x}", hello.cluster_id),
                    "a node in cluster.initial_cluster belongs to another cluster, and this node is a single-node \
                     cluster; to make them one cluster, keep the data of one node, move the data directories of the \
                     other nodes aside, and start those nodes with status = \"joining\", or in etcd mode add them with \
                     `etcdctl member add`"
                );
            }
        }
    }
}

fn process_response(
    round: &HelloRound<'_>,
    peers: &Peers,
    address_warning: &LogRateLimit,
    id: u32,
    address: &str,
    hello: &v1::HelloResponse,
) -> Result<Option<&'static str>, MembershipRefused> {
    if hello.node_id == id && peers.addresses.current().is_stale_copy_at_old_address(address, hello) {
        return Ok(Some("the member has moved, and left a copy behind"));
    }
    if is_too_old(hello) {
        return Ok(Some(TOO_OLD));
    }
    match round.evaluate_response(id, address, hello)? {
        HelloOutcome::Expected => {}
        HelloOutcome::Moved => {
            if let Some(member) = round.local_membership.members.get(&id) {
                peers.accept_new_address(id, member, address);
            }
        }
        HelloOutcome::OtherIncarnation => return Ok(Some("it has a different data directory")),
        HelloOutcome::ClonedMember { original } => {
            reached!("clone/found-by-member");
            tracing::warn!(member = id, at = original, copy = address, "{CLONE_FOUND}");
            return Ok(Some("a copy of the member responds at this address"));
        }
        HelloOutcome::UnexpectedNode(mismatch) => {
            reached!("handshake/stranger");
            if round.cluster_id.is_some() && address_warning.should_log() {
                tracing::warn!(
                    "another node responds at the address of member {id}: {mismatch}; if that member is permanently \
                     gone, remove it with `d-engine member remove`"
                );
            }
            return Ok(Some("another node responds at this address"));
        }
    }
    // A stored membership may have a member with another state machine. Neither side can tell which one is wrong.
    if round.local_membership.is_member && !are_state_machines_compatible(round.state_machine, &hello.state_machine) {
        tracing::error!(
            member = id,
            theirs = hello.state_machine,
            ours = round.state_machine,
            "a member runs a different state machine than this node: remove the wrong one from the cluster"
        );
    }
    Ok((round.local_membership.is_member && hello.cluster_id == 0).then_some("it has not joined the cluster yet"))
}
