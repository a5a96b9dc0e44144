//! The Tokio runtime of an embedded node: the application's runtime, or a dedicated runtime.

use std::sync::Arc;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

/// The runtime on which a node runs. It is shared by the task that runs the node and by the in-process transport, whose
/// clients need the runtime in order to close. A dedicated runtime ends when the last of these owners is dropped, or
/// with the application's runtime.
#[derive(Debug)]
pub(super) struct NodeRuntime {
    handle: Handle,
    /// Dropping this sender ends the dedicated runtime. `None` if the node uses the application's runtime.
    _in_use: Option<oneshot::Sender<()>>,
}

impl NodeRuntime {
    /// Starts a runtime with this many workers. With none, the node uses the caller's runtime.
    pub(super) fn new(workers: usize) -> io::Result<Arc<Self>> {
        if workers == 0 {
            return Ok(Arc::new(Self { handle: Handle::current(), _in_use: None }));
        }
        let runtime =
            Builder::new_multi_thread().worker_threads(workers).thread_name("d-engine-worker").enable_all().build()?;
        let (handle, dedicated) = (runtime.handle().clone(), DedicatedRuntime(Some(runtime)));
        let (in_use, released) = oneshot::channel();
        // A task on the application's runtime owns the dedicated runtime, so that the node has ended when `main`
        // returns. Otherwise RocksDB's exit handlers, which run after `main`, would crash a node that is still running.
        tokio::spawn(async move {
            let _ = released.await;
            // Dropping the runtime blocks, so a blocking thread does it. This task does not wait for that thread.
            drop(crate::work::spawn_blocking(move || drop(dedicated)));
        });
        Ok(Arc::new(Self { handle, _in_use: Some(in_use) }))
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }
}

/// A dedicated runtime. Dropping it blocks until its threads have ended.
struct DedicatedRuntime(Option<Runtime>);

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        // Tokio panics if a task drops a runtime and waits for it, so another thread drops the runtime.
        thread::scope(|scope| drop(thread::Builder::new().spawn_scoped(scope, || drop(self.0.take()))));
        // The runtime is still here only if that thread could not start.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
