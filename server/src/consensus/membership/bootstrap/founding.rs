//! Forms a new cluster, or explains why this node still waits for one.

use std::collections::BTreeMap;

use d_engine_common::{guard, text};
use d_engine_proto::v1;

use super::{Bootstrap, HELLO_PERIOD, MissingNodes, ROUNDS_PER_REPORT, describe_missing};
use crate::config::EtcdMemberInfo;
use crate::consensus::failure::MembershipRefused;
use crate::consensus::log::{Log, Raft};
use crate::consensus::membership::handshake::{HelloResponses, check_incarnation_is_known};
use crate::consensus::types::Member;
use crate::storage::Identity;

impl Bootstrap {
    pub(super) fn founder(&self) -> Option<u32> {
        let voters = self.initial_cluster.iter().filter(|member| !member.learner && !member.joining);
        voters.map(|member| member.id).min()
    }

    pub(super) async fn may_form_cluster(&self) -> bool {
        let Some(file) = self.new_cluster_file.clone() else {
            // A node that has asked for a self-replacement knows that its cluster exists.
            return guard!("empty-majority", !self.self_replacement.was_ever_requested());
        };
        crate::work::spawn_blocking(move || guard!("existing-cluster", file.exists())).await.unwrap_or(false)
    }

    /// In etcd deployments, the first member often keeps an `initial_cluster` that lists only itself, so it has no
    /// member to ask after it has lost its data. So before a node in etcd mode forms a cluster alone, it waits for
    /// requests from any former peers. Fails if such a request shows that this node has lost its data directory.
    pub(super) async fn listen_for_former_cluster(&self) -> Result<(), MembershipRefused> {
        if self.initial_cluster.len() > 1 || EtcdMemberInfo::parse(&self.application_address).is_none() {
            return Ok(());
        }
        // Counted in rounds, so that a stall of this process does not use up the time.
        for _ in 0..self.timings.liveness_timeout().as_millis().div_ceil(HELLO_PERIOD.as_millis()) {
            if self.route_to_old_incarnation.get().is_some() {
                break;
            }
            tokio::time::sleep(HELLO_PERIOD).await;
        }
        self.route_to_old_incarnation.get().map_or(Ok(()), |route| {
            check_incarnation_is_known(route.to, self.local.incarnation, route.cluster_id, route.to_incarnation)
        })
    }

    /// Saves the cluster ID and writes the first membership. After a crash in between, the next start reuses that ID.
    pub(super) async fn form_cluster(&self, raft: &Raft, log: &Log, hellos: &HelloResponses) {
        let cluster_id = self.local.cluster_id().unwrap_or_else(|| fastrand::u64(1..));
        let identity = Identity {
            node_id: self.local.node_id.into(),
            incarnation: self.local.incarnation,
            cluster_id: Some(cluster_id),
        };
        if let Err(error) = log.save_identity(identity).await {
            tracing::error!(%error, "the cluster cannot be formed: the identity of this node cannot be saved");
            return;
        }
        self.local.set_formed_cluster_id(cluster_id);
        let voters = self.initial_cluster.iter().filter(|member| !member.learner && !member.joining);
        let voters: BTreeMap<u32, Member> =
            voters.map(|member| (member.id, self.member_of(member, hellos.get(&member.id)))).collect();
        if let Err(error) = raft.initialize(voters).await {
            tracing::error!(%error, "the cluster cannot be formed");
            return;
        }
        let cluster = format!("{cluster_id:016x}");
        match &self.new_cluster_file {
            None if self.initial_cluster.len() > 1 => tracing::warn!(
                cluster,
                "formed the cluster, which is new and empty; if these nodes held data before, it is missing: stop \
                 them and mount their volumes; from now on, start them with cluster.initial_cluster_state = \
                 \"existing\", so that an unmounted volume cannot form another new cluster"
            ),
            _ => tracing::info!(cluster, "formed the cluster"),
        }
        if let Some(file) = self.new_cluster_file.clone() {
            // If the removal fails, the file has no effect, because the node has data from now on.
            let _ =
                crate::work::spawn_blocking(self.file_io_gate.unless_closed(move || std::fs::remove_file(file))).await;
        }
    }

    fn member_of(&self, initial: &v1::InitialMember, hello: Option<&v1::HelloResponse>) -> Member {
        Member {
            peer_address: initial.address.clone(),
            client_address: hello.map_or(&self.client_address, |hello| &hello.client_address).clone(),
            application_address: hello.map_or(&self.application_address, |h| &h.application_address).clone(),
            incarnation: hello.map_or(self.local.incarnation, |hello| hello.incarnation),
            promotable: false,
        }
    }

    /// Why this node does not belong to a cluster yet, in the words of its log messages; `None` if it does.
    pub(crate) fn problem(&self) -> Option<String> {
        let waiting =
            || self.waiting_reason.lock().clone().unwrap_or_else(|| "it is contacting the other members".to_owned());
        let unjoined = || self.local.cluster_id().is_none().then(|| format!("not in a cluster yet: {}", waiting()));
        self.self_replacement.problem().or_else(unjoined)
    }

    pub(super) fn report_waiting(&self, missing: &MissingNodes, all_are_empty: bool, round: u32) {
        let founder = self.founder().unwrap_or_default();
        let is_joining = self.is_joining(self.local.node_id);
        let mut reason = match &self.new_cluster_file {
            _ if !all_are_empty => "waiting for the cluster's leader to contact this node: add it with `d-engine \
                 member add`, or, if it is configured to join, look for a rejection in the leader's log; a single-node \
                 cluster accepts members only with cluster.initial_cluster_state = \"existing\""
                .to_owned(),
            _ if is_joining => {
                "this node has no data and is configured to join: start a member that has data".to_owned()
            }
            Some(file) => format!(
                "this node has no data, but cluster.initial_cluster_state says that its cluster exists: mount the \
                 volume, and start the members that have data; to form a new cluster instead, create the file {} on \
                 node {founder}",
                text::path(file)
            ),
            None if missing.is_empty() => format!(
                "all initial members respond to this node: node {founder} forms the cluster once they also respond to \
                 that node, whose log names the missing members"
            ),
            None => "waiting for every initial member before the cluster is formed: start the missing members, and \
                     check their addresses in cluster.initial_cluster"
                .to_owned(),
        };
        reason.push_str(&describe_missing(missing));
        if round % ROUNDS_PER_REPORT == ROUNDS_PER_REPORT - 1 && self.self_replacement.incarnation_to_replace() == 0 {
            if all_are_empty && (is_joining || self.new_cluster_file.is_some()) {
                tracing::warn!("{reason}");
            } else {
                tracing::info!("{reason}");
            }
        }
        *self.waiting_reason.lock() = Some(reason);
    }
}
