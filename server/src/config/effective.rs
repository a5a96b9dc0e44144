//! The effective configuration: every key with its value and its source, and a summary for the log.

use d_engine_common::text;
use serde::{Serialize, Serializer};

use super::{ElectionConfig, InitialClusterState, Place, RaftNodeConfig, keys};
use crate::storage::layout::has_log;

/// For each derived key, the keys that it is derived from unless it is set itself. If a key has several rows, the first
/// row that lists an explicitly set key applies. The table serves only to report where a value comes from.
const DERIVED_FROM: [(&str, &[&str]); 11] = [
    ("cluster.listen_address", &["cluster.initial_cluster"]),
    ("cluster.advertise_address", &["cluster.initial_cluster"]),
    ("cluster.advertise_address", &["cluster.listen_address"]),
    ("cluster.initial_cluster", &["cluster.advertise_address"]),
    ("cluster.initial_cluster", &["cluster.listen_address"]),
    ("raft.election.election_timeout_min", &[READ_LEASE_KEY]),
    ("raft.election.election_timeout_max", &["raft.election.election_timeout_min", READ_LEASE_KEY]),
    (
        "raft.election.leader_timeout",
        &["raft.election.election_timeout_min", "raft.election.election_timeout_max", READ_LEASE_KEY],
    ),
    ("raft.election.heartbeat_interval", &["raft.election.election_timeout_min", READ_LEASE_KEY]),
    ("tls.enabled", &["tls.cert_file"]),
    ("tls.client_auth", &["tls.client_ca_file"]),
];
const READ_LEASE_KEY: &str = "raft.read_consistency.lease_duration_ms";

/// A key with its effective value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// The dotted key.
    pub key: &'static str,
    /// The value in TOML, with passwords redacted; `None` if it is unset.
    #[serde(serialize_with = "serialize_typed")]
    pub value: Option<String>,
    /// The source of the value: a file and line, a variable or flag, another key that it is derived from, or `default`.
    /// A value that the application assigned to a field is also reported as `default`.
    pub source: String,
}

impl RaftNodeConfig {
    /// Every key with its effective value, in the order of the documentation. [Validate](Self::validate) the
    /// configuration first, which fills in the derived values.
    #[must_use]
    pub fn settings(&self) -> Vec<Setting> {
        let mut config = self.clone();
        let timings = config.raft.timings();
        config.raft.election = ElectionConfig {
            timeout_min: Some(timings.election_min),
            timeout_max: Some(timings.election_max),
            heartbeat_interval: Some(timings.heartbeat),
            leader_timeout: Some(self.effective_leader_timeout()),
        };
        config.tls.enabled = Some(self.tls.is_on());
        config.tls.client_auth = Some(self.tls.client_auth());
        let setting = |(key, value)| Setting { key, value, source: self.source_of(key) };
        keys::all_values_as_toml(&config).into_iter().map(setting).collect()
    }

    /// One line for the log: the node, its data directory, its addresses and its configuration sources.
    #[must_use]
    pub fn summary(&self) -> String {
        let cluster = &self.cluster;
        let data_dir = std::path::absolute(&cluster.db_root_dir).unwrap_or_else(|_| cluster.db_root_dir.clone());
        let start_mode = match cluster.initial_cluster.len() {
            // The node takes the membership from its data, not from `initial_cluster`.
            _ if has_log(&data_dir) => "resumes".to_owned(),
            // With `cluster.auto_node_id`, a node that joins gets its ID from the existing members.
            _ if cluster.auto_node_id && cluster.initial_cluster_state == InitialClusterState::Existing => {
                "joins an existing cluster".to_owned()
            }
            1 => "starts as a single-node cluster".to_owned(),
            members => format!("starts as one of {members} initial members"),
        };
        let mut sources: Vec<String> = Vec::new();
        for source in self.sources.iter().map(Place::with_note) {
            if !sources.contains(&source) {
                sources.push(source);
            }
        }
        if sources.is_empty() {
            sources.push("defaults only".to_owned());
        }
        let node = cluster.name.as_ref().map_or_else(|| cluster.node_id.to_string(), |name| text::visible(name));
        let peers = match self.peer.is_separate() {
            true => format!(", for peers on {}", self.peer.listen_addresses.join(" and ")),
            false => String::new(),
        };
        let monitoring = self.monitoring.listen_address.as_ref();
        format!(
            "node {node} {start_mode}, with its data in {}, listening on {}{peers}{}, configured by {}",
            text::path(&data_dir),
            cluster.listen_address.as_deref().unwrap_or("no port"),
            monitoring.map_or_else(String::new, |address| format!(", metrics and health on {address}")),
            sources.join(", ")
        )
    }

    /// Formats a key with the origin of its value, for the beginning of a message: `n1.toml:3: cluster.listen_address`,
    /// or `cluster.listen_address (default)`.
    #[must_use]
    pub fn origin(&self, key: &str) -> String {
        match self.location_of(key) {
            Some(location) => format!("{}: {key}", location.with_note()),
            None => format!("{key} ({})", self.source_of(key)),
        }
    }

    /// The text for `Setting::source`: where `key` was set, from which keys it is derived, or `default`.
    fn source_of(&self, key: &str) -> String {
        if let Some(location) = self.location_of(key) {
            return location.to_string();
        }
        for (_, source_keys) in DERIVED_FROM.iter().filter(|(derived_key, _)| *derived_key == key) {
            let set_keys: Vec<_> =
                source_keys.iter().copied().filter(|other| self.location_of(other).is_some()).collect();
            if !set_keys.is_empty() {
                return format!("follows from {}", set_keys.join(" and "));
            }
        }
        "default".to_owned()
    }
}

/// Serializes a value with its TOML type, such as a number or a list, instead of as a string.
fn serialize_typed<S: Serializer>(value: &Option<String>, serializer: S) -> Result<S::Ok, S::Error> {
    value.as_deref().and_then(|value| value.parse::<toml::Value>().ok()).serialize(serializer)
}
