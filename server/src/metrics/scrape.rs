//! Reads the node's state into the metrics, and reports them: as text for a scrape, and as the load in the status.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_proto::{LogIndex, NodeId, Revision, v1};
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::sync::oneshot;

use super::{ClusterLabels, MemberLabels, MethodLabels, Metrics, RoleLabels, saturating};
use crate::clock::Moment;
use crate::limits::DISK_MEASURE_PERIOD;
use crate::storage::{FileIoGate, disk_space};

/// The format of the text that [`Metrics::encode`] returns.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The methods of etcd's API that read keys, and those that write them. [`Metrics::load`] counts them too.
const ETCD_READS: [&str; 2] = ["etcdserverpb.KV/Range", "etcdserverpb.KV/RangeStream"];
const ETCD_WRITES: [&str; 3] = ["etcdserverpb.KV/DeleteRange", "etcdserverpb.KV/Put", "etcdserverpb.KV/Txn"];

/// The gauge values that are read from the node for a scrape.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScrapeGauges {
    pub(crate) ready: bool,
    /// The ID of the node's cluster; `None` before it has one.
    pub(crate) cluster_id: Option<u64>,
    pub(crate) voters: usize,
    pub(crate) learners: usize,
    /// The replication lag of each other member in log entries, if this node is the leader.
    pub(crate) lags: Vec<(NodeId, u64)>,
    pub(crate) committed: LogIndex,
    pub(crate) applied: LogIndex,
    pub(crate) purged: LogIndex,
    pub(crate) pending_bytes: usize,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) keys: u64,
    /// The size of the store, as the quota counts it.
    pub(crate) store_bytes: u64,
    /// The storage quota; 0: there is none.
    pub(crate) store_bytes_max: u64,
    pub(crate) leases: u64,
    /// Client sessions in the store.
    pub(crate) sessions: u64,
    /// Leases and sessions that have expired since the node started.
    pub(crate) expired: u64,
    pub(crate) is_learner: bool,
    /// Keys that were put since the node started.
    pub(crate) puts: u64,
    /// Keys that were deleted since the node started.
    pub(crate) deletes: u64,
    /// The size of the changes that history rules keep, its limit, and the bytes that were dropped at that limit.
    pub(crate) journal_bytes: u64,
    pub(crate) journal_bytes_max: u64,
    pub(crate) journal_evicted_bytes: u64,
}

impl Metrics {
    /// Periodically measures the disk that holds `directory`. A scrape does not query the disk itself: if the disk
    /// hangs, the other metrics are needed most.
    pub(crate) async fn measure_disk(&self, directory: &Path, gate: &FileIoGate) {
        if cfg!(simulation) {
            return;
        }
        loop {
            let (disk_sender, disk_receiver) = oneshot::channel();
            let directory = directory.to_owned();
            // `spawn_blocking` would keep the runtime from shutting down while the disk hangs.
            let _ = std::thread::Builder::new().name("d-engine-disk".into()).spawn(gate.unless_closed(move || {
                let _ = disk_sender.send(disk_space(&directory));
            }));
            if let Ok(Ok(disk)) = disk_receiver.await {
                self.disk_size.set(saturating(disk.size_bytes));
                self.disk_free.set(saturating(disk.free_bytes));
            }
            tokio::time::sleep(DISK_MEASURE_PERIOD).await;
        }
    }

    /// The node's load, for its status. `reads` and `writes` are the methods of d-engine that read and write keys.
    #[must_use]
    pub(crate) fn load(&self, gauges: &ScrapeGauges, reads: &[&'static str], writes: &[&'static str]) -> v1::NodeLoad {
        let (reads, read_time_us) = self.request_count_and_latency(&[reads, &ETCD_READS].concat());
        let (writes, write_time_us) = self.request_count_and_latency(&[writes, &ETCD_WRITES].concat());
        v1::NodeLoad {
            memory_bytes: resident_memory_bytes().unwrap_or(0),
            store_bytes: gauges.store_bytes,
            store_bytes_max: gauges.store_bytes_max,
            disk_free_bytes: self.disk_free.get().unsigned_abs(),
            disk_size_bytes: self.disk_size.get().unsigned_abs(),
            reads,
            writes,
            read_time_us,
            write_time_us,
            compacted_revision: gauges.compacted.get(),
            certificate_expiry_unix_s: self.tls_certificate_expiry.get().unsigned_abs(),
            ..v1::NodeLoad::default()
        }
    }

