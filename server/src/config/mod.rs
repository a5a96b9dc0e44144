//! The configuration of a node, which is layered from the defaults, configuration files and environment variables.
//!
//! ```text
//! RaftNodeConfig::new()?               defaults, the file named by CONFIG_PATH, the environment
//!     .with_override_config(path)?     another file on top; the environment still wins
//!     .validate()?                     checks ranges and the rules between keys
//! ```
//!
//! No setting is ignored silently. An unknown key, a value out of range and contradictory settings are rejected with
//! the file, the line, the key and the valid values.
//! Nothing outside this module reads a configuration file or an environment variable.
//!
//! The fields are public, so an application can also set them directly and then call
//! [`validate`](RaftNodeConfig::validate). `docs/reference/configuration.md` lists each key's default and range.

mod address;
mod bootstrap;
pub(crate) mod consensus;
mod diagnostics;
mod effective;
mod embedded;
mod error;
mod etcd;
mod etcd_variables;
mod exposure;
mod keys;
mod path;
mod ports;
mod source;
#[cfg(test)]
mod tests;
mod validate;
mod values;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use d_engine_proto::v1::Consistency;
use serde::{Deserialize, Serialize};

pub use effective::Setting;
pub use error::ConfigError;
pub use etcd::{ETCD_PEER_ADDRESS_DEFAULT, EtcdConfig, EtcdMode, MemberUrl};
pub(crate) use etcd::{ETCD_VERSION, EtcdMemberInfo};
pub use ports::{ClientIdentity, PeerConfig, TLS12_CIPHER_SUITES};
pub use source::Place;
pub(crate) use source::parse_toml;

pub use crate::storage::log_engine::LogEngine;

use crate::clock::milliseconds;
use crate::limits;
use address::Address;
use source::ConfigSource;

/// The environment variable with the path of the file that [`RaftNodeConfig::new`] reads.
pub const CONFIG_PATH_VARIABLE: &str = "CONFIG_PATH";

/// Prefix of the environment variables that override keys: `D_ENGINE__CLUSTER__NODE_ID` is `cluster.node_id`.
pub const ENVIRONMENT_PREFIX: &str = "D_ENGINE__";

/// The configuration of one node. Each `[section]` of a configuration file is the field of the same name.
///
/// `default()` has the defaults alone: one node, no file and no environment.
#[derive(Clone, Debug, Default)]
pub struct RaftNodeConfig {
    /// `[cluster]`
    pub cluster: ClusterConfig,
    /// `[peer]`
    pub peer: PeerConfig,
    /// `[raft.*]`
    pub raft: RaftConfig,
    /// `[store]`
    pub store: StoreConfig,
    /// `[runtime]`
    pub runtime: RuntimeConfig,
    /// `[network]`
    pub network: NetworkConfig,
    /// `[etcd]`
    pub etcd: EtcdConfig,
    /// `[tls]`
    pub tls: TlsConfig,
    /// `[access]`
    pub access: AccessConfig,
    /// `[monitoring]`
    pub monitoring: MonitoringConfig,
    /// Warnings for the operator. [`validate`](Self::validate) fills them in, and the node logs them at startup.
    pub warnings: Vec<String>,
    /// Whether an embedded node opens a gRPC port; `None` until `validate` runs. The result depends on whether the user
    /// has set a listen address, so `validate` saves it here before filling in the default address.
    embedded_opens_grpc_port: Option<bool>,
    /// The `D_ENGINE__` variables with their values. They are applied again after each file, so that they win.
    environment: Vec<(String, String)>,
    /// Warnings about environment variables that are misspelled or ignored.
    environment_warnings: Vec<String>,
    /// The files, variables and flags that were applied, in order, to report where a key was set.
    sources: Vec<ConfigSource>,
}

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

/// The default listen address.
pub const DEFAULT_LISTEN_ADDRESS: &str = d_engine_proto::DEFAULT_ADDRESS;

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

