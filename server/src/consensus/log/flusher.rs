//! Fsyncs the log under the persistence strategy `MemFirst`, which acknowledges entries before the fsync. An fsync is
//! due after a number of entries or after an interval, whichever comes first. The flusher has its own thread, so that
//! the log's writer thread does not wait.
//!
//! The flusher does not decide what is acknowledged. It only bounds the time in which a power failure could lose
//! acknowledged entries. Votes, membership entries, truncations and the node's identity (its node ID, incarnation and
//! cluster ID) do not wait for it: the writer fsyncs them itself.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::consensus::failure::ThreadPanicGuard;
use crate::storage::{StorageEngine, StorageError};
use crate::work::DedicatedThread;

/// Publishes the first disk error.
pub(super) type DiskErrorSender = Arc<watch::Sender<Option<Arc<StorageError>>>>;

/// The handle of the thread. Dropping it does not end the thread; [`stop`](Self::stop) does.
pub(super) struct Flusher {
    shared: Arc<Shared>,
    thread: DedicatedThread,
}

struct Shared {
    unsynced: Mutex<Unsynced>,
    changed: Notify,
    /// An fsync is due once this many entries are unsynced.
    entries_max: u64,
    /// An fsync is due once the oldest unsynced write is this old.
    interval: Duration,
}

/// The writes that no fsync has started to cover yet.
#[derive(Default)]
struct Unsynced {
    entries: u64,
    /// When the oldest of these writes was made.
    since: Option<Instant>,
    stopping: bool,
}

impl Flusher {
    /// Starts the thread. The first failed fsync is sent to `disk_error`, after which nothing is acknowledged. `guard`
    /// turns a panic of the thread into a fatal error of the node.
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
                // A test can inject a panic here.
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

    /// Records that this many more entries were written without an fsync.
    pub(super) fn record_unsynced(&self, entries: u64) {
        let mut unsynced = self.shared.unsynced.lock();
        unsynced.entries = unsynced.entries.saturating_add(entries);
        let is_first_unsynced = unsynced.since.is_none();
        unsynced.since.get_or_insert_with(Instant::now);
        if is_first_unsynced || unsynced.entries >= self.shared.entries_max {
            self.shared.changed.notify_one();
        }
    }

    /// Fsyncs the pending writes and ends the thread.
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
