//! Admission control that keeps clients from exhausting the disk or the [`memory`] of any voter. *Headroom* is the
//! space that writes may still take. A learner raises its own alarms, and restricts no client.
//!
//! Each member measures its own disk, more often the less headroom it has (see `storage::space`). The *history* is the
//! MVCC store on disk. A *compaction* discards its old revisions, but their space returns only after a *merge*, a
//! RocksDB compaction of its SST files (*tables*). The *reserve* is disk space beyond the headroom, kept for deletes
//! and compactions. A disk is *low* shortly before its headroom ends, and *full* once it has none.
//!
//! | the disk of a member | that member | the leader |
//! | --- | --- | --- |
//! | is low | snapshots, purges its log, frees compacted revisions | |
//! | is still low | asks for a compaction | compacts the older half of the history, except the last seconds |
//! | has no headroom | | rejects writes that add data |
//!
//! Nothing here is replicated or stored. Writes are rejected before they are proposed, and an early compaction is an
//! ordinary command, so all members apply the same log whatever their disks and versions. Followers report to the
//! leader only while their headroom is small; the leader's alarm about a full member ends when the reports show
//! headroom again, or stop.

mod budget;
mod memory;
mod reclaim;
mod report;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use d_engine_proto::v1::{DiskReport, command::Command};
use d_engine_proto::{NodeId, Revision};
use tokio::sync::{oneshot, watch};

use super::admin::revision_times::RevisionTimes;
use super::write::quota::may_grow_store;
use super::{Engine, EngineError};
use crate::consensus::{Consensus, Role};
use crate::metrics::Metrics;
use crate::state_machine::kv::{KeyAccess, KvStateMachine, any_key_access};
use crate::storage::layout::LOG_DIRECTORY;
use crate::storage::memory_limit::MemoryLimit;
use crate::storage::space::{SpaceBudget, VersionsUsage};
use crate::storage::{DiskSpace, disk_space};
use budget::WriteBudget;
#[cfg(test)]
pub(super) use {memory::memory_full_message, report::disk_full_message};

/// The next measurement comes before writes at this many bytes per second could use up the headroom.
const FILL_BYTES_PER_SECOND: u64 = 4 << 30;
const MEASURE_PAUSE_MIN: Duration = Duration::from_millis(100);
const MEASURE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A follower with less disk or memory headroom than this reports each measurement to the leader.
const REPORT_BELOW_BYTES: u64 = 2 << 30;
/// A command up to this size is *small*. It is accepted however full the disk is, unless it puts a key or grants a
/// lease. A small put that does not make the store larger may use the reserve.
const SMALL_COMMAND_BYTES_MAX: usize = 8 << 10;

/// A node's view of the free disk space and memory of the cluster.
pub(super) struct Headroom {
    consensus: Consensus,
    kv: Weak<KvStateMachine>,
    revision_times: Arc<RevisionTimes>,
    metrics: Arc<Metrics>,
    /// The data directory and that of the log, which may be on another disk.
    directories: Vec<PathBuf>,
    /// Whether the configuration lets the node compact the history by itself.
    may_compact: bool,
    budget: WriteBudget,
    /// The store size at which this node runs out of memory, or `u64::MAX` while it has plenty of headroom.
    store_capacity: AtomicU64,
    /// The largest size that the store has had in this process.
    peak_store_bytes: AtomicU64,
    memory_limit: OnceLock<MemoryLimit>,
    /// The last measurement; `None` before the first.
    last_measurement: watch::Sender<Option<Measurement>>,
    /// The store's compacted revision when this node last freed all the space that it could. Set only while the
    /// history's disk is still low. The node reports it as `compact_beyond`, which asks the leader to compact further.
    reclaimed_revision: watch::Sender<Option<Revision>>,
    /// The last report of a member that asks for a compaction.
    compaction_request: watch::Sender<Option<DiskReport>>,
}

#[derive(Clone, Copy)]
struct Measurement {
    /// The headroom, and whether it is low or used up. With several disks, the worst of their values.
    space: SpaceBudget,
    /// The disk space that the history takes.
    versions: VersionsUsage,
    /// Whether the disk that holds the history is low. A smaller history does not help any other disk.
    is_versions_disk_low: bool,
}

impl Measurement {
    /// Combines the disks of a node, each with whether it holds the history. Returns `None` if there is no disk.
    /// `was_full` is the previous result: a full disk needs some extra headroom to recover, so the alarm does not flap.
    fn of(disks: impl Iterator<Item = (DiskSpace, bool)>, versions: VersionsUsage, was_full: bool) -> Option<Self> {
        let each = disks.map(|(disk, holds_versions)| {
            let space = SpaceBudget::for_disk(
                &disk,
                if holds_versions { versions } else { VersionsUsage::default() },
                was_full,
            );
            Self { space, versions, is_versions_disk_low: holds_versions && space.is_low }
        });
        each.reduce(|one, other| Self {
            space: one.space.worst_of(other.space),
            versions,
            is_versions_disk_low: one.is_versions_disk_low || other.is_versions_disk_low,
        })
    }
}