/// Settings for consensus, persistence and reads.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RaftConfig {
    /// `[raft.read_consistency]`
    pub read_consistency: ReadConsistencyConfig,
    /// `[raft.persistence]`
    pub persistence: PersistenceConfig,
    /// `[raft.election]`
    pub election: ElectionConfig,
    /// `[raft.backpressure]`
    pub backpressure: BackpressureConfig,
    /// `[raft.snapshot]`
    pub snapshot: SnapshotConfig,
    /// `[raft.watch]`
    pub watch: WatchConfig,
    /// `[raft.state_machine]`
    pub state_machine: StateMachineConfig,
}

/// When a node takes a snapshot and purges its Raft log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SnapshotConfig {
    /// `enable`: whether the node takes snapshots automatically.
    pub enabled: bool,
    /// `max_log_entries_before_snapshot`: the number of applied entries that triggers a snapshot.
    pub log_entries_max: u64,
    /// `max_log_bytes_before_snapshot`: the applied bytes, since the last snapshot or startup, that trigger one.
    pub log_bytes_max: u64,
    /// `retained_log_entries`: entries kept after a snapshot, for lagging members to catch up from.
    pub retained_log_entries: u64,
}

/// Settings for client leases, history and corruption checks.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StateMachineConfig {
    /// `[raft.state_machine.lease] enabled`: whether clients can create leases, and keys with a TTL, through this
    /// node.
    pub lease_enabled: bool,
    /// `[raft.state_machine.history] retention_ms`: how long past revisions are kept before automatic compaction,
    /// not counting time without a leader. Zero: until a client compacts them.
    pub history_retention: Duration,
    /// `[raft.state_machine.history] retained_revisions`: how many of the latest revisions automatic compaction keeps,
    /// whatever their age.
    pub retained_revisions: u64,
    /// `[raft.state_machine] check_interval_ms`: how often the leader compares the members' state hashes to detect
    /// corruption. Zero: only on request.
    pub check_interval: Duration,
}

/// Settings for watches.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WatchConfig {
    /// Whether this node serves watches.
    pub enabled: bool,
}

/// How reads are served unless the request says otherwise.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReadConsistencyConfig {
    /// The consistency of a read that does not specify one.
    pub default_policy: ReadPolicy,
    /// The leader lease: how long the leader may serve lease reads after a quorum has acknowledged it.
    pub lease_duration: Duration,
    /// Whether a request may choose another policy.
    pub allow_client_override: bool,
}

/// How a read is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ReadPolicy {
    /// Linearizable: a quorum confirms the leader first. Does not depend on clocks.
    LinearizableRead,
    /// Served by the leader without contacting a quorum, while the leader lease is valid. Depends on bounded clock
    /// drift.
    LeaseRead,
    /// Served by any node from its local state, which may be stale.
    EventualConsistency,
}

impl From<ReadPolicy> for Consistency {
    fn from(policy: ReadPolicy) -> Self {
        match policy {
            ReadPolicy::LinearizableRead => Self::Linearizable,
            ReadPolicy::LeaseRead => Self::Lease,
            ReadPolicy::EventualConsistency => Self::Eventual,
        }
    }
}

/// The durability of acknowledged writes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PersistenceConfig {
    /// Where a write is stored before it is acknowledged.
    pub strategy: PersistenceStrategy,
    /// When `MemFirst` syncs to disk. Has no effect with `DiskFirst`, which syncs before it acknowledges.
    pub flush_policy: FlushPolicy,
    /// The storage engine for a new Raft log; `None`: d-engine's own segment files. An existing log keeps its engine.
    pub engine: Option<LogEngine>,
}

/// Where a write is stored before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum PersistenceStrategy {
    /// Synced to disk on a quorum: survives a power loss.
    #[default]
    DiskFirst,
    /// In the page cache of a quorum: survives process crashes, but not a power loss.
    MemFirst,
}

/// When `MemFirst` syncs to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum FlushPolicy {
    /// Immediately after each write.
    #[default]
    Immediate,
    /// After this many entries or this much time, whichever comes first.
    Batch(FlushBatch),
}

/// See [`FlushPolicy::Batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct FlushBatch {
    /// The number of unsynced entries that triggers a sync.
    pub threshold: u64,
    /// The longest time that an entry stays unsynced, in milliseconds.
    pub interval_ms: u64,
}

