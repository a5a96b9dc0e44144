//! Validates a node's configuration (the range of each value, and the rules between keys), and fills in derived values.

use d_engine_common::{secret, text};
use rustls::pki_types::ServerName;

use super::address::Address;
use super::error::ConfigError;
use super::{
    ClientAuth, DEFAULT_LISTEN_ADDRESS, FlushPolicy, InitialMember, MemberRole, MemberStatus, PersistenceStrategy,
    RaftNodeConfig, milliseconds,
};
use crate::limits;

pub(super) const ADDRESS_REMEDY: &str =
    "write host:port, such as \"127.0.0.1:9081\", \"node1.example.org:9081\" or \"[::1]:9081\"";

const PORT_ZERO_PROBLEM: &str = "port 0 leaves the port to the system, but the members of a cluster must know each other's \
     ports before they start";
const PORT_ZERO_REMEDY: &str = "choose a port; port 0 works only in a single-node cluster";

/// Far more workers than a node can keep busy. Tokio panics if it cannot start a worker.
const WORKER_THREADS_MAX: usize = 256;

/// Checks every rule, and fills in the derived addresses and members.
pub(super) fn validate(config: &mut RaftNodeConfig) -> Result<(), ConfigError> {
    config.warnings = config.environment_warnings.clone();
    for source in config.sources.iter().filter(|source| source.is_empty()) {
        config.warnings.push(format!("{} sets no key, so the defaults apply", source.name()));
    }
    check_node(config)?;
    resolve_addresses(config)?;
    resolve_members(config)?;
    check_timings(config)?;
    check_persistence(config)?;
    check_tls(config)?;
    super::ports::validate(config)?;
    config.warn_if_insecure();
    check_jwt(config)?;
    check_tracing(config)?;
    check_bounds(config)?;
    super::etcd::validate(config)
}

/// Builds the error for an invalid value of `key`, with the location (`place`) at which the key was set, and without
/// secrets.
pub(super) fn invalid_setting(
    config: &RaftNodeConfig,
    key: &'static str,
    problem: String,
    remedy: impl Into<String>,
) -> ConfigError {
    let problem = text::visible(&secret::hidden(&problem));
    ConfigError::Invalid { place: config.location_of(key), key, problem, remedy: remedy.into() }
}

fn check_node(config: &mut RaftNodeConfig) -> Result<(), ConfigError> {
    if config.cluster.node_id == 0 {
        return Err(invalid_setting(
            config,
            "cluster.node_id",
            "0 is not a valid node ID".into(),
            "number the nodes from 1",
        ));
    }
    if config.cluster.db_root_dir.as_os_str().is_empty() {
        let remedy = "name this node's data directory";
        return Err(invalid_setting(config, "cluster.db_root_dir", "the path is empty".into(), remedy));
    }
    if let Some(workers) = config.runtime.worker_threads.filter(|&workers| workers > WORKER_THREADS_MAX) {
        let remedy = format!("use at most {WORKER_THREADS_MAX} threads, or remove the setting");
        return Err(invalid_setting(config, "runtime.worker_threads", format!("{workers} is out of range"), remedy));
    }
    // An empty path must not select the working directory by accident.
    config.cluster.log_dir.take_if(|path| path.as_os_str().is_empty());
    Ok(())
}

