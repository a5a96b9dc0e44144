//! Dedicated operating system threads for blocking work. The simulation replaces this module with `simulated`.

use std::io;
use std::thread::JoinHandle;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

/// Starts a thread without a runtime, and returns the receiver of the messages that `work` sends. The thread blocks
/// while `waiting_max` messages are queued.
pub(crate) fn spawn_producer_thread<T: Send + 'static>(
    name: &str,
    waiting_max: usize,
    work: impl FnOnce(mpsc::Sender<T>) + Send + 'static,
) -> io::Result<mpsc::Receiver<T>> {
    let (sender, receiver) = mpsc::channel(waiting_max);
    std::thread::Builder::new().name(name.into()).spawn(move || work(sender))?;
    Ok(receiver)
}

/// A thread that may outlive the runtime of the node.
pub(crate) struct DedicatedThread(JoinHandle<()>);

impl DedicatedThread {
    /// Starts a thread that runs `work`, which may block between its awaits, and may await time and messages.
    pub(crate) fn start(name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<Self> {
        let runtime = TimerRuntime(Some(Builder::new_current_thread().enable_time().build()?));
        let run = move || {
            if let Some(runtime) = &runtime.0 {
                runtime.block_on(work);
            }
        };
        Ok(Self(std::thread::Builder::new().name(name.into()).spawn(run)?))
    }

    /// Blocks until the thread has ended. If the thread panicked, the panic hook has already reported it.
    pub(crate) fn join(self) {
        let _ = self.0.join();
    }

    /// As [`join`](Self::join), and it blocks too, so only the work of another [`DedicatedThread`] may await it.
    pub(crate) async fn join_async(self) {
        self.join();
    }
}

/// The thread's own Tokio runtime, which provides only timers. If the thread cannot start, the runtime is dropped in
/// the caller's async task. Dropping a plain `Runtime` there would panic, so this wrapper shuts it down without
/// blocking.
struct TimerRuntime(Option<Runtime>);

impl Drop for TimerRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
