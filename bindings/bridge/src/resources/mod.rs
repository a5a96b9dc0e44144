//! The resources that a host has opened and uses by handles: watches, leases that are kept alive, locks, leaderships,
//! runs of jobs, candidates and observers of elections, caches, registrations and updates in progress.

mod blocks;
mod claims;
mod lifetime;
mod updates;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use d_engine_client::{
    CacheChanges, CancellationToken, Candidate, Client, ElectionObserver, Error, ErrorKind, HoldState, JobRun,
    KeyRange, Leadership, LeaseId, LeaseKeeper, LockGuard, LossReason, Registration, RegistrationState, Revision,
    SnapshotWatch, UpdateSteps, WatchStream, WatchUpdate,
};
use d_engine_proto::v1::{self, answer, operation};
use futures_util::{FutureExt, Stream, StreamExt, TryStream, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, watch};

use self::lifetime::Usage;
use crate::codes;
use crate::host_cache::HostCache;
use crate::messages::{
    ClientReply, ClientRequest, Done, FinishRun, Found, Handle, Leader, NextState, OpenWatch, Opened, Proclaim, Reach,
    Register, Reply, StateChange, Update, Values, key_value,
};
use crate::notices::Notices;
use crate::replies::{cache_update, leads, message, status};
use crate::runtime::without_blocking;
use crate::{conditional, inspection, once, pages};

/// The open resources of a client, by handle.
#[derive(Debug)]
pub(crate) struct Handles {
    entries: Mutex<HashMap<u64, Entry>>,
    notices: Notices,
    /// True once the client begins to close. Each pending claim of a lock or a leadership has a receiver.
    closing: watch::Sender<bool>,
    /// The latest handle. None is used twice, as a host may be late to forget one.
    last: AtomicU64,
}

impl Drop for Handles {
    fn drop(&mut self) {
        self.notices.end();
    }
}

/// The resource behind a handle.
#[derive(Debug)]
struct Entry {
    resource: Resource,
    /// Cancelled when the handle is forgotten, which ends all waits for the resource.
    gone: CancellationToken,
    usage: Usage,
    /// Whether its block has closed the client or finished its run, and so was not cut short by the close.
    has_ended_itself: bool,
}

/// Time for a release, unless the host sets a timeout.
pub(crate) const RELEASE: Duration = Duration::from_secs(5);

/// How often a subscription that waits for its cache to recover checks it. The cache itself retries every few seconds.
const RECOVERY_CHECK: Duration = Duration::from_millis(250);

#[derive(Clone, Debug)]
enum Resource {
    Watch(Arc<SharedStream<Updates>>, Cursor),
    Observer(Arc<SharedStream<ElectionObserver>>),
    Lease(Arc<LeaseKeeper>),
    Lock(Arc<LockGuard>),
    Run(Arc<JobRun>),
    Leadership(Arc<Leadership>),
    Candidate(Arc<AsyncMutex<Candidate>>),
    Cache(Arc<HostCache>),
    /// With the handle of the cache, which must be able to end before this.
    CacheChanges(Arc<AsyncMutex<CacheChanges>>, u64),
    Registration(Arc<Registration>),
    Update(Arc<AsyncMutex<UpdateSteps>>),
}

impl Resource {
    fn hold_state(&self) -> HoldState {
        match self {
            Self::Lock(lock) => lock.hold_state(),
            Self::Run(run) => run.hold_state(),
            Self::Leadership(leadership) => leadership.hold_state(),
            Self::Lease(lease) => lease.hold_state(),
            _ => HoldState::Released,
        }
    }

    fn actual_state(&self) -> HoldState {
        match self {
            Self::Lock(lock) => lock.actual_state(),
            Self::Run(run) => run.actual_state(),
            Self::Leadership(leadership) => leadership.actual_state(),
            Self::Lease(lease) => lease.actual_state(),
            _ => HoldState::Released,
        }
    }

    fn end_generations(&self) {
        if let Self::Cache(host) = self {
            host.end_generations();
        }
    }

    /// Whether other claimants may wait for it.
    fn is_claimed(&self) -> bool {
        matches!(self, Self::Lock(_) | Self::Run(_) | Self::Leadership(_))
    }
}

