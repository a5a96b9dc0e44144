//! The lifetime of a resource. Besides the host's reference, a running block, a hold or a subscription keeps it alive.

use std::sync::Arc;

use d_engine_client::{HoldState, RegistrationState, WorkGuard};
use futures_util::FutureExt;

use super::{Entry, Handles, Resource};

#[derive(Debug)]
pub(super) enum Usage {
    Open,
    Working(WorkGuard),
    Released,
}

impl Handles {
    pub(crate) fn begin_work(&self, handle: u64) -> bool {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(&handle) else { return false };
        let work = match_hold!(&entry.resource, |held| held.begin_work(), return false);
        work.map(|work| entry.usage = Usage::Working(work)).is_ok()
    }

    pub(super) fn is_releasing(&self, handle: u64) -> bool {
        self.entries.lock().get(&handle).is_some_and(|entry| matches!(entry.usage, Usage::Released))
    }

    /// Records that a release begins. Closing the client waits for a block until the returned usage is dropped.
    pub(super) fn begin_release(&self, handle: u64) -> Option<(Resource, Usage)> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(&handle)?;
        Some((entry.resource.clone(), std::mem::replace(&mut entry.usage, Usage::Released)))
    }

    pub(crate) fn abandon_work(&self) {
        for entry in self.entries.lock().values_mut().filter(|entry| matches!(entry.usage, Usage::Working(_))) {
            entry.usage = Usage::Open;
        }
    }

    pub(crate) fn exclude_from_close_wait(&self, blocks: &[u64]) {
        for &handle in blocks {
            // If the work was already told to stop and closes the client in its cleanup, it was still interrupted.
            if self.hold_state(handle) == HoldState::Held {
                self.mark_voluntary_end(handle);
            }
            if let Some(Entry { usage: Usage::Working(work), .. }) = self.entries.lock().get(&handle) {
                work.skip_wait();
            }
        }
    }

    pub(super) fn mark_voluntary_end(&self, handle: u64) {
        if let Some(entry) = self.entries.lock().get_mut(&handle) {
            entry.ended_voluntarily = true;
        }
    }

    pub(super) fn ended_voluntarily(&self, handle: u64) -> bool {
        self.entries.lock().get(&handle).is_some_and(|entry| entry.ended_voluntarily)
    }

    pub(crate) fn detach(self: &Arc<Self>, handle: u64) {
        let handles = Arc::clone(self);
        let mut forget = Box::pin(async move {
            handles.wait_until_unused(handle).await;
            handles.forget(handle);
        });
        if forget.as_mut().now_or_never().is_none() {
            tokio::spawn(forget);
        }
    }

    async fn wait_until_unused(&self, handle: u64) {
        if self.hold_state(handle) == HoldState::Held {
            let _ = self.lost(handle).await;
        } else if let Some(registration) = self.registration(handle) {
            let mut state = registration.state();
            while state != RegistrationState::Closed {
                state = registration.next_state(state).await;
            }
        } else if self.cache(handle).is_some() {
            let follows =
                |entry: &&Entry| matches!(entry.resource, Resource::CacheChanges(_, cache) if cache == handle);
            let subscription = || self.entries.lock().values().find(follows).map(|entry| entry.forgotten.clone());
            while let Some(forgotten) = subscription() {
                forgotten.cancelled().await;
            }
        }
    }
}
