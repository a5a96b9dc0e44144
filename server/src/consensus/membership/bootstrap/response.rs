//! The part of a hello response that describes this node's identity and membership.

use d_engine_proto::{PEER_PROTOCOL_VERSION, v1};
use openraft::async_runtime::watch::WatchReceiver;

use super::{Bootstrap, may_return_to_former_address};
use crate::consensus::election::Leadership;
use crate::consensus::log::Raft;
use crate::consensus::peers::wire::log_id_to_wire;
use crate::consensus::types::Member;
use crate::feature_level::FeatureLevel;

impl Bootstrap {
    pub(crate) fn hello_response(&self, raft: &Raft, leadership: &Leadership, route: &v1::Route) -> v1::HelloResponse {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let (effective, committed) = (&metrics.membership_config, &metrics.committed_membership_config);
        let is_sender = |member: &Member| member.incarnation == route.from_incarnation;
        // A leader without a quorum may have been deposed. It does not name itself to a node that has joined a cluster,
        // because that node would trust its outdated membership, and might stop.
        let leader = metrics.current_leader.filter(|_| route.cluster_id == 0 || !leadership.has_lost_quorum());
        let leader = leader.and_then(|id| Some((id, effective.membership().get_node(&id)?)));
        v1::HelloResponse {
            protocol_version: PEER_PROTOCOL_VERSION,
            node_id: self.local.node_id,
            incarnation: self.local.incarnation,
            cluster_id: self.local.cluster_id().unwrap_or(0),
            initial_cluster: self.initial_cluster.clone(),
            client_address: self.client_address.clone(),
            application_address: self.application_address.clone(),
            known_incarnation: effective.membership().get_node(&route.from).map_or(0, |member| member.incarnation),
            membership: committed.log_id().as_ref().map(log_id_to_wire),
            is_member: committed.membership().get_node(&route.from).is_some_and(is_sender),
            was_added: effective
                .membership()
                .get_node(&self.local.node_id)
                .is_some_and(|member| member.incarnation == self.local.incarnation),
            leader_id: leader.map_or(0, |(id, _)| id),
            leader_address: leader.map_or_else(String::new, |(_, member)| member.peer_address.clone()),
            feature_level: FeatureLevel::advertised().number(),
            members: committed
                .nodes()
                .filter(|_| route.from == 0)
                .map(|(id, member)| v1::InitialMember {
                    id: *id,
                    address: member.peer_address.clone(),
                    learner: !committed.voter_ids().any(|voter| voter == *id),
                    // Here, `joining` marks a member that an operator has added, and whose node has never started.
                    joining: !member.has_started(),
                })
                .collect(),
            process: self.local.process_id,
            known_address: effective
                .membership()
                .get_node(&route.from)
                .filter(|member| is_sender(member))
                .map_or_else(String::new, |member| member.peer_address.clone()),
            replaces: self.self_replacement.incarnation_to_replace(),
            allows_self_replacement: self.self_replacement.is_enabled,
            replaced_too_often: self.self_replacement.replaced_too_often(),
            replacement_rejection: self.self_replacement.last_rejection_reason(route.from),
            state_machine: self.local.state_machine_name.to_owned(),
            applied_index: Some(metrics.last_applied.as_ref().map_or(0, |id| id.index())),
            unix_time_ms: crate::clock::milliseconds(crate::clock::unix_time()),
            in_place_at: effective
                .log_id()
                .as_ref()
                .filter(|_| self.is_at_recorded_address(effective, committed))
                .map(log_id_to_wire),
            // The sender's committed address. A sender that runs at another address may be a stale copy, and stops.
            // Empty during a move, such as while the sender still reports an address that an operator has replaced
            // (`moved_from`).
            committed_address: committed
                .get_node(&route.from)
                .filter(|member| {
                    is_sender(member)
                        && member.moved_from().is_none()
                        && !may_return_to_former_address(committed, route.from)
                })
                .map_or_else(String::new, |member| member.peer_address.clone()),
            former_incarnations: self.former_incarnations.clone(),
            ..Default::default()
        }
    }
}
