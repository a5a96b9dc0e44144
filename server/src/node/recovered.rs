//! A safety check for disaster recovery, in which a new cluster is created from the data of one member, the *survivor*.
//! The recovered node must not take the survivor's peer address while the old cluster has a quorum. An old member stops
//! for good once it finds the recovered node at that address, but it may only notice at its next restart. Until then,
//! the old cluster would keep acknowledging writes that the new cluster lacks.

use std::path::Path;
use std::sync::Arc;

use d_engine_common::{guard, reached};

use super::NodeError;
use crate::config::RaftNodeConfig;
use crate::consensus::{AddressBook, DiscoveryClient, FormerCluster};
use crate::storage::layout::effective_data_directory;
use crate::tls::Tls;

/// The action that a node is about to take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoveryAction {
    /// Replace its data, for `--force-new-cluster`.
    ForceNewCluster,
    /// Start on data that is already recovered.
    Start,
}

impl RecoveryAction {
    fn remedy(self) -> &'static str {
        match self {
            Self::ForceNewCluster => {
                "the data is unchanged: to run as that member, remove --force-new-cluster; for a drill, force a copy \
                 that neither advertises nor listens at a member's peer URL; to replace that cluster, stop all of its \
                 members first"
            }
            Self::Start => {
                "to use this data beside that cluster, advertise and listen at a peer address that no member has; to \
                 replace that cluster, stop all of its members first, and keep their data, which may have later writes"
            }
        }
    }
}

/// Fails if both hold for some former cluster: this node is about to use the peer address of one of its members, and
/// its other members still have a quorum. The former clusters are those from which the data in `directory` was
/// recovered. `directory` depends on `action`:
///
/// - `ForceNewCluster`: the staging directory with the newly recovered data. It replaces the node's data only after
///   this check has passed, so a failure leaves the node's data unchanged.
/// - `Start`: the node's data directory.
pub(super) async fn reject_if_former_cluster_runs(
    config: &RaftNodeConfig,
    directory: &Path,
    tls: Option<Arc<Tls>>,
    action: RecoveryAction,
) -> Result<(), NodeError> {
    let Some(this_member) = super::own_member(config).filter(|_| guard!("former-quorum")) else { return Ok(()) };
    for former in FormerCluster::read_all(directory) {
        let has_survivor_address = this_member.address == former.survivor_address;
        // With `--force-new-cluster`, the configured address is checked even if it is not `survivor_address`. That
        // address comes from the survivor's own copy of the membership, which may lag behind the cluster's. For
        // example, `etcdctl member update` gives a member a new address. Before that change has reached its log, the
        // member restarts at the new address, with `--force-new-cluster` left in its configuration by mistake. Its
        // data then has the old address, while the other members know it by the new one.
        if action == RecoveryAction::ForceNewCluster || has_survivor_address {
            reject_address_in_use(config, &former, &this_member.address, tls.clone(), action).await?;
        }
        // The configured address may be wrong too, because etcd's flags may have no peer URL or an outdated one. The
        // old members still reach this node at the survivor's address if it listens there.
        if !has_survivor_address && listens_at(config, &former.survivor_address).await {
            reject_address_in_use(config, &former, &former.survivor_address, tls.clone(), action).await?;
        }
    }
    Ok(())
}

/// Whether a connection to `address` would reach a port on which this node serves peers. Those are its peer ports if it
/// has any, and otherwise its client ports.
async fn listens_at(config: &RaftNodeConfig, address: &str) -> bool {
    let listeners: Vec<String> = match config.peer.is_separate() {
        true => config.peer.listen_addresses.clone(),
        false => config.cluster.listen_address.iter().chain(&config.cluster.extra_listen_addresses).cloned().collect(),
    };
    AddressBook::resolves_to_listener(address, &listeners).await
}

/// Asks the members of `former` over the network. Fails only if both hold: they list a member at `address`, and the
/// other voters that are running form a quorum.
async fn reject_address_in_use(
    config: &RaftNodeConfig,
    former: &FormerCluster,
    address: &str,
    tls: Option<Arc<Tls>>,
    action: RecoveryAction,
) -> Result<(), NodeError> {
    let cluster = &config.cluster;
    let discovery = DiscoveryClient::new(AddressBook::load(&effective_data_directory(&cluster.db_root_dir)).await, tls);
    let Some(running) = discovery.running_quorum_addresses(former.id, address, &former.peer_addresses).await else {
        return Ok(());
    };
    reached!("restore/beside-quorum");
    let problem = format!(
        "must not run as a new cluster at {address}: that is the address of a member of cluster {:016x}, which still \
         has its quorum, at {}",
        former.id,
        running.join(", ")
    );
    Err(NodeError::data_directory(&cluster.db_root_dir, problem, action.remedy()))
}