/// Raft's timeouts. Unset ones are derived from the duration of the leader lease,
/// [`ReadConsistencyConfig::lease_duration`]. [`RaftNodeConfig::settings`] shows the result.
///
/// A follower campaigns once it has not heard from its leader for:
/// - `leader_timeout`, if the leader is still connected: it may be hung or partitioned.
/// - only `timeout_max`, if the leader's connections have closed, as they do when its process exits.
///
/// The followers campaign in turn, one heartbeat interval apart. If that elects no leader, they retry after random
/// election timeouts between `timeout_min` and `timeout_max`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ElectionConfig {
    /// The shortest election timeout. Unset: the duration of the leader lease.
    pub timeout_min: Option<Duration>,
    /// The longest election timeout. A follower also grants no vote for this long after it has heard from its leader,
    /// so it must exceed the leader lease. Unset: 1.5 times the leader lease or `timeout_min`, whichever is longer.
    pub timeout_max: Option<Duration>,
    /// Time between two heartbeats. Unset: a third of the leader lease or of `timeout_min`, whichever is shorter.
    pub heartbeat_interval: Option<Duration>,
    /// How long a follower waits without a message from its leader before it campaigns. It must be at least
    /// `timeout_min + timeout_max`.
    ///
    /// Unset: that sum or one second, whichever is longer. The one-second minimum is dropped if the operator has tuned
    /// failover, by setting `timeout_min`, `timeout_max`, or a leader lease shorter than the default of 250 ms.
    pub leader_timeout: Option<Duration>,
}

/// When new writes are rejected because of overload.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackpressureConfig {
    /// The maximum size of all in-flight proposals, in bytes.
    pub max_pending_bytes: usize,
}

/// Limits of the key-value store, which every node holds in memory.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StoreConfig {
    /// The storage quota in bytes; zero: none. Once it is reached, writes that would grow the store are rejected. Each
    /// key counts with its length, its value's length, and 100 bytes of overhead.
    pub max_bytes: u64,
    /// The memory that the whole process may use. Close to this limit, the cluster rejects writes that grow the store,
    /// and a node whose store does not fit fails to start. `None`: the limit comes from the cgroup, the process's
    /// resource limits and the machine's RAM. `Some(0)`: no limit. Has an effect only on Linux.
    pub memory_limit_bytes: Option<u64>,
}

/// The threads on which a node runs.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RuntimeConfig {
    /// The workers of an embedded engine's own Tokio runtime, at most 256. With 0, it shares the runtime that starts
    /// it, as a node from `NodeBuilder` always does. `None` is 2 with a gRPC port or a `Replica`, and otherwise 0.
    pub worker_threads: Option<usize>,
}

/// Limits of the gRPC port.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NetworkConfig {
    /// The timeout of a request without a deadline.
    pub call_timeout: Duration,
    /// The maximum number of client connections; lower if the open-file limit is too low.
    pub connections_max: usize,
    /// The maximum number of concurrent requests and streams on one connection.
    pub streams_per_connection_max: u32,
}

/// TLS for the gRPC port, which clients and peers share by default. If `peer.listen_addresses` gives peers a separate
/// port, these settings apply only to clients, and `[peer]` has the peers' certificates. The monitoring port always
/// uses plain HTTP.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TlsConfig {
    /// Whether TLS is enabled. Unset: enabled if `cert_file` is set.
    pub enabled: Option<bool>,
    /// Whether plain-text connections with clients and peers are still allowed, while a cluster migrates to TLS.
    pub allow_plain: bool,
    /// PEM file with this node's certificate, followed by any intermediate certificates.
    pub cert_file: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    pub key_file: Option<PathBuf>,
    /// PEM file with the CAs that issue client certificates.
    pub client_ca_file: Option<PathBuf>,
    /// Whether clients must present a certificate. Unset: required if `client_ca_file` is set.
    pub client_auth: Option<ClientAuth>,
    /// TOML file that grants permissions to the names in client certificates. Unset: only RBAC limits clients.
    pub access_file: Option<PathBuf>,
    /// PEM file with the CAs that issue peer certificates.
    pub peer_ca_file: Option<PathBuf>,
    /// The DNS name, such as `peer.d-engine`, that identifies a certificate as a peer's. Every member's certificate
    /// must contain this name. A client's certificate must not, or the client could act as a member.
    pub peer_name: Option<String>,
    /// How often the files are checked for changes.
    pub reload_interval: Duration,
    /// Which names in a client's certificate identify the client.
    pub client_identity: ClientIdentity,
    /// The cipher suites that TLS 1.2 may use, by their IANA names. Unset: all that are implemented. Empty: only TLS
    /// 1.3 is accepted. Also applies to a separate peer port.
    pub tls12_cipher_suites: Option<Vec<String>>,
    /// File with certificate revocation lists, in DER or PEM.
    pub crl_file: Option<PathBuf>,
    /// Whether `cert_file` and `key_file` are generated if they do not exist.
    pub self_signed: bool,
}