/// Fills in the omitted addresses. An advertised address is never a wildcard.
fn resolve_addresses(config: &mut RaftNodeConfig) -> Result<(), ConfigError> {
    let node_id = config.cluster.node_id;
    let own_member = config.cluster.initial_cluster.iter().find(|member| member.id == node_id);
    if config.peer.is_separate() && config.cluster.initial_cluster.is_empty() {
        let problem = "the address at which peers reach this port is not known".to_owned();
        return Err(invalid_setting(
            config,
            "peer.listen_addresses",
            problem,
            "list this node in cluster.initial_cluster",
        ));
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
    // Port 0: the operating system chooses the port.
    if listen.is_ephemeral_port() {
        if config.cluster.initial_cluster.len() > 1 && !config.peer.is_separate() {
            let key = key_for_address_error(config, "cluster.listen_address");
            return Err(invalid_setting(config, key, PORT_ZERO_PROBLEM.into(), PORT_ZERO_REMEDY));
        }
        if !advertised.is_ephemeral_port() {
            let key = key_for_address_error(config, "cluster.advertise_address");
            let problem = format!(
                "the node will not listen on {advertised}: cluster.listen_address {listen} leaves the port to the system"
            );
            return Err(invalid_setting(
                config,
                key,
                problem,
                "use port 0 here too, which then means the same port, or remove the setting",
            ));
        }
    }
    let advertised = advertised_address(config, "cluster.advertise_address", advertised);
    if let Some(monitoring) = config.monitoring.listen_address.clone() {
        let monitoring = parse_address(config, "monitoring.listen_address", &monitoring)?;
        if monitoring.collides_with(&listen) {
            let problem = format!("{monitoring} has the same port as cluster.listen_address {listen}");
            return Err(invalid_setting(config, "monitoring.listen_address", problem, "choose a different port"));
        }
        config.monitoring.listen_address = Some(monitoring.to_string());
    }
    config.cluster.listen_address = Some(listen.to_string());
    config.cluster.advertise_address = Some(advertised.to_string());
    Ok(())
}

fn parse_address(config: &RaftNodeConfig, key: &'static str, text: &str) -> Result<Address, ConfigError> {
    Address::parse(text)
        .map_err(|problem| invalid_setting(config, key_for_address_error(config, key), problem, ADDRESS_REMEDY))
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
fn resolve_members(config: &mut RaftNodeConfig) -> Result<(), ConfigError> {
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
            return Err(invalid_setting(config, KEY, "a member has ID 0".into(), "number the nodes from 1"));
        }
        let address = Address::parse(&members[index].address)
            .map_err(|problem| invalid_setting(config, KEY, format!("member {id}: {problem}"), ADDRESS_REMEDY))?;
        if members.len() > 1 && address.is_ephemeral_port() {
            return Err(invalid_setting(config, KEY, format!("member {id}: {PORT_ZERO_PROBLEM}"), PORT_ZERO_REMEDY));
        }
        let address = advertised_address(config, KEY, address.with_default_port_from(&listen)).to_string();
        let earlier = &members[..index];
        if earlier.iter().any(|member| member.id == id) {
            return Err(invalid_setting(
                config,
                KEY,
                format!("ID {id} is listed twice"),
                "give every node a unique ID",
            ));
        }
        if let Some(duplicate) = earlier.iter().find(|member| member.address == address) {
            let problem = format!("members {} and {id} share the address {address}", duplicate.id);
            return Err(invalid_setting(config, KEY, problem, "give every node a unique address"));
        }
        members[index].address = address;
    }
    let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
    if !members.iter().any(|member| member.id == node_id) {
        let problem = format!("this is node {node_id}, which is not a member");
        let remedy = format!("add it, or set cluster.node_id to one of {}", ids.join(", "));
        return Err(invalid_setting(config, KEY, problem, remedy));
    }
    if !members.iter().any(|member| member.role == MemberRole::Voter && member.status == MemberStatus::Active) {
        let remedy =
            "make at least one member an active voter, preferably three; a joining node lists an existing member";
        return Err(invalid_setting(
            config,
            KEY,
            "no active member is a voter, so no leader could be elected".into(),
            remedy,
        ));
    }
    config.cluster.initial_cluster = members;
    Ok(())
}

