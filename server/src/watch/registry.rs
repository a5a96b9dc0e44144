//! Dispatches the changes of the state machine to the watches that they match.
//!
//! One task follows the store. For each log entry, it finds the groups that watch a changed key, adds one shared
//! delivery to the window of each, and wakes the watches that wait. It never waits for a watch: the windows of all
//! groups together are bounded in bytes, and the oldest delivery is dropped first.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use d_engine_proto::{Revision, v1};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, watch};
use tokio::time::MissedTickBehavior;

use super::WatchError;
use super::blocking::{CHANGES_AT_ONCE_MAX, block_in_place_if_many};
use super::catch_up::VersionReadLimit;
use super::delivery::Delivery;
use super::filter::WatchFilter;
use super::group::{Group, WatchId};
use super::index::GroupIndex;
use super::stream::Watch;
use crate::consensus::FatalError;
use crate::limits;
use crate::metrics::Metrics;
use crate::state_machine::kv::{KvError, KvStateMachine};
use crate::storage::versions::{Change, is_mass_deletion};

/// Bytes of changes that are taken from the store in one step. Other tasks run between the steps.
const STEP_BYTES: usize = 128 << 10;

/// How long a mass deletion stays in memory for the watches that have not begun to send it.
const MASS_DELETION_GRACE: Duration = Duration::from_secs(2);

/// Keeps a mass deletion in memory for [`MASS_DELETION_GRACE`]. Then frees it, without stalling this thread's other
/// tasks.
async fn retain_mass_deletion(changes: Arc<Vec<Change>>) {
    tokio::time::sleep(MASS_DELETION_GRACE).await;
    block_in_place_if_many(changes.len(), || drop(changes));
}

/// The limits of a registry.
#[derive(Clone, Debug)]
pub struct RegistrySettings {
    /// The most concurrent watches.
    pub watches_max: usize,
    /// Bytes that the windows of all groups keep.
    pub window_bytes_max: usize,
    /// Bytes that a watch which fell behind reads in one step.
    pub chunk_bytes: usize,
    /// How often an idle watch gets a bookmark (a progress notification), which reports the store's revision.
    pub bookmark_period: Duration,
}

impl Default for RegistrySettings {
    fn default() -> Self {
        Self {
            watches_max: limits::WATCHES_MAX,
            window_bytes_max: limits::WATCH_WINDOW_BYTES_MAX,
            chunk_bytes: limits::WATCH_CHUNK_BYTES,
            bookmark_period: limits::WATCH_BOOKMARK_PERIOD,
        }
    }
}

/// All watches of a node. Clones share the registry, which ends when the last clone and the last watch are gone.
#[derive(Clone)]
pub struct WatchRegistry {
    shared: Arc<RegistryShared>,
}

pub(super) struct RegistryShared {
    pub(super) kv: Arc<KvStateMachine>,
    pub(super) settings: RegistrySettings,
    pub(super) metrics: Arc<Metrics>,
    /// Limits how many watches read the history on disk at the same time.
    pub(super) version_readers: Arc<Semaphore>,
    state: Mutex<RegistryState>,
    /// A copy of `state.dispatched` that is read without the lock, and updated only after the deliveries are added:
    /// once a revision is visible here, the windows hold everything up to it.
    dispatched: AtomicU64,
    /// Counts the rounds of bookmarks. A round begins at most once in each `bookmark_period`, and wakes all waiting
    /// watches. Each watch sends at most one bookmark in a round, and only if it has progress to report.
    bookmark_round: AtomicU64,
    /// Whether a waiting watch has progress that its consumer has not been told about. If so, the next round begins
    /// even if no revision was dispatched since the last round.
    wants_bookmark: AtomicBool,
    stopping: watch::Sender<bool>,
}

struct RegistryState {
    /// Finds the groups that watch a key. Copy-on-write: a very large entry is dispatched without the lock, and a watch
    /// that begins or ends meanwhile changes a copy.
    index: Arc<GroupIndex>,
    /// Every change up to this revision is in the windows of the matching groups, or was there, or is being added.
    dispatched: Revision,
    watches: usize,
    last_watch_id: WatchId,
    windows: Windows,
}

/// The deliveries in the windows of all groups. Only the dispatching task accesses this.
#[derive(Default)]
struct Windows {
    /// For each delivery in a window, oldest first: its group, and its bytes.
    deliveries: VecDeque<(Weak<Group>, usize)>,
    bytes: usize,
}

