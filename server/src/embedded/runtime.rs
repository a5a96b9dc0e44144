//! The Tokio runtime of an embedded node: the application's, or one of its own.

use std::sync::Arc;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

/// Shared by the task that runs the node and by the in-process transport, whose clients need the runtime in order to
/// close. A dedicated runtime ends after the last of these, or with the application's runtime.
#[derive(Debug)]
pub(super) struct NodeRuntime {
    handle: Handle,
    _in_use: Option<oneshot::Sender<()>>,
}

impl NodeRuntime {
    /// Starts a runtime with this many workers, at least one. Without a number, it takes the caller's.
    pub(super) fn new(worker_threads: Option<usize>) -> io::Result<Arc<Self>> {
        let Some(workers) = worker_threads else {
            return Ok(Arc::new(Self { handle: Handle::current(), _in_use: None }));
        };
        let runtime =
            Builder::new_multi_thread().worker_threads(workers).thread_name("d-engine-worker").enable_all().build()?;
        let (handle, own) = (runtime.handle().clone(), OwnRuntime(Some(runtime)));
        let (in_use, unused) = oneshot::channel();
        // The application's runtime owns it, so that the node has ended when `main` returns. RocksDB's exit handlers
        // would crash a node that still runs.
        tokio::spawn(async move {
            let _ = unused.await;
            drop(crate::work::spawn_blocking(move || drop(own)));
        });
        Ok(Arc::new(Self { handle, _in_use: Some(in_use) }))
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }
}

/// Dropping it blocks until the threads of the runtime have ended.
struct OwnRuntime(Option<Runtime>);

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        // Tokio panics if a task waits for a runtime, so another thread does.
        thread::scope(|scope| drop(thread::Builder::new().spawn_scoped(scope, || drop(self.0.take()))));
        // Only if that thread could not start.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
