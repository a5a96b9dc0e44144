//! Log compaction: builds a snapshot and purges the log behind it. A snapshot is due when enough has been applied since
//! the last snapshot, or when that snapshot has many *stale bytes*: files that the state machine has deleted, but that
//! stay on disk because the snapshot has hard links to them.
//!
//! openraft never triggers a snapshot here, because it would treat a failure, such as a full disk, as fatal. So the
//! snapshot is built in the background, and registered with openraft when it is complete.
//!
//! When disk space runs low, `engine::headroom` requests snapshots early, and no entries are retained for lagging
//! members.
//!
//! While a member [catches up](SnapshotCatchUpTracker) from a snapshot, the next snapshot is postponed, because the
//! member would need the next snapshot too. The log may then use half of the free disk space. If space is low, the log
//! grows only to [`SNAPSHOT_OVERDUE_FACTOR`] times its usual size, at which the snapshot is *overdue*, and if the disk
//! is full, it does not grow at all.
//!
//! The log is purged at most up to the snapshot, minus the entries retained for slightly lagging members. It is never
//! purged beyond what the state machine has made durable, because a restart replays the rest. An in-memory state
//! machine restarts from the snapshot.
//!
//! openraft purges nothing that an open append stream may still send. A member that accepts entries more slowly than
//! they are written would block purging forever, and the disk would fill up. In this example, the member
//! advances, but never reaches the purge target:
//! ```text
//! snapshot                   1st   2nd   3rd
//! the member's last index    100   250   400
//! purge requested up to      200   400   600
//! ```
//! So when purging has been blocked for long, the blocking streams are closed, and their members get a snapshot.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use d_engine_common::{guard, reached};
use d_engine_proto::LogIndex;
use d_engine_proto::v1::SnapshotPhase;
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use super::applier::{ApplyProgress, Raft};
use crate::clock::Moment;
use crate::consensus::failure::{FatalError, StartError};
use crate::consensus::snapshots::{Snapshot, SnapshotCatchUpTracker, SnapshotStore};
use crate::consensus::types::{LogId, to_log_position};
use crate::limits::{
    DRAIN_TIMEOUT, HELD_LOG_FACTOR, HELD_LOG_TIME_MIN, RETAINED_LOG_BYTES_MAX, SNAPSHOT_CHECK_PERIOD,
    SNAPSHOT_OVERDUE_FACTOR, SNAPSHOT_RETRY_PAUSE, SNAPSHOT_REVIEW_PERIOD, SNAPSHOT_STALE_BYTES_MAX,
};
use crate::metrics::Metrics;
use crate::state_machine::StateMachine;
use crate::storage::StorageError;

/// When a node builds snapshots automatically, and how much of the log it retains behind them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotPolicy {
    /// Whether automatic snapshots are enabled. Otherwise the log grows without bound.
    pub(crate) enabled: bool,
    /// A snapshot is due after this many entries have been applied since the last snapshot.
    pub(crate) log_entries_max: u64,
    /// A snapshot is due after this many bytes have been applied since the last snapshot, or since startup.
    pub(crate) log_bytes_max: u64,
    /// Entries retained for lagging members; fewer if the entries are large.
    pub(crate) retained_log_entries: u64,
}

impl SnapshotPolicy {
    /// Whether the entries or bytes applied between two points reach `factor` times the threshold for a snapshot.
    fn threshold_is_reached(&self, from: SnapshotPoint, to: SnapshotPoint, factor: u64) -> bool {
        let reached = |value: u64, max: u64| value >= max.saturating_mul(factor);
        reached(to.index.saturating_sub(from.index), self.log_entries_max)
            || reached(to.bytes.saturating_sub(from.bytes), self.log_bytes_max)
    }

    /// How many entries to retain behind the snapshot `to`, based on the size of the entries since the snapshot
    /// `from`.
    fn retained(&self, from: SnapshotPoint, to: SnapshotPoint) -> u64 {
        let (entries, bytes) = (to.index.saturating_sub(from.index), to.bytes.saturating_sub(from.bytes));
        let affordable = RETAINED_LOG_BYTES_MAX.saturating_mul(entries).checked_div(bytes).unwrap_or(u64::MAX);
        self.retained_log_entries.min(affordable)
    }
}

#[cfg(test)]
impl SnapshotPolicy {
    /// Snapshots are built only on request.
    pub(crate) const OFF: Self = Self { enabled: false, log_entries_max: 1, log_bytes_max: 1, retained_log_entries: 0 };
}

