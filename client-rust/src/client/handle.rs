//! The client: a cheap handle on the state that its calls share. Its operations are defined in `requests`, `watch`,
//! `lease` and `recipes`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_proto::{defaults, v1};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::options::ClientBuilder;
use crate::calls::{CallPolicy, CloseDeadlines, CountedRead, Deadline, Scope, Settings, Shared, bounded};
use crate::connection::{Address, Login};
use crate::observe::{Stats, TraceContext};
use crate::protocol::{Idempotency, Unary};
use crate::topology::ServedBy;
use crate::types::{Error, IntoBytes, Leader};

const CLOSE_TIMEOUT: Duration = Duration::from_millis(defaults::CLIENT_CLOSE_TIMEOUT_MS);
/// How long [`Client::close_within`] gives the tasks of a closed client to end, even if its `timeout` is shorter.
const TASK_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// A client for a d-engine cluster.
///
/// Clones are cheap and share connections and cluster metadata. Background tasks stop when the last clone is dropped or
/// [`close`](Self::close) is called. A request in flight keeps the client alive.
///
/// [`namespace`](Self::namespace), [`within`](Self::within), [`cancelled_by`](Self::cancelled_by) and
/// [`in_span`](Self::in_span) return views, which share the client but cannot close it. Closing a view only logs a warning.
///
/// Background tasks run on the Tokio runtime in which the client is built. Requests may come from any thread or
/// runtime, but that runtime must keep running. When it shuts down, the client is closed.
///
/// Every request ends within its timeout. Dropping its future abandons it: a write may still be applied.
#[derive(Clone)]
pub struct Client {
    owner: Arc<Owner>,
    scope: Scope,
    is_view: bool,
}

struct Owner {
    shared: Arc<Shared>,
    closing: AtomicBool,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// Continues a graceful close in the background if its future is dropped. Work that closes its own client is dropped by
/// that very call.
struct FinishClosing<'a>(&'a Client, CloseDeadlines);

impl Drop for FinishClosing<'_> {
    fn drop(&mut self) {
        let (shared, client, by) = (self.0.shared(), self.0.clone(), self.1);
        if !shared.closed().is_cancelled() {
            shared.network.tasks.spawn(async move { client.shared().close_gracefully(by).await });
        }
    }
}

