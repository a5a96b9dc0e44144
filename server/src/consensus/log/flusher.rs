//! Fsyncs the log under `MemFirst`, after a number of entries or after an interval, whichever comes first. The flusher
//! has its own thread, so that the log's writer does not wait. It does not decide what is acknowledged, and only bounds
//! the time in which a power failure could lose acknowledged entries.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::consensus::failure::ThreadPanicGuard;
use crate::storage::{StorageEngine, StorageError};
use crate::work::DedicatedThread;

pub(super) type DiskErrorSender = Arc<watch::Sender<Option<Arc<StorageError>>>>;

/// The handle of the thread. Dropping it does not end the thread; [`stop`](Self::stop) does.
pub(super) struct Flusher {
    shared: Arc<Shared>,
    thread: DedicatedThread,
}

struct Shared {
    unsynced: Mutex<Unsynced>,
    changed: Notify,
    entries_max: u64,
    interval: Duration,
}

#[derive(Default)]
struct Unsynced {
    entries: u64,
    since: Option<Instant>,
    stopping: bool,
}

impl Flusher {
    pub(super) fn start(
        storage: Arc<dyn StorageEngine>,
        disk_error: DiskErrorSender,
        entries_max: u64,
        interval: Duration,
        guard: ThreadPanicGuard,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared { unsynced: Mutex::default(), changed: Notify::new(), entries_max, interval });
        let thread_shared = shared.clone();
        let run = async move {
            while thread_shared.wait_until_due().await {
                guard.fault_point();
                if let Err(error) = storage.sync() {
                    tracing::error!(%error, "cannot sync the log to disk; the node no longer acknowledges writes");
                    disk_error.send_if_modified(|disk_error| {
                        disk_error.get_or_insert_with(|| Arc::new(error));
                        true
                    });
                    return;
                }
            }
        };
        let thread = DedicatedThread::start("d-engine-sync", run)?;
        Ok(Self { shared, thread })
    }

    pub(super) fn record_unsynced(&self, entries: u64) {
        let mut unsynced = self.shared.unsynced.lock();
        unsynced.entries = unsynced.entries.saturating_add(entries);
        let is_first_unsynced = unsynced.since.is_none();
        unsynced.since.get_or_insert_with(Instant::now);
        if is_first_unsynced || unsynced.entries >= self.shared.entries_max {
            self.shared.changed.notify_one();
        }
    }

    pub(super) async fn stop(self) {
        self.shared.unsynced.lock().stopping = true;
        self.shared.changed.notify_one();
        self.thread.join_async().await;
    }
}

impl Shared {
    /// Waits until an fsync is due, and takes the pending writes. Returns `false` once the thread is stopping and no
    /// write is pending.
    async fn wait_until_due(&self) -> bool {
        loop {
            let deadline = {
                let mut unsynced = self.unsynced.lock();
                let deadline = unsynced.since.map(|since| since + self.interval);
                let is_due = unsynced.stopping || unsynced.entries >= self.entries_max;
                match deadline {
                    Some(deadline) if is_due || deadline <= Instant::now() => {
                        *unsynced = Unsynced { stopping: unsynced.stopping, ..Unsynced::default() };
                        return true;
                    }
                    None if unsynced.stopping => return false,
                    deadline => deadline,
                }
            };
            let changed = self.changed.notified();
            match deadline {
                Some(deadline) => drop(timeout(deadline.saturating_duration_since(Instant::now()), changed).await),
                None => changed.await,
            }
        }
    }
}
