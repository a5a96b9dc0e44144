//! The single-threaded runtime of every command but the server.

use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::logging::{self, LogFormat};

/// A runtime for a process that sets up its logging elsewhere.
pub(crate) fn without_logging() -> Result<Runtime, Failure> {
    Builder::new_current_thread().enable_all().build().map_err(Failure::io("cannot start the runtime"))
}

/// Runs a command that talks to a cluster, on this thread.
pub(crate) fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    /// How long background tasks may take to end, such as leaving a queue: the runtime would abort them.
    const TASKS_TIMEOUT: Duration = Duration::from_secs(2);
    static NO_TASKS: Notify = Notify::const_new();

    let _logging = logging::start(LogFormat::Text, "warn", None, None)?;
    let runtime = Builder::new_current_thread()
        .enable_all()
        .on_thread_park(|| {
            if Handle::current().metrics().num_alive_tasks() == 0 {
                NO_TASKS.notify_waiters();
            }
        })
        .build()
        .map_err(Failure::io("cannot start the runtime"))?;
    let result = runtime.block_on(command);
    let _ = runtime.block_on(async { timeout(TASKS_TIMEOUT, NO_TASKS.notified()).await });
    runtime.shutdown_background();
    result
}
