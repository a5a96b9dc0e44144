//! Disaster recovery: after a new cluster was created from the data of one surviving member, as by
//! `--force-new-cluster`, the other members of the old cluster must stop.
//!
//! The recovered node has a new cluster ID, so the old members would treat it as an unrelated node, and a quorum of
//! them would keep serving beside it. The recovered node therefore remembers the incarnation of the surviving member,
//! and reports it in its hello responses. An old member stops if it gets such a response from the survivor's address.
//! It also records the reason and stays stopped, because its supervisor may restart it while the recovered node is
//! down.
//!
//! A copy that is recovered for a disaster recovery drill must not stop the cluster. Two rules ensure that. An old
//! member stops only if it finds the recovered node at the survivor's address. And the recovered node refuses to start
//! at that address while a quorum of the old members runs (`node::recovered`).

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use crate::consensus::types::Membership;
use crate::storage::Identity;
use crate::storage::durable_file;
use crate::storage::layout::FORMER_INCARNATIONS_FILE;

const FORMER_INCARNATIONS_MAX: usize = 16;

/// A cluster from which a data directory was recovered. [`FORMER_INCARNATIONS_FILE`] has one line for each former
/// incarnation, in hexadecimal, and one line `cluster ID SURVIVOR_ADDRESS PEER_ADDRESS...` for each former cluster.
pub(crate) struct FormerCluster {
    pub(crate) id: u64,
    pub(crate) survivor_address: String,
    pub(crate) peer_addresses: Vec<String>,
}

impl FormerCluster {
    /// Reads the former clusters, latest first. The members of each of them stop if they find this node.
    pub(crate) fn read_all(directory: &Path) -> Vec<Self> {
        read_file(directory).lines().filter_map(Self::parse).take(FORMER_INCARNATIONS_MAX).collect()
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix("cluster ")?.split(' ').map(str::to_owned);
        let id = u64::from_str_radix(&words.next()?, 16).ok()?;
        Some(Self { id, survivor_address: words.next()?, peer_addresses: words.collect() })
    }
}

/// Records in the directory `recovered` that it was recovered from `survivor`, which had this identity and membership.
/// Durable on return. Blocks.
pub(crate) fn record_recovery_source(
    recovered: &Path,
    survivor: &Path,
    identity: Identity,
    mut membership: Membership,
) -> io::Result<()> {
    let mut content = Vec::new();
    for incarnation in [identity.incarnation].into_iter().chain(former_incarnations(survivor)) {
        writeln!(content, "{incarnation:016x}")?;
    }
    if let Some((cluster_id, survivor_member)) = identity.cluster_id.zip(membership.members.remove(&identity.node_id)) {
        let members = [survivor_member].into_iter().chain(membership.members.into_values());
        let addresses: Vec<_> = members.map(|(member, _)| member.peer_address).collect();
        writeln!(content, "cluster {cluster_id:016x} {}", addresses.join(" "))?;
    }
    for line in read_file(survivor).lines().filter(|line| line.starts_with("cluster ")).take(FORMER_INCARNATIONS_MAX) {
        writeln!(content, "{line}")?;
    }
    durable_file::overwrite(&recovered.join(FORMER_INCARNATIONS_FILE), content)
}

pub(crate) fn former_incarnations(directory: &Path) -> Vec<u64> {
    read_file(directory)
        .lines()
        .filter_map(|line| u64::from_str_radix(line, 16).ok())
        .take(FORMER_INCARNATIONS_MAX)
        .collect()
}

/// The content of `FORMER_INCARNATIONS_FILE`. The node can run without the file, so a read error yields an empty
/// string.
fn read_file(directory: &Path) -> String {
    fs::read_to_string(directory.join(FORMER_INCARNATIONS_FILE)).unwrap_or_default()
}
