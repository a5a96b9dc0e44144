//! Finds the ID of a node with `cluster.auto_node_id`. Such a node is configured by name and peer address, as in etcd.
//!
//! | the data directory has | `initial_cluster_state` | the ID comes from | may form a cluster |
//! | --- | --- | --- | --- |
//! | log entries | any | the directory | no |
//! | none | `new` | the configuration | yes |
//! | none | `existing` | the member that the cluster has at this node's peer address | no |
//!
//! A node that has stopped because it lost a member's data counts as `existing` from then on. Otherwise its supervisor
//! would restart it until the operator has removed that member, and it would then form a second cluster.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::text;
use d_engine_proto::v1;
use prost::Message;

use super::NodeError;
use crate::config::{
    ETCD_PEER_ADDRESS_DEFAULT, InitialClusterState, InitialMember, MemberRole, MemberStatus, Profile, RaftNodeConfig,
};
use crate::consensus::{AddressBook, Inquiry, MembershipRefused, StartError};
use crate::state_machine::AppliedState;
use crate::storage::layout::FORMER_MEMBER_FILE;
use crate::storage::{FileAccess, StorageState};
use crate::tls::Tls;

/// Pause between two rounds of asking the members.
const PAUSE: Duration = Duration::from_millis(250);
/// Rounds between two log lines about the wait.
const ROUNDS_PER_REPORT: u32 = 20;

/// Sets the IDs in `config`. Waits for as long as the cluster cannot be reached, or has no member at this node's address.
///
/// # Errors
/// If that member has run before, with a data directory that this node does not have.
pub(super) async fn assign(
    config: &mut RaftNodeConfig,
    log: &StorageState,
    applied: &AppliedState,
    tls: Option<Arc<Tls>>,
) -> Result<(), NodeError> {
    let cluster = &mut config.cluster;
    let (own, others): (Vec<_>, Vec<_>) =
        cluster.initial_cluster.iter().cloned().partition(|member| member.id == cluster.node_id);
    let Some(own) = own.into_iter().next() else { return Ok(()) };
    let stored_id = log.identity.map(|identity| identity.node_id.get());
    let is_former_member = cluster.db_root_dir.join(FORMER_MEMBER_FILE).exists();
    let mut announces_address = true;
    let (id, others) = match stored_id {
        Some(id) if log.last.or(log.purged).is_some() => {
            let recorded = recorded_members(applied);
            // etcd needs its peer address only for the first start. The default must not replace the recorded one.
            announces_address = own.address != ETCD_PEER_ADDRESS_DEFAULT
                || recorded.iter().any(|member| member.id == id && member.peer_address == own.address);
            // A listed node whose name no member has gets an unused ID, and is only asked to which cluster it belongs.
            let identify = |(other, unused): (InitialMember, u32)| {
                let name = config.etcd.mode.as_ref().and_then(|mode| mode.peer_names.get(&other.address));
                let known = name.and_then(|name| id_by_name(&recorded, name)).filter(|known| *known != id);
                InitialMember { id: known.unwrap_or(unused), status: MemberStatus::Joining, ..other }
            };
            (id, others.into_iter().zip((0..=u32::MAX).rev()).map(identify).collect())
        }
        _ if cluster.initial_cluster_state == InitialClusterState::New && !is_former_member => return Ok(()),
        _ => {
            let inquiry = Inquiry::new(AddressBook::load(&cluster.db_root_dir).await, tls);
            let addresses: Vec<_> = others.into_iter().map(|other| other.address).collect();
            let (member, members) = find(&inquiry, &addresses, &own.address).await;
            if !member.joining && stored_id != Some(member.id) {
                return Err(NodeError::Access {
                    key: "cluster.db_root_dir",
                    path: cluster.db_root_dir.clone(),
                    problem: format!(
                        "has no data, but the member at {} (ID {:x}) has run before, and must not vote without its data",
                        own.address, member.id
                    ),
                    remedy: "mount its volume, or replace it: run `etcdctl member remove` and `etcdctl member add`, and \
                             start this node again",
                });
            }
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
    Ok(())
}

fn recorded_members(applied: &AppliedState) -> Vec<v1::StoredMember> {
    let stored = applied.membership.as_ref().and_then(|(_, stored)| v1::StoredMembership::decode(stored.clone()).ok());
    stored.unwrap_or_default().members
}

fn id_by_name(members: &[v1::StoredMember], name: &str) -> Option<u32> {
    let has_name =
        |member: &&v1::StoredMember| Profile::parse(&member.application_address).is_some_and(|it| it.name == name);
    members.iter().find(has_name).map(|member| member.id)
}

/// Marks the data directory if the node has stopped because its cluster knows it by another one.
pub(super) async fn remember(failure: &NodeError, data_directory: PathBuf, access: &FileAccess) {
    let NodeError::Consensus(StartError::Refused(MembershipRefused::LostDirectory { cluster_id, .. })) = failure else {
        return;
    };
    let content =
        format!("This node was a member of cluster {cluster_id:016x}. It forms no cluster while this file exists.\n");
    let mark = move |directory: &Path| {
        let mut file = File::create(directory.join(FORMER_MEMBER_FILE))?;
        file.write_all(content.as_bytes())?;
        file.sync_all()?;
        File::open(directory)?.sync_all()
    };
    let shown = text::path(&data_directory);
    if let Ok(Ok(Err(error))) = crate::work::spawn_blocking(access.guard(move || mark(&data_directory))).await {
        tracing::error!(%error, "cannot write to {shown}: do not restart this node before it is configured to join");
    }
}

/// Returns the member at `own_address`, and all members.
async fn find(
    inquiry: &Inquiry,
    addresses: &[String],
    own_address: &str,
) -> (v1::InitialMember, Vec<v1::InitialMember>) {
    let mut round = 0;
    loop {
        let members = inquiry.members(addresses).await;
        let own = members.iter().flatten().find(|member| member.address == own_address).cloned();
        match (own, members) {
            (Some(own), Ok(members)) => return (own, members),
            _ if round != 0 => {}
            (_, Ok(_)) => tracing::warn!(
                "this node has no data, and the cluster has no member at its peer address, {own_address}: add it with \
                 `etcdctl member add`"
            ),
            (_, Err(reasons)) => tracing::warn!(
                reasons,
                "this node has no data, and waits for a member of its existing cluster: mount its volume, or list a \
                 running member in the initial cluster"
            ),
        }
        round = (round + 1) % ROUNDS_PER_REPORT;
        tokio::time::sleep(PAUSE).await;
    }
}