/// Whether clients must present a certificate (mutual TLS).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    /// Clients need no certificate.
    None,
    /// Clients may present a certificate. One that `client_ca_file` did not issue is rejected.
    Optional,
    /// Clients without a certificate are rejected.
    Required,
}

impl TlsConfig {
    /// Whether TLS is enabled.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.enabled.unwrap_or(self.cert_file.is_some())
    }

    /// Whether clients must present a certificate (mutual TLS).
    #[must_use]
    pub fn client_auth(&self) -> ClientAuth {
        let default = if self.client_ca_file.is_some() { ClientAuth::Required } else { ClientAuth::None };
        self.client_auth.unwrap_or(default)
    }
}

/// Monitoring of the node: the HTTP port for metrics and load balancers, and traces.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MonitoringConfig {
    /// host:port to listen on; port 0 picks a free port. Unset: no monitoring port.
    pub listen_address: Option<String>,
    /// Further host:port addresses, which are served like `listen_address`.
    pub extra_listen_addresses: Vec<String>,
    /// Whether the metrics that have a counterpart in etcd are also exported under etcd's names.
    pub etcd_metrics: bool,
    /// The OTLP collector for traces, as `http://host:port`; unset: none. An embedding application has to export the
    /// spans itself.
    pub otlp_endpoint: Option<String>,
    /// The fraction of requests without a trace context for which a trace is started, 0 to 1.
    pub otlp_sample_ratio: f64,
}

/// Settings for who is served, the audit log, authentication tokens and JWT authentication.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AccessConfig {
    /// Whether clients and members on other hosts are served without TLS and without credentials.
    pub insecure: bool,
    /// Whether clients and members on the node's own host are served without TLS and without credentials.
    pub trust_same_host: bool,
    /// The path of the audit log; unset: no audit log.
    pub audit_file: Option<PathBuf>,
    /// `audit`: which requests the audit log records.
    pub audit_scope: AuditScope,
    /// The size at which the audit log is renamed to `NAME.1`, in place of the previous one. Zero: never.
    pub audit_max_bytes: u64,
    /// `token_ttl_ms`: a token expires this long after it was issued; by default, a day. Zero: never.
    pub token_ttl: Duration,
    /// `token_idle_timeout_ms`: a token expires on a member that has not seen it for this long. Zero: never.
    pub token_idle_timeout: Duration,
    /// PEM file with the public keys or certificates that verify JWTs, reloaded every second; unset: JWTs are rejected.
    pub jwt_key_file: Option<PathBuf>,
    /// The JWT claim that contains the user name.
    pub jwt_user_claim: String,
    /// The value that a JWT's `aud` claim must equal or contain. Unset: a JWT with that claim is rejected.
    pub jwt_audience: Option<String>,
    /// The value that a JWT's `iss` claim must equal. Unset: the issuer is not checked.
    pub jwt_issuer: Option<String>,
}

impl Default for AccessConfig {
    fn default() -> Self {
        Self {
            insecure: false,
            trust_same_host: true,
            audit_file: None,
            audit_scope: AuditScope::default(),
            audit_max_bytes: 0,
            token_ttl: Duration::from_hours(24),
            token_idle_timeout: Duration::ZERO,
            jwt_key_file: None,
            jwt_user_claim: "username".to_owned(),
            jwt_audience: None,
            jwt_issuer: None,
        }
    }
}

