//! The client as it answers the operations of a queue.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_client::{
    Cache, CacheView, CancellationToken, Client, Error, HoldState, KeyRange, KeyValue, RegistrationState, Revision,
    TraceContext,
};
use d_engine_proto::defaults;
use d_engine_proto::v1::{self, answer, operation};

use crate::backlog::Backlog;
use crate::codes;
use crate::host_cache::{Generations, HostCache, Stamp};
use crate::messages::{ClientReply, ClientRequest, Close, Closed, EndBlock, Opened, Reply, Verdict, key_value};
use crate::notices::Notices;
use crate::resources::{Handles, RELEASE, ResourceError};
use crate::runtime::IoThread;

/// The request of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A request of the protocol.
    Protocol(operation::Request),
    /// A request that only a client serves.
    Client(ClientRequest),
}

/// A submitted operation without its id.
#[derive(Clone, Debug, PartialEq)]
pub struct Submission {
    /// The request.
    pub request: Request,
    /// Its timeout; `None`: the default.
    pub timeout: Option<Duration>,
    /// The prefix of its namespace, which its keys leave out.
    pub namespace: Option<Bytes>,
    /// The caller's span, if the host traces the request.
    pub trace: Option<TraceContext>,
}

/// Answers operations: the client, or an echo in the tests of the queue.
pub trait Core: Send + Sync + 'static {
    /// Answers one operation, also if `cancel` cancels it.
    fn call(&self, submission: Submission, cancel: CancellationToken) -> impl Future<Output = Reply> + Send;

    /// The thread on which its queues run.
    fn io_thread(&self) -> &IoThread;

    /// The backlog in which its queues record the operations that they have not passed on yet.
    fn backlog(&self) -> Backlog {
        Backlog::default()
    }
}

impl<C: Core> Core for Arc<C> {
    async fn call(&self, submission: Submission, cancel: CancellationToken) -> Reply {
        C::call(self, submission, cancel).await
    }

    fn io_thread(&self) -> &IoThread {
        C::io_thread(self)
    }

    fn backlog(&self) -> Backlog {
        C::backlog(self)
    }
}

/// The client, and the resources that a host has opened with it.
#[derive(Debug)]
pub struct ClientCore {
    client: Client,
    handles: Arc<Handles>,
    backlog: Backlog,
    io_thread: IoThread,
}

impl ClientCore {
    /// Answers operations with `client`; `notices` are those that it reports, and `io_thread` runs its tasks.
    #[must_use]
    pub fn new(client: Client, notices: Notices, io_thread: IoThread) -> Self {
        Self { client, handles: Arc::new(Handles::new(notices)), backlog: Backlog::default(), io_thread }
    }

    /// The client itself.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Its notices.
    #[must_use]
    pub fn notices(&self) -> &Notices {
        self.handles.notices()
    }

    /// Closes the client as [`Client::close_within`] does, and ends the wait for notices. Returns true if all blocks and
    /// calls have finished.
    ///
    /// First, pending claims of locks and elections are withdrawn, as no caller would be left to hold what they win.
    /// Releases get 5 seconds, even if `timeout` is shorter. The host's queues must stay open meanwhile, so that blocks
    /// can end.
    pub async fn close_within(&self, timeout: Duration) -> bool {
        self.close_inside(Some(timeout), &[]).await
    }

    /// The same for a caller that is inside the `blocks` of these handles. They are not waited for, and release
    /// what they hold when they end. Without a `timeout`, the default of all languages applies.
    pub async fn close_inside(&self, timeout: Option<Duration>, blocks: &[u64]) -> bool {
        let timeout = timeout.unwrap_or(Duration::from_millis(defaults::CLIENT_CLOSE_TIMEOUT_MS));
        self.skip_wait(blocks);
        let begun = Instant::now();
        self.backlog.begun().await;
        self.handles.leave_queues().await;
        let left = |limit: Duration| limit.saturating_sub(begun.elapsed());
        let finished = self.client.close_and_release_within(left(timeout), left(RELEASE)).await;
        // The tasks of the caches may notice the close only after this has returned.
        self.handles.end_generations();
        self.notices().end();
        finished
    }

