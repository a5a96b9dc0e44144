//! Watches that resume: a stream of changes that survives the loss of its node, its connection and the leader.
//!
//! A watch has a cursor: everything up to that revision was delivered. It asks any node for the changes after it. When
//! that stream ends for a reason that another attempt can fix, the watch asks the next node for the changes after the
//! cursor. So nothing is lost or delivered twice, and a revision that had arrived only in part is read again as a
//! whole. All of this happens while the reader polls the watch; `connection::watches` carries the messages.

use std::fmt;
use std::future::{IntoFuture, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use d_engine_common::exclusive::poll_cooperatively;
use d_engine_common::guard;
use d_engine_proto::{DetailedStatus, ErrorCode, Revision, v1};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::calls::{Dependent, Generation, NoRoute, Shared, WaitError};
use crate::client::Client;
use crate::connection::{Address, Delivery, EndReason, MAILBOX_BYTES_MAX, Subscription};
use crate::observe::Notice;
use crate::protocol::{AddPrefix as _, Cause, Failure, Idempotency};
use crate::topology::ServedBy;
use crate::types::{Error, ErrorKind, IntoBytes, KeyRange, Outcome, WatchUpdate};

const OPERATION: &str = "watch";
/// How long a node may take to create a watch before another one is asked. It doubles with each failure in a row: a
/// cluster needs time when thousands of clients reconnect at once.
const CREATION_TIMEOUT: Duration = Duration::from_secs(2);
const CREATION_DOUBLINGS_MAX: u32 = 4;
/// Opening a watch leaves time to ask this many nodes, if need be, within its timeout.
const OPENING_ATTEMPTS: u32 = 4;
/// A watch that was served for this long counts as working: failures before it no longer lengthen the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// How long to wait for a node before looking again. A change of the topology ends the wait early.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// A watch request; await it to open the watch.
///
/// The returned stream has a fixed starting point: it delivers every change after the responding node's revision, or
/// after the latest revision that this client has seen if the node is behind that.
#[derive(Clone, Debug)]
#[must_use = "a watch is opened when awaited"]
pub struct Watch {
    client: Client,
    /// `None` in `range` if the key to watch was empty, which is rejected when awaited.
    create: v1::WatchCreate,
    progress: bool,
    mailbox_bytes_max: u32,
    timeout: Duration,
}

impl Watch {
    /// Starts at this revision, past or future, instead of at the next change. Fails with `Compacted` if the revision
    /// was compacted, unless the watch is on a single key that has not changed since.
    pub fn from(mut self, revision: Revision) -> Self {
        self.create.from_revision = revision.get();
        self
    }

    /// Also delivers the previous keys and values.
    pub fn previous(mut self) -> Self {
        self.create.previous = true;
        self
    }

    /// Delivers only puts. It cannot be combined with [`deletes_only`](Self::deletes_only).
    pub fn puts_only(mut self) -> Self {
        self.create.no_deletes = true;
        self
    }

    /// Delivers only deletions.
    pub fn deletes_only(mut self) -> Self {
        self.create.no_puts = true;
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Self {
        self.create.keys_only = true;
        self
    }

    /// Also delivers progress notifications: updates without events that report the revision up to which nothing has
    /// changed. They arrive about every 5 seconds while other keys are written, and are useful for readers that persist
    /// their position. Without this option, only [`cursor`](WatchStream::cursor) advances.
    pub fn progress(mut self) -> Self {
        self.progress = true;
        self
    }

    /// Sets how many bytes of changes are buffered for a slow reader. Default: 4 MiB. One server message always fits.
    /// Changes beyond the limit are read again from the server's history. With many watches, this bounds their memory.
    pub fn mailbox_bytes_max(mut self, bytes: u32) -> Self {
        self.mailbox_bytes_max = bytes;
        self
    }

    /// Timeout for opening the watch, including retries. An open watch has no timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl IntoFuture for Watch {
    type Output = Result<WatchStream, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let timeout = self.client.scope().budget(self.timeout);
            let mut create = self.create;
            if create.range.is_none() {
                return Err(Error::invalid(OPERATION, "the key is empty: a key has at least one byte"));
            }
            if create.no_puts && create.no_deletes {
                let message = "a watch cannot omit both puts and deletions: remove one of the options";
                return Err(Error::invalid(OPERATION, message));
            }
            create
                .add_prefix(&self.client.scope().namespace)
                .map_err(|error| Error::invalid(OPERATION, error.to_string()))?;
            let mut resume_state = ResumeState::new(self.client, create, self.mailbox_bytes_max);
            resume_state.creation_timeout = CREATION_TIMEOUT.min(timeout / OPENING_ATTEMPTS);
            let client = resume_state.client.clone();
            let deadline = client.deadline(timeout);
            let explain = |error| client.shared().explain(error);
            let opening =
                client.shared().network.tasks.with_runtime(Box::pin(deadline.wait(resume_state.open()))).await;
            let (cursor, subscription) = match opening {
                Ok(opened) => opened.map_err(explain)?,
                Err(ended) => return Err(explain(ended.error(OPERATION, || resume_state.not_opened(timeout)))),
            };
            resume_state.creation_timeout = CREATION_TIMEOUT;
            let (live, shared) = (resume_state.live.subscribe(), Arc::clone(client.shared()));
            let state = StreamState::Served(subscription, Box::new(resume_state));
            let _dependent = shared.dependents.add();
            Ok(WatchStream { cursor, progress: self.progress, live, shared, state, has_yielded: false, _dependent })
        }
        .boxed()
    }
}

