//! Holds the fatal error that stops a node. A node that has failed stays failed, and only its first error is kept.
//!
//! A task or thread that the whole node relies on runs under a guard. If the task panicked unguarded, the node would
//! keep responding without it. So the guard makes the panic the node's fatal error. A single client's request has no
//! guard: its panic closes only that client's connection.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt;
use tokio::sync::watch;

use super::start_error::StartError;

tokio::task_local! {
    /// The [`FatalError`] of the current task's node, for the tasks that openraft spawns, which cannot take it as an
    /// argument.
    static CURRENT: FatalError;
}

/// The fatal error of one node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct FatalError {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Whether `failure` holds a fatal error, which `StartError::Stopped` is not. An atomic, since every read of an
    /// embedded client checks it.
    failed: AtomicBool,
    failure: watch::Sender<Option<StartError>>,
}

impl FatalError {
    /// Makes `reason` the node's failure, unless it already has one. [`StartError::Stopped`] marks a normal shutdown:
    /// the tasks that watch `failure` see it too, but it is not logged, and `has_failed` stays false.
    pub fn fail(&self, reason: StartError) {
        self.shared.failure.send_if_modified(|failure| {
            let is_first_failure = failure.is_none();
            if is_first_failure {
                if !matches!(reason, StartError::Stopped) {
                    tracing::error!(%reason, "the node is stopping after a fatal error");
                    self.shared.failed.store(true, Ordering::Release);
                }
                *failure = Some(reason);
            }
            is_first_failure
        });
    }

    /// Watches the reason why the node stops: a fatal error, or `StartError::Stopped` after a normal shutdown.
    #[must_use]
    pub(crate) fn failure(&self) -> watch::Receiver<Option<StartError>> {
        self.shared.failure.subscribe()
    }

    #[must_use]
    pub(crate) fn has_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Acquire)
    }

    /// Runs `future`. A panic becomes the node's failure, which names `task`.
    pub(crate) fn guard<F: Future>(&self, task: &'static str, future: F) -> impl Future<Output = F::Output> + use<F> {
        let fatal_error = self.clone();
        #[cfg(simulation)]
        let future = crate::work::with_simulated_delays(task, future);
        async move {
            let mut future = pin!(future);
            let with_fault_point = poll_fn(|context| {
                fault_point(task);
                future.as_mut().poll(context)
            });
            // Unwind safe: nothing that the future leaves behind is used any more.
            match AssertUnwindSafe(with_fault_point).catch_unwind().await {
                Ok(output) => output,
                Err(panic) => {
                    fatal_error.fail(StartError::Panicked { task });
                    resume_unwind(panic)
                }
            }
        }
    }

    /// As [`guard`](Self::guard), for a thread: keep the returned guard on that thread for as long as it runs.
    pub(crate) fn guard_thread(&self, task: &'static str) -> ThreadPanicGuard {
        ThreadPanicGuard { fatal_error: self.clone(), task }
    }

    /// Runs `future` with this `FatalError` in a task-local variable. The code that spawns openraft's tasks finds it
    /// there, and so guards every openraft task that `future` starts, directly or not.
    pub(crate) fn guard_openraft_tasks<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// The [`FatalError`] of the current task's node, if the task was spawned under
    /// [`guard_openraft_tasks`](Self::guard_openraft_tasks).
    pub(crate) fn try_current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }
}

pub(crate) struct ThreadPanicGuard {
    fatal_error: FatalError,
    task: &'static str,
}

impl ThreadPanicGuard {
    /// A point at which a test can inject a panic. Call it in every iteration of the thread's loop.
    pub(crate) fn fault_point(&self) {
        fault_point(self.task);
    }
}

impl Drop for ThreadPanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fatal_error.fail(StartError::Panicked { task: self.task });
        }
    }
}

/// In builds for fault injection, panics if a test has asked for a panic in `task`. Otherwise does nothing.
#[cfg_attr(not(fault_points), expect(unused_variables, reason = "only a test has it panic"))]
fn fault_point(task: &'static str) {
    #[cfg(fault_points)]
    crate::faults::panic_if_armed(task);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_first_task_panic_is_recorded_as_failure() {
        let fatal_error = FatalError::default();
        tokio::spawn(fatal_error.guard("well", async {})).await.unwrap();
        assert!(fatal_error.failure().borrow().is_none());
        for task in ["first", "second"] {
            tokio::spawn(fatal_error.guard(task, async { panic!("as this test wants it") })).await.unwrap_err();
        }
        let failure = fatal_error.failure().borrow().clone();
        assert!(matches!(failure, Some(StartError::Panicked { task: "first" })), "{failure:?}");
    }

    #[test]
    fn thread_panic_is_recorded_as_failure() {
        let fatal_error = FatalError::default();
        let guard = fatal_error.guard_thread("thread");
        std::thread::spawn(move || {
            let _guard = guard;
            panic!("as this test wants it");
        })
        .join()
        .unwrap_err();
        let failure = fatal_error.failure().borrow().clone();
        assert!(matches!(failure, Some(StartError::Panicked { task: "thread" })), "{failure:?}");
    }
}
