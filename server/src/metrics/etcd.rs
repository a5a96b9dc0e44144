//! The metrics that etcd's dashboards and alerts use, under etcd's names. `docs/reference/etcd.md` lists them,
//! and those without a counterpart; a test compares the two.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use d_engine_proto::ETCD_DESCRIPTOR_SET;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use super::{Metrics, ScrapeGauges, add, add_with};
use crate::config::{ETCD_VERSION, RaftNodeConfig};

/// gRPC's status codes as Go names them, in the order of their numbers.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The requests that etcd proposes to Raft, apart from those of administrators.
const PROPOSALS: [&str; 6] = ["Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke"];
/// The status codes of a request whose proposal was dropped or not committed in time.
const PROPOSAL_FAILURES: [&str; 3] = ["Canceled", "DeadlineExceeded", "Unavailable"];
/// The default buckets of Prometheus' Go client, which etcd uses for requests.
const HANDLING_SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// etcd's methods by their paths, such as `etcdserverpb.KV/Put`.
static METHODS: LazyLock<BTreeMap<&'static str, GrpcMethod>> = LazyLock::new(|| {
    let labelled = |method: MethodDescriptor| {
        // The labels must be `'static`. Leaking is harmless, because this table is built only once.
        let path: &'static str = format!("{}/{}", method.parent_service().full_name(), method.name()).leak();
        let (grpc_service, grpc_method) = path.split_once('/')?;
        let grpc_type = match (method.is_client_streaming(), method.is_server_streaming()) {
            (false, false) => "unary",
            (false, true) => "server_stream",
            (true, false) => "client_stream",
            (true, true) => "bidi_stream",
        };
        Some((path, GrpcMethod { grpc_method, grpc_service, grpc_type }))
    };
    let pool = DescriptorPool::decode(ETCD_DESCRIPTOR_SET).unwrap_or_default();
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).filter_map(labelled).collect()
});

/// The series that exist only under etcd's names. The other series share their values with d-engine's own.
#[derive(Debug)]
pub(crate) struct EtcdMetrics {
    has_leader: Gauge,
    is_learner: Gauge,
    puts: Counter,
    deletes: Counter,
    leader_changes: Counter,
    /// The latest term whose leader this node has known.
    leader_term: AtomicU64,
    proposals_failed: Counter,
    rpcs_started: Family<GrpcMethod, Counter>,
    rpcs_handled: Family<HandledLabels, Counter>,
    rpc_latency: Family<GrpcMethod, Histogram>,
    /// Bytes of requests.
    pub(crate) received_bytes: Counter,
    /// Bytes of responses.
    pub(crate) sent_bytes: Counter,
}

/// A method of etcd's API, as its metrics label it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct GrpcMethod {
    grpc_method: &'static str,
    grpc_service: &'static str,
    grpc_type: &'static str,
}

impl GrpcMethod {
    pub(crate) fn from_path(path: &str) -> Option<Self> {
        METHODS.get(path).copied()
    }

    pub(crate) fn is_unary(self) -> bool {
        self.grpc_type == "unary"
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HandledLabels {
    grpc_code: &'static str,
    #[prometheus(flatten)]
    method: GrpcMethod,
}

impl Metrics {
    /// The metrics of a node with this configuration.
    pub(crate) fn for_config(config: &RaftNodeConfig) -> Self {
        let mut metrics = Self::new();
        if config.monitoring.etcd_metrics {
            metrics.add_etcd_names(config.store.max_bytes != 0);
        }
        metrics
    }

    fn add_etcd_names(&mut self, has_quota: bool) {
        let registry = &mut self.registry;
        for (name, help, gauge) in [
            ("etcd_server_is_leader", "1 while this node is the leader, otherwise 0", &self.is_leader),
            ("etcd_mvcc_db_total_size_in_bytes", "Size of the store, as the quota counts it", &self.store_bytes),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the store, all of which is in use", &self.store_bytes),
            ("etcd_debugging_mvcc_keys_total", "Keys in the store", &self.keys),
            ("etcd_debugging_mvcc_current_revision", "Current revision of the store", &self.revision),
            ("etcd_debugging_mvcc_compact_revision", "Oldest revision that can be read", &self.compacted_revision),
            ("process_open_fds", "Open file descriptors", &self.open_files),
        ] {
            registry.register(name, help, gauge.clone());
        }
        // Without a quota, the gauge is 0 and is left out: etcd's alerts would read 0 as a quota that is exceeded.
        if has_quota {
            registry.register("etcd_server_quota_backend_bytes", "Storage quota", self.store_max_bytes.clone());
        }
        let fsync = self.log_write_duration.clone();
        registry.register("etcd_disk_wal_fsync_duration_seconds", "Latency of a write to the log, with fsync", fsync);
        let latency: Family<GrpcMethod, Histogram> = Family::new_with_constructor(|| Histogram::new(HANDLING_SECONDS));
        let minor_version = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(minor, _)| minor);
        for (label, version) in [("server_version", ETCD_VERSION), ("cluster_version", minor_version)] {
            let family: Family<[(&str, &str); 1], Gauge> =
                add(registry, &format!("etcd_{label}"), "Version of etcd's API");
            family.get_or_create(&[(label, version)]).set(1);
        }
        let etcd = EtcdMetrics {
            is_learner: add(registry, "etcd_server_is_learner", "1 while this node is a learner, otherwise 0"),
            puts: add(registry, "etcd_mvcc_put", "Keys that this node has written"),
            deletes: add(registry, "etcd_mvcc_delete", "Keys that this node has deleted"),
            has_leader: add(registry, "etcd_server_has_leader", "1 while this node knows a leader, otherwise 0"),
            leader_changes: add(registry, "etcd_server_leader_changes_seen", "New leaders seen by this node"),
            leader_term: AtomicU64::new(0),
            proposals_failed: add(registry, "etcd_server_proposals_failed", "Writes that were dropped or timed out"),
            rpcs_started: add(registry, "grpc_server_started", "Requests and streams of etcd's API that were started"),
            rpcs_handled: add(registry, "grpc_server_handled", "Requests and streams of etcd's API that have ended"),
            rpc_latency: add_with(registry, "grpc_server_handling_seconds", "Latency of unary requests", latency),
            received_bytes: add(registry, "etcd_network_client_grpc_received_bytes", "Bytes from etcd's clients"),
            sent_bytes: add(registry, "etcd_network_client_grpc_sent_bytes", "Bytes to etcd's clients"),
        };
        // Creates every counter now, so that it is exported as 0 before the first request.
        for method in METHODS.values().copied() {
            drop(etcd.rpcs_started.get_or_create(&method));
            for grpc_code in CODES {
                drop(etcd.rpcs_handled.get_or_create(&HandledLabels { grpc_code, method }));
            }
        }
        self.etcd = Some(Arc::new(etcd));
    }

    /// `None` unless etcd's names are exported.
    pub(crate) fn etcd(&self) -> Option<&Arc<EtcdMetrics>> {
        self.etcd.as_ref()
    }
}

impl EtcdMetrics {
    /// Records the term of the leader that this node knows now; `None`: no leader. Hearing from the same leader again
    /// is not a leader change.
    pub(crate) fn set_known_leader_term(&self, term: Option<u64>) {
        self.has_leader.set(i64::from(term.is_some()));
        if term.is_some_and(|term| self.leader_term.fetch_max(term, Ordering::Relaxed) < term) {
            self.leader_changes.inc();
        }
    }