/// Checks the relations between the timings: a leader's lease has to end before another node can lead, and heartbeats
/// have to be frequent enough that there are no needless elections.
fn check_timings(config: &RaftNodeConfig) -> Result<(), ConfigError> {
    const LEASE: &str = "raft.read_consistency.lease_duration_ms";
    const MIN: &str = "raft.election.election_timeout_min";
    const MAX: &str = "raft.election.election_timeout_max";
    const HEARTBEAT: &str = "raft.election.heartbeat_interval";
    let timings = config.raft.timings();
    let [lease, min, max, heartbeat] =
        [timings.lease, timings.election_min, timings.election_max, timings.heartbeat].map(milliseconds);

    if !(limits::LEASE_MS_MIN..=limits::RAFT_TIME_MS_MAX).contains(&lease) {
        let remedy = format!("choose {} to {}", limits::LEASE_MS_MIN, limits::RAFT_TIME_MS_MAX);
        return Err(invalid_setting(config, LEASE, format!("{lease} ms is out of range"), remedy));
    }
    // The general range of a timing, in milliseconds. `election_timeout_min` has its own, narrower range.
    let (timing_min, timing_max) = (limits::HEARTBEAT_MS_MIN, 2 * limits::RAFT_TIME_MS_MAX);
    // An unset `election_timeout_max` is derived as 1.5 times `election_timeout_min`. In that case, limit the minimum
    // to two thirds of the range, so that the derived maximum is valid too. Otherwise the error would name a value that
    // the user did not set.
    let min_lowest = timing_min * limits::HEARTBEATS_PER_ELECTION_MIN;
    let min_highest = if config.raft.election.timeout_max.is_some() { timing_max } else { timing_max * 2 / 3 };
    for (key, value, start, end) in [
        (MIN, min, min_lowest, min_highest),
        (MAX, max, timing_min, timing_max),
        (HEARTBEAT, heartbeat, timing_min, timing_max),
    ] {
        if !(start..=end).contains(&value) {
            let remedy = format!("choose {start} to {end}, or remove it to derive it from the lease");
            return Err(invalid_setting(config, key, format!("{value} ms is out of range"), remedy));
        }
    }
    // After hearing from a leader, a voter grants no vote for `election_timeout_max`. That must outlast the leader
    // lease plus the allowed clock drift, or a new leader could be elected during the lease.
    let lease_with_drift = limits::election_timeout_max_ms_above(lease);
    if max <= lease_with_drift {
        let problem = format!(
            "{max} ms does not exceed the lease of {lease} ms by more than the allowed clock drift ({} %), so a \
             deposed leader could serve stale reads",
            limits::CLOCK_DRIFT_PERCENT_MAX
        );
        let remedy =
            format!("choose more than {lease_with_drift}, or a shorter {LEASE}, or remove the election timeouts");
        return Err(invalid_setting(config, MAX, problem, remedy));
    }
    if min >= max {
        let problem = format!(
            "{min} ms is not below election_timeout_max, {max} ms: all nodes would start elections at the same time"
        );
        return Err(invalid_setting(config, MIN, problem, format!("choose less than {max}, or remove both")));
    }
    // The leader timeout is how long a follower waits for an unresponsive leader before it campaigns.
    let (leader_timeout, leader_timeout_max) = (milliseconds(config.effective_leader_timeout()), 2 * timing_max);
    if !(min + max..=leader_timeout_max).contains(&leader_timeout) {
        let remedy =
            format!("choose {}, the sum of the election timeouts, to {leader_timeout_max}, or remove it", min + max);
        return Err(invalid_setting(
            config,
            "raft.election.leader_timeout",
            format!("{leader_timeout} ms is out of range"),
            remedy,
        ));
    }
    let heartbeat_max = (min / limits::HEARTBEATS_PER_ELECTION_MIN).min(lease / limits::HEARTBEATS_PER_LEASE_MIN);
    if heartbeat > heartbeat_max {
        let problem = format!(
            "{heartbeat} ms is too long: {} heartbeats must fit in election_timeout_min, {min} ms, and {} in the \
             lease, {lease} ms",
            limits::HEARTBEATS_PER_ELECTION_MIN,
            limits::HEARTBEATS_PER_LEASE_MIN
        );
        return Err(invalid_setting(
            config,
            HEARTBEAT,
            problem,
            format!("choose at most {heartbeat_max}, or remove the setting"),
        ));
    }
    Ok(())
}