/// The revision up to which a watch was delivered: readable while another task waits for the next update.
type Cursor = Arc<AtomicU64>;

/// A watch that shares its cursor.
#[derive(Debug)]
struct Updates {
    watch: WatchStream,
    cursor: Cursor,
}

impl Stream for Updates {
    type Item = Result<WatchUpdate, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.watch.poll_next_unpin(context);
        // It may have moved without an update. One that is on its way to the host does not count yet: a host that stored
        // the cursor and then ended would lose it.
        if next.is_pending() {
            self.cursor.store(self.watch.cursor().get(), Ordering::Relaxed);
        }
        next
    }
}

/// A stream that hosts read until an error ends it. Concurrent readers take turns.
#[derive(Debug)]
struct SharedStream<S>(AsyncMutex<StreamState<S>>);

#[derive(Debug)]
enum StreamState<S> {
    Open(S),
    /// The error is kept for all readers, since the first one may have been cancelled while it received it.
    Ended(Error),
}

impl<S: TryStream<Error = Error> + Unpin> SharedStream<S> {
    fn new(stream: S) -> Arc<Self> {
        Arc::new(Self(AsyncMutex::new(StreamState::Open(stream))))
    }

    /// Waits for the next item. Dropping the future loses none.
    async fn next(&self) -> Result<S::Ok, ResourceError> {
        let mut state = self.0.lock().await;
        let stream = match &mut *state {
            StreamState::Open(stream) => stream,
            StreamState::Ended(error) => return Err(error.clone().into()),
        };
        let next = stream.try_next().await;
        if let Err(error) = &next {
            *state = StreamState::Ended(error.clone());
        }
        // The stream ends only after an error.
        next?.ok_or(ResourceError::Closed)
    }
}

/// Why a client request failed.
pub(crate) enum ResourceError {
    Call(Error),
    /// The request is malformed.
    Invalid(&'static str),
    /// There is no such handle, or it is of another kind.
    UnknownHandle,
    Cancelled,
    /// The wait for a release was cancelled. The release goes on.
    ReleaseUnfinished,
    /// The claim of a scheduled time was dropped. Unlike that of a lock, it may have a lasting effect.
    ClaimInterrupted(ErrorKind),
    /// Nothing happened in time.
    TimedOut,
    /// The client was closed.
    Closed,
}

impl From<Error> for ResourceError {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

impl ResourceError {
    pub(crate) fn into_message(self) -> v1::OperationError {
        use v1::Outcome::{NotApplied, Unknown};
        let (kind, outcome, message) = match self {
            Self::Call(error) => return codes::message(&error),
            Self::Invalid(message) => (ErrorKind::InvalidArgument, NotApplied, message),
            Self::Cancelled => (ErrorKind::Cancelled, NotApplied, "the wait was cancelled"),
            Self::ReleaseUnfinished => (
                ErrorKind::Cancelled,
                Unknown,
                "the wait was cancelled: the release continues, at most until the lease expires",
            ),
            Self::ClaimInterrupted(kind) => {
                (kind, Unknown, "the claim was interrupted: if it had won the scheduled time, that run is abandoned")
            }
            Self::TimedOut => (ErrorKind::DeadlineExceeded, NotApplied, "the wait timed out"),
            Self::Closed => (ErrorKind::Closed, NotApplied, "the client was closed"),
            Self::UnknownHandle => {
                (ErrorKind::Closed, NotApplied, "the watch, cache, election or registration was closed")
            }
        };
        codes::local_error(kind, outcome, message.to_owned())
    }
}

impl Handles {
    pub(crate) fn notices(&self) -> &Notices {
        &self.notices
    }

    pub(crate) fn new(notices: Notices) -> Self {
        Self { entries: Mutex::default(), notices, closing: watch::Sender::new(false), last: AtomicU64::new(0) }
    }

    /// Withdraws all pending claims of locks and leaderships, and rejects new ones.
    pub(crate) async fn leave_queues(&self) {
        self.closing.send_replace(true);
        self.closing.closed().await;
    }