impl Headroom {
    pub(super) fn new(
        consensus: Consensus,
        kv: &Arc<KvStateMachine>,
        revision_times: Arc<RevisionTimes>,
        config: &super::EngineConfig,
        metrics: Arc<Metrics>,
    ) -> Self {
        let directories = config.data_directories.iter().flat_map(|root| [root.clone(), root.join(LOG_DIRECTORY)]);
        Self {
            consensus,
            kv: Arc::downgrade(kv),
            revision_times,
            metrics,
            directories: directories.collect(),
            may_compact: config.version_retention.is_some(),
            budget: WriteBudget::default(),
            store_capacity: AtomicU64::new(u64::MAX),
            peak_store_bytes: AtomicU64::new(0),
            memory_limit: OnceLock::new(),
            last_measurement: watch::Sender::new(None),
            reclaimed_revision: watch::Sender::new(None),
            compaction_request: watch::Sender::new(None),
        }
    }

    /// Runs the loops that measure, report, reclaim and compact. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        tokio::join!(self.keep_measuring(), self.keep_reporting(), self.keep_reclaiming(), self.keep_compacting());
    }

    /// Whether writes have to pass [`admit`](Self::admit). Called before every write.
    pub(super) fn may_reject_writes(&self) -> bool {
        self.budget.may_be_exhausted(|| self.accepted_bytes()) || self.is_memory_tight()
    }

    /// Rejects a command for which a member has no disk space or memory.
    pub(super) fn admit(&self, command: &Command) -> Result<(), EngineError> {
        let puts_or_grants = matches!(command, Command::LeaseGrant(_))
            || any_key_access(command, |access| match access {
                KeyAccess::Put { .. } | KeyAccess::Increment { .. } => true,
                KeyAccess::Read(_) | KeyAccess::Delete(_) => false,
            });
        let is_small = command.encoded_len() <= SMALL_COMMAND_BYTES_MAX;
        if (is_small && !puts_or_grants) || self.consensus.role() == Role::Learner {
            return Ok(());
        }
        // A small put that does not grow the store stays allowed, as under the storage quota. So a client that has won
        // a client-side leader election can rewrite its key, and a retried put gets the response to its first attempt.
        let grows_store = || self.kv.upgrade().is_none_or(|kv| kv.with_store(|store| may_grow_store(store, command)));
        let adds_data = puts_or_grants && (!is_small || grows_store());
        if adds_data {
            self.check_memory_headroom(grows_store)?;
        }
        match self.budget.exhausted_member(self.accepted_bytes(), adds_data) {
            None => Ok(()),
            Some(report) if adds_data && report::is_full(&report) => {
                Err(EngineError::disk_full(report::disk_full_message(&report)))
            }
            Some(DiskReport { node, .. }) => {
                let reason = format!("node {node} is low on disk space: retry later, or send smaller requests");
                Err(EngineError::Overloaded { reason })
            }
        }
    }

    /// The alarm message if a member's disk is full, as far as this node knows: a follower knows only its own disk.
    pub(super) fn disk_alarm(&self) -> Option<String> {
        self.budget.full_disk_reports().first().map(report::disk_full_message)
    }

    /// The running count of the bytes of commands that this node has applied or has in flight.
    fn accepted_bytes(&self) -> u64 {
        self.consensus.applied_bytes() + self.consensus.pending_bytes() as u64
    }

    async fn keep_measuring(&self) {
        loop {
            let before = self.last_measurement.borrow().map(|measurement| measurement.space);
            let applied_bytes = self.consensus.applied_bytes();
            let Some(measurement) = self.measure(before.is_some_and(SpaceBudget::is_full)).await else {
                tokio::time::sleep(MEASURE_PAUSE_MAX).await;
                continue;
            };
            let report = self.disk_report(measurement);
            self.budget.set_local_report(report, applied_bytes);
            self.record_compaction_request(report);
            self.metrics.set_disk_headroom(measurement.space.headroom_bytes);
            // A healthy leader does not transfer leadership to a voter of higher priority whose disk is full.
            self.consensus.set_disk_full(measurement.space.is_full());
            log_if_newly_low(before, measurement.space);
            self.last_measurement.send_replace(Some(measurement));
            let interval = Duration::from_millis(measurement.space.headroom_bytes / (FILL_BYTES_PER_SECOND / 1000));
            tokio::time::sleep(interval.clamp(MEASURE_PAUSE_MIN, MEASURE_PAUSE_MAX)).await;
        }
    }

    /// Measures this node's disks. `None`: no file system reports its size.
    async fn measure(&self, was_full: bool) -> Option<Measurement> {
        // The simulation provides a fake disk.
        #[cfg(simulation)]
        if let Some(host) = crate::work::SIMULATION_HOOKS.get() {
            let disk = DiskSpace { size_bytes: 64 << 30, free_bytes: (host.free_disk_bytes)()? };
            return Measurement::of([(disk, true)].into_iter(), VersionsUsage::default(), was_full);
        }
        let (kv, mut directories) = (self.kv.clone(), self.directories.clone());
        let (sender, receiver) = oneshot::channel();
        let measure = move || {
            let Some(kv) = kv.upgrade() else { return };
            let (key_count, key_bytes) = kv.with_store(|store| (store.key_count(), store.key_bytes()));
            let version_store = kv.versions();
            drop(kv);
            // The history's disk usage, including the space that the tombstones for deleting every key would need.
            let versions = version_store.usage().with_deletion_cost(key_count, key_bytes);
            let versions_path = version_store.path().to_owned();
            // Release the handle before the disk is accessed: it would keep open a history that a snapshot has
            // replaced.
            drop(version_store);
            let versions_device = device_id(&versions_path);
            directories.push(versions_path);
            let disks = directories.iter().filter_map(|directory| {
                let disk = disk_space(directory).ok().filter(|disk| disk.size_bytes > 0)?;
                Some((disk, versions_device.is_none() || device_id(directory) == versions_device))
            });
            let _ = sender.send(Measurement::of(disks, versions, was_full));
        };
        // The closure does not run if the node has closed its files by the time the thread starts.
        let measure = self.consensus.file_io_gate().unless_closed(measure);
        // A dedicated thread instead of `spawn_blocking`, which would keep the runtime from shutting down while the
        // disk hangs.
        std::thread::Builder::new().name("d-engine-disk".into()).spawn(measure).ok()?;
        receiver.await.ok()?
    }

    fn disk_report(&self, Measurement { space, versions, is_versions_disk_low }: Measurement) -> DiskReport {
        // Ask for a compaction only if the history is large enough to matter. If other files fill the disk, watchers
        // would lose their history for nothing.
        let store_bytes = self.kv.upgrade().map_or(u64::MAX, |kv| kv.bytes());
        let are_versions_large = versions.bytes().saturating_sub(store_bytes) >= space.reclaim_bytes_min;
        let should_ask_to_compact = self.may_compact && is_versions_disk_low && are_versions_large;
        let reclaimed = self.reclaimed_revision.borrow().filter(|_| should_ask_to_compact);
        DiskReport {
            node: self.consensus.node_id().get(),
            free_bytes: space.free_bytes,
            headroom_bytes: space.headroom_bytes,
            // The headroom for writes that add no data, which may use half of the reserve.
            spare_bytes: space.spare_bytes,
            compact_beyond: reclaimed.map(Revision::get),
            store_capacity_bytes: self.local_store_capacity(),
        }
    }

    fn record_compaction_request(&self, report: DiskReport) {
        if self.may_compact && report.compact_beyond.is_some() {
            self.compaction_request.send_replace(Some(report));
        }
    }

    fn should_report_disk(&self) -> bool {
        self.last_measurement.borrow().is_some_and(|measurement| measurement.space.headroom_bytes < REPORT_BELOW_BYTES)
    }

    async fn keep_reporting(&self) {
        let mut measurements = self.last_measurement.subscribe();
        while measurements.changed().await.is_ok() {
            if self.should_report_disk() && self.consensus.role() != Role::Leader {
                self.report_to_leader().await;
            }
        }
    }
}

