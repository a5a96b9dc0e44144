//! The Tokio runtime of an embedded node: the application's, or one of its own.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle, Runtime};

/// Shared by the task that runs the node and by the in-process transport, whose clients need the runtime to close. A
/// runtime of the node's own ends with the last of them.
#[derive(Debug)]
pub(super) struct NodeRuntime {
    handle: Handle,
    own: Option<Runtime>,
}

impl NodeRuntime {
    /// Starts a runtime with this many workers, at least one. Without a number, it takes the caller's.
    pub(super) fn new(worker_threads: Option<usize>) -> io::Result<Arc<Self>> {
        let start = |workers| {
            Builder::new_multi_thread().worker_threads(workers).thread_name("d-engine-worker").enable_all().build()
        };
        let own = worker_threads.map(start).transpose()?;
        let handle = own.as_ref().map_or_else(Handle::current, |own| own.handle().clone());
        Ok(Arc::new(Self { handle, own }))
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        // This may run in a task, which must not wait for a runtime.
        if let Some(own) = self.own.take() {
            own.shutdown_background();
        }
    }
}