    /// Serves a request. The calls of `client` are cancelled by `cancel`.
    pub(crate) async fn call(
        self: &Arc<Self>,
        client: &Client,
        request: ClientRequest,
        timeout: Option<Duration>,
        cancel: CancellationToken,
    ) -> Reply {
        // For requests that take several calls, or whose calls have no timeout of their own.
        let timed_client = || timeout.map_or_else(|| client.clone(), |timeout| client.within(timeout));
        // For reads of several pages, which share one timeout even if it is the default.
        let paging_client = || client.within(timeout.unwrap_or_else(|| client.call_timeout()));
        let result = match request {
            ClientRequest::Status(address) => match timed_client().status(&address).await {
                // The protocol has a reply for it.
                Ok(status) => return v1::answer::Reply::Status(self::status(status)).into(),
                Err(error) => Err(error.into()),
            },
            ClientRequest::WriteIf(write) => match conditional::write_if(&timed_client(), write).await {
                Ok(written) => return v1::answer::Reply::CompareAndSwap(written).into(),
                Err(error) => Err(error),
            },
            ClientRequest::BeginUpdate(begin) => self.begin_update(client, begin, timeout).await,
            ClientRequest::CommitUpdate(commit) => self.commit_update(commit, cancel).await,
            ClientRequest::Readiness(_) => inspection::readiness(&timed_client()).await,
            ClientRequest::LockStatus(claim) => inspection::lock_status(&paging_client(), claim).await,
            ClientRequest::Jobs(list) => inspection::jobs(&paging_client(), list).await,
            ClientRequest::Watch(create) => self.watch(client, create, timeout).await,
            ClientRequest::WatchFromSnapshot(create) => self.watch_from_snapshot(&timed_client(), create).await,
            ClientRequest::Cache(range) => self.fill_cache(&timed_client(), range).await,
            ClientRequest::LazyCache(range) => {
                let cache = HostCache::new(client.cache(interval(range)).lazy());
                Ok(self.opened(Resource::Cache(cache), Opened::default()))
            }
            ClientRequest::WatchCache(Handle { handle }) => wait(timeout, &cancel, self.watch_cache(handle)).await,
            ClientRequest::KeepLease(lease) => self.keep_lease(client, &lease, timeout).await,
            ClientRequest::Lock(claim) => self.lock(client, claim, timeout, cancel).await,
            ClientRequest::Campaign(claim) => self.campaign(client, claim, timeout, cancel).await,
            ClientRequest::Candidate(claim) => Ok(self.candidate(client, &claim)),
            ClientRequest::NextTerm(candidate) => self.next_term(candidate, cancel).await,
            ClientRequest::EndBlock(block) => Ok(ClientReply::Verdict(self.end_block(&block, &cancel).await)),
            ClientRequest::RangePage(page) => pages::range(client, page, timeout).await,
            ClientRequest::HistoryPage(page) => pages::history(client, page, timeout).await,
            ClientRequest::LeasePage(page) => pages::leases(client, page, timeout).await,
            ClientRequest::Close(_) => Err(ResourceError::Invalid("only the core closes its client")),
            ClientRequest::Observe(claim) => match timed_client().election(claim.name).observe().await {
                Ok(observer) => Ok(self.opened(Resource::Observer(SharedStream::new(observer)), Opened::default())),
                Err(error) => Err(error.into()),
            },
            ClientRequest::AskLeader(claim) => match timed_client().election(claim.name).leader().await {
                Ok(leader) => Ok(ClientReply::Leader(leader.map_or_else(Leader::default, leads))),
                Err(error) => Err(error.into()),
            },
            ClientRequest::Release(Handle { handle }) => self.release(handle, None, timeout, &cancel).await.map(done),
            ClientRequest::Once(claim) => match once::request(client, &claim, timeout) {
                Some(request) => self.once(request, cancel).await,
                None => Err(ResourceError::Invalid("the name of the job is not valid UTF-8")),
            },
            ClientRequest::Finish(FinishRun { handle, failed, error }) => {
                let result = if failed { Err(String::from_utf8_lossy(&error).into_owned()) } else { Ok(()) };
                self.release(handle, Some(result), timeout, &cancel).await.map(|()| self.note_own_end(handle)).map(done)
            }
            ClientRequest::Proclaim(proclaim) => self.proclaim(&timed_client(), proclaim).await,
            ClientRequest::Forget(Handle { handle }) => {
                self.forget(handle);
                Ok(ClientReply::Done(Done {}))
            }
            // A timer would take a millisecond.
            ClientRequest::Lost(Handle { handle })
                if timeout == Some(Duration::ZERO) && self.hold_state(handle) == HoldState::Held =>
            {
                Err(ResourceError::TimedOut)
            }
            ClientRequest::Lost(Handle { handle }) => wait(timeout, &cancel, self.lost(handle)).await,
            ClientRequest::NextUpdate(Handle { handle }) => wait(timeout, &cancel, self.next_update(handle)).await,
            ClientRequest::NextLeader(Handle { handle }) => wait(timeout, &cancel, self.next_leader(handle)).await,
            ClientRequest::Register(register) => self.register(client, register, timeout).await,
            ClientRequest::WaitRegistered(Handle { handle }) => wait(timeout, &cancel, self.registered(handle)).await,
            ClientRequest::NextState(next) => wait(timeout, &cancel, self.next_state(next).map(Ok)).await,
            ClientRequest::Reach(reach) => wait(timeout, &cancel, self.reach(reach)).await,
            ClientRequest::GetValues(keys) => get_values(client, keys, timeout).await,
            ClientRequest::NextNotice(_) => wait(timeout, &cancel, self.next_notice()).await,
        };
        result.map_or_else(|error| answer::Reply::Error(error.into_message()).into(), Reply::Client)
    }

