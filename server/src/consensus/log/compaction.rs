//! Keeps the log short: builds a snapshot when enough has been applied since the last one, or when the last one holds
//! on to much disk space that the state has freed, and purges the log behind it.
//!
//! openraft never triggers a snapshot here: it would treat a failed one, say for a full disk, as fatal. So the snapshot
//! is built first, in the background, and handed to openraft when it is complete.
//!
//! When the disk runs low, `engine::headroom` asks for snapshots early, and nothing is kept for members that lag.
//!
//! While a member [catches up](CatchUps) by a snapshot, the next one is postponed, because the member would need that one
//! too. The log may then take half of the free disk space. On a disk that is low, it grows only to
//! [`SNAPSHOT_OVERDUE_FACTOR`] times its usual size, and on a full one not at all.
//!
//! The log is purged up to the snapshot at most, less what is kept for members that are a little behind, and never
//! beyond what the state machine has made durable: a restart replays the rest. A state machine that lives in memory
//! restarts from the snapshot.
//!
//! openraft purges nothing that an open append stream may still send. A member that takes entries more slowly than they
//! are written would hold the log back for ever, and the disk would fill:
//! ```text
//! member at 100, to be purged up to 200     member at 250, to be purged up to 400     member at 400, up to 600, ...
//! ```
//! So when the log has been held back for long, the streams that hold it are ended, and their members get a snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use d_engine_common::{reached, without};
use d_engine_proto::LogIndex;
use d_engine_proto::v1::SnapshotPhase;
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use super::applier::{Applied, Raft};
use crate::clock::Moment;
use crate::consensus::failure::{Poison, StartError};
use crate::consensus::snapshots::{CatchUps, Snapshot, Snapshots};
use crate::consensus::types::{LogId, to_position};
use crate::limits::{
    DRAIN_TIMEOUT, HELD_LOG_FACTOR, HELD_LOG_TIME_MIN, RETAINED_LOG_BYTES_MAX, SNAPSHOT_CHECK_PERIOD,
    SNAPSHOT_OVERDUE_FACTOR, SNAPSHOT_RETRY_PAUSE, SNAPSHOT_REVIEW_PERIOD, SNAPSHOT_STALE_BYTES_MAX,
};
use crate::metrics::Metrics;
use crate::state_machine::StateMachine;
use crate::storage::StorageError;

/// When a node makes a snapshot by itself, and what it keeps of the log behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// Whether it makes any; otherwise the log grows for ever.
    pub enabled: bool,
    /// Entries applied since the last one.
    pub log_entries_max: u64,
    /// Bytes applied since the last one, or since the start.
    pub log_bytes_max: u64,
    /// Entries kept for members that are behind; fewer if they are large.
    pub retained_log_entries: u64,
}

impl SnapshotPolicy {
    /// Whether `factor` times as much was applied between two marks as makes a snapshot due.
    fn is_reached(&self, from: Mark, to: Mark, factor: u64) -> bool {
        let reached = |value: u64, max: u64| value >= max.saturating_mul(factor);
        reached(to.index.saturating_sub(from.index), self.log_entries_max)
            || reached(to.bytes.saturating_sub(from.bytes), self.log_bytes_max)
    }

    /// How many entries to keep behind the snapshot `to`, by the size of those since the one before, `from`.
    fn retained(&self, from: Mark, to: Mark) -> u64 {
        let (entries, bytes) = (to.index.saturating_sub(from.index), to.bytes.saturating_sub(from.bytes));
        let affordable = RETAINED_LOG_BYTES_MAX.saturating_mul(entries).checked_div(bytes).unwrap_or(u64::MAX);
        self.retained_log_entries.min(affordable)
    }
}

#[cfg(test)]
impl SnapshotPolicy {
    /// Only when asked for.
    pub(crate) const OFF: Self = Self { enabled: false, log_entries_max: 1, log_bytes_max: 1, retained_log_entries: 0 };
}