impl WatchRegistry {
    /// Begins to follow the store. Runs a task on the current runtime.
    #[must_use]
    pub fn start(
        kv: Arc<KvStateMachine>,
        settings: RegistrySettings,
        metrics: Arc<Metrics>,
        fatal_error: &FatalError,
    ) -> Self {
        let revisions = kv.revisions();
        let dispatched = *revisions.borrow();
        let state = RegistryState {
            index: Arc::default(),
            dispatched,
            watches: 0,
            last_watch_id: 0,
            windows: Windows::default(),
        };
        let period = settings.bookmark_period;
        let shared = Arc::new(RegistryShared {
            kv,
            settings,
            metrics,
            version_readers: Arc::new(Semaphore::new(limits::WATCH_READERS_MAX)),
            state: Mutex::new(state),
            dispatched: AtomicU64::new(dispatched.get()),
            bookmark_round: AtomicU64::new(0),
            wants_bookmark: AtomicBool::new(false),
            stopping: watch::channel(false).0,
        });
        let dispatching = dispatch_all(StopOnDrop(Arc::downgrade(&shared)), revisions, period);
        tokio::spawn(fatal_error.guard("watch delivery", dispatching));
        Self { shared }
    }

    /// Begins a watch. The watches of one consumer share one `VersionReadLimit`.
    ///
    /// # Errors
    /// [`WatchError`], if the request is invalid, starts at a compacted revision, or exceeds the limit on watches.
    pub fn watch(&self, create: &v1::WatchCreate, version_read_limit: &VersionReadLimit) -> Result<Watch, WatchError> {
        let filter = WatchFilter::from_request(create)?;
        if self.shared.is_stopping() {
            return Err(WatchError::Stopping);
        }
        // A `from_revision` of 0 requests only future changes.
        let (applied, from, cursor) = self.shared.kv.with_store(|store| {
            let (applied, minimum) = (store.revision(), store.compacted());
            let from = if create.from_revision == 0 { applied.next() } else { Revision(create.from_revision) };
            if from >= minimum {
                Ok((applied, from, Revision(from.get() - 1)))
            } else if filter.is_single_key_unchanged_from(from, store) {
                // The start revision is compacted, but the one watched key has not changed since, so nothing was
                // missed. A client that waits for a lock needs this: it resumes where the wait began, perhaps days ago.
                Ok((applied, from, applied))
            } else {
                Err(KvError::Compacted { requested: from, minimum })
            }
        })?;
        let (group, id) = self.shared.join(filter)?;
        self.shared.metrics.watch_opened();
        Ok(Watch::new(Arc::clone(&self.shared), group, id, applied, from, cursor, version_read_limit.clone()))
    }

    /// Ends all watches with [`WatchError::Stopping`], and rejects new ones.
    pub(crate) fn stop(&self) {
        self.shared.stop();
    }

    /// The number of watches, and the bytes that the windows of their groups keep.
    #[cfg(test)]
    pub(super) fn size(&self) -> (usize, usize) {
        let state = self.shared.state.lock();
        (state.watches, state.windows.bytes)
    }

    #[cfg(test)]
    pub(super) fn groups(&self) -> Vec<Arc<Group>> {
        self.shared.state.lock().index.groups().cloned().collect()
    }

    /// The revision up to which changes were taken from the store; `None` while the registry's state is locked.
    #[cfg(test)]
    pub(super) fn taken(&self) -> Option<Revision> {
        self.shared.state.try_lock().map(|state| state.dispatched)
    }

    /// Every change up to this revision was dispatched to the matching watches, which may not have delivered it yet.
    #[must_use]
    pub(crate) fn dispatched(&self) -> Revision {
        self.shared.dispatched()
    }

    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.shared.stopping.subscribe();
        async move {
            // A registry that is gone has stopped.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        }
    }
}

impl fmt::Debug for WatchRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (watches, stopped) = (self.shared.state.lock().watches, self.shared.is_stopping());
        f.debug_struct("WatchRegistry").field("watches", &watches).field("stopped", &stopped).finish_non_exhaustive()
    }
}

