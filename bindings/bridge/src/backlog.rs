//! Operations that a queue has accepted, and whose calls have not begun. For the host they are in flight, so a client
//! that closes must not take them for new ones.

use std::sync::Arc;

use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The backlog of all queues of a client. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Backlog(Arc<RwLock<()>>);

/// Marks some operations as not yet begun, until it is dropped.
pub(crate) type Entry = OwnedRwLockReadGuard<()>;

impl Backlog {
    /// `None` while a closing client waits in [`begun`](Self::begun), so that later operations cannot delay the close.
    pub(crate) fn enter(&self) -> Option<Entry> {
        Arc::clone(&self.0).try_read_owned().ok()
    }

    /// Waits until all current entries are dropped.
    pub(crate) async fn begun(&self) {
        drop(self.0.write().await);
    }
}
