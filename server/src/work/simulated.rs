//! Tasks that stand for threads: a simulation decides their order.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

/// Does `work` at once when its turn comes.
pub(crate) fn spawn_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> JoinHandle<R> {
    tokio::spawn(async { work() })
}

/// Has `work` send all its messages while everything else stands still, so any number of them may wait.
pub(crate) fn produce<T: Send + 'static>(
    name: &str,
    _waiting_max: usize,
    work: impl FnOnce(mpsc::Sender<T>) + Send + 'static,
) -> io::Result<mpsc::Receiver<T>> {
    let (sender, receiver) = mpsc::channel(Semaphore::MAX_PERMITS);
    // If it panicked, that was reported then.
    let _ = std::thread::Builder::new().name(name.into()).spawn(move || work(sender))?.join();
    Ok(receiver)
}

/// How long the next write to the disk of the running machine takes. The simulation says it.
pub static DISK_TIME: OnceLock<fn() -> Duration> = OnceLock::new();

/// A write to the disk takes time, in which the node may crash.
pub(crate) async fn disk_takes_time() {
    tokio::time::sleep(DISK_TIME.get().map_or(Duration::ZERO, |time| time())).await;
}

/// Stands for a thread. It ends with the node.
pub(crate) struct Thread(JoinHandle<()>);

impl Thread {
    #[expect(clippy::unnecessary_wraps, reason = "as a thread")]
    pub(crate) fn start(_name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<Self> {
        Ok(Self(tokio::spawn(work)))
    }

    /// Does not wait: nothing else would run.
    pub(crate) fn join(self) {}

    pub(crate) async fn ended(self) {
        let _ = self.0.await;
    }
}