    /// The number of completed requests of these methods, and their total latency in microseconds. `prometheus_client`
    /// has no getters for a histogram, so this encodes the histograms under the temporary name `answers`, and parses
    /// the text.
    fn request_count_and_latency(&self, methods: &[&'static str]) -> (u64, u64) {
        let mut registry = Registry::default();
        for duration in methods.iter().filter_map(|method| self.request_duration.get(&MethodLabels { method })) {
            registry.register("answers", "", duration.clone());
        }
        let mut text = String::new();
        // Writing to a string does not fail.
        let _ = encode(&mut text, &registry);
        let seconds = text.lines().filter_map(|line| line.strip_prefix("answers_sum ")?.parse::<f64>().ok()).sum();
        let time = Duration::try_from_secs_f64(seconds).unwrap_or_default();
        let calls = text.lines().filter_map(|line| line.strip_prefix("answers_count ")?.parse::<u64>().ok()).sum();
        (calls, u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }

    /// Encodes all metrics in the text format of OpenMetrics.
    pub(crate) fn encode(&self, gauges: &ScrapeGauges) -> Result<String, std::fmt::Error> {
        for (role, members) in [("voter", gauges.voters), ("learner", gauges.learners)] {
            self.members.get_or_create(&RoleLabels { role }).set(saturating(members as u64));
        }
        // Members that were removed, or that another leader tracks now, are no longer shown.
        self.member_lag.clear();
        for (member, lag) in &gauges.lags {
            self.member_lag.get_or_create(&MemberLabels { member: member.get() }).set(saturating(*lag));
        }
        // A node has no cluster ID until it has formed or joined a cluster.
        if let Some(cluster_id) = gauges.cluster_id {
            self.cluster_info.get_or_create(&ClusterLabels { cluster_id: format!("{cluster_id:016x}") }).set(1);
        }
        self.ready.set(i64::from(gauges.ready));
        self.committed_index.set(saturating(gauges.committed.get()));
        self.applied_index.set(saturating(gauges.applied.get()));
        self.purged_index.set(saturating(gauges.purged.get()));
        self.pending_bytes.set(saturating(gauges.pending_bytes as u64));
        self.revision.set(saturating(gauges.revision.get()));
        self.compacted_revision.set(saturating(gauges.compacted.get()));
        self.keys.set(saturating(gauges.keys));
        self.store_bytes.set(saturating(gauges.store_bytes));
        self.store_max_bytes.set(saturating(gauges.store_bytes_max));
        self.history_bytes.set(saturating(gauges.journal_bytes));
        self.history_max_bytes.set(saturating(gauges.journal_bytes_max));
        self.history_evicted_bytes.inner().store(gauges.journal_evicted_bytes, Ordering::Relaxed);
        self.leases.set(saturating(gauges.leases));
        self.sessions.set(saturating(gauges.sessions));
        // The state machine counts expiries itself, because it has no access to the metrics.
        self.expiries.inner().store(gauges.expired, Ordering::Relaxed);
        if let Some(etcd) = &self.etcd {
            etcd.update(gauges);
        }
        self.resident_memory.set(saturating(resident_memory_bytes().unwrap_or(0)));
        self.open_files.set(saturating(open_files().unwrap_or(0)));
        self.uptime.set(saturating(Moment::now().since(self.started).as_secs()));
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

/// `None` where the system has no `/proc`.
pub(super) fn resident_memory_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kilobytes| kilobytes * 1024)
}

pub(super) fn open_files() -> Option<u64> {
    // One descriptor is that of the directory listing itself.
    std::fs::read_dir("/proc/self/fd").ok().map(|files| (files.count() as u64).saturating_sub(1))
}