    /// Takes the values that are read at a scrape.
    pub(super) fn update(&self, gauges: &ScrapeGauges) {
        self.is_learner.set(i64::from(gauges.is_learner));
        // A counter cannot be set, so it is raised to the total.
        self.puts.inner().fetch_max(gauges.puts, Ordering::Relaxed);
        self.deletes.inner().fetch_max(gauges.deletes, Ordering::Relaxed);
    }

    pub(crate) fn record_rpc_start(&self, method: GrpcMethod) {
        self.rpcs_started.get_or_create(&method).inc();
    }

    /// A request or a stream has ended with the gRPC status of this number.
    pub(crate) fn record_rpc_end(&self, method: GrpcMethod, code: usize, elapsed: Duration) {
        let grpc_code = CODES.get(code).copied().unwrap_or("Unknown");
        self.rpcs_handled.get_or_create(&HandledLabels { grpc_code, method }).inc();
        // `Lock` and `Campaign` wait for other clients by design. Recording their latency would fire etcd's alert for
        // slow requests.
        if method.is_unary() && !["Lock", "Campaign"].contains(&method.grpc_method) {
            self.rpc_latency.get_or_create(&method).observe(elapsed.as_secs_f64());
        }
        if PROPOSAL_FAILURES.contains(&grpc_code) && PROPOSALS.contains(&method.grpc_method) {
            self.proposals_failed.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The metrics of a node that exports etcd's names if `etcd_names` is true. A `quota` of 0 means no storage quota.
    fn metrics(etcd_names: bool, quota: u64) -> Metrics {
        let mut config = RaftNodeConfig::default();
        (config.monitoring.etcd_metrics, config.store.max_bytes) = (etcd_names, quota);
        Metrics::for_config(&config)
    }

    /// The names of the series that are not d-engine's own.
    fn names(metrics: &Metrics) -> BTreeSet<String> {
        let text = metrics.encode(&ScrapeGauges::default()).unwrap();
        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
        let names = types.map(|(name, kind)| format!("{name}{}", if kind == "counter" { "_total" } else { "" }));
        names.filter(|name| !name.starts_with("d_engine_")).collect()
    }

    #[test]
    fn exported_etcd_metrics_match_documentation() {
        let all = metrics(true, 1 << 30);
        let method = GrpcMethod::from_path("etcdserverpb.KV/Put").unwrap();
        all.etcd().unwrap().record_rpc_end(method, 0, Duration::ZERO);
        let document = std::fs::read_to_string("../docs/reference/etcd.md").unwrap();
        let exported = document.split("\n## ").find(|section| section.starts_with("Exported")).unwrap();
        let documented = exported.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        assert_eq!(names(&all), documented.map(str::to_owned).collect());
        assert!(!names(&metrics(true, 0)).contains("etcd_server_quota_backend_bytes"));
        assert_eq!(names(&metrics(false, 1 << 30)), ["process_resident_memory_bytes".to_owned()].into());
    }

    #[test]
    fn leader_change_is_counted_once_per_term() {
        let metrics = metrics(true, 0);
        let etcd = metrics.etcd().unwrap();
        for (term, has_leader, changes) in [(Some(2), 1, 1), (None, 0, 1), (Some(2), 1, 1), (Some(4), 1, 2)] {
            etcd.set_known_leader_term(term);
            assert_eq!((etcd.has_leader.get(), etcd.leader_changes.get()), (has_leader, changes), "{term:?}");
        }
    }
}
