//! The sections `[store]`, `[runtime]`, `[network]` and `[monitoring]`: what a node may use, and how it is observed.

use std::time::Duration;

use d_engine_common::secret;

use super::RaftNodeConfig;
use super::address::Address;
use super::validate::{Violation, check_range, check_range_ms, first_key, reject};
use crate::clock::milliseconds;
use crate::limits;

/// Far more workers than a node can keep busy. Tokio panics if it cannot start a worker.
const WORKER_THREADS_MAX: usize = 256;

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

impl Default for NetworkConfig {
    fn default() -> Self {
        Self {
            call_timeout: limits::CALL_TIMEOUT_DEFAULT,
            connections_max: limits::CONNECTIONS_MAX_DEFAULT,
            streams_per_connection_max: limits::STREAMS_PER_CONNECTION_DEFAULT,
        }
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

pub(super) fn validate(config: &RaftNodeConfig) -> Result<(), Violation> {
    if let Some(workers) = config.runtime.worker_threads.filter(|&workers| workers > WORKER_THREADS_MAX) {
        let remedy = format!("use at most {WORKER_THREADS_MAX} threads, or remove the setting");
        return reject("runtime.worker_threads", format!("{workers} is out of range"), remedy);
    }
    check_tracing(config)?;
    let NetworkConfig { call_timeout, connections_max, streams_per_connection_max } = config.network;
    let timeout_max = milliseconds(limits::CALL_TIMEOUT_MAX);
    check_range_ms("network.call_timeout_ms", milliseconds(call_timeout), 1..=timeout_max, "")?;
    if let Some(key) = first_key(&[
        ("network.connections_max", connections_max == 0),
        ("network.streams_per_connection_max", streams_per_connection_max == 0),
    ]) {
        return reject(key, "0 would block every client", "choose 1 or more");
    }
    // One connection must not carry more requests than fit in the node's queue of waiting linearizable reads.
    check_range(
        "network.streams_per_connection_max",
        streams_per_connection_max as usize,
        1..=limits::READS_WAITING_MAX,
    )
}

fn check_tracing(config: &RaftNodeConfig) -> Result<(), Violation> {
    if let Some(endpoint) = &config.monitoring.otlp_endpoint {
        let address = endpoint.strip_prefix("http://").map(|rest| rest.strip_suffix('/').unwrap_or(rest));
        if address.and_then(|address| Address::parse(address).ok()).is_none_or(|address| address.is_ephemeral_port()) {
            let problem = format!("{:?} is not a valid collector URL", secret::hidden(endpoint));
            let remedy = "write http://host:port, such as \"http://127.0.0.1:4317\"";
            return reject("monitoring.otlp_endpoint", problem, remedy);
        }
    }
    let ratio = config.monitoring.otlp_sample_ratio;
    if !(0.0..=1.0).contains(&ratio) {
        return reject("monitoring.otlp_sample_ratio", format!("{ratio} is out of range"), "choose 0.0 to 1.0");
    }
    Ok(())
}