/// A stream of changes to the watched keys.
///
/// The stream delivers each change exactly once, in order, one or more complete revisions at a time. It reconnects
/// automatically, even after the loss of a node, of the leader or of the whole cluster. It ends only after an error
/// that no retry can fix: `Compacted` if the next change is no longer in the history ([`Error::revision`] is the oldest
/// available revision), `WrongCluster`, `Closed`, or a permanent rejection by the server.
///
/// A slow reader does not delay other watches or requests: changes are buffered up to a limit, and those beyond it are
/// read again from the server's history.
///
/// A watch keeps its client alive. Dropping it also cancels the watch on the server.
#[must_use = "a watch does nothing unless it is read"]
pub struct WatchStream {
    cursor: Revision,
    /// Whether updates without events are delivered.
    progress: bool,
    live: watch::Receiver<bool>,
    shared: Arc<Shared>,
    state: StreamState,
    has_yielded: bool,
    _dependent: Dependent,
}

/// The state of a watch. It advances only while the watch is polled.
enum StreamState {
    /// A node serves it. The subscription is outside the box because reading it there would be most of an update's
    /// cost.
    Served(Subscription, Box<ResumeState>),
    /// Another node is being asked to continue it.
    Resuming(BoxFuture<'static, Result<(Subscription, Box<ResumeState>), Error>>),
    Over,
}

impl WatchStream {
    /// The next update, or `None` after the error that ended the watch. It has at least one event, unless the watch
    /// also delivers [progress](Watch::progress).
    ///
    /// It is safe to drop the future.
    ///
    /// # Errors
    /// The error that ends the watch; see [`WatchStream`].
    pub async fn next(&mut self) -> Option<Result<WatchUpdate, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    fn poll_update(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<WatchUpdate, Error>>> {
        loop {
            let delivery = match &mut self.state {
                StreamState::Served(subscription, _) => ready!(subscription.poll_next(context)),
                StreamState::Resuming(resuming) => match ready!(resuming.as_mut().poll(context)) {
                    Ok((subscription, resume_state)) => {
                        self.state = StreamState::Served(subscription, resume_state);
                        continue;
                    }
                    Err(error) => {
                        self.state = StreamState::Over;
                        return Poll::Ready(Some(Err(self.shared.explain(error))));
                    }
                },
                StreamState::Over => return Poll::Ready(None),
            };
            if let Delivery::Update(update) = delivery {
                self.cursor = update.revision;
                self.shared.record_revision(update.revision.get());
                if update.events.is_empty() && !self.progress {
                    continue;
                }
                return Poll::Ready(Some(Ok(update)));
            }
            // The watch is over unless it can be resumed.
            if let StreamState::Served(_, mut resume_state) = std::mem::replace(&mut self.state, StreamState::Over) {
                if let Err(error) = resume_state.interrupted(self.cursor, delivery) {
                    return Poll::Ready(Some(Err(error)));
                }
                let resuming = self.shared.network.tasks.with_runtime(resume_state.resume().boxed());
                self.state = StreamState::Resuming(resuming.boxed());
            }
        }
    }

    /// The revision up to which every change was delivered. A watch opened [`from`](Watch::from) the revision after it
    /// resumes this watch, even in another process. The cursor advances while the application waits for the next
    /// update, even if only other keys change.
    #[must_use]
    pub fn cursor(&self) -> Revision {
        self.cursor
    }

    /// Whether a node is currently serving the watch. If not, changes arrive late, once the client has found another
    /// node. The value changes only while the watch is read.
    #[must_use]
    pub fn is_live(&self) -> bool {
        *self.live.borrow()
    }

    /// Receives the value of [`is_live`](Self::is_live) when it changes.
    pub(crate) fn live(&self) -> watch::Receiver<bool> {
        self.live.clone()
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchUpdate, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut has_yielded = self.has_yielded;
        let update = poll_cooperatively(&mut has_yielded, context, |context| self.poll_update(context));
        self.has_yielded = has_yielded;
        update
    }
}

impl fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let live = self.is_live();
        f.debug_struct("WatchStream").field("cursor", &self.cursor).field("live", &live).finish_non_exhaustive()
    }
}