    fn opened(&self, resource: Resource, opened: Opened) -> ClientReply {
        let handle = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let entry = Entry { resource, gone: CancellationToken::new(), usage: Usage::Open, has_ended_itself: false };
        self.entries.lock().insert(handle, entry);
        ClientReply::Opened(Opened { handle, ..opened })
    }

    /// The resource, and the token that is cancelled when its handle is forgotten.
    fn find(&self, handle: u64) -> Result<(Resource, CancellationToken), ResourceError> {
        let entries = self.entries.lock();
        let entry = entries.get(&handle).ok_or(ResourceError::UnknownHandle)?;
        Ok((entry.resource.clone(), entry.gone.clone()))
    }

    /// Forgets a handle, which ends its resource and all waits for it. A lock or a leadership is released in the
    /// background, by the runtime that the caller is in.
    pub(crate) fn forget(&self, handle: u64) {
        let mut entries = self.entries.lock();
        let Some(Entry { resource, gone, usage, .. }) = entries.remove(&handle) else { return };
        // Under the lock, so that a concurrent close does not return earlier.
        resource.end_generations();
        drop(entries);
        // A release that has failed is retried anyway. Closing the client would wait for a second one.
        let is_released = matches!(usage, Usage::Released);
        if !is_released && (resource.is_claimed() || matches!(resource, Resource::Registration(_))) {
            // Dropping it here might not release it yet: a wait for its loss may refer to it a moment longer.
            release_in_background(resource);
        }
        gone.cancel();
    }

    pub(crate) fn hold_state(&self, handle: u64) -> HoldState {
        self.find(handle).map_or(HoldState::Released, |(resource, _)| resource.hold_state())
    }

    pub(crate) fn actual_state(&self, handle: u64) -> HoldState {
        self.find(handle).map_or(HoldState::Released, |(resource, _)| resource.actual_state())
    }

    pub(crate) fn hold_error(&self, handle: u64) -> Option<Error> {
        let (resource, _) = self.find(handle).ok()?;
        match resource {
            Resource::Registration(registration) => registration.error(),
            _ if resource.hold_state().loss().is_none() => None,
            Resource::Lock(lock) => lock.check().err(),
            Resource::Run(run) => run.check().err(),
            Resource::Leadership(leadership) => leadership.check().err(),
            Resource::Lease(lease) => lease.check().err(),
            _ => None,
        }
    }

    pub(crate) fn cache(&self, handle: u64) -> Option<Arc<HostCache>> {
        match &self.entries.lock().get(&handle)?.resource {
            Resource::Cache(cache) => Some(Arc::clone(cache)),
            _ => None,
        }
    }

    /// Ends the generations of all caches.
    pub(crate) fn end_generations(&self) {
        self.entries.lock().values().for_each(|entry| entry.resource.end_generations());
    }