fn check_persistence(config: &mut RaftNodeConfig) -> Result<(), ConfigError> {
    const KEY: &str = "raft.persistence.flush_policy";
    let FlushPolicy::Batch(batch) = config.raft.persistence.flush_policy else { return Ok(()) };
    if batch.threshold == 0 || batch.interval_ms == 0 {
        let remedy = "choose 1 or more for threshold and interval_ms, or use flush_policy = \"Immediate\"";
        return Err(invalid_setting(config, KEY, "threshold or interval_ms is 0".into(), remedy));
    }
    if batch.threshold > limits::FLUSH_ENTRIES_MAX || batch.interval_ms > limits::FLUSH_INTERVAL_MS_MAX {
        let (threshold_max, interval_ms_max) = (limits::FLUSH_ENTRIES_MAX, limits::FLUSH_INTERVAL_MS_MAX);
        let problem = format!("{} entries or {} ms are out of range", batch.threshold, batch.interval_ms);
        let remedy = format!("choose at most {threshold_max} for threshold and {interval_ms_max} for interval_ms");
        return Err(invalid_setting(config, KEY, problem, remedy));
    }
    // A flush policy says when `MemFirst` syncs to disk. The only other strategy, `DiskFirst`, ignores it.
    if config.raft.persistence.strategy == PersistenceStrategy::MemFirst {
        return Ok(());
    }
    config.warnings.push(format!(
        "{KEY} has no effect with strategy \"DiskFirst\": a quorum syncs every write to disk before it is \
         acknowledged"
    ));
    Ok(())
}