/// The state that is needed to request a watch again from the point where it broke.
struct ResumeState {
    client: Client,
    generation: Generation,
    create: v1::WatchCreate,
    mailbox_bytes_max: u32,
    /// The cursor with which the watch was or will be requested from a node. `None` until a node has said where a watch
    /// without a start revision begins.
    cursor: Option<Revision>,
    active: Option<Active>,
    /// Whether any node has created the watch yet.
    opened: bool,
    creation_timeout: Duration,
    /// Nodes that failed since the cursor last advanced, or since every node had its turn. Being served for a while is
    /// not enough: the nodes on the wrong side of a partition each do that, and could pass the watch back and forth.
    tried: Vec<Address>,
    /// Failures since the watch last worked.
    failures: u32,
    resume_at: Instant,
    last_failure: Option<(Address, Failure)>,
    live: watch::Sender<bool>,
}

/// The node from which the watch was requested.
struct Active {
    address: Address,
    begun: Instant,
}

impl ResumeState {
    fn new(client: Client, create: v1::WatchCreate, mailbox_bytes_max: u32) -> Self {
        Self {
            generation: client.shared().generation(),
            client,
            mailbox_bytes_max,
            cursor: create.from_revision.checked_sub(1).map(Revision),
            create,
            active: None,
            opened: false,
            creation_timeout: CREATION_TIMEOUT,
            tried: Vec::new(),
            failures: 0,
            resume_at: Instant::now(),
            last_failure: None,
            live: watch::Sender::new(false),
        }
    }

    /// Finds a node that serves the watch from the cursor on. Returns the cursor with which it begins.
    async fn open(&mut self) -> Result<(Revision, Subscription), Error> {
        let seen = self.client.shared().max_revision_seen.load(Ordering::Relaxed);
        loop {
            let Some(mut subscription) = self.subscribe().await? else { continue };
            let timeout = self.creation_timeout * (1 << self.failures.min(CREATION_DOUBLINGS_MAX));
            let delivery = match tokio::time::timeout(timeout, subscription.next()).await {
                Ok(delivery) => delivery,
                Err(_) => Delivery::Ended(EndReason::Failed(Failure::TimedOut { sent: true, after: timeout })),
            };
            self.client.shared().check_generation(OPERATION, self.generation)?;
            match delivery {
                // The node is behind, and would report as new what the caller has already written or read.
                Delivery::Created(created) if self.cursor.is_none() && (1..=seen).contains(&created.from_revision) => {
                    self.cursor = Some(Revision(seen));
                }
                Delivery::Created(created) => match self.created(&created) {
                    Ok(cursor) => return Ok((cursor, subscription)),
                    Err(failure) => self.failed(failure)?,
                },
                delivery => self.ended(delivery)?,
            }
        }
    }

    async fn resume(mut self: Box<Self>) -> Result<(Subscription, Box<Self>), Error> {
        let (_, subscription) = self.open().await?;
        Ok((subscription, self))
    }

    /// Records that the node no longer serves the watch, which has reached `cursor`.
    fn interrupted(&mut self, cursor: Revision, ending: Delivery) -> Result<(), Error> {
        if self.cursor < Some(cursor) {
            self.cursor = Some(cursor);
            self.failures = 0;
            self.tried.clear();
        }
        self.ended(ending)
    }

    fn ended(&mut self, ending: Delivery) -> Result<(), Error> {
        match ending {
            Delivery::Ended(EndReason::Failed(failure)) => self.failed(failure),
            // The reader was too slow, which says nothing about the node.
            _ => {
                self.detach();
                Ok(())
            }
        }
    }

