//! The handle table: the resources that a host has opened, and the dispatch of its requests.

/// Evaluates `$body` for a resource that is held, whatever its type, and `$other` for any other resource.
macro_rules! match_hold {
    ($resource:expr, |$held:ident| $body:expr, $other:expr) => {
        match $resource {
            Resource::Lock($held) => $body,
            Resource::Run($held) => $body,
            Resource::Leadership($held) => $body,
            Resource::Lease($held) => $body,
            _ => $other,
        }
    };
}

mod blocks;
mod claims;
mod error;
mod lifetime;
mod release;
mod streams;
mod updates;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine_client::{
    CacheChanges, CancellationToken, Candidate, Client, ElectionObserver, Error, HoldState, JobRun, KeepLease,
    KeyRange, Leadership, LeaseId, LeaseKeeper, LockGuard, Registration, RegistrationState, Request, Revision,
    UpdateSteps,
};
use d_engine_proto::v1::{self, answer, operation};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, watch};

pub(crate) use self::error::ResourceError;
use self::lifetime::Usage;
pub(crate) use self::release::RELEASE_TIMEOUT;
use self::release::release_in_background;
use self::streams::{Cursor, SharedStream, Updates};
use crate::builder::{BuilderExt, optional_millis};
use crate::host_cache::HostCache;
use crate::messages::{
    ClientReply, ClientRequest, Done, FinishRun, Found, Handle, Leader, NextState, Opened, Proclaim, Reach, Register,
    Reply, StateChange, Values,
};
use crate::notices::Notices;
use crate::replies::{election_leader, status};
use crate::{conditional, inspection, once, pages};

#[derive(Debug)]
pub(crate) struct Handles {
    entries: Mutex<HashMap<u64, Entry>>,
    notices: Notices,
    /// True once the client begins to close. Each pending claim of a lock or a leadership has a receiver.
    closing: watch::Sender<bool>,
    /// Handles are never reused, because a host may forget one late.
    last_handle: AtomicU64,
}

impl Drop for Handles {
    fn drop(&mut self) {
        self.notices.end();
    }
}

#[derive(Debug)]
struct Entry {
    resource: Resource,
    /// Cancelled when the handle is forgotten, which ends all waits for the resource.
    forgotten: CancellationToken,
    usage: Usage,
    /// Whether its block has closed the client or finished its run, in which case the close did not interrupt it.
    ended_voluntarily: bool,
}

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
    /// A subscription refers to its cache by handle, so that the cache can be closed first.
    CacheChanges(Arc<AsyncMutex<CacheChanges>>, u64),
    Registration(Arc<Registration>),
    Update(Arc<AsyncMutex<UpdateSteps>>),
}

impl Resource {
    fn hold_state(&self) -> HoldState {
        match_hold!(self, |held| held.hold_state(), HoldState::Released)
    }