    pub(crate) fn registration(&self, handle: u64) -> Option<Arc<Registration>> {
        match self.find(handle).map(|(resource, _)| resource) {
            Ok(Resource::Registration(registration)) => Some(registration),
            _ => None,
        }
    }

    /// The revision up to which a watch was delivered.
    pub(crate) fn cursor(&self, handle: u64) -> Option<Revision> {
        match self.find(handle).map(|(resource, _)| resource) {
            Ok(Resource::Watch(_, cursor)) => Some(Revision(cursor.load(Ordering::Relaxed))),
            _ => None,
        }
    }

    fn opened_watch(&self, watch: WatchStream, kvs: Vec<v1::KeyValue>) -> ClientReply {
        let revision = watch.cursor().get();
        let cursor = Arc::new(AtomicU64::new(revision));
        let updates = SharedStream::new(Updates { watch, cursor: Arc::clone(&cursor) });
        self.opened(Resource::Watch(updates, cursor), Opened { revision, kvs, ..Opened::default() })
    }

    async fn watch(
        &self,
        client: &Client,
        create: OpenWatch,
        timeout: Option<Duration>,
    ) -> Result<ClientReply, ResourceError> {
        let mut watch = client.watch_range(interval(create.range.unwrap_or_default()));
        if create.from_revision != 0 {
            watch = watch.from(Revision(create.from_revision));
        }
        if create.previous {
            watch = watch.previous();
        }
        if create.keys_only {
            watch = watch.keys_only();
        }
        if create.no_deletes {
            watch = watch.puts_only();
        }
        if create.no_puts {
            watch = watch.deletes_only();
        }
        if create.progress {
            watch = watch.progress();
        }
        if let Some(timeout) = timeout {
            watch = watch.timeout(timeout);
        }
        Ok(self.opened_watch(watch.await?, Vec::new()))
    }

    async fn watch_from_snapshot(&self, client: &Client, create: OpenWatch) -> Result<ClientReply, ResourceError> {
        if create.from_revision != 0 || create.no_puts || create.no_deletes || create.keys_only {
            let message = "a watch from a snapshot takes no start revision and no filter: remove that option";
            return Err(ResourceError::Invalid(message));
        }
        let mut watch = client.watch_from_snapshot(interval(create.range.unwrap_or_default()));
        if create.previous {
            watch = watch.previous();
        }
        if create.progress {
            watch = watch.progress();
        }
        let SnapshotWatch { kvs, watch, .. } = watch.await?;
        Ok(self.opened_watch(watch, without_blocking(kvs.len(), || kvs.into_iter().map(key_value).collect())))
    }

    async fn fill_cache(&self, client: &Client, range: v1::KeyRange) -> Result<ClientReply, ResourceError> {
        let cache = HostCache::new(client.cache(interval(range)).await?);
        Ok(self.opened(Resource::Cache(cache), Opened::default()))
    }

    async fn watch_cache(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        let (Resource::Cache(host), gone) = self.find(handle)? else {
            return Err(ResourceError::UnknownHandle);
        };
        let cache = &host.cache;
        let readable = async {
            loop {
                match cache.loaded().await.and_then(|()| cache.view_and_changes()) {
                    Err(error) if error.kind() != ErrorKind::Closed => tokio::time::sleep(RECOVERY_CHECK).await,
                    read => return read,
                }
            }
        };
        let (view, changes) = gone.run_until_cancelled(readable).await.ok_or(ResourceError::UnknownHandle)??;
        let kvs = without_blocking(view.len(), || view.iter().cloned().map(key_value).collect());
        let opened = Opened { revision: view.revision().get(), kvs, ..Opened::default() };
        Ok(self.opened(Resource::CacheChanges(Arc::new(AsyncMutex::new(changes)), handle), opened))
    }

    async fn keep_lease(
        &self,
        client: &Client,
        lease: &v1::LeaseGrantRequest,
        timeout: Option<Duration>,
    ) -> Result<ClientReply, ResourceError> {
        let mut keep = client.keep_lease(Duration::from_millis(lease.ttl_ms)).id(LeaseId(lease.lease));
        if let Some(timeout) = timeout {
            keep = keep.timeout(timeout);
        }
        let keeper = keep.await?;
        let ttl_ms = u64::try_from(keeper.ttl().as_millis()).unwrap_or(u64::MAX);
        let opened = Opened { lease: keeper.id().get(), ttl_ms, ..Opened::default() };
        Ok(self.opened(Resource::Lease(Arc::new(keeper)), opened))
    }

