//! Rejects a start that could not work under the rule for other hosts (see [`Exposure`]). An exit stops a rolling
//! upgrade at its first node, where a node that runs and denies everything would let it take down the whole cluster.
//!
//! Every function here blocks.

use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::{env, fs, process};

use d_engine_common::net::is_own_address;
use d_engine_proto::v1::AccessMode;

use super::NodeError;
use crate::clock::unix_time;
use crate::config::{ConfigError, RaftNodeConfig};
use crate::consensus::{AddressBook, latest_membership};
use crate::state_machine::kv::{KvStateMachine, read_without_opening};
use crate::state_machine::{AppliedState, StateMachine};
use crate::storage::layout::{
    LOG_DIRECTORY, STATE_DIRECTORY, WorkingCopy, effective_data_directory, was_open_by_default,
};
use crate::storage::log_engine::open_existing_log;
use crate::storage::{MemoryStorageEngine, StorageEngine};
use crate::tls::{Exposure, SECURE_OR_INSECURE};

/// Checks what the configuration decides. Opens no data.
pub(super) fn check_configuration(config: &RaftNodeConfig, known: Option<&AddressBook>) -> Result<(), NodeError> {
    if Exposure::of(config) == Exposure::NoHost && !config.tls.is_on() {
        let problem = "this node trusts no host and has no TLS, so it could serve no client".to_owned();
        return Err(rejection(config, "access.trust_same_host", problem));
    }
    let others = config.cluster.initial_cluster.iter().filter(|member| member.id != config.cluster.node_id);
    check_members(config, others.map(|member| (member.id, member.address.as_str())), known)?;
    if config.tls.is_on() { Ok(()) } else { reject_if_upgrade_denies_clients(config, "has no TLS") }
}

/// Checks the files of the built-in log and store. Changes no file and no mode, as opening them would.
pub(super) fn check_files(config: &RaftNodeConfig) -> Result<(), NodeError> {
    let root = effective_data_directory(&config.cluster.db_root_dir);
    let may_reject = checks_stored_members(config) || was_open_by_default(&root);
    let stored = may_reject.then(|| read_without_opening(&root.join(STATE_DIRECTORY))).flatten();
    let Some((applied, mode)) = stored else { return Ok(()) };
    // The log may have a later membership, but can be read only through a copy. So it is read only before a rejection.
    if check_stored_members(config, &MemoryStorageEngine::default(), &applied).is_err() {
        with_copy_of_log(&root, |log| check_stored_members(config, log, &applied)).transpose()?;
    }
    check_authentication(config, mode)
}

/// Checks the opened data, for the cases that [`check_files`] cannot decide: the application has supplied a
/// component, or a crash has left a new member only in the log.
pub(super) fn check_data(
    config: &RaftNodeConfig,
    log: &dyn StorageEngine,
    machine: &dyn StateMachine,
    kv: Option<&KvStateMachine>,
) -> Result<(), NodeError> {
    check_stored_members(config, log, &machine.applied())?;
    kv.map_or(Ok(()), |kv| check_authentication(config, kv.with_store(|store| store.auth_store().mode())))
}

/// Calls `read` with a temporary copy of the log in the data directory `root`; `None` if there can be no copy.
fn with_copy_of_log<T>(root: &Path, read: impl FnOnce(&dyn StorageEngine) -> T) -> Option<T> {
    let scratch = env::temp_dir().join(format!("d-engine-log-{}-{}", process::id(), unix_time().as_nanos()));
    fs::DirBuilder::new().mode(0o700).create(&scratch).ok()?;
    let log = WorkingCopy::copy_log(root, &scratch).and_then(|_| open_existing_log(&scratch.join(LOG_DIRECTORY)));
    let result = log.ok().map(|log| read(&*log));
    let _ = fs::remove_dir_all(&scratch);
    result
}

fn checks_stored_members(config: &RaftNodeConfig) -> bool {
    // With `auto_node_id`, the configured IDs say nothing about the stored ones.
    Exposure::of_peers(config) != Exposure::AllHosts && !config.cluster.auto_node_id
}

