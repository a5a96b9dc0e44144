//! Executes the operations of a queue with the Rust client.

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
use crate::resources::{Handles, RELEASE_TIMEOUT, ResourceError};
use crate::runtime::IoThread;

/// The request of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A request of the protocol.
    Protocol(operation::Request),
    /// A request that only a client serves.
    Client(ClientRequest),
}

impl From<operation::Request> for Request {
    fn from(request: operation::Request) -> Self {
        Self::Protocol(request)
    }
}

impl From<ClientRequest> for Request {
    fn from(request: ClientRequest) -> Self {
        Self::Client(request)
    }
}

/// A submitted operation without its id.
#[derive(Clone, Debug, PartialEq)]
pub struct Submission {
    /// The request.
    pub request: Request,
    /// The timeout, or `None` for the default.
    pub timeout: Option<Duration>,
    /// The namespace prefix, which the request's keys omit.
    pub namespace: Option<Bytes>,
    /// The caller's span, if the host traces the request.
    pub trace: Option<TraceContext>,
}

/// Executes operations. Tests of the queue replace the client with a fake.
pub trait Core: Send + Sync + 'static {
    /// Executes one operation. Returns a reply even if it is cancelled.
    fn call(&self, submission: Submission, cancel: CancellationToken) -> impl Future<Output = Reply> + Send;

    /// The thread on which its queues run.
    fn io_thread(&self) -> &IoThread;

    /// The backlog that its queues share.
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
    /// Wraps `client`, whose observer is `notices` and whose tasks run on `io_thread`.
    pub fn new(client: Client, notices: Notices, io_thread: IoThread) -> Self {
        Self { client, handles: Arc::new(Handles::new(notices)), backlog: Backlog::default(), io_thread }
    }

    /// The wrapped client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The client's buffered log records.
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

    /// Like [`close_within`](Self::close_within), for a caller that runs inside the blocks with these handles. The
    /// close does not wait for them, and they release their holds when they end. `None` means the default timeout.
    pub async fn close_inside(&self, timeout: Option<Duration>, blocks: &[u64]) -> bool {
        let timeout = timeout.unwrap_or(Duration::from_millis(defaults::CLIENT_CLOSE_TIMEOUT_MS));
        self.exclude_from_close_wait(blocks);
        let start = Instant::now();
        self.backlog.wait_until_empty().await;
        self.handles.withdraw_claims().await;
        let left = |limit: Duration| limit.saturating_sub(start.elapsed());
        let finished = self.client.close_and_release_within(left(timeout), left(RELEASE_TIMEOUT)).await;
        // The tasks of the caches may notice the close only after this has returned.
        self.handles.end_generations();
        self.notices().end();
        finished
    }

    /// Handles a close request. Cancelling it stops the wait for blocks and calls.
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

impl ClientCore {
    /// Whether a lease, a lock or a leadership is still held.
    pub fn is_held(&self, handle: u64) -> bool {
        self.hold_state(handle) == HoldState::Held
    }

    /// The state of a lease, a lock or a leadership, also after the client was closed. A handle that was forgotten counts
    /// as released.
    pub fn hold_state(&self, handle: u64) -> HoldState {
        self.handles.hold_state(handle)
    }

    /// Whether a hold is lost. Unlike [`hold_state`](Self::hold_state), this ignores the loss that a closing client
    /// reports to make work stop.
    pub fn is_lost(&self, handle: u64) -> bool {
        self.handles.actual_state(handle).loss().is_some()
    }

    /// The error of a lease, a lock or a leadership that was lost. `None` if it is held or was released.
    /// For a registration, the cause while it is superseded or has failed.
    pub fn hold_error(&self, handle: u64) -> Option<v1::OperationError> {
        self.handles.hold_error(handle).as_ref().map(codes::encode)
    }

    /// The revision up to which a watch has delivered all changes, or `None` if there is no such watch. The last update
    /// may still be in transit, so the host's position is the maximum of this and the revision of the last update that
    /// it has read. While the host waits for an update, the revision advances even if only other keys change.
    pub fn cursor(&self, handle: u64) -> Option<Revision> {
        self.handles.cursor(handle)
    }

    /// The state of a registration. A handle that was forgotten counts as closed.
    pub fn registration_state(&self, handle: u64) -> RegistrationState {
        self.handles.registration(handle).map_or(RegistrationState::Closed, |registration| registration.state())
    }

    /// The cache behind a handle.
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

    /// Makes a closing client not wait for the blocks with these handles.
    pub fn exclude_from_close_wait(&self, blocks: &[u64]) {
        self.handles.exclude_from_close_wait(blocks);
    }

