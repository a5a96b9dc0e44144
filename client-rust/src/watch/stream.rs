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
use std::task::{Context, Poll, ready};
use std::time::Duration;

use d_engine_common::exclusive::poll_cooperatively;
use d_engine_proto::{Revision, v1};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream};
use tokio::sync::watch;

use super::resume::ResumeState;
use crate::calls::{Dependent, Shared};
use crate::client::Client;
use crate::connection::{Delivery, MAILBOX_BYTES_MAX, Subscription};
use crate::protocol::AddPrefix as _;
use crate::types::{Error, IntoBytes, KeyRange, WatchUpdate};

pub(super) const OPERATION: &str = "watch";
/// How long a node may take to create a watch before another one is asked. It doubles with each failure in a row: a
/// cluster needs time when thousands of clients reconnect at once.
pub(super) const CREATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Opening a watch leaves time to ask this many nodes, if need be, within its timeout.
const OPENING_ATTEMPTS: u32 = 4;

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
