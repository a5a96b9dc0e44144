//! The work that runs under a client's locks, leaderships and kept leases. Closing the client waits for it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use super::hold::{Hold, HoldUse};
use super::shared::Shared;

/// Marks work as running under a lock, a leadership or a kept lease, until it is dropped.
/// See [`LockGuard::begin_work`](crate::LockGuard::begin_work).
#[must_use = "dropping it ends the work"]
pub struct WorkGuard {
    registry: RunningWork,
    id: u64,
    _use: HoldUse,
}

impl WorkGuard {
    /// Keeps closing the client from waiting more than a second for this work. Call it before the work itself closes the
    /// client. Its lock can still be released afterwards.
    pub fn skip_wait(&self) {
        self.registry.0.send_modify(|state| {
            if let Some(work) = state.running.get_mut(&self.id) {
                work.is_awaited = false;
            }
        });
    }
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        self.registry.0.send_modify(|state| drop(state.running.remove(&self.id)));
    }
}

impl fmt::Debug for WorkGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkGuard").finish_non_exhaustive()
    }
}

#[derive(Clone, Default)]
pub(crate) struct RunningWork(watch::Sender<State>);

#[derive(Default)]
struct State {
    running: BTreeMap<u64, Work>,
    last_id: u64,
}

struct Work {
    hold: Arc<Hold>,
    is_awaited: bool,
}

impl RunningWork {
    pub(super) fn holds(&self) -> Vec<Arc<Hold>> {
        self.0.borrow().running.values().map(|work| Arc::clone(&work.hold)).collect()
    }

    /// Like [`holds`](Self::holds), but without the work that closes the client itself.
    pub(super) fn awaited_holds(&self) -> Vec<Arc<Hold>> {
        self.0.borrow().running.values().filter(|work| work.is_awaited).map(|work| Arc::clone(&work.hold)).collect()
    }

    pub(super) async fn all_ended(&self) {
        let _ = self.0.subscribe().wait_for(|state| state.running.is_empty()).await;
    }

    pub(super) async fn ended(&self) {
        let _ = self.0.subscribe().wait_for(|state| !state.running.values().any(|work| work.is_awaited)).await;
    }
}

impl Shared {
    /// Records that work begins. The work may run only if `hold` is still held when this returns.
    pub(crate) fn begin_work(&self, hold: &Arc<Hold>) -> WorkGuard {
        let mut id = 0;
        self.work.0.send_modify(|state| {
            state.last_id += 1;
            id = state.last_id;
            state.running.insert(id, Work { hold: Arc::clone(hold), is_awaited: true });
        });
        // Checked last: a client that begins to close later finds the work.
        if self.claims.closing().is_cancelled() {
            hold.stop_work();
        }
        WorkGuard { registry: self.work.clone(), id, _use: hold.begin_use() }
    }
}