/// Which requests the audit log records. Denied requests and failed authentication attempts are always recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditScope {
    /// Changes of users and roles.
    #[default]
    Changes,
    /// Those changes and all writes.
    Writes,
    /// All requests, including reads.
    All,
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

impl Default for ReadConsistencyConfig {
    fn default() -> Self {
        Self {
            default_policy: ReadPolicy::LinearizableRead,
            lease_duration: Duration::from_millis(limits::LEASE_MS_DEFAULT),
            allow_client_override: true,
        }
    }
}

impl Default for WatchConfig {
    fn default() -> Self {
        Self { enabled: true }
    }
}

impl Default for StateMachineConfig {
    fn default() -> Self {
        let history_retention = Duration::from_millis(limits::HISTORY_RETENTION_MS_DEFAULT);
        let check_interval = Duration::from_millis(limits::CHECK_INTERVAL_MS_DEFAULT);
        Self { lease_enabled: true, history_retention, retained_revisions: 0, check_interval }
    }
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            log_entries_max: limits::SNAPSHOT_LOG_ENTRIES_DEFAULT,
            log_bytes_max: limits::SNAPSHOT_LOG_BYTES_DEFAULT,
            retained_log_entries: limits::RETAINED_LOG_ENTRIES_DEFAULT,
        }
    }
}

impl Default for BackpressureConfig {
    fn default() -> Self {
        Self { max_pending_bytes: limits::PENDING_BYTES_DEFAULT }
    }
}

impl Default for NetworkConfig {
    fn default() -> Self {
        Self {
            call_timeout: limits::CALL_TIMEOUT_DEFAULT,
            connections_max: limits::CONNECTIONS_MAX_DEFAULT,
            streams_per_connection_max: limits::STREAMS_PER_CONNECTION_DEFAULT,
        }
    }
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            enabled: None,
            allow_plain: false,
            cert_file: None,
            key_file: None,
            client_ca_file: None,
            client_auth: None,
            access_file: None,
            peer_ca_file: None,
            peer_name: None,
            reload_interval: Duration::from_millis(limits::TLS_RELOAD_INTERVAL_MS_DEFAULT),
            client_identity: ClientIdentity::default(),
            tls12_cipher_suites: None,
            crl_file: None,
            self_signed: false,
        }
    }
}

impl RaftNodeConfig {
    /// The defaults, then the file that the environment variable `CONFIG_PATH` names, then the variables that begin
    /// with `D_ENGINE__`.
    ///
    /// # Errors
    /// When the file cannot be read, or a key in it or in the environment is unknown or malformed.
    pub fn new() -> Result<Self, ConfigError> {
        Self::from_environment(std::env::vars_os())
    }

    fn from_environment(
        variables: impl Iterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        let mut file = None;
        for (name, value) in variables {
            let (Ok(name), value) = (name.into().into_string(), value.into()) else { continue };
            if name == CONFIG_PATH_VARIABLE {
                file = Some(PathBuf::from(value));
            } else if is_key_variable(&name) {
                let Ok(value) = value.into_string() else {
                    let message = "the value is not UTF-8".to_owned();
                    return Err(ConfigError::Malformed { place: Place::Setting(name), message });
                };
                config.environment.push((name, value));
            } else if let Some(suggestion) = effective::suggest_variable(&name) {
                config
                    .environment_warnings
                    .push(format!("the environment variable {name} has no effect: did you mean {suggestion}?"));
            }
        }
        config.environment.sort();
        // A blank `CONFIG_PATH` counts as unset. `trim_unless_exists` strips the white space around a path, unless a
        // file has exactly that name.
        match file.filter(|path| !path::trim_unless_exists(path).as_os_str().is_empty()) {
            Some(path) => config.with_override_config(path),
            None => config.with_environment(),
        }
    }

