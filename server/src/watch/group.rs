//! A group of watches, which read the same deliveries from the group's window, each at its own pace.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use d_engine_proto::Revision;
use parking_lot::Mutex;

use super::delivery::Delivery;
use super::filter::WatchFilter;

pub(super) type WatchId = u64;

/// All watches with one filter.
pub(super) struct Group {
    pub(super) filter: WatchFilter,
    window: Mutex<Window>,
}

struct Window {
    /// Every matching change after this revision that was dispatched is in `deliveries`.
    after: Revision,
    /// In the order of revisions.
    deliveries: VecDeque<Arc<Delivery>>,
    /// The wakers of the watches that have read all of `deliveries`, and wait for the next one.
    waiting: HashMap<WatchId, Waker>,
    watch_count: usize,
}

pub(super) enum WindowLookup {
    /// The next delivery, which may begin before the cursor.
    Delivery(Arc<Delivery>),
    /// The window begins after the cursor.
    Behind,
    /// The window has no delivery after the cursor yet.
    UpToDate,
}

impl Group {
    /// A group without watches, whose window begins after the last dispatched revision.
    pub(super) fn new(filter: WatchFilter, dispatched: Revision) -> Self {
        let (deliveries, waiting) = (VecDeque::new(), HashMap::new());
        Self { filter, window: Mutex::new(Window { after: dispatched, deliveries, waiting, watch_count: 0 }) }
    }

    pub(super) fn join(&self) {
        self.window.lock().watch_count += 1;
    }

    /// Removes `count` watches. Returns whether none is left.
    pub(super) fn leave(&self, count: usize) -> bool {
        let mut window = self.window.lock();
        window.watch_count -= count;
        window.watch_count == 0
    }

    pub(super) fn remove_waker(&self, watch: WatchId) {
        self.window.lock().waiting.remove(&watch);
    }

    /// Adds the latest delivery, and moves the waiting watches to `woken`, which the caller wakes after it has released
    /// its locks.
    pub(super) fn push(&self, delivery: Arc<Delivery>, woken: &mut Vec<Waker>) {
        let mut window = self.window.lock();
        window.deliveries.push_back(delivery);
        woken.extend(window.waiting.drain().map(|(_, waker)| waker));
    }

    /// Removes the oldest delivery and returns it: it may be large, and must not be dropped under a lock.
    pub(super) fn evict_oldest(&self) -> Option<Arc<Delivery>> {
        let mut window = self.window.lock();
        let oldest = window.deliveries.pop_front()?;
        window.after = window.after.max(oldest.last_revision());
        Some(oldest)
    }

    /// Makes the window begin after `revision`, but keeps its deliveries. Watches with an earlier cursor are then
    /// `Behind`.
    pub(super) fn skip_through(&self, revision: Revision, woken: &mut Vec<Waker>) {
        let mut window = self.window.lock();
        window.after = window.after.max(revision);
        woken.extend(window.waiting.drain().map(|(_, waker)| waker));
    }

    /// Empties the window, which now begins after a revision, because some changes up to there were not dispatched.
    pub(super) fn reset(&self, revision: Revision, woken: &mut Vec<Waker>) {
        let mut window = self.window.lock();
        window.deliveries.clear();
        window.after = revision;
        woken.extend(window.waiting.drain().map(|(_, waker)| waker));
    }

    pub(super) fn take_waiting(&self, woken: &mut Vec<Waker>) {
        woken.extend(self.window.lock().waiting.drain().map(|(_, waker)| waker));
    }

    /// Returns the delivery after a cursor. If there is none yet, calls `idle`, which returns a waker if the watch
    /// wants to wait. `idle` runs under the window's lock, so that no wake-up is missed.
    pub(super) fn next_delivery_after(
        &self,
        cursor: Revision,
        watch: WatchId,
        idle: impl FnOnce() -> Option<Waker>,
    ) -> WindowLookup {
        let mut window = self.window.lock();
        if cursor < window.after {
            return WindowLookup::Behind;
        }
        let next = window.deliveries.partition_point(|delivery| delivery.last_revision() <= cursor);
        if let Some(delivery) = window.deliveries.get(next) {
            return WindowLookup::Delivery(Arc::clone(delivery));
        }
        if let Some(waker) = idle() {
            window.waiting.insert(watch, waker);
        }
        WindowLookup::UpToDate
    }
}