/// Checks that the TLS keys are complete and consistent with each other. The contents of the files are checked at
/// start, and again whenever they change.
fn check_tls(config: &RaftNodeConfig) -> Result<(), ConfigError> {
    let tls = &config.tls;
    if !tls.is_on() {
        let dependent_keys = [
            ("tls.allow_plain", tls.allow_plain),
            ("tls.key_file", tls.key_file.is_some()),
            ("tls.client_ca_file", tls.client_ca_file.is_some()),
            ("tls.client_auth", tls.client_auth.is_some()),
            ("tls.access_file", tls.access_file.is_some()),
            ("tls.peer_ca_file", tls.peer_ca_file.is_some()),
            ("tls.peer_name", tls.peer_name.is_some()),
            ("tls.crl_file", config.tls.crl_file.is_some()),
            ("tls.self_signed", config.tls.self_signed),
        ];
        // TLS is off because `tls.enabled` is false, or because both it and `tls.cert_file` are unset. Leftover TLS
        // keys are an error only in the second case.
        return match dependent_keys.into_iter().find(|(_, set)| *set && tls.enabled.is_none()) {
            Some((key, _)) => {
                let remedy = "set tls.cert_file too, or set tls.enabled = false to run without TLS";
                Err(invalid_setting(config, key, "tls.cert_file is not set, so TLS would be disabled".into(), remedy))
            }
            None => Ok(()),
        };
    }
    for (key, path) in [
        ("tls.cert_file", &tls.cert_file),
        ("tls.key_file", &tls.key_file),
        ("tls.client_ca_file", &tls.client_ca_file),
        ("tls.peer_ca_file", &tls.peer_ca_file),
    ] {
        if path.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
            return Err(invalid_setting(
                config,
                key,
                "the path is empty".into(),
                "name a PEM file, or remove the setting",
            ));
        }
    }
    // A missing key has no line in the file, so the error points to its section, if there is one.
    let tls_error = |key: &'static str, problem: &str, remedy: &str| {
        let place = config.location_of(key).or_else(|| config.location_of("tls"));
        Err(ConfigError::Invalid { place, key, problem: problem.to_owned(), remedy: remedy.to_owned() })
    };
    if tls.cert_file.is_none() {
        let remedy = "name the PEM file with this node's certificate";
        return tls_error("tls.cert_file", "TLS is enabled, but there is no certificate", remedy);
    }
    if tls.key_file.is_none() {
        let remedy = "name the PEM file with the private key of tls.cert_file";
        return tls_error("tls.key_file", "tls.cert_file is set, but its private key is not", remedy);
    }
    // If `tls.client_auth` is unset, `client_auth()` is `Required` with a `client_ca_file`, and `None` without one.
    match (tls.client_auth(), &tls.client_ca_file) {
        (ClientAuth::Optional | ClientAuth::Required, None) => {
            let remedy = "set it, or remove tls.client_auth";
            return tls_error("tls.client_ca_file", "there is no CA to verify client certificates", remedy);
        }
        (ClientAuth::None, Some(_)) => {
            let remedy = "choose \"optional\" or \"required\", or remove tls.client_ca_file";
            return tls_error("tls.client_auth", "\"none\" leaves tls.client_ca_file without effect", remedy);
        }
        (ClientAuth::None, None) if tls.access_file.is_some() => {
            let remedy = "set it, or remove tls.access_file";
            return tls_error("tls.client_ca_file", "tls.access_file needs a CA to verify client certificates", remedy);
        }
        _ => {}
    }
    if config.tls.crl_file.is_some() && tls.client_ca_file.is_none() && tls.peer_ca_file.is_none() {
        let remedy = "name the clients' CA, or remove the setting";
        return tls_error("tls.crl_file", "without a CA, clients are not asked for a certificate", remedy);
    }
    let is_single_node = config.cluster.initial_cluster.len() == 1;
    match (&tls.peer_ca_file, &tls.peer_name) {
        (None, None) if is_single_node => {}
        // `ports::validate` checks the TLS settings of a separate peer port.
        _ if config.peer.is_separate() => {}
        (None, _) => {
            let remedy = "name the PEM file with the CA that issues peer certificates";
            return tls_error("tls.peer_ca_file", "there is no CA to verify peer certificates", remedy);
        }
        (_, None) => {
            let remedy = "choose a DNS name, such as \"peer.d-engine\", that every peer certificate contains";
            return tls_error(
                "tls.peer_name",
                "members recognize each other by this name in their certificates",
                remedy,
            );
        }
        (Some(_), Some(name)) => {
            if !matches!(ServerName::try_from(name.as_str()), Ok(ServerName::DnsName(_))) {
                let problem = format!("{name:?} is not a DNS name");
                return Err(invalid_setting(config, "tls.peer_name", problem, "choose one such as \"peer.d-engine\""));
            }
        }
    }
    let interval = milliseconds(tls.reload_interval);
    let bounds = limits::TLS_RELOAD_INTERVAL_MS_MIN..=limits::TLS_RELOAD_INTERVAL_MS_MAX;
    if !bounds.contains(&interval) {
        let remedy = format!("choose {} to {}", bounds.start(), bounds.end());
        return Err(invalid_setting(
            config,
            "tls.reload_interval_ms",
            format!("{interval} ms is out of range"),
            remedy,
        ));
    }
    Ok(())
}

fn check_jwt(config: &mut RaftNodeConfig) -> Result<(), ConfigError> {
    let (audience, issuer) = (config.access.jwt_audience.clone(), config.access.jwt_issuer.clone());
    for (key, value, claim, risk_if_unset) in [
        ("access.jwt_audience", audience, "aud", "every JWT that has an audience is rejected"),
        ("access.jwt_issuer", issuer, "iss", "a JWT from any issuer that shares a signing key is accepted"),
    ] {
        let remedy = format!("set it to the {claim} claim of the tokens for this cluster");
        let has_key_file = config.access.jwt_key_file.is_some();
        match (value.as_deref(), has_key_file) {
            // Probably an unset variable in a template, which must not disable the check.
            (Some(""), _) => return Err(invalid_setting(config, key, "the value is empty".into(), remedy)),
            (Some(_), false) => config.warnings.push(format!("{key} has no effect without access.jwt_key_file")),
            (None, true) => config.warnings.push(format!("{key} is not set, so {risk_if_unset}; {remedy}")),
            (Some(_), true) | (None, false) => {}
        }
    }
    Ok(())
}

