//! The section `[cluster]`: the node's identity, its addresses, and the members of a new cluster.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::RaftNodeConfig;
use super::address::{self, ADDRESS_REMEDY, Address};
use super::validate::{Violation, reject};

/// The default listen address.
pub const DEFAULT_LISTEN_ADDRESS: &str = d_engine_proto::DEFAULT_ADDRESS;

const PORT_ZERO_PROBLEM: &str = "port 0 leaves the port to the system, but the members of a cluster must know each other's \
     ports before they start";
const PORT_ZERO_REMEDY: &str = "choose a port; port 0 works only in a single-node cluster";

/// The node's identity, addresses and directories.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// This node's ID; not 0.
    pub node_id: u32,
    /// host:port to listen on for clients, and for peers unless `peer.listen_addresses` is set. In a single-node
    /// cluster, port 0 picks a free port. Unset: this node's own address in `initial_cluster` if peers share the port,
    /// else [`DEFAULT_LISTEN_ADDRESS`]. [`validate`](RaftNodeConfig::validate) fills it in.
    pub listen_address: Option<String>,
    /// host:port at which clients reach this node. Unset: its own address in `initial_cluster`, else the listen
    /// address. [`validate`](RaftNodeConfig::validate) fills it in.
    pub advertise_address: Option<String>,
    /// An address of the embedding application, which the node advertises to members and clients; may be empty.
    pub application_address: String,
    /// The members of a new cluster, including this node; the same list on every node. Empty: a single-node
    /// cluster, which [`validate`](RaftNodeConfig::validate) fills in.
    pub initial_cluster: Vec<InitialMember>,
    /// Whether nodes without data may bootstrap the cluster that `initial_cluster` lists.
    pub initial_cluster_state: InitialClusterState,
    /// The node's data directory. `d-engine server` requires it; an embedded engine defaults to `./db`.
    pub db_root_dir: PathBuf,
    /// Directory for log files; unset or empty: standard error only.
    pub log_dir: Option<PathBuf>,
    /// Further host:port addresses, which are served like `listen_address`.
    pub extra_listen_addresses: Vec<String>,
    /// Further host:port addresses for clients, without TLS even if it is enabled.
    pub plain_listen_addresses: Vec<String>,
    /// Leadership moves to the healthy voter with the highest priority. The default is 0.
    pub leader_priority: u32,
    /// The member's name in etcd's member list. Unset: `node-ID`.
    pub name: Option<String>,
    /// The member's client URLs in etcd's member list; requires `name`. Empty: `advertise_address`.
    pub advertise_urls: Vec<String>,
    /// Whether the node finds its own ID, as an etcd member does. A node with data reads the ID from its data
    /// directory, and a node that joins an existing cluster asks the members for it. The configured `node_id` and the
    /// IDs in `initial_cluster` become member IDs only when a new cluster is bootstrapped.
    pub auto_node_id: bool,
    /// Whether a node whose data is lost or corrupt asks the leader to let it rejoin with an empty data directory, and
    /// whether this node grants such requests as the leader. Cannot be combined with `auto_node_id`.
    pub self_replacement: bool,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            node_id: 1,
            listen_address: None,
            advertise_address: None,
            application_address: String::new(),
            initial_cluster: Vec::new(),
            initial_cluster_state: InitialClusterState::default(),
            db_root_dir: PathBuf::from("./db"),
            log_dir: None,
            extra_listen_addresses: Vec::new(),
            plain_listen_addresses: Vec::new(),
            leader_priority: 0,
            name: None,
            advertise_urls: Vec::new(),
            auto_node_id: false,
            self_replacement: false,
        }
    }
}

/// Whether nodes without data bootstrap a new cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum InitialClusterState {
    /// The cluster does not exist yet, so nodes without data bootstrap it. A single-node cluster whose
    /// `initial_cluster` lists no other node accepts no new member in this state.
    #[default]
    New,
    /// The cluster exists, so a node without data has lost its data or is joining. Such a node bootstraps no cluster,
    /// unless an operator allows it by creating the file `NEW_CLUSTER` in the data directory.
    Existing,
}

/// A member of the initial cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's node ID; not 0.
    pub id: u32,
    /// host:port at which peers reach the member.
    pub address: String,
    /// Whether the member is a voter or a learner.
    pub role: MemberRole,
    /// Whether the member bootstraps the cluster or joins it later.
    pub status: MemberStatus,
}