/// Checks the members that the configuration does not list.
fn check_stored_members(
    config: &RaftNodeConfig,
    log: &dyn StorageEngine,
    applied: &AppliedState,
) -> Result<(), NodeError> {
    if !checks_stored_members(config) {
        return Ok(());
    }
    let stored = latest_membership(log, applied)?;
    // A directory without this node is another node's, which consensus reports.
    if !stored.members.keys().any(|id| id.get() == config.cluster.node_id) {
        return Ok(());
    }
    let started = stored.members.iter().filter(|(_, (member, _))| member.has_started());
    let members = started.map(|(id, (member, _))| (id.get(), member.peer_address.as_str()));
    // The configuration has the current address of a member that has moved.
    let is_listed = |id: u32| config.cluster.initial_cluster.iter().any(|member| member.id == id);
    check_members(config, members.filter(|(id, _)| !is_listed(*id)), None)
}

fn check_authentication(config: &RaftNodeConfig, mode: AccessMode) -> Result<(), NodeError> {
    if mode == AccessMode::Off && config.tls.client_ca_file.is_none() {
        return reject_if_upgrade_denies_clients(config, "has neither tls.client_ca_file nor authentication");
    }
    Ok(())
}

/// Rejects members, given by ID and peer address, that this node may not connect to.
fn check_members<'a>(
    config: &RaftNodeConfig,
    mut members: impl Iterator<Item = (u32, &'a str)>,
    known: Option<&AddressBook>,
) -> Result<(), NodeError> {
    let own = super::own_member(config);
    let is_on_this_host = |address: &str| {
        own.is_some_and(|own| host_of(&own.address) == host_of(address))
            || known.and_then(|known| known.get(address)).is_some_and(is_own_address)
            || resolve(address).any(is_own_address)
    };
    let unreachable = match Exposure::of_peers(config) {
        Exposure::AllHosts => None,
        Exposure::SameHost => members.find(|(_, address)| !is_on_this_host(address)),
        Exposure::NoHost => members.next(),
    };
    unreachable.map_or(Ok(()), |(id, address)| {
        let problem = format!("member {id} at {address} counts as another host, and this node has no peer certificate");
        Err(rejection(config, "cluster.initial_cluster", problem))
    })
}

/// Rejects a node that can serve no other host because it `lacks` something, if it has served them before its upgrade.
fn reject_if_upgrade_denies_clients(config: &RaftNodeConfig, lacks: &str) -> Result<(), NodeError> {
    let advertised = config.cluster.advertise_address.as_deref().unwrap_or_default();
    let is_loopback = |address: &str| resolve(address).next().is_some_and(|it| it.ip().to_canonical().is_loopback());
    let cluster = &config.cluster;
    // Debian resolves a machine's own name to a loopback address, so only the listeners tell whom a name is for.
    let is_name = advertised.parse::<SocketAddr>().is_err() && host_of(advertised) != "localhost";
    let listeners = cluster.listen_address.iter().chain(&cluster.extra_listen_addresses);
    let mut listeners = listeners.chain(&cluster.plain_listen_addresses);
    let denies_its_clients = was_open_by_default(&effective_data_directory(&cluster.db_root_dir))
        && match Exposure::of(config) {
            Exposure::AllHosts => false,
            Exposure::SameHost => (is_name || !is_loopback(advertised)) && listeners.any(|it| !is_loopback(it)),
            Exposure::NoHost => true,
        };
    if !denies_its_clients {
        return Ok(());
    }
    let problem = format!(
        "this node has the data of 0.8.0 or an earlier release, advertises {advertised}, and {lacks}, so it would now \
         deny all clients on other hosts"
    );
    Err(rejection(config, "cluster.advertise_address", problem))
}

fn rejection(config: &RaftNodeConfig, key: &'static str, problem: String) -> NodeError {
    let remedy = format!("{SECURE_OR_INSECURE}; docs/operating/tls.md shows how to secure a running cluster");
    Box::new(ConfigError::Invalid { place: config.location_of(key), key, problem, remedy }).into()
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The socket addresses of a `host:port`; none if the lookup fails.
fn resolve(address: &str) -> impl Iterator<Item = SocketAddr> {
    address.to_socket_addrs().into_iter().flatten()
}