    /// Requests the changes after the cursor from a node.
    async fn subscribe(&mut self) -> Result<Option<Subscription>, Error> {
        let shared = self.client.shared();
        tokio::select! {
            () = tokio::time::sleep_until(self.resume_at) => {}
            () = shared.closed().cancelled() => {}
        }
        let address = match shared.network.watches.established(&self.tried) {
            _ if shared.closed().is_cancelled() => return Err(Error::closed(OPERATION)),
            Some(address) => address,
            None => {
                match shared
                    .choose(ServedBy::Sticky, &self.tried, &shared.deadline(Instant::now() + SEARCH_TIMEOUT))
                    .await
                {
                    Ok(address) => address,
                    Err(NoRoute::Ended(WaitError::Deadline)) => return Ok(None),
                    Err(NoRoute::Ended(_)) => return Err(Error::closed(OPERATION)),
                    Err(NoRoute::Rejected(rejection)) => return Err(rejection.error(OPERATION)),
                }
            }
        };
        if self.tried.contains(&address) {
            self.tried.clear();
        }
        self.create.from_revision = self.cursor.map_or(0, |cursor| cursor.get().saturating_add(1));
        let (create, namespace) = (self.create.clone(), &self.client.scope().namespace);
        let subscription =
            shared.network.watches.subscribe(&shared.network, &address, create, namespace, self.mailbox_bytes_max);
        self.active = Some(Active { address, begun: Instant::now() });
        Ok(Some(subscription))
    }

    /// Records where the watch begins, and that the node answered.
    fn created(&mut self, created: &v1::WatchCreated) -> Result<Revision, Failure> {
        // A watch can be opened during an outage. But resuming on a stale node would report stale data as current again
        // and again.
        if created.is_stale && self.opened {
            let detail = v1::ErrorDetail::of(ErrorCode::Unavailable, v1::Outcome::NotApplied);
            let message = "the node has no leader, or is behind it".to_owned();
            return Err(Failure::ServerError(Box::new(DetailedStatus { message, detail })));
        }
        if let Some(active) = &self.active {
            let shared = self.client.shared();
            shared.record_answer(&active.address, created.header.as_ref(), active.begun.elapsed())?;
        }
        let requested = self.create.from_revision;
        if created.from_revision == 0 || (requested != 0 && created.from_revision != requested) {
            let message = format!("asked for revision {requested}, but the node began with {}", created.from_revision);
            return Err(Failure::Lost(Cause::text(message)));
        }
        let cursor = Revision(created.from_revision - 1);
        self.cursor = Some(cursor);
        self.live.send_replace(true);
        if std::mem::replace(&mut self.opened, true) {
            let shared = self.client.shared();
            shared.counters.watch_resumes.add();
            shared.notice(&Notice::WatchResumed);
        }
        Ok(cursor)
    }

    fn failed(&mut self, failure: Failure) -> Result<(), Error> {
        let served = *self.live.borrow();
        let Some(active) = self.detach() else { return Ok(()) };
        let shared = self.client.shared();
        shared.note_stream_failure(&active.address, &failure);
        let logs_in = shared.should_reauthenticate(&failure);
        let Some(at_least) = resume_after(&failure).or(logs_in.then_some(Duration::ZERO)) else {
            return Err(failure.into_error(OPERATION, Idempotency::NoSideEffects, active.address.as_str()));
        };
        if served && active.begun.elapsed() >= STABLE_AFTER {
            self.failures = 0;
            if !guard!("watch-rotation") {
                self.tried.clear();
            }
        }
        let shared = self.client.shared();
        let pause = at_least.max(shared.backoff(self.failures));
        tracing::debug!(address = %active.address, cause = failure.message(), ?pause, "a watch will resume");
        self.resume_at = Instant::now() + pause;
        self.failures = self.failures.saturating_add(1);
        if !logs_in {
            self.tried.push(active.address.clone());
        }
        self.last_failure = Some((active.address, failure));
        Ok(())
    }

    fn detach(&mut self) -> Option<Active> {
        self.live.send_replace(false);
        self.active.take()
    }

    fn not_opened(self, timeout: Duration) -> Error {
        match self.last_failure {
            Some((address, failure)) => failure
                .into_error(OPERATION, Idempotency::NoSideEffects, address.as_str())
                .with_retry_summary(format!("{timeout:?} and {} retries", self.failures)),
            None => {
                let message = format!("no node was available within {timeout:?}");
                Error::new(OPERATION, ErrorKind::Unavailable, Outcome::NotApplied, message)
            }
        }
    }
}

