//! Keeps the processing of very large revisions from blocking the async runtime. A single range deletion may change a
//! million keys.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Processing or encoding more changes than this takes more than a few milliseconds. Tests use a low value, so that
/// they exercise the blocking path.
pub(super) const CHANGES_AT_ONCE_MAX: usize = if cfg!(test) { 8 } else { 10_000 };

/// Runs work whose duration grows with the number of changes. If there are many, another thread takes over this
/// thread's other tasks meanwhile: this thread may be the only worker, and a leader that sends no heartbeats loses its
/// leadership.
///
/// Call this only from the server's own tasks: an application's tasks may run in a `LocalSet`, where this would panic.
pub(crate) fn block_in_place_if_many<T>(change_count: usize, work: impl FnOnce() -> T) -> T {
    let has_workers =
        || Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if change_count > CHANGES_AT_ONCE_MAX && has_workers() { tokio::task::block_in_place(work) } else { work() }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn large_batch_does_not_block_other_tasks() {
        let (sender, receiver) = mpsc::sync_channel(1);
        let blocking_task = tokio::spawn(async move {
            tokio::spawn(async move { sender.send(()) });
            block_in_place_if_many(CHANGES_AT_ONCE_MAX + 1, || receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(blocking_task.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn large_batch_runs_on_current_thread_runtime() {
        assert_eq!(block_in_place_if_many(CHANGES_AT_ONCE_MAX + 1, || 1), 1);
    }
}