/// Why no snapshot was built.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk or the state machine failed. The node keeps running without the snapshot.
    #[error(transparent)]
    Storage(#[from] Arc<StorageError>),
    /// There is nothing to make a snapshot of.
    #[error("no log entry has been applied yet: write a key first")]
    Empty,
    /// The node is stopping.
    #[error("the node is shutting down")]
    Stopped,
}

struct SnapshotRequest {
    /// If set, the purpose is to free disk space, and the whole log is purged.
    reclaim: Option<Reclaim>,
    done: oneshot::Sender<Result<LogIndex, SnapshotError>>,
}

#[derive(Clone, Copy)]
struct Reclaim {
    bytes_min: u64,
    /// If set, the snapshot is built even while a member catches up from the last snapshot.
    is_disk_full: bool,
}

pub(crate) struct Compactor {
    requests: mpsc::Sender<SnapshotRequest>,
    snapshots: Arc<SnapshotStore>,
    phase: watch::Receiver<SnapshotPhase>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Compactor {
    pub(crate) async fn build_snapshot(&self) -> Result<LogIndex, SnapshotError> {
        self.send(None).await
    }

    /// Builds a snapshot now and purges the whole log before it, if that may free `bytes_min` of disk space. Does
    /// nothing while a member catches up from a snapshot, unless the disk is full or the next snapshot is overdue.
    pub(crate) async fn reclaim_disk_space(&self, bytes_min: u64, is_disk_full: bool) -> Result<(), SnapshotError> {
        match self.send(Some(Reclaim { bytes_min, is_disk_full })).await {
            Ok(_) | Err(SnapshotError::Empty) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn phase(&self) -> SnapshotPhase {
        *self.phase.borrow()
    }

    pub(crate) fn applied_bytes(&self) -> u64 {
        self.snapshots.applied_bytes()
    }

    async fn send(&self, reclaim: Option<Reclaim>) -> Result<LogIndex, SnapshotError> {
        let (done, result) = oneshot::channel();
        self.requests.send(SnapshotRequest { reclaim, done }).await.map_err(|_| SnapshotError::Stopped)?;
        result.await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Waits until the task has ended, which happens after the node has stopped. The task must not still be writing
    /// when the next node opens this directory.
    pub(crate) async fn wait_until_ended(&self) {
        let task = self.task.lock().take();
        if let Some(task) = task
            && tokio::time::timeout(DRAIN_TIMEOUT, task).await.is_err()
        {
            tracing::warn!("the node is shutting down while a snapshot is still being built");
        }
    }
}

pub(crate) struct CompactionTask {
    pub(crate) raft: Raft,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) applied: watch::Receiver<ApplyProgress>,
    pub(crate) policy: SnapshotPolicy,
    pub(crate) catch_up_tracker: Arc<SnapshotCatchUpTracker>,
    pub(crate) force_snapshot_below: Arc<AtomicU64>,
    pub(crate) metrics: Arc<Metrics>,
    /// Asks the other members whether it is this member's turn to build a snapshot. `None`: they do not take turns.
    pub(crate) may_build_now: Option<Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>>,
}

/// The point at which a snapshot was built: its last entry, the bytes applied by then, and the time.
#[derive(Clone, Copy, Default)]
struct SnapshotPoint {
    index: u64,
    bytes: u64,
    at: Moment,
}

#[derive(Default)]
struct PurgeProgress {
    requested_upto: u64,
    /// The last snapshot at whose build time all earlier purge requests had been carried out.
    last_complete: SnapshotPoint,
}

impl PurgeProgress {
    /// Records how far the log is purged when another snapshot is built. If purging has been blocked for too long,
    /// returns the index up to which the log must be purged even if a member still needs it.
    fn forced_purge_index(&mut self, purged: u64, built: SnapshotPoint, policy: &SnapshotPolicy) -> Option<u64> {
        if purged >= self.requested_upto {
            self.last_complete = built;
        }
        let is_log_too_long = policy.threshold_is_reached(self.last_complete, built, HELD_LOG_FACTOR);
        (is_log_too_long && built.at.since(self.last_complete.at) >= HELD_LOG_TIME_MIN).then_some(self.requested_upto)
    }
}

impl CompactionTask {
    pub(crate) fn start(self, fatal_error: &FatalError) -> Compactor {
        let (requests, incoming) = mpsc::channel(1);
        let snapshots = Arc::clone(&self.snapshots);
        let (phase_tx, phase) = watch::channel(SnapshotPhase::Unspecified);
        let task =
            tokio::spawn(fatal_error.guard("log compaction", self.run(incoming, phase_tx, fatal_error.failure())));
        Compactor { requests, snapshots, phase, task: Mutex::new(Some(task)) }
    }

    async fn run(
        self,
        mut requests: mpsc::Receiver<SnapshotRequest>,
        phase: watch::Sender<SnapshotPhase>,
        mut failure: watch::Receiver<Option<StartError>>,
    ) {
        let mut ticks = tokio::time::interval(SNAPSHOT_CHECK_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut purging) = (SnapshotPoint::default(), PurgeProgress::default());
        let (mut retry_at, mut stale_checked_at) = (Moment::now(), Moment::now());
        loop {
            let request = tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => Some(request),
                    None => return,
                },
                _ = failure.wait_for(Option::is_some) => return,
                _ = ticks.tick() => None,
            };
            if let Some(current) = self.snapshots.current() {
                // A snapshot that was received from the leader also counts as the last snapshot.
                last.index = last.index.max(current.position().index.get());
            }
            let member_needs_log = self.any_member_catches_up();
            let may_be_due = request.is_none() && Moment::now() >= retry_at;
            let is_due = may_be_due
                && (self.is_due(last, member_needs_log).await
                    || (!member_needs_log && self.is_due_by_stale_bytes(&mut stale_checked_at).await));
            phase.send_replace(if is_due { SnapshotPhase::Due } else { SnapshotPhase::Unspecified });
            if request.is_none() && (!is_due || self.waits_for_turn(last).await) {
                self.remove_unused().await;
                continue;
            }
            let reclaim = request.as_ref().and_then(|request| request.reclaim);
            if let Some(reclaim) = reclaim
                && !self.may_free(reclaim, last, purging.requested_upto, member_needs_log).await
            {
                if let Some(request) = request {
                    let _ = request.done.send(Ok(LogIndex(last.index)));
                }
                continue;
            }
            let bytes = self.snapshots.applied_bytes();
            phase.send_replace(SnapshotPhase::Building);
            let built = self.build().await;
            phase.send_replace(SnapshotPhase::Unspecified);
            match &built {
                Ok(snapshot) => {
                    let now = SnapshotPoint { index: snapshot.position().index.get(), bytes, at: Moment::now() };
                    if self.register_with_openraft(snapshot).await.is_none() {
                        return;
                    }
                    let purged = self.raft.metrics().borrow_watched().purged.as_ref().map_or(0, LogId::index);
                    if let Some(upto) = purging.forced_purge_index(purged, now, &self.policy) {
                        self.force_snapshot_below.store(upto, Ordering::Relaxed);
                    }
                    let kept = if reclaim.is_some() { 0 } else { self.policy.retained(last, now) };
                    purging.requested_upto = purging.requested_upto.max(self.purge(now, kept).await.unwrap_or(0));
                    last = now;
                }
                Err(error) => {
                    retry_at = Moment::now() + SNAPSHOT_RETRY_PAUSE;
                    tracing::warn!(%error, "cannot build a snapshot; the log keeps growing until a snapshot succeeds");
                }
            }
            if let Some(request) = request {
                let _ = request.done.send(built.map(|snapshot| snapshot.position().index));
            }
        }
    }

    /// Whether to postpone this snapshot until another member has built its own. Only a snapshot that is due by the
    /// policy waits, and only until it is overdue.
    async fn waits_for_turn(&self, last: SnapshotPoint) -> bool {
        let may_wait = self.policy.threshold_is_reached(last, self.applied_point(), 1) && !self.is_overdue(last);
        match &self.may_build_now {
            Some(may_build_now) if may_wait => !may_build_now().await,
            _ => false,
        }
    }

    /// Whether a member still needs the last snapshot, or the log after it. A member that makes no progress stops
    /// counting.
    fn any_member_catches_up(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = |id| Some(metrics.replication.as_ref()?.get(&id)?.as_ref().map_or(0, LogId::index));
        self.catch_up_tracker.prune_and_check_any_left(Moment::now(), metrics.last_log_index.unwrap_or(0), matched)
    }

    fn applied_point(&self) -> SnapshotPoint {
        let index = self.applied.borrow().position.map_or(0, |position| position.index.get());
        SnapshotPoint { index, bytes: self.snapshots.applied_bytes(), at: Moment::now() }
    }

    fn is_overdue(&self, last: SnapshotPoint) -> bool {
        self.policy.enabled && self.policy.threshold_is_reached(last, self.applied_point(), SNAPSHOT_OVERDUE_FACTOR)
    }

    async fn is_due(&self, last: SnapshotPoint, member_needs_log: bool) -> bool {
        // A corrupt snapshot is replaced whatever the policy says: members may need it in place of purged entries.
        if self.snapshots.is_current_corrupt() {
            return true;
        }
        let now = self.applied_point();
        let is_due = self.policy.enabled && now.index > last.index && self.policy.threshold_is_reached(last, now, 1);
        // Postponed for a member that catches up: until the snapshot is overdue, and then while the disk has space.
        if is_due && member_needs_log && (!self.is_overdue(last) || self.has_disk_space(now.bytes - last.bytes).await) {
            reached!("snapshot/log-kept");
            return false;
        }
        is_due
    }

    /// Whether the log is smaller than the free disk space. This is checked here because not every node runs the disk
    /// space monitor (`engine::headroom`), which otherwise bounds the log.
    async fn has_disk_space(&self, log_bytes: u64) -> bool {
        let snapshots = self.snapshots.clone();
        let free = crate::work::spawn_blocking(move || snapshots.log_disk_free_bytes()).await;
        matches!(free, Ok(Ok(free)) if log_bytes < free) && guard!("catch-up-log")
    }

    async fn may_free(&self, reclaim: Reclaim, last: SnapshotPoint, purge_target: u64, member_needs_log: bool) -> bool {
        let Reclaim { bytes_min, is_disk_full } = reclaim;
        if member_needs_log && !is_disk_full && !self.is_overdue(last) {
            return false;
        }
        // The size of entries that were retained, or applied before this process started, is unknown, so purging them
        // is assumed to free enough.
        let has_old_entries = last.index == 0 || purge_target < last.index;
        has_old_entries
            || self.snapshots.applied_bytes().saturating_sub(last.bytes) >= bytes_min
            || (!member_needs_log && self.holds_stale_bytes(bytes_min).await)
    }

    async fn is_due_by_stale_bytes(&self, checked_at: &mut Moment) -> bool {
        if !self.policy.enabled || Moment::now().since(*checked_at) < SNAPSHOT_REVIEW_PERIOD {
            return false;
        }
        *checked_at = Moment::now();
        self.holds_stale_bytes(SNAPSHOT_STALE_BYTES_MAX).await
    }

    async fn holds_stale_bytes(&self, bytes_min: u64) -> bool {
        let Some(current) = self.snapshots.current() else { return false };
        let stale = crate::work::spawn_blocking(move || current.stale_bytes()).await;
        stale.is_ok_and(|bytes| bytes >= bytes_min)
    }

    async fn remove_unused(&self) {
        if !self.snapshots.has_unused() {
            return;
        }
        let snapshots = self.snapshots.clone();
        let remove_unused = self.snapshots.file_io_gate.unless_closed(move || snapshots.remove_unused());
        if let Ok(Ok(Err(error))) = crate::work::spawn_blocking(remove_unused).await {
            tracing::warn!(%error, "cannot remove an obsolete snapshot; the next start tries again");
        }
    }

    async fn build(&self) -> Result<Arc<Snapshot>, SnapshotError> {
        let started = Instant::now();
        let (snapshots, state_machine) = (self.snapshots.clone(), self.state_machine.clone());
        let build = crate::work::spawn_blocking(move || snapshots.build(&*state_machine));
        let built = match build.await {
            Ok(built) => built,
            Err(error) if error.is_cancelled() => return Err(SnapshotError::Stopped),
            Err(panic) => Err(StorageError::Panicked { method: "building a snapshot", message: panic.to_string() }),
        };
        match built {
            Ok(Some(snapshot)) => {
                let elapsed = started.elapsed();
                self.metrics.snapshot_built(elapsed);
                let (index, bytes) = (snapshot.position().index.get(), snapshot.manifest().bytes());
                tracing::info!(index, bytes, ?elapsed, "built a snapshot");
                Ok(snapshot)
            }
            Ok(None) => Err(SnapshotError::Empty),
            Err(error) => {
                self.metrics.snapshot_failed();
                Err(Arc::new(error).into())
            }
        }
    }

    async fn register_with_openraft(&self, snapshot: &Snapshot) -> Option<()> {
        let mut metrics = self.raft.metrics();
        let mut known = pin!(async {
            while metrics.borrow_watched().snapshot.as_ref().map(to_log_position) < Some(snapshot.position()) {
                metrics.changed().await.ok()?;
            }
            Some(())
        });
        // openraft ignores the trigger while it still picks up an earlier snapshot.
        loop {
            self.raft.trigger().snapshot().await.ok()?;
            if let Ok(known) = tokio::time::timeout(SNAPSHOT_CHECK_PERIOD, &mut known).await {
                return known;
            }
        }
    }

    /// Asks openraft to purge the log behind the snapshot `built`, except for `kept` entries. Returns the last index to
    /// purge.
    async fn purge(&self, built: SnapshotPoint, kept: u64) -> Option<u64> {
        let upto = built.index.saturating_sub(kept).min(self.durable_at(built.index).await?);
        if upto > 0
            && let Err(error) = self.raft.trigger().purge_log(upto).await
        {
            tracing::debug!(%error, "cannot purge the log");
        }
        Some(upto)
    }

    /// The index up to which the state is durable, given a snapshot at `index`. Flushes the state machine if it is
    /// behind that index.
    async fn durable_at(&self, index: u64) -> Option<u64> {
        let durable = |state_machine: &dyn StateMachine| state_machine.durable().map(|position| position.index.get());
        if durable(&*self.state_machine) < Some(index) {
            let state_machine = self.state_machine.clone();
            match crate::work::spawn_blocking(move || state_machine.flush()).await.ok()? {
                // If even a flush makes nothing durable, the state machine has no files, and restarts from the
                // snapshot.
                Ok(()) => return durable(&*self.state_machine).or(Some(index)),
                Err(error) => tracing::error!(%error, "cannot flush the state machine to disk; the log is not purged"),
            }
        }
        durable(&*self.state_machine)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const POLICY: SnapshotPolicy =
        SnapshotPolicy { enabled: true, log_entries_max: 100, log_bytes_max: u64::MAX, retained_log_entries: 0 };

    /// One snapshot each second, with exactly the number of entries in between that makes a snapshot due.
    fn point(number: u64) -> SnapshotPoint {
        SnapshotPoint { index: number * 100, bytes: 0, at: Moment::default() + Duration::from_secs(number) }
    }

    #[test]
    fn snapshot_is_due_at_entry_or_byte_threshold() {
        let policy = SnapshotPolicy { log_bytes_max: 1000, ..POLICY };
        let from = SnapshotPoint { index: 50, bytes: 300, ..SnapshotPoint::default() };
        let is_due = |entries, bytes, factor| {
            let to = SnapshotPoint { index: from.index + entries, bytes: from.bytes + bytes, ..from };
            policy.threshold_is_reached(from, to, factor)
        };
        assert_eq!([is_due(99, 999, 1), is_due(100, 0, 1), is_due(1, 1000, 1)], [false, true, true]);
        assert_eq!([is_due(199, 1999, 2), is_due(200, 0, 2), is_due(1, 2000, 2)], [false, true, true]);
    }

    #[test]
    fn log_retention_is_capped_by_bytes() {
        let policy = SnapshotPolicy { retained_log_entries: 5000, ..POLICY };
        let from = SnapshotPoint { index: 50, bytes: 300, ..SnapshotPoint::default() };
        let kept = |bytes_each: u64| {
            let to = SnapshotPoint { index: from.index + 100, bytes: from.bytes + 100 * bytes_each, ..from };
            policy.retained(from, to)
        };
        assert_eq!([kept(0), kept(100), kept(1 << 20)], [5000, 5000, 64]);
    }

    #[test]
    fn purge_is_forced_when_lagging_member_blocks_it_too_long() {
        let mut purging = PurgeProgress::default();
        let mut next = |number: u64, purged: u64| {
            let forced = purging.forced_purge_index(purged, point(number), &POLICY);
            purging.requested_upto = point(number).index;
            forced
        };
        // By the next snapshot, every member has the entries to purge.
        for number in 1..100 {
            assert_eq!(next(number, point(number - 1).index), None);
        }
        // A lagging member now blocks purging beyond snapshot 98.
        let stuck = point(98).index;
        let (number, upto) = (100..200).find_map(|number| Some((number, next(number, stuck)?))).unwrap();
        assert!(number >= 99 + HELD_LOG_FACTOR, "a member that has just got a snapshot lags too");
        assert_eq!(upto, point(number - 1).index, "all others have that");
    }
}
