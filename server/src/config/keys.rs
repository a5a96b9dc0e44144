//! Every key of the configuration: how it is written in a file, and which field of [`RaftNodeConfig`] it sets.
//!
//! A key that a configuration source (a file, an environment variable or a flag) omits keeps its previous value. The
//! syntax of a value depends only on the type of its field, through the trait `ConfigValue`. For example, a duration is
//! a number of milliseconds.

use serde::de::Error as _;
use toml::de::Error;

use super::RaftNodeConfig;
use super::values::{ConfigValue, Value};

/// Generates the list of keys, and the functions that set and show their values.
macro_rules! keys {
    ($($key:literal => $($field:ident).+;)+) => {
        pub(super) const KEYS: &[&str] = &[$($key),+];

        /// Sets the field of the dotted `key`.
        pub(super) fn assign(config: &mut RaftNodeConfig, key: &str, value: &Value<'_>) -> Result<(), Error> {
            match key {
                $($key => config.$($field).+ = ConfigValue::read(value)?,)+
                _ => return Err(not_a_key(key)),
            }
            Ok(())
        }

        /// Every key with its value in TOML (`None` if unset), in the order of the documentation.
        pub(super) fn all_values_as_toml(config: &RaftNodeConfig) -> Vec<(&'static str, Option<String>)> {
            vec![$(($key, config.$($field).+.to_toml())),+]
        }
    };
}

