//! The deterministic simulation's replacement for threads: blocking work runs in Tokio tasks, so that the simulation
//! decides its order and its delays.

use std::future::poll_fn;
use std::io;
use std::sync::OnceLock;
use std::task::ready;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

/// Runs `work` in one step, when the simulation schedules it.
pub(crate) fn spawn_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> JoinHandle<R> {
    tokio::spawn(with_simulated_delays("blocking work", async { work() }))
}

/// Lets the simulation delay a task whenever it is woken, as a busy or descheduled worker thread would.
pub(crate) fn with_simulated_delays<F: Future>(task: &'static str, future: F) -> impl Future<Output = F::Output> {
    let (mut future, mut delay) = (Box::pin(future), None);
    poll_fn(move |context| {
        if delay.is_none() {
            let time = SIMULATION_HOOKS.get().map(|hooks| (hooks.task_delay)(task)).filter(|time| !time.is_zero());
            delay = time.map(|time| Box::pin(tokio::time::sleep(time)));
        }
        if let Some(sleep) = &mut delay {
            ready!(sleep.as_mut().poll(context));
            delay = None;
        }
        future.as_mut().poll(context)
    })
}

/// Runs `work` to completion, and returns the receiver of the messages that it has sent. Everything else is paused
/// meanwhile, so no message is received, and the channel has to be unbounded.
pub(crate) fn spawn_producer_thread<T: Send + 'static>(
    name: &str,
    _queued_messages_max: usize,
    work: impl FnOnce(mpsc::Sender<T>) + Send + 'static,
) -> io::Result<mpsc::Receiver<T>> {
    let (sender, receiver) = mpsc::channel(Semaphore::MAX_PERMITS);
    // If the thread panicked, the panic hook has already reported it.
    let _ = std::thread::Builder::new().name(name.into()).spawn(move || work(sender))?.join();
    Ok(receiver)
}

/// The simulation's hooks, which it sets before it starts a node.
pub static SIMULATION_HOOKS: OnceLock<SimulationHooks> = OnceLock::new();

/// The hooks through which a node queries the simulation about its simulated host.
#[derive(Debug)]
pub struct SimulationHooks {
    /// How long the next write to the log's disk takes.
    pub disk_latency: fn() -> Duration,
    /// How long the state machine hangs before the next entry.
    pub apply_stall: fn() -> Duration,
    /// How long the installation of the next snapshot takes.
    pub install_latency: fn() -> Duration,
    /// How long the task with this name has to wait, now that it is woken.
    pub task_delay: fn(&'static str) -> Duration,
    /// The free space on a disk of 64 GiB. `None`: it cannot be measured.
    pub free_disk_bytes: fn() -> Option<u64>,
    /// The free part of 8 GiB of memory. A node that gets `None` when it starts has no memory limit.
    pub free_memory_bytes: fn() -> Option<u64>,
    /// The feature level that the node advertises, to simulate an older release. `None`: the latest.
    pub feature_level: fn() -> Option<u32>,
    /// Tells the simulation that renewals of these leases have reached a leader.
    pub on_renewal: fn(&[u64]),
}

/// A write to the disk takes time, in which the node may crash.
pub(crate) async fn simulate_disk_latency() {
    tokio::time::sleep(SIMULATION_HOOKS.get().map_or(Duration::ZERO, |hooks| (hooks.disk_latency)())).await;
}

pub(crate) async fn simulate_apply_stall() {
    if let Some(time) = SIMULATION_HOOKS.get().map(|hooks| (hooks.apply_stall)()).filter(|time| !time.is_zero()) {
        tokio::time::sleep(time).await;
    }
}

/// Waits for as long as a large store would take to load a snapshot.
pub(crate) async fn simulate_install_latency() {
    if let Some(time) = SIMULATION_HOOKS.get().map(|hooks| (hooks.install_latency)()).filter(|time| !time.is_zero()) {
        tokio::time::sleep(time).await;
    }
}

/// Stands in for a thread. It ends with the node.
pub(crate) struct DedicatedThread(JoinHandle<()>);

impl DedicatedThread {
    #[expect(clippy::unnecessary_wraps, reason = "as a thread")]
    pub(crate) fn start(_name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<Self> {
        Ok(Self(tokio::spawn(work)))
    }

    /// Returns at once: the simulation has one thread, so the task could not run while this call blocked.
    pub(crate) fn join(self) {}

    pub(crate) async fn join_async(self) {
        let _ = self.0.await;
    }
}