fn device_id(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

fn log_if_newly_low(before: Option<SpaceBudget>, now: SpaceBudget) {
    if now.is_low && !before.is_some_and(|before| before.is_low) {
        let free_bytes = now.free_bytes;
        tracing::info!(free_bytes, "disk space is low; purging the log and freeing compacted revisions");
    }
}

impl Engine {
    /// The members whose disk or memory is nearly full. A follower asks the leader; without a response it knows only
    /// itself.
    pub(crate) async fn members_out_of_space(&self) -> Vec<NodeId> {
        let headroom = &self.inner.headroom;
        let mut members = headroom.members_without_headroom();
        if headroom.consensus.role() != Role::Leader {
            members.extend(headroom.report_to_leader().await);
        }
        members.sort_unstable();
        members.dedup();
        members.into_iter().map(NodeId).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::reclaim::halfway;
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn history_size_does_not_count_against_separate_log_volume() {
        let versions = VersionsUsage { table_bytes: 10 * GIB, ..VersionsUsage::default() };
        // Returns whether the node is full, whether any disk is low on space, and whether the history's disk is low.
        let state = |log_free, versions_free| {
            let log = DiskSpace { size_bytes: 2 * GIB, free_bytes: log_free };
            let disks = [(log, false), (DiskSpace { size_bytes: 100 * GIB, free_bytes: versions_free }, true)];
            let measurement = Measurement::of(disks.into_iter(), versions, false).unwrap();
            (measurement.space.is_full(), measurement.space.is_low, measurement.is_versions_disk_low)
        };
        assert_eq!(state(GIB, 50 * GIB), (false, false, false));
        assert_eq!(state(GIB / 8, 50 * GIB), (true, true, false));
        assert_eq!(state(GIB, 4 * GIB), (false, true, true), "although the log volume has less headroom");
    }

    #[test]
    fn an_early_compaction_halves_the_history_and_keeps_recent_revisions() {
        assert_eq!([200, 120, 100, 0].map(|limit| halfway(100, 200, limit)), [Some(150), Some(120), None, None]);
    }
}
