//! A process: a tokio runtime of its own, whose time passes only when the simulation steps it. A process that gets no
//! steps is paused, and one that is dropped is killed.

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use d_engine_tests::wait;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::clock::{self, Until};
use crate::host::Host;

/// In a step that takes no time, the tasks get so many turns.
const TURNS: usize = 4;

pub(crate) struct Process<T> {
    host: Rc<Host>,
    /// `None` only while the process is dropped.
    running: Option<(Runtime, LocalBoxFuture<'static, T>)>,
    /// The time of the run that its timers have reached.
    time: Duration,
    pub(crate) pause: Until,
}

impl<T> Process<T> {
    pub(crate) fn start(host: Rc<Host>, main: impl Future<Output = T> + 'static) -> Self {
        let runtime = host.enter(|| deterministic_builder().enable_time().start_paused(true).build());
        let runtime = runtime.expect("a runtime without threads or sockets can be built");
        Self { host, running: Some((runtime, Box::pin(main))), time: clock::elapsed(), pause: Until::default() }
    }

    /// Adds a task, which runs from the next step on.
    pub(crate) fn spawn<F: Future<Output: Send> + Send + 'static>(&self, task: F) -> Option<JoinHandle<F::Output>> {
        self.running.as_ref().map(|(runtime, _)| runtime.spawn(task))
    }

    /// Runs all tasks for `step`, which may be zero. Returns the result of `main` once it has ended; then the process must be dropped.
    pub(crate) fn step(&mut self, step: Duration) -> Option<T> {
        let (runtime, main) = self.running.as_mut().filter(|_| !self.pause.is_active())?;
        let missed = clock::elapsed().saturating_sub(self.time);
        self.time = clock::elapsed() + step;
        let pass = async {
            if step.is_zero() {
                for _ in 0..TURNS {
                    tokio::task::yield_now().await;
                }
            } else {
                wait::pass(step).await;
            }
        };
        let run = async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            // If `main` yielded in the last poll of `block_on`, its wakeup would be lost.
            tokio::select! {
                biased;
                () = pass => None,
                result = main => Some(result),
            }
        };
        self.host.enter(|| runtime.block_on(run))
    }
}

impl<T> Drop for Process<T> {
    fn drop(&mut self) {
        let Some((runtime, main)) = self.running.take() else { return };
        self.host.enter(|| {
            let handle = runtime.handle().clone();
            let _context = handle.enter();
            // Unlike a drop, this is allowed within the runtime of the process that kills this one.
            runtime.shutdown_background();
            drop(main);
        });
    }
}

/// The client reads its password with `spawn_blocking`. That thread must not race with the tasks, so it runs only once
/// they are all idle, and they wait until it has ended.
fn deterministic_builder() -> Builder {
    let (barrier, has_thread) = (Arc::new(Barrier::new(2)), Arc::new(AtomicBool::new(false)));
    let take_turns = move || {
        barrier.wait();
    };
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(1).thread_keep_alive(Duration::ZERO);
    builder.on_thread_start(take_turns.clone()).on_thread_stop(take_turns.clone());
    let is_spawned = Arc::clone(&has_thread);
    // The only callback that runs on the spawning thread.
    builder.thread_name_fn(move || {
        is_spawned.store(true, Ordering::Relaxed);
        "blocking".to_owned()
    });
    builder.on_thread_park(move || {
        if has_thread.swap(false, Ordering::Relaxed) {
            take_turns();
            take_turns();
        }
    });
    builder
}