    /// Serves a request to close. Its cancellation ends the wait for blocks and calls.
    async fn close_until(&self, Close { timeout_ms, inside }: Close, cancel: CancellationToken) -> Reply {
        let blocks: Vec<u64> = inside.iter().map(|block| block.handle).collect();
        let mut graceful = pin!(self.close_inside(timeout_ms.map(Duration::from_millis), &blocks));
        let finished = match cancel.run_until_cancelled(&mut graceful).await {
            Some(finished) => finished,
            // The close with the earliest deadline ends the waits of the others.
            None => tokio::join!(graceful, self.close_within(Duration::ZERO)).0,
        };
        Reply::Client(ClientReply::Closed(Closed { finished }))
    }
}

/// Queries that are answered at once, from memory.
impl ClientCore {
    /// Whether a lease, a lock or a leadership is still held.
    #[must_use]
    pub fn is_held(&self, handle: u64) -> bool {
        self.hold_state(handle) == HoldState::Held
    }

    /// The state of a lease, a lock or a leadership, also after the client was closed. A handle that was forgotten counts
    /// as released.
    #[must_use]
    pub fn hold_state(&self, handle: u64) -> HoldState {
        self.handles.hold_state(handle)
    }

    /// Whether it was really lost. Unlike [`hold_state`](Self::hold_state), this ignores the loss by which a closing
    /// client tells work to stop.
    #[must_use]
    pub fn is_lost(&self, handle: u64) -> bool {
        self.handles.actual_state(handle).loss().is_some()
    }

    /// The error of a lease, a lock or a leadership that was lost. `None` if it is held or was released.
    /// For a registration, the cause while it is superseded or has failed.
    #[must_use]
    pub fn hold_error(&self, handle: u64) -> Option<v1::OperationError> {
        self.handles.hold_error(handle).as_ref().map(codes::message)
    }

    /// The revision up to which nothing is left to deliver of a watch, apart from the last update, which may still be on
    /// its way: the greater one of this and the revision of the last update that the host has read is its position.
    /// `None`: no such watch is open. The revision advances while the host waits for the next update, also if only
    /// other keys change.
    #[must_use]
    pub fn cursor(&self, handle: u64) -> Option<Revision> {
        self.handles.cursor(handle)
    }

    /// The state of a registration. A handle that was forgotten counts as closed.
    #[must_use]
    pub fn registration_state(&self, handle: u64) -> RegistrationState {
        self.handles.registration(handle).map_or(RegistrationState::Closed, |registration| registration.state())
    }

    /// The cache behind a handle.
    #[must_use]
    pub fn cache(&self, handle: u64) -> Option<Cache> {
        self.handles.cache(handle).map(|host| host.cache.clone())
    }

    /// Records that a block begins under a lease, a lock, a leadership or a run. Closing the client waits for it, until it
    /// is released, finished or forgotten. Returns an error if it is not held: then the block must not run.
    #[must_use]
    pub fn begin_work(&self, handle: u64) -> Option<v1::OperationError> {
        let has_begun = self.handles.begin_work(handle);
        (!has_begun).then(|| codes::block_error(self.hold_state(handle), "began", v1::Outcome::NotApplied))
    }

    /// Keeps closing the client from waiting for the blocks of these handles.
    pub fn skip_wait(&self, blocks: &[u64]) {
        self.handles.skip_wait(blocks);
    }

    /// Ends a block as the request of that name does, for a host that cannot make or await a request. It releases in
    /// the background. Once the client is closed, the process may be about to exit, so it waits up to a second for that.
    #[must_use]
    pub fn end_block(&self, block: EndBlock) -> Verdict {
        self.io_thread.enter(move || self.handles.end_block_now(&block)).unwrap_or_default()
    }

    /// Ends all blocks of a host that can no longer run them. It releases nothing: closing the client does.
    pub fn abandon_work(&self) {
        let _ = self.io_thread.enter(|| self.handles.abandon_work());
    }

    /// For finalizers: forgets a handle once nothing needs it. That is when a hold or a registration has ended, or the last
    /// subscription of a cache. Until then, the client outlives this core.
    pub fn detach(&self, handle: u64) {
        let _ = self.io_thread.enter(|| self.handles.detach(handle));
    }

    /// Forgets a handle, which ends its resource. Background tasks inform the servers.
    pub fn forget(&self, handle: u64) {
        let _ = self.io_thread.enter(|| self.handles.forget(handle));
    }
}

