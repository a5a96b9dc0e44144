//! Operations that a queue has accepted but not yet started. The host considers them in flight, so a closing client
//! must not reject them as new.

use std::sync::Arc;

use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The backlog of all queues of a client. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Backlog(Arc<RwLock<()>>);

/// Marks some operations as not yet started, until it is dropped.
pub(crate) type BacklogGuard = OwnedRwLockReadGuard<()>;

impl Backlog {
    /// `None` while a closing client waits for the backlog, so that later operations cannot delay the close.
    pub(crate) fn enter(&self) -> Option<BacklogGuard> {
        Arc::clone(&self.0).try_read_owned().ok()
    }

    pub(crate) async fn wait_until_empty(&self) {
        drop(self.0.write().await);
    }
}