/// Why there is no snapshot.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk or the state machine failed. The node goes on without a snapshot.
    #[error(transparent)]
    Storage(#[from] Arc<StorageError>),
    /// There is nothing to make a snapshot of.
    #[error("no log entry has been applied yet: write a key first")]
    Empty,
    /// The node is stopping.
    #[error("the node is shutting down")]
    Stopped,
}

/// A request for a snapshot.
struct Order {
    /// If set, the purpose is to free disk space, and the whole log is purged.
    reclaim: Option<Reclaim>,
    /// Gets the position of the snapshot.
    done: oneshot::Sender<Result<LogIndex, SnapshotError>>,
}

/// When a snapshot that is to free disk space is made.
#[derive(Clone, Copy)]
struct Reclaim {
    /// Only if it may free this many bytes.
    bytes_min: u64,
    /// Even while a member catches up by the last one.
    is_disk_full: bool,
}

/// The handle of the task.
pub(crate) struct Compactor {
    orders: mpsc::Sender<Order>,
    snapshots: Arc<Snapshots>,
    phase: watch::Receiver<SnapshotPhase>,
    /// `None` once it was waited for.
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Compactor {
    /// Has a snapshot made now.
    pub(crate) async fn order(&self) -> Result<LogIndex, SnapshotError> {
        self.send(None).await
    }

    /// Has a snapshot made now and the whole log before it purged, if that may free `bytes_min` of disk space. Does
    /// nothing while a member catches up by a snapshot, unless the disk is full or the next snapshot is overdue.
    pub(crate) async fn reclaim(&self, bytes_min: u64, is_disk_full: bool) -> Result<(), SnapshotError> {
        match self.send(Some(Reclaim { bytes_min, is_disk_full })).await {
            Ok(_) | Err(SnapshotError::Empty) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn phase(&self) -> SnapshotPhase {
        *self.phase.borrow()
    }

    /// Payload bytes applied since the start.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.snapshots.applied_bytes()
    }

    async fn send(&self, reclaim: Option<Reclaim>) -> Result<LogIndex, SnapshotError> {
        let (done, result) = oneshot::channel();
        self.orders.send(Order { reclaim, done }).await.map_err(|_| SnapshotError::Stopped)?;
        result.await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Waits until the task has ended, which it does after the node: what it still writes must not meet the next node
    /// on this directory.
    pub(crate) async fn end(&self) {
        let task = self.task.lock().take();
        if let Some(task) = task
            && tokio::time::timeout(DRAIN_TIMEOUT, task).await.is_err()
        {
            tracing::warn!("the node is shutting down while a snapshot is still being built");
        }
    }
}

/// The task; it ends with the node.
pub(crate) struct Compaction {
    pub(crate) raft: Raft,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) applied: watch::Receiver<Applied>,
    pub(crate) policy: SnapshotPolicy,
    pub(crate) catch_ups: Arc<CatchUps>,
    /// A peer that matches less than this index gets a snapshot instead of the log.
    pub(crate) snapshot_below: Arc<AtomicU64>,
    pub(crate) metrics: Arc<Metrics>,
    /// Whether the other members let this one build a snapshot now. `None`: they take no turns.
    pub(crate) is_own_turn: Option<Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>>,
}

/// The position of a snapshot: its last entry, the bytes applied by then, and when it was made.
#[derive(Clone, Copy, Default)]
struct Mark {
    index: u64,
    bytes: u64,
    at: Moment,
}

/// How the log is purged, from one snapshot to the next.
#[derive(Default)]
struct Purging {
    /// Up to where the log was last to be purged.
    upto: u64,
    /// The last snapshot at which the log had been purged that far.
    done: Mark,
}

impl Purging {
    /// Takes note of how far the log is purged when another snapshot is made. If it has been held back for too long,
    /// returns up to where it is to be purged even if a member still needs it.
    fn overdue(&mut self, purged: u64, now: Mark, policy: &SnapshotPolicy) -> Option<u64> {
        if purged >= self.upto {
            self.done = now;
        }
        let is_overdue = policy.is_reached(self.done, now, HELD_LOG_FACTOR);
        (is_overdue && now.at.since(self.done.at) >= HELD_LOG_TIME_MIN).then_some(self.upto)
    }
}

impl Compaction {
    pub(crate) fn start(self, poison: &Poison) -> Compactor {
        let (orders, ordered) = mpsc::channel(1);
        let snapshots = Arc::clone(&self.snapshots);
        let (publish, phase) = watch::channel(SnapshotPhase::Unspecified);
        let task = tokio::spawn(poison.guard("log compaction", self.run(ordered, publish, poison.failure())));
        Compactor { orders, snapshots, phase, task: Mutex::new(Some(task)) }
    }

    /// `failure` is that of the node, or its regular end.
    async fn run(
        self,
        mut orders: mpsc::Receiver<Order>,
        phase: watch::Sender<SnapshotPhase>,
        mut failure: watch::Receiver<Option<StartError>>,
    ) {
        let mut ticks = tokio::time::interval(SNAPSHOT_CHECK_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut purging) = (Mark::default(), Purging::default());
        let (mut not_before, mut reviewed) = (Moment::now(), Moment::now());
        loop {
            let order = tokio::select! {
                order = orders.recv() => match order {
                    Some(order) => Some(order),
                    None => return,
                },
                _ = failure.wait_for(Option::is_some) => return,
                _ = ticks.tick() => None,
            };
            if let Some(current) = self.snapshots.current() {
                // A snapshot that was installed counts too.
                last.index = last.index.max(current.position().index.get());
            }
            let is_needed = self.review_catch_ups();
            let may_be_due = order.is_none() && Moment::now() >= not_before;
            let is_due = may_be_due
                && (self.is_due(last, is_needed).await || (!is_needed && self.is_stale(&mut reviewed).await));
            phase.send_replace(if is_due { SnapshotPhase::Due } else { SnapshotPhase::Unspecified });
            if order.is_none() && (!is_due || self.waits_for_turn(last).await) {
                self.sweep().await;
                continue;
            }
            let reclaim = order.as_ref().and_then(|order| order.reclaim);
            if let Some(reclaim) = reclaim
                && !self.may_free(reclaim, last, purging.upto, is_needed).await
            {
                if let Some(order) = order {
                    let _ = order.done.send(Ok(LogIndex(last.index)));
                }
                continue;
            }
            let bytes = self.snapshots.applied_bytes();
            phase.send_replace(SnapshotPhase::Building);
            let built = self.build().await;
            phase.send_replace(SnapshotPhase::Unspecified);
            match &built {
                Ok(snapshot) => {
                    let now = Mark { index: snapshot.position().index.get(), bytes, at: Moment::now() };
                    if self.hand_to_openraft(snapshot).await.is_none() {
                        return;
                    }
                    let purged = self.raft.metrics().borrow_watched().purged.as_ref().map_or(0, LogId::index);
                    if let Some(upto) = purging.overdue(purged, now, &self.policy) {
                        self.snapshot_below.store(upto, Ordering::Relaxed);
                    }
                    let kept = if reclaim.is_some() { 0 } else { self.policy.retained(last, now) };
                    purging.upto = purging.upto.max(self.purge(now, kept).await.unwrap_or(0));
                    last = now;
                }
                Err(error) => {
                    not_before = Moment::now() + SNAPSHOT_RETRY_PAUSE;
                    tracing::warn!(%error, "cannot build a snapshot; the log keeps growing until a snapshot succeeds");
                }
            }
            if let Some(order) = order {
                // The caller may be gone.
                let _ = order.done.send(built.map(|snapshot| snapshot.position().index));
            }
        }
    }

    /// Only a snapshot that is due by the policy waits, and only until it is overdue.
    async fn waits_for_turn(&self, last: Mark) -> bool {
        let may_wait = self.policy.is_reached(last, self.applied_mark(), 1) && !self.is_overdue(last);
        match &self.is_own_turn {
            Some(is_own_turn) if may_wait => !is_own_turn().await,
            _ => false,
        }
    }

    /// Whether a member still needs the last snapshot, or the log after it.
    fn review_catch_ups(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = |id| Some(metrics.replication.as_ref()?.get(&id)?.as_ref().map_or(0, LogId::index));
        self.catch_ups.review(Moment::now(), metrics.last_log_index.unwrap_or(0), matched)
    }

    fn applied_mark(&self) -> Mark {
        let index = self.applied.borrow().position.map_or(0, |position| position.index.get());
        Mark { index, bytes: self.snapshots.applied_bytes(), at: Moment::now() }
    }

    fn is_overdue(&self, last: Mark) -> bool {
        self.policy.enabled && self.policy.is_reached(last, self.applied_mark(), SNAPSHOT_OVERDUE_FACTOR)
    }

    async fn is_due(&self, last: Mark, is_needed: bool) -> bool {
        // Due whatever the policy: members may need it in place of entries that are purged.
        if self.snapshots.is_current_damaged() {
            return true;
        }
        let now = self.applied_mark();
        let is_due = self.policy.enabled && now.index > last.index && self.policy.is_reached(last, now, 1);
        if is_due && is_needed && (!self.is_overdue(last) || self.has_room(now.bytes - last.bytes).await) {
            reached!("snapshot/log-kept");
            return false;
        }
        is_due
    }

    /// Whether the log takes less disk space than is left. Not every node has `engine::headroom` to bound it.
    async fn has_room(&self, log_bytes: u64) -> bool {
        let snapshots = self.snapshots.clone();
        let free = crate::work::spawn_blocking(move || snapshots.free_log_bytes()).await;
        matches!(free, Ok(Ok(free)) if log_bytes < free) && !without!("catch-up-log")
    }

    /// Whether a snapshot after `last` may free enough, if the log is to be purged up to `purged_upto` so far.
    async fn may_free(&self, reclaim: Reclaim, last: Mark, purged_upto: u64, is_needed: bool) -> bool {
        let Reclaim { bytes_min, is_disk_full } = reclaim;
        if is_needed && !is_disk_full && !self.is_overdue(last) {
            return false;
        }
        // Nothing tells the size of entries that were retained, or applied before this process started.
        let has_old_entries = last.index == 0 || purged_upto < last.index;
        has_old_entries
            || self.snapshots.applied_bytes().saturating_sub(last.bytes) >= bytes_min
            || (!is_needed && self.holds_stale(bytes_min).await)
    }

    /// Whether the last snapshot holds much disk space that the state machine has freed. Checked once in a while.
    async fn is_stale(&self, reviewed: &mut Moment) -> bool {
        if !self.policy.enabled || Moment::now().since(*reviewed) < SNAPSHOT_REVIEW_PERIOD {
            return false;
        }
        *reviewed = Moment::now();
        self.holds_stale(SNAPSHOT_STALE_BYTES_MAX).await
    }

    async fn holds_stale(&self, bytes_min: u64) -> bool {
        let Some(current) = self.snapshots.current() else { return false };
        let stale = crate::work::spawn_blocking(move || current.stale_bytes()).await;
        stale.is_ok_and(|bytes| bytes >= bytes_min)
    }

    /// Removes replaced snapshots that are no longer being sent.
    async fn sweep(&self) {
        if !self.snapshots.has_unused() {
            return;
        }
        let snapshots = self.snapshots.clone();
        let sweep = self.snapshots.access.guard(move || snapshots.sweep());
        if let Ok(Ok(Err(error))) = crate::work::spawn_blocking(sweep).await {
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

    /// Hands the current snapshot to openraft. `None`: openraft has ended.
    async fn hand_to_openraft(&self, snapshot: &Snapshot) -> Option<()> {
        self.raft.trigger().snapshot().await.ok()?;
        let mut metrics = self.raft.metrics();
        loop {
            let known = metrics.borrow_watched().snapshot.as_ref().map(to_position);
            if known >= Some(snapshot.position()) {
                return Some(());
            }
            metrics.changed().await.ok()?;
        }
    }

    /// Has openraft purge the log behind the snapshot `now`, except for `kept` entries. Returns up to where.
    async fn purge(&self, now: Mark, kept: u64) -> Option<u64> {
        let upto = now.index.saturating_sub(kept).min(self.durable_at(now.index).await?);
        if upto > 0
            && let Err(error) = self.raft.trigger().purge_log(upto).await
        {
            tracing::debug!(%error, "cannot purge the log");
        }
        Some(upto)
    }

    /// How far the state is durable, given a snapshot of `index`. Flushes the state machine if it is not that far.
    async fn durable_at(&self, index: u64) -> Option<u64> {
        let durable = |state_machine: &dyn StateMachine| state_machine.durable().map(|position| position.index.get());
        if durable(&*self.state_machine) < Some(index) {
            let state_machine = self.state_machine.clone();
            match crate::work::spawn_blocking(move || state_machine.flush()).await.ok()? {
                // If even a flush makes nothing durable, the state machine has no files.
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

    /// One snapshot each second, with as many entries between two as make one due.
    fn mark(number: u64) -> Mark {
        Mark { index: number * 100, bytes: 0, at: Moment::default() + Duration::from_secs(number) }
    }

    #[test]
    fn a_snapshot_is_due_after_so_many_entries_or_bytes_whichever_comes_first() {
        let policy = SnapshotPolicy { log_bytes_max: 1000, ..POLICY };
        let from = Mark { index: 50, bytes: 300, ..Mark::default() };
        let is_due = |entries, bytes, factor| {
            let to = Mark { index: from.index + entries, bytes: from.bytes + bytes, ..from };
            policy.is_reached(from, to, factor)
        };
        assert_eq!([is_due(99, 999, 1), is_due(100, 0, 1), is_due(1, 1000, 1)], [false, true, true]);
        assert_eq!([is_due(199, 1999, 2), is_due(200, 0, 2), is_due(1, 2000, 2)], [false, true, true]);
    }

    #[test]
    fn as_many_entries_are_kept_as_configured_unless_they_are_large() {
        let policy = SnapshotPolicy { retained_log_entries: 5000, ..POLICY };
        let from = Mark { index: 50, bytes: 300, ..Mark::default() };
        let kept = |bytes_each: u64| {
            let to = Mark { index: from.index + 100, bytes: from.bytes + 100 * bytes_each, ..from };
            policy.retained(from, to)
        };
        assert_eq!([kept(0), kept(100), kept(1 << 20)], [5000, 5000, 64]);
    }

    #[test]
    fn a_log_that_a_member_keeps_from_being_purged_for_long_is_purged_all_the_same() {
        let mut purging = Purging::default();
        let mut next = |number: u64, purged: u64| {
            let overdue = purging.overdue(purged, mark(number), &POLICY);
            purging.upto = mark(number).index;
            overdue
        };
        // By the next snapshot, every member has what was to be purged.
        for number in 1..100 {
            assert_eq!(next(number, mark(number - 1).index), None);
        }
        // One member never has all of it.
        let stuck = mark(98).index;
        let (number, upto) = (100..200).find_map(|number| Some((number, next(number, stuck)?))).unwrap();
        assert!(number >= 99 + HELD_LOG_FACTOR, "whoever has just got a snapshot is some way behind, too");
        assert_eq!(upto, mark(number - 1).index, "all others have that");
    }
}