/// A member's Raft role. Configuration files give its name or its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberRole {
    /// Replicates and votes. Written as `voter`, `follower` or 1. `candidate` (2) and `leader` (3) also mean a voter:
    /// the configuration cannot choose the leader.
    #[default]
    Voter,
    /// Replicates without a vote. Written as `learner` or 4.
    Learner,
}

/// Whether a member has joined the cluster. Configuration files give the status's name or its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberStatus {
    /// To be added or promoted once it has caught up. Written as `joining`, `promotable` or 1.
    Joining,
    /// A full member. Written as `active`, 2 or 3.
    #[default]
    Active,
}

impl RaftNodeConfig {
    /// Replaces port 0 in the addresses with the ports that were bound. `port` is the gRPC port: if it is `None`, the
    /// node has not opened one, and the listen address is cleared.
    pub(crate) fn set_bound_ports(&mut self, port: Option<u16>, monitoring_port: Option<u16>) {
        let Self { cluster, monitoring, .. } = self;
        cluster.listen_address.take_if(|_| port.is_none());
        if let Some(port) = port {
            let members = cluster.initial_cluster.iter_mut().map(|member| &mut member.address);
            let local_addresses = [&mut cluster.listen_address, &mut cluster.advertise_address].into_iter().flatten();
            local_addresses.chain(members).for_each(|address| address::fill_in_port(address, port));
        }
        if let (Some(address), Some(port)) = (&mut monitoring.listen_address, monitoring_port) {
            address::fill_in_port(address, port);
        }
    }

    /// A warning if the name in `cluster.listen_address` has resolved to the loopback address `bound`, which members on
    /// other machines cannot reach. Debian maps every machine's own name to such an address.
    pub(crate) fn loopback_warning(&self, bound: SocketAddr) -> Option<String> {
        let listen = self.cluster.listen_address.as_deref()?;
        let is_dns_name = Address::parse(listen).is_ok_and(|address| address.is_dns_name());
        let is_for_peers = self.cluster.initial_cluster.len() > 1 && !self.peer.is_separate();
        let is_unreachable = is_dns_name && bound.ip().is_loopback() && is_for_peers;
        is_unreachable.then(|| {
            let remedy = format!("set cluster.listen_address to 0.0.0.0:{}", bound.port());
            format!("{listen} resolves to {bound} here, which other machines cannot reach; {remedy}")
        })
    }
}

/// Checks the section, and fills in the omitted addresses and members.
pub(super) fn validate(config: &mut RaftNodeConfig) -> Result<(), Violation> {
    if config.cluster.node_id == 0 {
        return reject("cluster.node_id", "0 is not a valid node ID", "number the nodes from 1");
    }
    if config.cluster.db_root_dir.as_os_str().is_empty() {
        return reject("cluster.db_root_dir", "the path is empty", "name this node's data directory");
    }
    // An empty path must not select the working directory by accident.
    config.cluster.log_dir.take_if(|path| path.as_os_str().is_empty());
    resolve_addresses(config)?;
    resolve_members(config)
}

/// An advertised address is never a wildcard.
fn resolve_addresses(config: &mut RaftNodeConfig) -> Result<(), Violation> {
    let node_id = config.cluster.node_id;
    let own_member = config.cluster.initial_cluster.iter().find(|member| member.id == node_id);
    if config.peer.is_separate() && config.cluster.initial_cluster.is_empty() {
        let problem = "the address at which peers reach this port is not known";
        return reject("peer.listen_addresses", problem, "list this node in cluster.initial_cluster");
    }
    // This node's address in `initial_cluster` is the default for its listen and advertised addresses, unless peers
    // have a separate port: the list of members then says nothing about the port for clients.
    let own_member_address = own_member.filter(|_| !config.peer.is_separate()).map(|member| member.address.clone());
    let listen = config.cluster.listen_address.clone();
    let listen = listen.or_else(|| own_member_address.clone()).unwrap_or_else(|| DEFAULT_LISTEN_ADDRESS.to_owned());
    let listen = parse_address(config, "cluster.listen_address", &listen)?;
    let advertised = match config.cluster.advertise_address.clone().or(own_member_address) {
        Some(address) => parse_address(config, "cluster.advertise_address", &address)?.with_default_port_from(&listen),
        None => listen.clone(),
    };
    if listen.is_ephemeral_port() {
        if config.cluster.initial_cluster.len() > 1 && !config.peer.is_separate() {
            let key = key_for_address_error(config, "cluster.listen_address");
            return reject(key, PORT_ZERO_PROBLEM, PORT_ZERO_REMEDY);
        }
        if !advertised.is_ephemeral_port() {
            let key = key_for_address_error(config, "cluster.advertise_address");
            let problem = format!(
                "the node will not listen on {advertised}: cluster.listen_address {listen} leaves the port to the system"
            );
            return reject(key, problem, "use port 0 here too, which then means the same port, or remove the setting");
        }
    }
    let advertised = advertised_address(config, "cluster.advertise_address", advertised);
    if let Some(monitoring) = config.monitoring.listen_address.clone() {
        let monitoring = parse_address(config, "monitoring.listen_address", &monitoring)?;
        if monitoring.collides_with(&listen) {
            let problem = format!("{monitoring} has the same port as cluster.listen_address {listen}");
            return reject("monitoring.listen_address", problem, "choose a different port");
        }
        config.monitoring.listen_address = Some(monitoring.to_string());
    }
    config.cluster.listen_address = Some(listen.to_string());
    config.cluster.advertise_address = Some(advertised.to_string());
    Ok(())
}