    async fn register(
        &self,
        client: &Client,
        Register { key, value, ttl_ms }: Register,
        timeout: Option<Duration>,
    ) -> Result<ClientReply, ResourceError> {
        let mut register = client.register(key, value);
        if ttl_ms != 0 {
            register = register.ttl(Duration::from_millis(ttl_ms));
        }
        if let Some(timeout) = timeout {
            register = register.timeout(timeout);
        }
        Ok(self.opened(Resource::Registration(Arc::new(register.await?)), Opened::default()))
    }

    async fn registered(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        self.registration(handle).ok_or(ResourceError::UnknownHandle)?.wait_registered().await?;
        Ok(ClientReply::Done(Done {}))
    }

    async fn next_state(&self, NextState { handle, known }: NextState) -> ClientReply {
        let state = match self.registration(handle).map(|registration| (registration.state(), registration)) {
            Some((state, registration)) if state as u32 == known => registration.next_state(state).await,
            Some((state, _)) => state,
            None => RegistrationState::Closed,
        };
        ClientReply::StateChange(StateChange { state: state as u32 })
    }

    async fn proclaim(
        &self,
        client: &Client,
        Proclaim { handle, value }: Proclaim,
    ) -> Result<ClientReply, ResourceError> {
        match self.find(handle)?.0 {
            Resource::Leadership(leadership) => leadership.proclaim_by(client, value).await.map(drop)?,
            Resource::Registration(registration) => registration.update(value)?,
            _ => return Err(ResourceError::UnknownHandle),
        }
        Ok(ClientReply::Done(Done {}))
    }

    /// Releases a lease, a lock or a leadership. If that fails, the handle stays valid, so that the host can try again.
    /// A run first records its `result`, if there is one.
    async fn release(
        &self,
        handle: u64,
        result: Option<Result<(), String>>,
        timeout: Option<Duration>,
        cancel: &CancellationToken,
    ) -> Result<(), ResourceError> {
        // An unknown handle was released before.
        let Some((resource, usage)) = self.begin_release(handle) else { return Ok(()) };
        // The cluster is probably unreachable, and a successor may be at work already.
        if resource.actual_state() == HoldState::Lost(LossReason::Expired) {
            release_in_background(resource);
            return Err(self.hold_error(handle).map_or(ResourceError::UnknownHandle, ResourceError::Call));
        }
        let was_released = resource.hold_state() == HoldState::Released;
        let mut release = Box::pin(async move {
            let _until_released = usage;
            match (&resource, result, timeout) {
                (Resource::Run(run), Some(result), None) => run.finish(result).await.map_err(ResourceError::Call),
                (Resource::Run(run), Some(result), Some(budget)) => {
                    run.finish_within(result, budget).await.map_err(ResourceError::Call)
                }
                _ => release_resource(resource.clone(), timeout.unwrap_or(RELEASE)).await,
            }
        });
        let released = tokio::select! {
            // The release begins in any case.
            biased;
            released = &mut release => released,
            () = cancel.cancelled() => {
                // It goes on in the background: otherwise the lease would last for its time to live.
                tokio::spawn(release);
                Err(ResourceError::ReleaseUnfinished)
            }
        };
        match released {
            Err(ResourceError::Call(error)) if was_released && error.kind() == ErrorKind::Closed => {}
            released => released?,
        }
        // A run that has finished while its client closes keeps the reason of its loss.
        if self.hold_state(handle).loss().is_none() {
            self.forget(handle);
        }
        Ok(())
    }

    async fn lost(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        // An unknown handle was released, and so is lost, too.
        if let Ok((resource, gone)) = self.find(handle) {
            let lost = async {
                match resource {
                    Resource::Lock(lock) => lock.lost().await,
                    Resource::Run(run) => run.lost().await,
                    Resource::Leadership(leadership) => leadership.lost().await,
                    Resource::Lease(lease) => lease.lost().await,
                    _ => {}
                }
            };
            let _ = gone.run_until_cancelled(lost).await;
        }
        Ok(ClientReply::Done(Done {}))
    }