impl RegistryShared {
    fn join(&self, filter: WatchFilter) -> Result<(Arc<Group>, WatchId), WatchError> {
        let mut state = self.state.lock();
        if state.watches >= self.settings.watches_max {
            return Err(WatchError::TooMany { max: self.settings.watches_max, limit: "watches_max" });
        }
        let group = match state.index.find(&filter) {
            Some(group) => Arc::clone(group),
            None => {
                let group = Arc::new(Group::new(filter, state.dispatched));
                Arc::make_mut(&mut state.index).insert(Arc::clone(&group));
                group
            }
        };
        group.join();
        state.watches += 1;
        state.last_watch_id += 1;
        Ok((group, state.last_watch_id))
    }

    pub(super) fn leave(&self, group: &Arc<Group>, watches: usize) {
        let mut state = self.state.lock();
        state.watches -= watches;
        if group.leave(watches) {
            Arc::make_mut(&mut state.index).remove(group);
        }
        (0..watches).for_each(|_| self.metrics.watch_closed());
    }

    pub(super) fn dispatched(&self) -> Revision {
        Revision(self.dispatched.load(Ordering::Acquire))
    }

    pub(super) fn bookmark_round(&self) -> u64 {
        self.bookmark_round.load(Ordering::Acquire)
    }

    /// Requests another round of bookmarks: a waiting watch has progress that its consumer has not been told about.
    pub(super) fn request_bookmark(&self) {
        self.wants_bookmark.store(true, Ordering::Release);
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Dispatches the store's next changes, about `STEP_BYTES` of them. Returns whether there were any.
    fn dispatch(&self) -> bool {
        let mut state = self.state.lock();
        if state.watches == 0 {
            // The window of a later watch starts here. Such a watch reads earlier changes by catching up.
            state.dispatched = *self.kv.revisions().borrow();
            self.dispatched.store(state.dispatched.get(), Ordering::Release);
            return false;
        }
        let (mut to_wake, mut dropped) = (Vec::new(), Vec::new());
        let has_changes = match self.kv.cached_changes_after(state.dispatched, STEP_BYTES) {
            Some(entries) => {
                let has_changes = !entries.is_empty();
                for changes in entries {
                    RegistryState::dispatch_entry(&mut state, changes, &mut to_wake);
                    state.windows.evict(self.settings.window_bytes_max, &mut dropped);
                }
                has_changes
            }
            // The store no longer has these changes in memory, or was replaced: all watches have to catch up.
            None => {
                let revision = *self.kv.revisions().borrow();
                state.reset(revision, &mut to_wake);
                true
            }
        };
        self.dispatched.store(state.dispatched.get(), Ordering::Release);
        drop(state);
        wake(to_wake);
        // Dropping large deliveries takes time.
        let events: usize = dropped.iter().map(|delivery| delivery.event_count()).sum();
        block_in_place_if_many(events, || drop(dropped));
        has_changes
    }

    fn bookmark(&self) {
        self.bookmark_round.fetch_add(1, Ordering::Release);
        self.wake_all();
    }

    fn stop(&self) {
        self.stopping.send_replace(true);
        self.wake_all();
    }

    fn wake_all(&self) {
        let mut to_wake = Vec::new();
        self.state.lock().index.groups().for_each(|group| group.take_waiting(&mut to_wake));
        wake(to_wake);
    }
}

impl RegistryState {
    /// Dispatches the changes of one log entry to the groups that watch them. While there are very many, `state` is
    /// unlocked, so that watches can begin and end.
    fn dispatch_entry(state: &mut MutexGuard<'_, Self>, changes: Arc<Vec<Change>>, to_wake: &mut Vec<Waker>) {
        let (index, last_dispatched) = (Arc::clone(&state.index), state.dispatched);
        // Advance `dispatched` before the lock is released. A group that is created meanwhile does not get these
        // changes, so its window must begin after them. A watch of that group that needs them catches up.
        if let Some(last) = changes.last() {
            state.dispatched = last_dispatched.max(last.revision());
        }
        if changes.len() <= CHANGES_AT_ONCE_MAX {
            return state.windows.add(&index, last_dispatched, &changes, to_wake);
        }
        let mut windows = std::mem::take(&mut state.windows);
        let windows = MutexGuard::unlocked(state, move || {
            block_in_place_if_many(changes.len(), move || {
                windows.add(&index, last_dispatched, &changes, to_wake);
                windows
            })
        });
        state.windows = windows;
    }