impl Client {
    /// Returns a builder for a client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    pub(crate) fn start(seeds: Vec<Address>, settings: Settings, login: Option<Login>, runtime: &Handle) -> Self {
        let shared = Shared::start(seeds, settings, login, runtime);
        Self {
            owner: Arc::new(Owner { shared, closing: AtomicBool::new(false) }),
            scope: Scope::default(),
            is_view: false,
        }
    }

    /// Returns a client that is confined to the keys under `prefix`. The prefix is added to every key and range of a
    /// request, and stripped from every key of a response. Namespaces nest. Everything else is shared with this client.
    ///
    /// Leases, sessions, compaction and cluster requests are not namespaced: revoking a lease deletes its keys wherever
    /// they are. With an empty prefix, the view sees the whole store, but rejects a deletion without an end, such as that
    /// of all keys.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let tenant = client.namespace("tenants/7/");
    /// tenant.put("greeting", "hello").await?;
    /// assert_eq!(client.get("tenants/7/greeting").await?.into_value().as_deref(), Some(&b"hello"[..]));
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn namespace(&self, prefix: impl IntoBytes) -> Self {
        self.scoped(|scope| scope.in_namespace(&prefix.into_bytes()))
    }

    /// Returns a client whose requests are cancelled with `token`; it shares everything else with this client. Use it
    /// where a future cannot be dropped, or where the outcome of a cancelled request matters. The token replaces one
    /// set earlier: pass a child token if both should apply.
    ///
    /// A request that was not sent yet fails with [`ErrorKind::Cancelled`] and [`Outcome::NotApplied`]. For a request
    /// that was sent, the client asks the node to cancel it and waits up to 100 ms for the result, which may be a
    /// success. Without a response, the outcome of a write is [`Outcome::Unknown`].
    ///
    /// Cancellation applies to requests, to opening watches and caches, and to waiting for locks and elections. Open
    /// watches, caches, lease keepers, locks and leaderships stay open until they are dropped.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{CancellationToken, ErrorKind, Outcome};
    ///
    /// let token = CancellationToken::new();
    /// let stop = token.clone();
    /// std::thread::spawn(move || stop.cancel());
    /// match client.cancelled_by(token).put("greeting", "hello").await {
    ///     Ok(response) => println!("written before the cancellation, at revision {}", response.header.revision),
    ///     Err(error) if error.outcome() == Outcome::NotApplied => assert_eq!(error.kind(), ErrorKind::Cancelled),
    ///     Err(error) => println!("{error}"),
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// [`ErrorKind::Cancelled`]: crate::ErrorKind::Cancelled
    /// [`Outcome::NotApplied`]: crate::Outcome::NotApplied
    /// [`Outcome::Unknown`]: crate::Outcome::Unknown
    #[must_use]
    pub fn cancelled_by(&self, token: CancellationToken) -> Self {
        self.scoped(|scope| scope.cancelled_by(token))
    }

    /// Returns a client whose requests share one deadline, `budget` from now. It shares everything else with this
    /// client. Use it for work that takes several requests, such as reading all pages of a range, and for methods
    /// without their own timeout. Each request may use all the remaining time, even beyond the client's
    /// [`call_timeout`](ClientBuilder::call_timeout). An earlier deadline, from a request's own timeout or a previous
    /// budget, still applies.
    ///
    /// The deadline applies to the same operations as [`cancelled_by`](Self::cancelled_by).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    /// use std::time::Duration;
    ///
    /// let services = client.within(Duration::from_secs(3)).range(KeyRange::prefix("services/")).await?;
    /// assert!(services.kvs.is_empty());
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn within(&self, budget: Duration) -> Self {
        self.scoped(|scope| scope.within(budget))
    }

    /// Returns a client whose requests belong to the span `parent`, so that the spans of the servers become its
    /// children. It shares everything else with this client. It takes precedence over
    /// [`Observer::trace_context`](crate::Observer::trace_context). Watches, lease renewals and status requests are not
    /// affected.
    #[must_use]
    pub fn in_span(&self, parent: TraceContext) -> Self {
        self.scoped(|scope| scope.in_span(parent))
    }

    /// Closes the client and all its clones gracefully, as [`close_within`](Self::close_within) does with 5 seconds.
    /// Returns true if all work and all requests have finished. If the future is dropped, even before it was polled,
    /// closing continues in the background.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |_| {
    /// use d_engine_client::{Client, ErrorKind};
    ///
    /// let client = Client::builder().environment().connect().await?;
    /// client.put("greeting", "hello").await?;
    /// assert!(client.close().await, "no request was in flight");
    /// assert_eq!(client.get("greeting").await.unwrap_err().kind(), ErrorKind::Closed);
    /// # Ok(()) }) }
    /// ```
    #[must_use = "await it, so that requests finish and locks are released; `abort` closes without waiting"]
    pub fn close(&self) -> impl Future<Output = bool> + Send {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        let finishes =
            self.may_close().then(|| FinishClosing(self, CloseDeadlines { work: deadline, releases: deadline }));
        async move { finishes.is_some() && self.close_within(CLOSE_TIMEOUT).await }
    }

    /// Closes the client and all its clones, without waiting: connections close, requests in flight fail with
    /// [`ErrorKind::Closed`] and their outcome, and new requests fail at once. Calling it again does nothing. To let
    /// requests finish first, use [`close`](Self::close).
    ///
    /// Locks, leaderships and kept leases are [lost](crate::LossReason::ClientClosed) at once. Registered keys, locks and
    /// leaderships are then released in the background, for at most 5 seconds, and requests and watches end only after
    /// that. Use `close` if the runtime is about to end. A lock whose work has not ended within a second is
    /// released by that work, or expires. It expires if a write is in flight. The keys of a kept lease always stay until its TTL has passed.
    ///
    /// [`ErrorKind::Closed`]: crate::ErrorKind::Closed
    pub fn abort(&self) {
        if !self.may_close() {
            return;
        }
        let shared = self.shared();
        shared.in_flight.stop_admitting();
        if !self.owner.closing.swap(true, Ordering::Relaxed) {
            shared.close_in_background(self.clone());
        }
    }

    /// Closes the client and all its clones gracefully:
    ///
    /// 1. The keys of registrations are deleted.
    /// 2. Work under [`while_held`](crate::LockGuard::while_held) or a [`WorkGuard`](crate::WorkGuard) sees its lock as
    ///    lost, and gets up to `timeout` to end. Meanwhile the lock is renewed, and requests are accepted.
    /// 3. New requests fail, and those in flight get the rest of `timeout`.
    /// 4. Locks and leaderships are lost to their holders and released, within the remaining time or one second. In an
    ///    outage, the client gives up after 5 seconds. A lock whose work is still running is no longer renewed, and that
    ///    work can still release it. A lock expires instead if a write was interrupted and may still be applied.
    ///
    /// Returns once all tasks of the client have ended. The result is true if all work and all requests have finished.
    /// If the future is dropped, closing continues in the background.
    pub async fn close_within(&self, timeout: Duration) -> bool {
        self.close_and_release_within(timeout, timeout).await
    }

    /// Like [`close_within`](Self::close_within), but releases of locks and leaderships, pending or not, get up to
    /// `for_releases`, even if that is longer. Intended for language bindings.
    #[doc(hidden)]
    pub async fn close_and_release_within(&self, timeout: Duration, for_releases: Duration) -> bool {
        if !self.may_close() {
            return false;
        }
        let closed = Box::pin(self.close_in_time(bounded(timeout), bounded(for_releases)));
        self.shared().network.tasks.with_runtime(closed).await
    }

    fn may_close(&self) -> bool {
        if self.is_view {
            let subject = "closing a namespace or another view of a client has no effect";
            self.shared().warn(subject, "close the client that was built");
        }
        !self.is_view
    }

    async fn close_in_time(&self, timeout: Duration, for_releases: Duration) -> bool {
        let begun = Instant::now();
        let deadline = begun + timeout;
        let shared = self.shared();
        let by = CloseDeadlines { work: deadline, releases: begun + for_releases };
        let _finishes = FinishClosing(self, by);
        let finished = shared.close_gracefully(by).await;
        // The tasks cannot end while their runtime does not run.
        let ended_by = deadline.max(Instant::now() + TASK_SHUTDOWN_TIMEOUT);
        let ended = Box::pin(tokio::time::timeout_at(ended_by, shared.network.tasks.ended())).await;
        finished && ended.is_ok()
    }

    /// Waits until a member has responded, as [`ClientBuilder::connect`] does. Intended for language bindings.
    ///
    /// # Errors
    /// The same as for `connect`.
    #[doc(hidden)]
    pub async fn check_connection(&self) -> Result<(), Error> {
        self.ask_members(self.call_timeout()).await.map(drop)
    }

    /// Returns the last leader known to this client.
    #[must_use]
    pub fn leader(&self) -> Option<Leader> {
        self.shared().state.lock().topology.leader().cloned()
    }

    /// Returns the counters of this client and all its clones since the client was built.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let leader_changes = self.shared().state.lock().topology.leader_changes();
        self.shared().counters.read(leader_changes)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.owner.shared
    }

    pub(crate) fn scope(&self) -> &Scope {
        &self.scope
    }

    /// The same client, but without cancellation and deadline: for work that has to outlive the current call.
    pub(crate) fn uncancelled(&self) -> Self {
        self.scoped(Scope::detached)
    }

    pub(crate) fn with_limits_of(&self, other: &Self) -> Self {
        self.scoped(|scope| scope.with_limits_of(&other.scope))
    }

    /// Makes the calls of this handle one read, which a graceful close lets finish while the result is kept.
    pub(crate) fn begin_read(&mut self) -> Option<CountedRead> {
        let read = self.shared().in_flight.count_read();
        self.scope.is_counted_read |= read.is_some();
        read
    }

    fn scoped(&self, change: impl FnOnce(Scope) -> Scope) -> Self {
        Self { owner: Arc::clone(&self.owner), scope: change(self.scope.clone()), is_view: true }
    }

    /// The timeout of a call that has no timeout of its own. Intended for language bindings.
    #[doc(hidden)]
    #[must_use]
    pub fn call_timeout(&self) -> Duration {
        self.scope.limit(None).unwrap_or(self.settings().call_timeout)
    }

    pub(crate) fn deadline(&self, timeout: Duration) -> Deadline<'_> {
        let at = Instant::now() + self.scope.budget(timeout);
        Deadline::new(at, self.scope.cancel.as_ref(), self.shared().closed())
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.owner.shared.settings
    }

    pub(crate) fn call<'a, R: Unary>(
        &'a self,
        request: &'a mut R,
        policy: CallPolicy,
    ) -> impl Future<Output = Result<R::Reply, Error>> + Send + use<'a, R> {
        self.shared().call(&self.scope, request, policy)
    }

    pub(crate) async fn ask_members(&self, timeout: Duration) -> Result<v1::MembersResponse, Error> {
        let policy = CallPolicy { served_by: ServedBy::Any, idempotency: Idempotency::NoSideEffects, timeout };
        let response = self.call(&mut v1::MembersRequest {}, policy).await?;
        self.shared().update_members(&response);
        Ok(response)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let addresses = self.shared().state.lock().topology.addresses();
        f.debug_struct("Client").field("addresses", &addresses).finish_non_exhaustive()
    }
}