    async fn next_update(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        let (resource, gone) = self.find(handle)?;
        if let Resource::CacheChanges(changes, _) = resource {
            let batch = gone.run_until_cancelled(async { changes.lock().await.next_batch().await }).await.flatten();
            let batch = batch.ok_or(ResourceError::UnknownHandle)?;
            return Ok(without_blocking(batch.len(), || cache_update(batch)));
        }
        let Resource::Watch(updates, _) = resource else { return Err(ResourceError::UnknownHandle) };
        let WatchUpdate { revision, events } =
            gone.run_until_cancelled(updates.next()).await.ok_or(ResourceError::UnknownHandle)??;
        let events = without_blocking(events.len(), move || events.iter().map(message).collect());
        Ok(ClientReply::Update(Update { revision: revision.get(), events }))
    }

    async fn next_leader(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        let (Resource::Observer(observer), gone) = self.find(handle)? else {
            return Err(ResourceError::UnknownHandle);
        };
        let leader = gone.run_until_cancelled(observer.next()).await.ok_or(ResourceError::UnknownHandle)??;
        Ok(ClientReply::Leader(leader.map_or_else(Leader::default, leads)))
    }

    async fn reach(&self, Reach { handle, revision }: Reach) -> Result<ClientReply, ResourceError> {
        let (Resource::Cache(host), gone) = self.find(handle)? else {
            return Err(ResourceError::UnknownHandle);
        };
        let cache = &host.cache;
        gone.run_until_cancelled(cache.wait_for(Revision(revision))).await.ok_or(ResourceError::UnknownHandle)??;
        Ok(ClientReply::Done(Done {}))
    }

    async fn next_notice(&self) -> Result<ClientReply, ResourceError> {
        self.notices.next().await.map(ClientReply::Noticed).ok_or(ResourceError::Closed)
    }
}

async fn get_values(
    client: &Client,
    request: v1::GetManyRequest,
    timeout: Option<Duration>,
) -> Result<ClientReply, ResourceError> {
    let keys = request.keys.clone();
    let mut call = client.request(operation::Request::GetMany(request));
    if let Some(timeout) = timeout {
        call = call.timeout(timeout);
    }
    // No other reply answers it.
    let answer::Reply::GetMany(found) = call.await? else { return Err(ResourceError::Closed) };
    let header = found.header;
    let entries = found.into_entries(&keys).map(|kv| Found { kv }).collect();
    Ok(ClientReply::Values(Values { header, entries }))
}

/// Waits for an event until the timeout passes or the wait is cancelled. Neither loses the event.
async fn wait(
    timeout: Option<Duration>,
    cancel: &CancellationToken,
    event: impl Future<Output = Result<ClientReply, ResourceError>>,
) -> Result<ClientReply, ResourceError> {
    let over = async {
        match timeout {
            Some(timeout) => tokio::time::sleep(timeout).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        result = event => result,
        () = cancel.cancelled() => Err(ResourceError::Cancelled),
        () = over => Err(ResourceError::TimedOut),
    }
}

/// Releases a lease, a lock or a leadership. It is no longer held afterwards, even after an error.
async fn release_resource(resource: Resource, budget: Duration) -> Result<(), ResourceError> {
    match resource {
        Resource::Lock(lock) => lock.release_within(budget).await?,
        Resource::Run(run) => run.release_within(budget).await?,
        Resource::Leadership(leadership) => leadership.resign_within(budget).await?,
        Resource::Registration(registration) => registration.close_within(budget).await?,
        Resource::Lease(lease) => lease.revoke_within(budget).await.map(|_| ())?,
        _ => return Err(ResourceError::UnknownHandle),
    }
    Ok(())
}

/// Like [`release_resource`], in the background. The release begins before this returns, as closing the client waits
/// only for those that have begun.
fn release_in_background(resource: Resource) {
    let mut release = Box::pin(release_resource(resource, RELEASE));
    if release.as_mut().now_or_never().is_none() {
        tokio::spawn(release);
    }
}

fn done((): ()) -> ClientReply {
    ClientReply::Done(Done {})
}

fn interval(v1::KeyRange { start, end }: v1::KeyRange) -> KeyRange {
    KeyRange::between(start, end)
}