    /// Empties all windows, and makes them begin after `revision`. Watches that need earlier changes catch up.
    fn reset(&mut self, revision: Revision, to_wake: &mut Vec<Waker>) {
        self.windows = Windows::default();
        self.dispatched = revision;
        self.index.groups().for_each(|group| group.reset(revision, to_wake));
    }
}

impl Windows {
    fn add(&mut self, index: &GroupIndex, after: Revision, changes: &Arc<Vec<Change>>, to_wake: &mut Vec<Waker>) {
        // For a mass deletion, only the slots of single keys get copies of their changes. The slots of ranges are
        // collected in `skipped`, and their watches catch up.
        let mut skipped = is_mass_deletion(changes).then(BTreeSet::new);
        let is_key_range =
            |slot: &mut usize| index.groups_of(*slot).iter().any(|group| group.filter.interval.one_key().is_none());
        let mut slots = Vec::new();
        // One `(slot, position in changes)` for each match. Sorting then puts each slot's changes together, in order.
        let mut hits = Vec::new();
        for (position, change) in changes.iter().enumerate() {
            if change.revision() > after {
                index.find_slots_containing(change.key(), &mut slots);
                if let Some(skipped) = &mut skipped {
                    skipped.extend(slots.extract_if(.., is_key_range));
                }
                hits.extend(slots.drain(..).map(|slot| (slot, position)));
            }
        }
        if let (Some(skipped), Some(last)) = (skipped.filter(|slots| !slots.is_empty()), changes.last()) {
            // Move the start of these groups' windows past this entry, so that their watches find themselves behind.
            skipped
                .into_iter()
                .flat_map(|slot| index.groups_of(slot))
                .for_each(|group| group.skip_through(last.revision(), to_wake));
            tokio::spawn(retain_mass_deletion(Arc::clone(changes)));
        }
        hits.sort_unstable();
        for hits in hits.chunk_by(|a, b| a.0 == b.0) {
            for group in index.groups_of(hits[0].0) {
                let options = group.filter.options;
                let wanted = options.copy_matching(hits.iter().map(|(_, position)| &changes[*position]));
                if let Some(delivery) = Delivery::for_group(wanted, options) {
                    self.bytes += delivery.bytes();
                    self.deliveries.push_back((Arc::downgrade(group), delivery.bytes()));
                    group.push(Arc::new(delivery), to_wake);
                }
            }
        }
    }

    fn evict(&mut self, bytes_max: usize, dropped: &mut Vec<Arc<Delivery>>) {
        while self.bytes > bytes_max
            && let Some((group, bytes)) = self.deliveries.pop_front()
        {
            self.bytes -= bytes;
            dropped.extend(group.upgrade().and_then(|group| group.evict_oldest()));
        }
    }
}

/// Must not be called under a lock: a woken task may run at once.
fn wake(to_wake: Vec<Waker>) {
    to_wake.into_iter().for_each(Waker::wake);
}

/// The dispatching task's reference to the registry. It is weak, so that the registry can end while the task waits.
/// When the task ends, so do all watches.
struct StopOnDrop(Weak<RegistryShared>);

impl StopOnDrop {
    /// `None` once the registry is gone or stopping.
    fn upgrade_if_running(&self) -> Option<Arc<RegistryShared>> {
        self.0.upgrade().filter(|shared| !shared.is_stopping())
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(shared) = self.0.upgrade() {
            shared.stop();
        }
    }
}

async fn dispatch_all(registry: StopOnDrop, mut revisions: watch::Receiver<Revision>, bookmark_period: Duration) {
    let mut bookmarks = tokio::time::interval(bookmark_period);
    bookmarks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_bookmarked = Revision(0);
    loop {
        tokio::select! {
            changed = revisions.changed() => {
                if changed.is_err() {
                    return;
                }
                while registry.upgrade_if_running().is_some_and(|registry| registry.dispatch()) {
                    tokio::task::yield_now().await;
                }
            }
            _ = bookmarks.tick() => {
                let Some(registry) = registry.upgrade_if_running() else { return };
                let dispatched = registry.dispatched();
                if registry.wants_bookmark.swap(false, Ordering::AcqRel) || dispatched != last_bookmarked {
                    registry.bookmark();
                    last_bookmarked = dispatched;
                }
            }
        }
    }
}
