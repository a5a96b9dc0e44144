//! Finds the ID of a node with `cluster.auto_node_id`. Such a node is configured by name and peer address, as in etcd.
//!
//! | the data directory has | `initial_cluster_state` | the ID comes from | may form a cluster |
//! | --- | --- | --- | --- |
//! | log entries | any | the directory | no |
//! | none | `new` | the configuration | yes |
//! | none | `existing` | the member that the cluster has at this node's peer address | no |
//!
//! In the last case, the member at that address may have run before, which means that this node has lost its data. The
//! handshake with the other members then stops the node, and the node *marks* its data directory with a file. A marked
//! node treats `new` as `existing`. Without the mark, a supervisor would keep restarting the node until the operator
//! has removed that member, and the node would then form a second cluster.
//!
//! A marked node may start as `new` again only if it lists other members and none of them has a leader. That is safe,
//! because the node forms no cluster unless all listed members are empty.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::text;
use d_engine_proto::{NodeId, v1};

use super::NodeError;
use crate::config::{
    ETCD_PEER_ADDRESS_DEFAULT, EtcdMemberInfo, InitialClusterState, InitialMember, MemberRole, MemberStatus,
    RaftNodeConfig,
};
use crate::consensus::{AddressBook, DiscoveryClient, Membership, MembershipRefused, StartError};
use crate::storage::layout::FORMER_MEMBER_FILE;
use crate::storage::{FileIoGate, StorageState, durable_file};
use crate::tls::Tls;

/// Pause between two rounds of asking the members.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Rounds between two log lines about the wait.
const ROUNDS_PER_REPORT: u32 = 20;

/// Sets the IDs of this node and of the listed members in `config`. `log` is the state of this node's Raft log, and
/// `recorded` is the latest membership in its data. A node without data waits for as long as the cluster cannot be
/// reached, or has no member at this node's address.
pub(super) async fn assign_node_ids(
    config: &mut RaftNodeConfig,
    log: &StorageState,
    recorded: &Membership,
    tls: Option<Arc<Tls>>,
) {
    let cluster = &mut config.cluster;
    let (own, others): (Vec<_>, Vec<_>) =
        cluster.initial_cluster.iter().cloned().partition(|member| member.id == cluster.node_id);
    let Some(own) = own.into_iter().next() else { return };
    let stored_id = log.identity.map(|identity| identity.node_id.get());
    let has_had_entries = log.last.or(log.purged).is_some();
    let former_member_mark = cluster.db_root_dir.join(FORMER_MEMBER_FILE);
    let is_new = cluster.initial_cluster_state == InitialClusterState::New;
    // Whether this node keeps its own entry in `initial_cluster`, from which it reports its peer address to the
    // cluster.
    let mut announces_address = true;
    let (id, others) = match stored_id {
        Some(id) if has_had_entries => {
            // etcd needs its peer URL flag only at the first start, so operators may drop it later. `own.address` is
            // then etcd's default, which must not overwrite the real address in the membership.
            let is_default_address = own.address == ETCD_PEER_ADDRESS_DEFAULT;
            let is_recorded_address = recorded.get(NodeId(id)).is_some_and(|member| member.peer_address == own.address);
            announces_address = !is_default_address || is_recorded_address;
            // Each listed node gets the ID of the recorded member with the same name. If there is no such member, the
            // node gets an unused ID, counted down from `u32::MAX`, and is only asked which cluster it belongs to.
            let identify = |(other, unused_id): (InitialMember, u32)| {
                let name = config.etcd.mode.as_ref().and_then(|mode| mode.peer_names.get(&other.address));
                let known_id = name.and_then(|name| id_by_name(recorded, name)).filter(|known_id| *known_id != id);
                InitialMember { id: known_id.unwrap_or(unused_id), status: MemberStatus::Joining, ..other }
            };
            (id, others.into_iter().zip((0..=u32::MAX).rev()).map(identify).collect())
        }
        // A node of a new cluster keeps the IDs from its configuration.
        _ if is_new && !former_member_mark.exists() => return,
        // A node without data that joins an existing cluster, or is marked, asks the listed members for its ID.
        _ => {
            let discovery = DiscoveryClient::new(AddressBook::load(&cluster.db_root_dir).await, tls);
            let addresses: Vec<_> = others.into_iter().map(|other| other.address).collect();
            // `remedy` tells the operator how to form a new cluster instead of waiting for the existing one. A marked
            // node that lists other members needs none: it starts as `new` if those members have no cluster.
            let remedy = match is_new {
                true if !addresses.is_empty() => None,
                true => Some(format!("delete {} and restart this node", text::path(&former_member_mark))),
                false => {
                    Some("restart this node with the initial cluster state `new` and all members listed".to_owned())
                }
            };
            let Some((member, members)) = wait_for_own_member(&discovery, &addresses, &own.address, remedy).await
            else {
                // No cluster responds, so the marked node starts as `new`, with the IDs from its configuration.
                return;
            };
            let voters = members.into_iter().filter(|other| !other.learner && other.id != member.id);
            let (role, status) = (MemberRole::Voter, MemberStatus::Active);
            let voters = voters.map(|voter| InitialMember { id: voter.id, address: voter.address, role, status });
            (member.id, voters.collect::<Vec<_>>())
        }
    };
    cluster.node_id = id;
    cluster.initial_cluster =
        others.into_iter().chain(announces_address.then_some(InitialMember { id, ..own })).collect();
    cluster.initial_cluster_state = InitialClusterState::Existing;
}

