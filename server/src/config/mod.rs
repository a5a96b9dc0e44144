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

mod access;
mod address;
mod bootstrap;
mod cluster;
pub(crate) mod consensus;
mod effective;
mod embedded;
mod environment;
mod error;
mod etcd;
mod etcd_variables;
mod keys;
mod path;
mod ports;
mod raft;
mod resources;
mod source;
#[cfg(test)]
mod tests;
mod tls;
mod validate;
mod values;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use access::{AccessConfig, AuditScope};
pub use cluster::{
    ClusterConfig, DEFAULT_LISTEN_ADDRESS, InitialClusterState, InitialMember, MemberRole, MemberStatus,
};
pub use effective::Setting;
pub use environment::{CONFIG_PATH_VARIABLE, ENVIRONMENT_PREFIX};
pub use error::{ConfigError, Place};
pub use etcd::{ETCD_PEER_ADDRESS_DEFAULT, EtcdConfig, EtcdMode, MemberUrl};
pub(crate) use etcd::{ETCD_VERSION, EtcdMemberInfo};
pub use ports::PeerConfig;
pub use raft::{
    BackpressureConfig, ElectionConfig, FlushBatch, FlushPolicy, PersistenceConfig, PersistenceStrategy, RaftConfig,
    ReadConsistencyConfig, ReadPolicy, SnapshotConfig, StateMachineConfig, WatchConfig,
};
pub use resources::{MonitoringConfig, NetworkConfig, RuntimeConfig, StoreConfig};
pub(crate) use source::parse_toml;
pub use tls::{ClientAuth, ClientIdentity, TLS12_CIPHER_SUITES, TlsConfig};

pub use crate::storage::log_engine::LogEngine;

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
    /// Warnings about misspelled or ignored variables, and about files that set no key.
    source_warnings: Vec<String>,
    /// The files, variables and flags that were applied, in order.
    sources: Vec<Place>,
    /// Where each dotted key or section was set last.
    locations: BTreeMap<String, Place>,
}

impl RaftNodeConfig {
    /// A single-node configuration for development, with the defaults. The caller deletes the data directory.
    #[must_use]
    pub fn dev(directory: impl Into<PathBuf>) -> Self {
        let mut config = Self::default();
        config.cluster.db_root_dir = directory.into();
        config
    }

    /// Whether an embedded node serves gRPC, which it does if it has a listen address or other members.
    pub(crate) fn embedded_opens_grpc_port(&self) -> bool {
        let Self { cluster, embedded_opens_grpc_port, .. } = self;
        embedded_opens_grpc_port.unwrap_or(cluster.listen_address.is_some() || cluster.initial_cluster.len() > 1)
    }

    /// The file and line, variable or flag that set `key` last; `None` for a default.
    pub(crate) fn location_of(&self, key: &str) -> Option<Place> {
        self.locations.get(key).cloned()
    }
}