    fn actual_state(&self) -> HoldState {
        match_hold!(self, |held| held.actual_state(), HoldState::Released)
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

impl Handles {
    pub(crate) fn notices(&self) -> &Notices {
        &self.notices
    }

    pub(crate) fn new(notices: Notices) -> Self {
        Self { entries: Mutex::default(), notices, closing: watch::Sender::new(false), last_handle: AtomicU64::new(0) }
    }

    /// Withdraws all pending claims of locks and leaderships, and rejects new ones.
    pub(crate) async fn withdraw_claims(&self) {
        self.closing.send_replace(true);
        self.closing.closed().await;
    }

    /// Dispatches a request. `cancel` also cancels the calls of `client`.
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
            ClientRequest::Cache(range) => self.open_cache(&timed_client(), range).await,
            ClientRequest::LazyCache(range) => {
                let cache = HostCache::new(client.cache(key_range(range)).lazy());
                Ok(self.insert(Resource::Cache(cache), Opened::default()))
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
                Ok(observer) => Ok(self.insert(Resource::Observer(SharedStream::new(observer)), Opened::default())),
                Err(error) => Err(error.into()),
            },
            ClientRequest::AskLeader(claim) => match timed_client().election(claim.name).leader().await {
                Ok(leader) => Ok(ClientReply::Leader(leader.map_or_else(Leader::default, election_leader))),
                Err(error) => Err(error.into()),
            },
            ClientRequest::Release(Handle { handle }) => self.release(handle, None, timeout, &cancel).await.map(done),
            ClientRequest::Once(claim) => match once::request(client, &claim, timeout) {
                Some(request) => self.once(request, cancel).await,
                None => Err(ResourceError::Invalid("the name of the job is not valid UTF-8")),
            },
            ClientRequest::Finish(FinishRun { handle, failed, error }) => {
                let result = if failed { Err(String::from_utf8_lossy(&error).into_owned()) } else { Ok(()) };
                self.release(handle, Some(result), timeout, &cancel)
                    .await
                    .map(|()| self.mark_voluntary_end(handle))
                    .map(done)
            }
            ClientRequest::Proclaim(proclaim) => self.proclaim(&timed_client(), proclaim).await,
            ClientRequest::Forget(Handle { handle }) => {
                self.forget(handle);
                Ok(ClientReply::Done(Done {}))
            }
            // Even a zero timer would take a millisecond.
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

    fn insert(&self, resource: Resource, opened: Opened) -> ClientReply {
        let handle = self.last_handle.fetch_add(1, Ordering::Relaxed) + 1;
        let entry =
            Entry { resource, forgotten: CancellationToken::new(), usage: Usage::Open, ended_voluntarily: false };
        self.entries.lock().insert(handle, entry);
        ClientReply::Opened(Opened { handle, ..opened })
    }

    fn find(&self, handle: u64) -> Result<(Resource, CancellationToken), ResourceError> {
        let entries = self.entries.lock();
        let entry = entries.get(&handle).ok_or(ResourceError::UnknownHandle)?;
        Ok((entry.resource.clone(), entry.forgotten.clone()))
    }

    /// Forgets a handle, which closes its resource and ends all waits for it. A lock or a leadership is released in the
    /// background, on the caller's runtime.
    pub(crate) fn forget(&self, handle: u64) {
        let mut entries = self.entries.lock();
        let Some(Entry { resource, forgotten, usage, .. }) = entries.remove(&handle) else { return };
        // Under the lock, so that a concurrent close does not return earlier.
        resource.end_generations();
        drop(entries);
        // A failed release is retried in the background, and a second one would delay a closing client.
        let is_released = matches!(usage, Usage::Released);
        if !is_released && (resource.is_claimed() || matches!(resource, Resource::Registration(_))) {
            // Dropping it might not release it yet, because a wait for its loss may still hold a reference.
            release_in_background(resource);
        }
        forgotten.cancel();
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
            _ => match_hold!(resource, |held| held.check().err(), None),
        }
    }

    pub(crate) fn cache(&self, handle: u64) -> Option<Arc<HostCache>> {
        match &self.entries.lock().get(&handle)?.resource {
            Resource::Cache(cache) => Some(Arc::clone(cache)),
            _ => None,
        }
    }

    pub(crate) fn end_generations(&self) {
        self.entries.lock().values().for_each(|entry| entry.resource.end_generations());
    }

    pub(crate) fn registration(&self, handle: u64) -> Option<Arc<Registration>> {
        match self.find(handle).map(|(resource, _)| resource) {
            Ok(Resource::Registration(registration)) => Some(registration),
            _ => None,
        }
    }

    async fn open_cache(&self, client: &Client, range: v1::KeyRange) -> Result<ClientReply, ResourceError> {
        let cache = HostCache::new(client.cache(key_range(range)).await?);
        Ok(self.insert(Resource::Cache(cache), Opened::default()))
    }

    async fn keep_lease(
        &self,
        client: &Client,
        lease: &v1::LeaseGrantRequest,
        timeout: Option<Duration>,
    ) -> Result<ClientReply, ResourceError> {
        let keep = client
            .keep_lease(Duration::from_millis(lease.ttl_ms))
            .id(LeaseId(lease.lease))
            .with_some(timeout, KeepLease::timeout);
        let keeper = keep.await?;
        let ttl_ms = u64::try_from(keeper.ttl().as_millis()).unwrap_or(u64::MAX);
        let opened = Opened { lease: keeper.id().get(), ttl_ms, ..Opened::default() };
        Ok(self.insert(Resource::Lease(Arc::new(keeper)), opened))
    }

    async fn register(
        &self,
        client: &Client,
        Register { key, value, ttl_ms }: Register,
        timeout: Option<Duration>,
    ) -> Result<ClientReply, ResourceError> {
        let register = client
            .register(key, value)
            .with_some(optional_millis(ttl_ms), d_engine_client::Register::ttl)
            .with_some(timeout, d_engine_client::Register::timeout);
        Ok(self.insert(Resource::Registration(Arc::new(register.await?)), Opened::default()))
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

    async fn lost(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        // An unknown handle was released, which counts as lost.
        if let Ok((resource, forgotten)) = self.find(handle) {
            let lost = async { match_hold!(resource, |held| held.lost().await, ()) };
            let _ = forgotten.run_until_cancelled(lost).await;
        }
        Ok(ClientReply::Done(Done {}))
    }

    async fn reach(&self, Reach { handle, revision }: Reach) -> Result<ClientReply, ResourceError> {
        let (Resource::Cache(host), forgotten) = self.find(handle)? else {
            return Err(ResourceError::UnknownHandle);
        };
        let cache = &host.cache;
        forgotten
            .run_until_cancelled(cache.wait_for(Revision(revision)))
            .await
            .ok_or(ResourceError::UnknownHandle)??;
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
    let call = client.request(operation::Request::GetMany(request)).with_some(timeout, Request::timeout);
    // The request has no other kind of reply.
    let answer::Reply::GetMany(found) = call.await? else { return Err(ResourceError::Closed) };
    let header = found.header;
    let entries = found.into_entries(&keys).map(|kv| Found { kv }).collect();
    Ok(ClientReply::Values(Values { header, entries }))
}

/// Waits for an event. A timeout or a cancellation does not lose it.
async fn wait(
    timeout: Option<Duration>,
    cancel: &CancellationToken,
    event: impl Future<Output = Result<ClientReply, ResourceError>>,
) -> Result<ClientReply, ResourceError> {
    let timer = async {
        match timeout {
            Some(timeout) => tokio::time::sleep(timeout).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        result = event => result,
        () = cancel.cancelled() => Err(ResourceError::Cancelled),
        () = timer => Err(ResourceError::TimedOut),
    }
}

fn done((): ()) -> ClientReply {
    ClientReply::Done(Done {})
}

fn key_range(v1::KeyRange { start, end }: v1::KeyRange) -> KeyRange {
    KeyRange::between(start, end)
}