/// The ID of the member with this etcd name, which the membership stores in the field `application_address`.
fn id_by_name(recorded: &Membership, name: &str) -> Option<u32> {
    recorded.members.iter().find_map(|(id, (member, _))| {
        (EtcdMemberInfo::parse(&member.application_address)?.name == name).then_some(id.get())
    })
}

/// Marks the data directory if the node has stopped because its cluster knows it with another data directory.
pub(super) async fn mark_if_former_member(failure: &NodeError, data_directory: PathBuf, file_io_gate: &FileIoGate) {
    let NodeError::Consensus(StartError::Refused(MembershipRefused::LostDirectory { cluster_id, .. })) = failure else {
        return;
    };
    let content = format!("This node was a member of cluster {cluster_id:016x}. It forms no cluster alone.\n");
    let path = data_directory.join(FORMER_MEMBER_FILE);
    let mark = move || durable_file::overwrite(&path, content);
    let directory = text::path(&data_directory);
    // Only a failed write is logged. The outer two results say whether the task ran and whether the gate was open.
    if let Ok(Ok(Err(error))) = crate::work::spawn_blocking(file_io_gate.unless_closed(mark)).await {
        tracing::error!(
            %error,
            "cannot write to {directory}: do not restart this node before it is configured to join"
        );
    }
}

/// Polls the nodes at `addresses` until their cluster has a member at `own_address`. Returns that member, and all
/// members. `remedy` is logged while no cluster responds, and says how the operator can form a new cluster instead.
/// Without a remedy, this does not wait in that case, but returns `None`.
async fn wait_for_own_member(
    discovery: &DiscoveryClient,
    addresses: &[String],
    own_address: &str,
    remedy: Option<String>,
) -> Option<(v1::InitialMember, Vec<v1::InitialMember>)> {
    let mut round = 0;
    loop {
        let members = discovery.members(addresses).await;
        let own = members.iter().flatten().find(|member| member.address == own_address).cloned();
        match (own, members) {
            (Some(own), Ok(members)) => return Some((own, members)),
            (_, Err(_)) if remedy.is_none() => return None,
            _ if round != 0 => {}
            (_, Ok(_)) => tracing::warn!(
                "this node has no data, and the cluster has no member at its peer address, {own_address}: add it with \
                 `etcdctl member add`"
            ),
            (_, Err(reasons)) => tracing::warn!(
                reasons,
                "this node has no data, and waits for a member of its existing cluster: mount its volume, or list a \
                 running member in the initial cluster; if that cluster is gone and you want a new, empty one, {}",
                remedy.as_deref().unwrap_or_default()
            ),
        }
        round = (round + 1) % ROUNDS_PER_REPORT;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