fn check_tracing(config: &RaftNodeConfig) -> Result<(), ConfigError> {
    if let Some(endpoint) = &config.monitoring.otlp_endpoint {
        let address = endpoint.strip_prefix("http://").map(|rest| rest.strip_suffix('/').unwrap_or(rest));
        if address.and_then(|address| Address::parse(address).ok()).is_none_or(|address| address.is_ephemeral_port()) {
            let problem = format!("{:?} is not a valid collector URL", secret::hidden(endpoint));
            let remedy = "write http://host:port, such as \"http://127.0.0.1:4317\"";
            return Err(invalid_setting(config, "monitoring.otlp_endpoint", problem, remedy));
        }
    }
    let ratio = config.monitoring.otlp_sample_ratio;
    if !(0.0..=1.0).contains(&ratio) {
        let problem = format!("{ratio} is out of range");
        return Err(invalid_setting(config, "monitoring.otlp_sample_ratio", problem, "choose 0.0 to 1.0"));
    }
    Ok(())
}

fn check_bounds(config: &RaftNodeConfig) -> Result<(), ConfigError> {
    let pending = config.raft.backpressure.max_pending_bytes;
    if pending < limits::PENDING_BYTES_MIN {
        let remedy = format!("choose {} or more", limits::PENDING_BYTES_MIN);
        let problem = format!("{pending} bytes are too few to hold several large requests");
        return Err(invalid_setting(config, "raft.backpressure.max_pending_bytes", problem, remedy));
    }
    let retention = milliseconds(config.raft.state_machine.history_retention);
    let bounds = limits::HISTORY_RETENTION_MS_MIN..=limits::HISTORY_RETENTION_MS_MAX;
    if retention != 0 && !bounds.contains(&retention) {
        let remedy =
            format!("choose {} to {}, or 0 to keep history until it is compacted", bounds.start(), bounds.end());
        let problem = format!("{retention} ms is out of range");
        return Err(invalid_setting(config, "raft.state_machine.history.retention_ms", problem, remedy));
    }
    let interval = milliseconds(config.raft.state_machine.check_interval);
    if interval != 0 && interval < limits::CHECK_INTERVAL_MS_MIN {
        let remedy = format!("choose {} or more, or 0 to disable periodic checks", limits::CHECK_INTERVAL_MS_MIN);
        let problem = format!("{interval} ms is out of range");
        return Err(invalid_setting(config, "raft.state_machine.check_interval_ms", problem, remedy));
    }
    for (key, value) in [
        ("raft.snapshot.max_log_entries_before_snapshot", config.raft.snapshot.log_entries_max),
        ("raft.snapshot.max_log_bytes_before_snapshot", config.raft.snapshot.log_bytes_max),
    ] {
        if value == 0 {
            let remedy = "choose 1 or more, or set raft.snapshot.enable to false";
            return Err(invalid_setting(
                config,
                key,
                "0 would make the node take one snapshot after another".into(),
                remedy,
            ));
        }
    }
    let timeout = milliseconds(config.network.call_timeout);
    let timeout_max = milliseconds(limits::CALL_TIMEOUT_MAX);
    if timeout == 0 || timeout > timeout_max {
        let problem = format!("{timeout} ms is out of range");
        return Err(invalid_setting(config, "network.call_timeout_ms", problem, format!("choose 1 to {timeout_max}")));
    }
    for (key, is_zero) in [
        ("network.connections_max", config.network.connections_max == 0),
        ("network.streams_per_connection_max", config.network.streams_per_connection_max == 0),
    ] {
        if is_zero {
            return Err(invalid_setting(config, key, "0 would block every client".into(), "choose 1 or more"));
        }
    }
    let streams = config.network.streams_per_connection_max;
    // One connection must not carry more requests than fit in the node's queue of waiting linearizable reads.
    if streams as usize > limits::READS_WAITING_MAX {
        let problem = format!("{streams} is out of range");
        let remedy = format!("choose 1 to {}", limits::READS_WAITING_MAX);
        return Err(invalid_setting(config, "network.streams_per_connection_max", problem, remedy));
    }
    Ok(())
}