keys! {
    "cluster.node_id" => cluster.node_id;
    "cluster.listen_address" => cluster.listen_address;
    "cluster.advertise_address" => cluster.advertise_address;
    "cluster.application_address" => cluster.application_address;
    "cluster.leader_priority" => cluster.leader_priority;
    "cluster.initial_cluster" => cluster.initial_cluster;
    "cluster.initial_cluster_state" => cluster.initial_cluster_state;
    "cluster.db_root_dir" => cluster.db_root_dir;
    "cluster.log_dir" => cluster.log_dir;
    "cluster.name" => cluster.name;
    "cluster.advertise_urls" => cluster.advertise_urls;
    "cluster.auto_node_id" => cluster.auto_node_id;
    "cluster.extra_listen_addresses" => cluster.extra_listen_addresses;
    "cluster.plain_listen_addresses" => cluster.plain_listen_addresses;
    "cluster.self_replacement" => cluster.self_replacement;
    "peer.listen_addresses" => peer.listen_addresses;
    "peer.cert_file" => peer.cert_file;
    "peer.key_file" => peer.key_file;
    "peer.ca_file" => peer.ca_file;
    "peer.allowed_common_names" => peer.allowed_common_names;
    "peer.allowed_hosts" => peer.allowed_hosts;
    "peer.verify_source" => peer.verify_source;
    "peer.client_cert_file" => peer.client_cert_file;
    "peer.client_key_file" => peer.client_key_file;
    "peer.crl_file" => peer.crl_file;
    "peer.self_signed" => peer.self_signed;
    "raft.read_consistency.default_policy" => raft.read_consistency.default_policy;
    "raft.read_consistency.lease_duration_ms" => raft.read_consistency.lease_duration;
    "raft.read_consistency.allow_client_override" => raft.read_consistency.allow_client_override;
    "raft.persistence.strategy" => raft.persistence.strategy;
    "raft.persistence.flush_policy" => raft.persistence.flush_policy;
    "raft.persistence.engine" => raft.persistence.engine;
    "raft.election.election_timeout_min" => raft.election.timeout_min;
    "raft.election.election_timeout_max" => raft.election.timeout_max;
    "raft.election.leader_timeout" => raft.election.leader_timeout;
    "raft.election.heartbeat_interval" => raft.election.heartbeat_interval;
    "raft.snapshot.enable" => raft.snapshot.enabled;
    "raft.snapshot.max_log_entries_before_snapshot" => raft.snapshot.log_entries_max;
    "raft.snapshot.max_log_bytes_before_snapshot" => raft.snapshot.log_bytes_max;
    "raft.snapshot.retained_log_entries" => raft.snapshot.retained_log_entries;
    "raft.watch.enabled" => raft.watch.enabled;
    "raft.state_machine.check_interval_ms" => raft.state_machine.check_interval;
    "raft.state_machine.lease.enabled" => raft.state_machine.lease_enabled;
    "raft.state_machine.history.retention_ms" => raft.state_machine.history_retention;
    "raft.state_machine.history.retained_revisions" => raft.state_machine.retained_revisions;
    "raft.backpressure.max_pending_bytes" => raft.backpressure.max_pending_bytes;
    "store.max_bytes" => store.max_bytes;
    "store.memory_limit_bytes" => store.memory_limit_bytes;
    "runtime.worker_threads" => runtime.worker_threads;
    "network.call_timeout_ms" => network.call_timeout;
    "network.connections_max" => network.connections_max;
    "network.streams_per_connection_max" => network.streams_per_connection_max;
    "etcd.request_bytes_max" => etcd.request_bytes_max;
    "etcd.txn_operations_max" => etcd.txn_operations_max;
    "etcd.progress_interval_ms" => etcd.progress_interval;
    "etcd.member_change_delay_ms" => etcd.member_change_delay;
    "etcd.public_metrics" => etcd.public_metrics;
    "tls.enabled" => tls.enabled;
    "tls.allow_plain" => tls.allow_plain;
    "tls.cert_file" => tls.cert_file;
    "tls.key_file" => tls.key_file;
    "tls.client_ca_file" => tls.client_ca_file;
    "tls.client_auth" => tls.client_auth;
    "tls.access_file" => tls.access_file;
    "tls.peer_ca_file" => tls.peer_ca_file;
    "tls.peer_name" => tls.peer_name;
    "tls.reload_interval_ms" => tls.reload_interval;
    "tls.client_identity" => tls.client_identity;
    "tls.tls12_cipher_suites" => tls.tls12_cipher_suites;
    "tls.crl_file" => tls.crl_file;
    "tls.self_signed" => tls.self_signed;
    "access.insecure" => access.insecure;
    "access.trust_same_host" => access.trust_same_host;
    "access.audit_file" => access.audit_file;
    "access.audit" => access.audit_scope;
    "access.audit_max_bytes" => access.audit_max_bytes;
    "access.token_ttl_ms" => access.token_ttl;
    "access.token_idle_timeout_ms" => access.token_idle_timeout;
    "access.jwt_key_file" => access.jwt_key_file;
    "access.jwt_user_claim" => access.jwt_user_claim;
    "access.jwt_audience" => access.jwt_audience;
    "access.jwt_issuer" => access.jwt_issuer;
    "monitoring.listen_address" => monitoring.listen_address;
    "monitoring.etcd_metrics" => monitoring.etcd_metrics;
    "monitoring.extra_listen_addresses" => monitoring.extra_listen_addresses;
    "monitoring.otlp_endpoint" => monitoring.otlp_endpoint;
    "monitoring.otlp_sample_ratio" => monitoring.otlp_sample_ratio;
}

pub(super) fn is_section(name: &str) -> bool {
    !names_in(&format!("{name}.")).is_empty()
}

/// The error for a value that is assigned to a section or to an unknown key. It lists the valid names.
fn not_a_key(key: &str) -> Error {
    if is_section(key) {
        return Error::custom(format!("expected a table with {}", names_in(&format!("{key}."))));
    }
    let section_end = key.rmatch_indices('.').find(|(at, _)| is_section(&key[..*at])).map_or(0, |(at, _)| at + 1);
    let (prefix, name) = key.split_at(section_end);
    Error::custom(format!("unknown field `{name}`, expected {}", names_in(prefix)))
}

/// The names of the keys and subsections in the section with this prefix, for an error message.
fn names_in(prefix: &str) -> String {
    let names = KEYS.iter().filter_map(|key| key.strip_prefix(prefix)?.split('.').next());
    let mut names: Vec<String> = names.map(|name| format!("`{name}`")).collect();
    names.dedup();
    names.join(", ")
}