/// Reads of caches. They fail if the cache has an error or has not loaded, if it or its client was closed, and for keys
/// outside its range.
#[expect(clippy::missing_errors_doc, reason = "they are the same for all")]
impl ClientCore {
    /// Reads one key, and returns it with the revision of the cache.
    pub fn cache_get(&self, handle: u64, key: &[u8]) -> Result<(Revision, Option<KeyValue>), v1::OperationError> {
        self.read_cache(handle, |host| {
            let view = host.cache.view()?;
            Ok((view.revision(), view.get(key)?.cloned()))
        })
    }

    /// Returns all keys of a cache, after checking that it covers `range`. An empty bound stands for that of the cache.
    pub fn cache_view(&self, handle: u64, range: &KeyRange) -> Result<CacheView, v1::OperationError> {
        self.read_cache(handle, |host| {
            let view = host.cache.view()?;
            view.range(range).map(drop)?;
            Ok(view)
        })
    }

    /// Reads one key for a host that keeps results.
    pub fn read_cache_key(&self, handle: u64, key: &[u8]) -> Result<(Option<KeyValue>, Stamp), v1::OperationError> {
        self.read_cache(handle, |host| host.read_key(key))
    }

    /// The same as [`cache_view`](Self::cache_view), for a host that keeps results. The stamp is for the keys in `range`.
    pub fn read_cache_range(&self, handle: u64, range: &KeyRange) -> Result<(CacheView, Stamp), v1::OperationError> {
        self.read_cache(handle, |host| host.read_range(range))
    }

    /// Reads one key into a message, which has either the stamp and the key if it exists, or the failure.
    #[must_use]
    pub fn cached_key(&self, handle: u64, key: &[u8]) -> Opened {
        match self.read_cache_key(handle, key) {
            Ok((found, stamp)) => Opened { kvs: found.into_iter().map(key_value).collect(), ..stamp.into() },
            Err(failure) => Opened { failure: Some(failure), ..Opened::default() },
        }
    }

    /// Reads a range into a message, which has either the stamp, the revision and the keys, or the failure.
    #[must_use]
    pub fn cached(&self, handle: u64, range: &KeyRange) -> Opened {
        let read = self.read_cache(handle, |host| {
            let (view, stamp) = host.read_range(range)?;
            let kvs = view.range(range)?.cloned().map(key_value).collect();
            Ok(Opened { revision: view.revision().get(), kvs, ..stamp.into() })
        });
        read.unwrap_or_else(|failure| Opened { failure: Some(failure), ..Opened::default() })
    }

    /// The generations by which the host validates the results that it keeps.
    #[must_use]
    pub fn cache_generations(&self, handle: u64) -> Generations {
        self.handles.cache(handle).map_or_else(Generations::default, |host| host.generations())
    }

    /// Why a cache has stopped updating. `None` during an outage, and before it has loaded.
    #[must_use]
    pub fn cache_error(&self, handle: u64) -> Option<v1::OperationError> {
        match self.cache(handle) {
            Some(cache) => cache.error().as_ref().map(codes::message),
            None => Some(ResourceError::UnknownHandle.into_message()),
        }
    }

    fn read_cache<T>(
        &self,
        handle: u64,
        read: impl FnOnce(&HostCache) -> Result<T, Error>,
    ) -> Result<T, v1::OperationError> {
        let host = self.handles.cache(handle).ok_or_else(|| ResourceError::UnknownHandle.into_message())?;
        read(&host).map_err(|error| codes::message(&error))
    }
}

impl Core for ClientCore {
    async fn call(&self, submission: Submission, cancel: CancellationToken) -> Reply {
        let Submission { request, timeout, namespace, trace } = submission;
        let mut client = self.client.cancelled_by(cancel.clone());
        if let Some(namespace) = namespace {
            client = client.namespace(namespace);
        }
        if let Some(parent) = trace {
            client = client.in_span(parent);
        }
        let request = match request {
            Request::Protocol(request) => request,
            // Boxed, as these futures are large and rarely needed.
            Request::Client(ClientRequest::Close(close)) => return Box::pin(self.close_until(close, cancel)).await,
            Request::Client(request) => return Box::pin(self.handles.call(&client, request, timeout, cancel)).await,
        };
        let mut call = client.request(request);
        if let Some(timeout) = timeout {
            call = call.timeout(timeout);
        }
        call.await.unwrap_or_else(|error| answer::Reply::Error(codes::message(&error))).into()
    }

    fn io_thread(&self) -> &IoThread {
        &self.io_thread
    }

    fn backlog(&self) -> Backlog {
        self.backlog.clone()
    }
}