fn parse_address(config: &RaftNodeConfig, key: &'static str, text: &str) -> Result<Address, Violation> {
    Address::parse(text).map_err(|problem| Violation::new(key_for_address_error(config, key), problem, ADDRESS_REMEDY))
}

/// The key to name in an error about an address: `key`, or `cluster.initial_cluster` if the address was taken from
/// there.
fn key_for_address_error(config: &RaftNodeConfig, key: &'static str) -> &'static str {
    const MEMBERS: &str = "cluster.initial_cluster";
    if config.location_of(key).is_none() && config.location_of(MEMBERS).is_some() { MEMBERS } else { key }
}

/// Returns the address to advertise: `address` itself, or, with a warning, the loopback address in place of a wildcard.
fn advertised_address(config: &mut RaftNodeConfig, key: &str, address: Address) -> Address {
    let reachable = address.wildcard_to_loopback();
    if reachable != address {
        config.warnings.push(format!(
            "{key}: {address} is a wildcard address, so {reachable} is advertised, which only this machine can reach"
        ));
    }
    reachable
}

/// Checks the members. If none are configured, fills in a single-node cluster.
fn resolve_members(config: &mut RaftNodeConfig) -> Result<(), Violation> {
    const KEY: &str = "cluster.initial_cluster";
    let node_id = config.cluster.node_id;
    if config.cluster.initial_cluster.is_empty() {
        config.cluster.initial_cluster = vec![InitialMember {
            id: node_id,
            address: config.cluster.advertise_address.clone().unwrap_or_default(),
            role: MemberRole::Voter,
            status: MemberStatus::Active,
        }];
    }
    let listen = config.cluster.listen_address.clone().unwrap_or_default();
    let listen = parse_address(config, "cluster.listen_address", &listen)?;
    let mut members = config.cluster.initial_cluster.clone();
    for index in 0..members.len() {
        let id = members[index].id;
        if id == 0 {
            return reject(KEY, "a member has ID 0", "number the nodes from 1");
        }
        let address = Address::parse(&members[index].address)
            .map_err(|problem| Violation::new(KEY, format!("member {id}: {problem}"), ADDRESS_REMEDY))?;
        if members.len() > 1 && address.is_ephemeral_port() {
            return reject(KEY, format!("member {id}: {PORT_ZERO_PROBLEM}"), PORT_ZERO_REMEDY);
        }
        let address = advertised_address(config, KEY, address.with_default_port_from(&listen)).to_string();
        let earlier = &members[..index];
        if earlier.iter().any(|member| member.id == id) {
            return reject(KEY, format!("ID {id} is listed twice"), "give every node a unique ID");
        }
        if let Some(duplicate) = earlier.iter().find(|member| member.address == address) {
            let problem = format!("members {} and {id} share the address {address}", duplicate.id);
            return reject(KEY, problem, "give every node a unique address");
        }
        members[index].address = address;
    }
    let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
    if !members.iter().any(|member| member.id == node_id) {
        let problem = format!("this is node {node_id}, which is not a member");
        let remedy = format!("add it, or set cluster.node_id to one of {}", ids.join(", "));
        return reject(KEY, problem, remedy);
    }
    if !members.iter().any(|member| member.role == MemberRole::Voter && member.status == MemberStatus::Active) {
        let remedy =
            "make at least one member an active voter, preferably three; a joining node lists an existing member";
        return reject(KEY, "no active member is a voter, so no leader could be elected", remedy);
    }
    config.cluster.initial_cluster = members;
    Ok(())
}