/// How long to wait at least before requesting a watch again that ended with this failure; `None` if a retry cannot
/// help.
fn resume_after(failure: &Failure) -> Option<Duration> {
    match failure {
        Failure::NotSent(_) | Failure::Lost(_) | Failure::TimedOut { .. } => Some(Duration::ZERO),
        // Logins from this address are throttled for a while.
        Failure::LoginFailed(ErrorKind::ResourceExhausted, _) => Some(Duration::ZERO),
        Failure::LoginFailed(..) | Failure::WrongCluster(_) | Failure::Closed { .. } | Failure::Cancelled { .. } => {
            None
        }
        Failure::ServerError(status) => match status.code()? {
            ErrorCode::NotLeader
            | ErrorCode::Unavailable
            | ErrorCode::DeadlineExceeded
            | ErrorCode::ResourceExhausted
            | ErrorCode::Behind
            | ErrorCode::LeadershipLost
            | ErrorCode::Internal
            | ErrorCode::Cancelled => Some(Duration::from_millis(status.detail.backoff_ms)),
            _ => None,
        },
    }
}

impl Client {
    /// Watches a key.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::WatchEvent;
    ///
    /// let mut watch = client.watch("greeting").await?;
    /// client.put("greeting", "hello").await?;
    /// client.delete("greeting").await?;
    /// 'events: while let Some(update) = watch.next().await {
    ///     for event in update?.events {
    ///         match event {
    ///             WatchEvent::Put { kv, .. } => println!("{:?} = {:?}", kv.key, kv.value),
    ///             WatchEvent::Delete { .. } => break 'events,
    ///         }
    ///     }
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// When it is opened: `InvalidArgument`, `Compacted`, `Unsupported`, `Unavailable`, `DeadlineExceeded`,
    /// `ResourceExhausted`, `WrongCluster`, `Closed`.
    pub fn watch(&self, key: impl IntoBytes) -> Watch {
        let key = key.into_bytes();
        self.watching((!key.is_empty()).then(|| KeyRange::key(key)))
    }

    /// Watches all keys that begin with `prefix`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let revision = client.put("services/api", "10.0.0.1:8080").await?.header.revision;
    /// let mut watch = client.watch_prefix("services/").from(revision).await?;
    /// let update = watch.next().await.expect("a watch goes on by itself")?;
    /// assert_eq!(update.events[0].key(), &b"services/api"[..]);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`watch`](Self::watch).
    pub fn watch_prefix(&self, prefix: impl IntoBytes) -> Watch {
        self.watch_range(KeyRange::prefix(prefix))
    }

    /// Watches a range of keys.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    ///
    /// let revision = client.put("b", "1").await?.header.revision;
    /// let mut watch = client.watch_range(KeyRange::between("a", "c")).from(revision).await?;
    /// assert_eq!(watch.next().await.expect("a watch goes on by itself")?.revision, revision);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`watch`](Self::watch).
    pub fn watch_range(&self, range: KeyRange) -> Watch {
        self.watching(Some(range))
    }

    fn watching(&self, range: Option<KeyRange>) -> Watch {
        let range = range.map(v1::KeyRange::from);
        let create = v1::WatchCreate { range, shared: true, ..v1::WatchCreate::default() };
        Watch {
            client: self.clone(),
            create,
            progress: false,
            mailbox_bytes_max: MAILBOX_BYTES_MAX,
            timeout: self.call_timeout(),
        }
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::DetailedStatus;

    use super::*;

    #[test]
    fn a_watch_resumes_after_transient_errors_and_ends_after_permanent_ones() {
        let rejected = |code: i32| {
            let detail = v1::ErrorDetail { code, backoff_ms: 7, ..v1::ErrorDetail::default() };
            resume_after(&Failure::ServerError(Box::new(DetailedStatus { message: String::new(), detail })))
        };
        let goes_on: Vec<_> =
            ErrorCode::ALL.iter().filter(|code| rejected(code.number()).is_some()).map(|code| code.name()).collect();
        let expected = [
            "NotLeader",
            "Unavailable",
            "DeadlineExceeded",
            "ResourceExhausted",
            "Behind",
            "LeadershipLost",
            "Internal",
            "Cancelled",
        ];
        assert_eq!(goes_on, expected);
        assert_eq!(rejected(ErrorCode::ResourceExhausted.number()), Some(Duration::from_millis(7)));
        assert_eq!(rejected(999), None, "a code of a newer server");
        assert_eq!(resume_after(&Failure::Lost(Cause::text("reset"))), Some(Duration::ZERO));
        assert_eq!(resume_after(&Failure::WrongCluster(String::new())), None);
    }
}
