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
/// Only for tasks of the server: an application's tasks may run in a `LocalSet`, where this would panic.
pub(crate) fn block_in_place_if_many<T>(changes: usize, work: impl FnOnce() -> T) -> T {
    let has_workers = || Handle::try_current().is_ok_and(|on| on.runtime_flavor() == RuntimeFlavor::MultiThread);
    if changes > CHANGES_AT_ONCE_MAX && has_workers() { tokio::task::block_in_place(work) } else { work() }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on_while_very_many_changes_are_looked_at() {
        let (sender, receiver) = mpsc::sync_channel(1);
        let looking = tokio::spawn(async move {
            tokio::spawn(async move { sender.send(()) });
            block_in_place_if_many(CHANGES_AT_ONCE_MAX + 1, || receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(looking.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn where_there_is_no_other_thread_the_work_is_done_all_the_same() {
        assert_eq!(block_in_place_if_many(CHANGES_AT_ONCE_MAX + 1, || 1), 1);
    }
}
