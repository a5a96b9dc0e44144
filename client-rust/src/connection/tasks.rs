//! The background tasks of a client. Everything the client or its connections spawn goes through here, so that all of
//! it ends with the client and can be awaited.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    pub(crate) runtime: Handle,
    pub(crate) closed: CancellationToken,
    tracker: TaskTracker,
}

impl Tasks {
    pub(crate) fn new(runtime: &Handle) -> Self {
        Self { runtime: runtime.clone(), closed: CancellationToken::new(), tracker: TaskTracker::new() }
    }

    /// Spawns `work`, which must end by itself once the client is closed.
    pub(crate) fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.tracker.spawn_on(work, &self.runtime)
    }

    /// Spawns `work`, and drops it when the client is closed. The result is then `None`.
    pub(crate) fn spawn_until_closed<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        self.spawn(self.closed.clone().run_until_cancelled_owned(work))
    }

    /// Whether the caller runs on the runtime of these tasks. Only then can it rely on them to enforce its deadlines:
    /// the caller's runtime may be running while that of the tasks is blocked or not polled.
    pub(crate) fn is_current_runtime(&self) -> bool {
        Handle::try_current().map_or(true, |here| here.id() == self.runtime.id())
    }

    /// Spawns an empty task. Once it has ended, the runtime of these tasks is known to run.
    pub(crate) fn probe(&self) -> JoinHandle<()> {
        self.spawn(std::future::ready(()))
    }

    /// Lets `work` be polled anywhere: without a runtime around it, its timers use the one of these tasks.
    pub(crate) fn with_runtime<F: Future + Unpin>(&self, work: F) -> WithRuntime<F> {
        let runtime = Handle::try_current().is_err().then(|| self.runtime.clone());
        WithRuntime { runtime, work }
    }

    /// Waits until all tasks have ended. To be called once the client is closed.
    pub(crate) async fn ended(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }
}

pub(crate) struct WithRuntime<F> {
    /// `None` if the caller has a runtime.
    runtime: Option<Handle>,
    work: F,
}

impl<F: Future + Unpin> Future for WithRuntime<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { runtime, work } = &mut *self;
        let _within = runtime.as_ref().map(Handle::enter);
        Pin::new(work).poll(cx)
    }
}

impl hyper::rt::Executor<Pin<Box<dyn Future<Output = ()> + Send>>> for Tasks {
    fn execute(&self, work: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.spawn_until_closed(work);
    }
}