    /// The synchronous form of the `EndBlock` request, which releases in the background. If the client is closed, the
    /// process may be about to exit, so this waits up to a second for the release.
    #[must_use]
    pub fn end_block(&self, block: EndBlock) -> Verdict {
        self.io_thread.enter(move || self.handles.end_block_now(&block)).unwrap_or_default()
    }

    /// Ends all blocks of a host that can no longer run them. It releases nothing: closing the client does.
    pub fn abandon_work(&self) {
        let _ = self.io_thread.enter(|| self.handles.abandon_work());
    }

    /// For finalizers: forgets a handle once its hold or registration has ended, or the last subscription of its cache.
    /// Until then, the client outlives this core.
    pub fn detach(&self, handle: u64) {
        let _ = self.io_thread.enter(|| self.handles.detach(handle));
    }

    /// Forgets a handle, which closes its resource. Background tasks inform the servers.
    pub fn forget(&self, handle: u64) {
        let _ = self.io_thread.enter(|| self.handles.forget(handle));
    }
}

/// Reads of caches. They fail if the cache has an error or has not loaded, if it or its client was closed, and for keys
/// outside its range.
impl ClientCore {
    /// Reads one key, and returns it with the revision of the cache.
    pub fn cache_get(&self, handle: u64, key: &[u8]) -> Result<(Revision, Option<KeyValue>), v1::OperationError> {
        self.read_cache(handle, |host| {
            let view = host.cache.view()?;
            Ok((view.revision(), view.get(key)?.cloned()))
        })
    }

    /// Returns all keys of a cache, after checking that it covers `range`. An empty bound means the cache's bound.
    pub fn cache_view(&self, handle: u64, range: &KeyRange) -> Result<CacheView, v1::OperationError> {
        self.read_cache(handle, |host| {
            let view = host.cache.view()?;
            view.range(range).map(drop)?;
            Ok(view)
        })
    }

    /// Reads one key, for a host that memoizes results.
    pub fn read_cache_key(&self, handle: u64, key: &[u8]) -> Result<(Option<KeyValue>, Stamp), v1::OperationError> {
        self.read_cache(handle, |host| host.read_key(key))
    }

    /// Like [`cache_view`](Self::cache_view), for a host that memoizes results. The stamp covers the keys in `range`.
    pub fn read_cache_range(&self, handle: u64, range: &KeyRange) -> Result<(CacheView, Stamp), v1::OperationError> {
        self.read_cache(handle, |host| host.read_range(range))
    }

    /// Reads one key into a message, which has either the stamp and the key if it exists, or the failure.
    pub fn cached_key(&self, handle: u64, key: &[u8]) -> Opened {
        match self.read_cache_key(handle, key) {
            Ok((found, stamp)) => Opened { kvs: found.into_iter().map(key_value).collect(), ..stamp.into() },
            Err(failure) => Opened { failure: Some(failure), ..Opened::default() },
        }
    }

    /// Reads a range into a message, which has either the stamp, the revision and the keys, or the failure.
    pub fn cached(&self, handle: u64, range: &KeyRange) -> Opened {
        let read = self.read_cache(handle, |host| {
            let (view, stamp) = host.read_range(range)?;
            let kvs = view.range(range)?.cloned().map(key_value).collect();
            Ok(Opened { revision: view.revision().get(), kvs, ..stamp.into() })
        });
        read.unwrap_or_else(|failure| Opened { failure: Some(failure), ..Opened::default() })
    }

    /// The generations against which the host validates its memoized results.
    pub fn cache_generations(&self, handle: u64) -> Generations {
        self.handles.cache(handle).map_or_else(Generations::default, |host| host.generations())
    }

    /// Why a cache has stopped updating. `None` during an outage, and before it has loaded.
    pub fn cache_error(&self, handle: u64) -> Option<v1::OperationError> {
        match self.cache(handle) {
            Some(cache) => cache.error().as_ref().map(codes::encode),
            None => Some(ResourceError::UnknownHandle.into_message()),
        }
    }

    fn read_cache<T>(
        &self,
        handle: u64,
        read: impl FnOnce(&HostCache) -> Result<T, Error>,
    ) -> Result<T, v1::OperationError> {
        let host = self.handles.cache(handle).ok_or_else(|| ResourceError::UnknownHandle.into_message())?;
        read(&host).map_err(|error| codes::encode(&error))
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
        call.await.unwrap_or_else(|error| answer::Reply::Error(codes::encode(&error))).into()
    }

    fn io_thread(&self) -> &IoThread {
        &self.io_thread
    }

    fn backlog(&self) -> Backlog {
        self.backlog.clone()
    }
}