    /// Applies a file, which overrides everything except the environment. The path may omit `.toml`.
    ///
    /// # Errors
    /// When the file cannot be read, or a key in it is unknown or malformed.
    pub fn with_override_config(mut self, path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let (path, text) = source::read_config_file(path.as_ref())?;
        let source = ConfigSource::File { path, text };
        source.parse()?.apply_to(&mut self);
        self.sources.push(source);
        self.with_environment()
    }

    /// Sets one key, overriding every other source, as a command-line flag does. `origin` names the flag
    /// in errors, `key` is dotted, and `value` is written as in a file; a string may leave out its quotes, and white
    /// space around the value does not count.
    ///
    /// # Errors
    /// When the key is unknown or the value malformed.
    pub fn with_setting(mut self, origin: &str, key: &str, value: &str) -> Result<Self, ConfigError> {
        let source = ConfigSource::Setting { origin: origin.to_owned(), key: key.to_owned(), value: value.to_owned() };
        source.parse()?.apply_to(&mut self);
        self.sources.push(source);
        Ok(self)
    }

    /// Applies the saved `D_ENGINE__` variables on top of the current values.
    fn with_environment(mut self) -> Result<Self, ConfigError> {
        for (name, value) in std::mem::take(&mut self.environment) {
            let key = name[ENVIRONMENT_PREFIX.len()..].replace("__", ".").to_lowercase();
            self = match name.as_str() {
                exposure::INSECURE_VARIABLE => self.with_insecure_variable(&value)?,
                _ => self.with_setting(&name, &key, &value)?,
            };
            self.environment.push((name, value));
        }
        Ok(self)
    }

    /// A single-node configuration for development, with the defaults. The caller deletes the data directory.
    #[must_use]
    pub fn dev(directory: impl Into<PathBuf>) -> Self {
        let mut config = Self::default();
        config.cluster.db_root_dir = directory.into();
        config
    }

    /// Adds a warning if `CONFIG_PATH`, a `D_ENGINE__*` variable or one of etcd's `ETCD_*` server variables is set.
    /// Changes no setting.
    ///
    /// Call it on a configuration that ignores the environment, because it was built from `default()` instead of
    /// [`new`](Self::new). `origin` is the command-line flag that the warning gives as the reason, such as `--dev`.
    #[must_use]
    pub fn without_environment(mut self, origin: &str) -> Self {
        let names =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().filter(|_| !value.is_empty()));
        let mut ignored: Vec<_> = names.filter(|name| name == CONFIG_PATH_VARIABLE || is_key_variable(name)).collect();
        ignored.retain(|name| self.environment.iter().all(|(applied, _)| applied != name));
        ignored.sort();
        ignored.extend(etcd_variables::server_variables().iter().map(|(name, _)| d_engine_common::text::visible(name)));
        if !ignored.is_empty() {
            self.environment_warnings
                .push(format!("{origin} ignores the environment: {} has no effect", ignored.join(", ")));
        }
        self
    }

    /// Checks ranges and the rules between keys, and fills in the derived values.
    ///
    /// # Errors
    /// The first violated rule, with the key and where it was set.
    pub fn validate(mut self) -> Result<Self, ConfigError> {
        self.embedded_opens_grpc_port = Some(self.embedded_opens_grpc_port());
        validate::validate(&mut self)?;
        Ok(self)
    }

    /// Whether an embedded node serves gRPC, which it does if it has a listen address or other members.
    pub(crate) fn embedded_opens_grpc_port(&self) -> bool {
        let Self { cluster, embedded_opens_grpc_port, .. } = self;
        embedded_opens_grpc_port.unwrap_or(cluster.listen_address.is_some() || cluster.initial_cluster.len() > 1)
    }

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

    /// The file and line, variable or flag that set `key` last; `None` for a default.
    pub(crate) fn location_of(&self, key: &str) -> Option<Place> {
        self.sources.iter().rev().find_map(|source| source.location_of(key))
    }
}

/// Whether an environment variable of this name sets a key.
fn is_key_variable(name: &str) -> bool {
    name == exposure::INSECURE_VARIABLE
        || name.get(..ENVIRONMENT_PREFIX.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(ENVIRONMENT_PREFIX))
}
