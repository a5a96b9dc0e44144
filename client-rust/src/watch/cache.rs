//! A local copy of a range of keys that is kept up to date: a list, followed by a watch.
//!
//! A task applies the updates of a watch. Each has one or more whole revisions and is applied in one step, so a reader
//! never sees half a revision. When the history that the watch needs is compacted, the task lists again and publishes
//! the differences as changes. The map is persistent, so taking a view of it is nearly free. The task builds the next view
//! beside the current one and then swaps them, so no read waits for an update.

mod changes;
mod task;

use std::fmt;
use std::future::IntoFuture;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_common::exclusive::checkpoint;
use d_engine_proto::Revision;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{broadcast, watch};
use tokio::task::AbortHandle;

pub use self::changes::CacheChanges;
use self::task::{EndOnDrop, run_cache};
use super::cache_generations::CacheGenerations;
use super::cache_view::{CacheChange, CacheView};
use super::snapshot::{SnapshotWatch, SnapshotWatchCall};
use super::stream::WatchStream;
use crate::client::Client;
use crate::connection::Tasks;
use crate::types::{Consistency, Error, ErrorKind, IntoBytes, KeyRange, KeyValue, Outcome, WatchEvent};

const CHANGES_MAX: usize = 1024;

/// A view of this many keys is built in a few milliseconds.
const INLINE_KEYS_MAX: usize = 4096;

/// Whether a cache is up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CacheState {
    /// The cache is connected to a node, which delivers changes as it applies them.
    Fresh,
    /// No node is delivering changes. The cache shows the state at its revision, which may be stale.
    Stale,
    /// The cache has stopped updating, and its reads fail with [`Cache::error`]. Unless its client was closed, the cache
    /// becomes `Fresh` again once the cause is gone.
    Ended,
}

/// A request for a cache; await it to load the cache.
#[derive(Clone, Debug)]
#[must_use = "nothing is read until this is awaited"]
pub struct CacheCall {
    client: Client,
    list: SnapshotWatchCall,
}

impl CacheCall {
    /// Sets the consistency of the initial range read. By default, the client's default applies. If the client has
    /// none, the read is linearizable, or uses the consistency that the servers enforce.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.list = self.list.consistency(consistency);
        self
    }

    /// Sets the timeout for each page of the initial read, and for opening the watch.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.list = self.list.timeout(timeout);
        self
    }

    /// Returns at once, with a cache that loads in the background. It keeps trying until it succeeds, so an application
    /// can start while the cluster is down. Reads fail with `Unavailable` until it has [loaded](Cache::loaded).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let settings = client.cache_prefix("settings/").lazy();
    /// match settings.get("settings/theme") {
    ///     Ok(theme) => println!("the theme is {theme:?}"),
    ///     Err(error) => println!("not ready: {error}"),
    /// }
    /// settings.loaded().await?;
    /// assert!(settings.is_empty()?);
    /// # Ok(()) }) }
    /// ```
    #[must_use = "dropping it ends the cache"]
    pub fn lazy(self) -> Cache {
        self.start(None)
    }

    fn start(self, loaded: Option<(CacheView, WatchStream)>) -> Cache {
        let (view, watch) = loaded.unzip();
        let (is_loaded, view) = (view.is_some(), view.unwrap_or_default());
        let status = watch::Sender::new(Status { revision: view.revision, is_loaded, live: is_loaded, error: None });
        let tasks = self.client.shared().network.tasks.clone();
        let (view, changes) = (RwLock::new(view), Mutex::new(Some(OnceLock::new())));
        let inner = Arc::new(CacheInner { view, changes, status, generations: OnceLock::new(), tasks: tasks.clone() });
        let (client, list) = (self.client.uncancelled(), self.list.uncancelled());
        let task = tasks.spawn(run_cache(EndOnDrop(Arc::clone(&inner)), client, list, watch)).abort_handle();
        Cache { owner: Arc::new(Owner { inner, task }) }
    }
}

impl IntoFuture for CacheCall {
    type Output = Result<Cache, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let SnapshotWatch { revision, kvs, watch } = self.list.clone().await?;
            let range = self.list.range.clone();
            let tasks = &self.client.shared().network.tasks;
            let view = without_blocking(tasks, kvs.len(), move || CacheView::of(range, revision, kvs)).await?;
            Ok(self.start(Some((view, watch))))
        }
        .boxed()
    }
}

/// A local copy of a range of keys. Reads are local and never wait.
///
/// The cache shows a committed state of the range, and lags only by the time that changes take to arrive. To read your
/// own writes, [`wait_for`](Self::wait_for) the revision of the write. The cache recovers from the same failures as a
/// [`WatchStream`], and reloads the range if the history was compacted, or if the client
/// [follows a restore](crate::ClientBuilder::follow_restore).
///
/// Through an outage, reads return the last known contents. They fail if the cache cannot know the answer: before it has
/// loaded, for a key outside its range, after its client was closed, and after an error that needs an operator, such as a
/// revoked permission. The client logs such an error and retries every few seconds. Once the cause is gone, reads succeed
/// again, and the streams of changes deliver the difference.
///
/// Clones are cheap, and the cache stops when the last clone is dropped. It keeps its client alive.
#[derive(Clone)]
pub struct Cache {
    owner: Arc<Owner>,
}

struct Owner {
    inner: Arc<CacheInner>,
    task: AbortHandle,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(generations) = self.inner.generations.get() {
            generations.end();
        }
        *self.inner.changes.lock() = None;
    }
}

struct CacheInner {
    /// Locked for writing only to swap in the next view.
    view: RwLock<CacheView>,
    /// `None` once the cache has ended for good. Created for the first reader, as it takes 32 KiB. It is locked while
    /// `view` is swapped, so that a new reader misses no change after its view.
    changes: Mutex<Option<OnceLock<broadcast::Sender<Arc<Batch>>>>>,
    /// Its revision is updated after `view`, never before it.
    status: watch::Sender<Status>,
    /// Created for the first caller, as they take 4 KiB. They advance under the write lock of `view` or `status`, so that a
    /// reader who has loaded a new generation also finds its cause.
    generations: OnceLock<Arc<CacheGenerations>>,
    /// They show at once that the client is closed, which the task sees only later.
    tasks: Tasks,
}

struct Status {
    revision: Revision,
    is_loaded: bool,
    live: bool,
    error: Option<Error>,
}

struct Batch {
    changes: Vec<CacheChange>,
    view: CacheView,
}

impl Cache {
    /// Checks that the cache can be read.
    ///
    /// # Errors
    /// `Unavailable` until the cache has loaded, and otherwise its [`error`](Self::error). An outage is not an error.
    pub fn check(&self) -> Result<(), Error> {
        match self.error() {
            Some(error) => Err(error),
            None if self.is_loaded() => Ok(()),
            None => Err(not_loaded()),
        }
    }

    fn read<T>(&self, read: impl FnOnce(&CacheView) -> T) -> Result<T, Error> {
        self.check().map(|()| read(&self.owner.inner.view.read()))
    }

    /// All keys at one revision. Several reads of one view are consistent with each other.
    ///
    /// # Errors
    /// The same as for [`check`](Self::check).
    pub fn view(&self) -> Result<CacheView, Error> {
        self.read(CacheView::clone)
    }

    /// Returns the key-value pair, or `None` if the key does not exist.
    ///
    /// # Errors
    /// The same as for [`check`](Self::check), and also `InvalidArgument` if the key is outside the cached range.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.read(|view| Ok(view.get(key)?.cloned()))?
    }

    /// All keys at one revision, in byte order.
    ///
    /// # Errors
    /// The same as for [`check`](Self::check).
    #[expect(clippy::iter_not_returning_iterator, reason = "every read of a cache can fail")]
    pub fn iter(&self) -> Result<impl Iterator<Item = KeyValue> + use<>, Error> {
        Ok(self.view()?.kvs.into_iter().map(|(_, kv)| kv))
    }

    /// The keys within `range`, at one revision and in byte order.
    ///
    /// # Errors
    /// The same as for [`check`](Self::check) and [`CacheView::range`].
    pub fn range(&self, range: &KeyRange) -> Result<Vec<KeyValue>, Error> {
        Ok(self.view()?.range(range)?.cloned().collect())
    }

    /// Number of keys.
    ///
    /// # Errors
    /// The same as for [`check`](Self::check).
    pub fn len(&self) -> Result<usize, Error> {
        self.read(CacheView::len)
    }

    /// Whether there are no keys.
    ///
    /// # Errors
    /// The same as for [`check`](Self::check).
    pub fn is_empty(&self) -> Result<bool, Error> {
        self.read(CacheView::is_empty)
    }

    /// Whether the cache has loaded, which only a [lazy](CacheCall::lazy) cache has yet to do. Once true, it stays true.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        self.owner.inner.status.borrow().is_loaded
    }

    /// Waits, without a timeout, until the cache has loaded. Dropping the future has no effect.
    ///
    /// # Errors
    /// `Closed`, or an error that needs an operator, such as a denied permission. The cache then keeps trying.
    pub async fn loaded(&self) -> Result<(), Error> {
        self.wait_for(Revision(0)).await
    }

    /// The revision up to which every change is included.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.owner.inner.view.read().revision
    }

    /// Whether the cache is up to date.
    #[must_use]
    pub fn state(&self) -> CacheState {
        let error = self.error();
        match (error, self.owner.inner.status.borrow().live) {
            (Some(_), _) => CacheState::Ended,
            (None, true) => CacheState::Fresh,
            (None, false) => CacheState::Stale,
        }
    }

    /// The cause, while the state is `Ended`.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        let inner = &self.owner.inner;
        if inner.tasks.closed.is_cancelled() { Some(closed()) } else { inner.status.borrow().error.clone() }
    }

    /// Waits until the cache includes every change up to `revision`. There is no timeout: this waits forever if there
    /// is no such revision, or no node can be reached. Dropping the future has no effect.
    ///
    /// # Errors
    /// The error that ended the cache.
    pub async fn wait_for(&self, revision: Revision) -> Result<(), Error> {
        checkpoint().await;
        let mut status = self.owner.inner.status.subscribe();
        let is_reached = |status: &Status| status.is_loaded && status.revision >= revision;
        // The sender lives as long as this cache.
        match status.wait_for(|status| is_reached(status) || status.error.is_some()).await {
            Ok(status) if is_reached(&status) => Ok(()),
            Ok(status) => status.error.clone().map_or(Ok(()), Err),
            Err(_) => Ok(()),
        }
    }

    /// Returns a stream of all changes from now on, in revision order.
    pub fn changes(&self) -> CacheChanges {
        self.owner.inner.subscribe().1
    }

    /// Returns the current keys and a stream of all later changes.
    ///
    /// # Errors
    /// The same as for [`check`](Self::check).
    pub fn view_and_changes(&self) -> Result<(CacheView, CacheChanges), Error> {
        self.check().map(|()| self.owner.inner.subscribe())
    }

    /// The generations of this cache. They notice the close of the client only a moment later, unless the caller ends them.
    #[doc(hidden)]
    #[must_use]
    pub fn generations(&self) -> &Arc<CacheGenerations> {
        self.owner.inner.generations.get_or_init(|| Arc::new(CacheGenerations::new()))
    }

    pub(crate) fn watch_status(&self) -> CacheStatus {
        CacheStatus(self.owner.inner.status.subscribe())
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let len = self.owner.inner.view.read().len();
        let (revision, state) = (self.revision(), self.state());
        f.debug_struct("Cache").field("len", &len).field("revision", &revision).field("state", &state).finish()
    }
}

pub(crate) struct CacheStatus(watch::Receiver<Status>);

impl CacheStatus {
    /// Waits for a change since the last call. Fails with the error that ended the cache.
    pub(crate) async fn changed(&mut self) -> Result<(), Error> {
        if let Some(error) = &self.0.borrow().error {
            return Err(error.clone());
        }
        self.0.changed().await.map_err(|_| closed())
    }
}

impl CacheInner {
    fn apply<'a>(&self, revision: Revision, events: impl Iterator<Item = &'a WatchEvent>) {
        let before = self.view.read().clone();
        let mut view = before.clone();
        let changes = events.map(|event| view.apply(event)).collect();
        view.revision = revision;
        self.publish(&Arc::new(Batch { changes, view }));
        self.status.send_modify(|status| status.revision = revision);
        // Last, so that this thread frees the deleted keys, and not a reader that held the view for a moment.
        drop(before);
    }

    fn replace(&self, view: CacheView) {
        let (before, revision) = (self.view.read().clone(), view.revision);
        let batch = Arc::new(Batch { changes: before.changes_to(&view), view });
        self.status.send_modify(|status| {
            // Under the lock of the status, so that a reader of these changes does not find the earlier error.
            self.publish(&batch);
            (status.revision, status.error, status.is_loaded, status.live) = (revision, None, true, true);
        });
    }

    /// Swaps in the view of `batch`, and sends its changes. Only the task calls this. It keeps the previous view meanwhile,
    /// so that no keys are freed under the lock.
    fn publish(&self, batch: &Arc<Batch>) {
        let changes = self.changes.lock();
        let mut view = self.view.write();
        if let Some(generations) = self.generations.get() {
            generations.advance(&batch.changes);
        }
        *view = batch.view.clone();
        drop(view);
        if let Some(readers) = changes.as_ref().and_then(OnceLock::get)
            && !batch.changes.is_empty()
        {
            let _ = readers.send(Arc::clone(batch));
        }
    }

    fn subscribe(&self) -> (CacheView, CacheChanges) {
        let channel = self.changes.lock();
        let view = self.view.read().clone();
        let subscribe = |sender: &OnceLock<_>| sender.get_or_init(|| broadcast::Sender::new(CHANGES_MAX)).subscribe();
        (view.clone(), CacheChanges::new(channel.as_ref().map(subscribe), view, self.tasks.clone()))
    }

    fn set_live(&self, live: bool) {
        self.status.send_if_modified(|status| std::mem::replace(&mut status.live, live) != live);
    }

    fn fail(&self, error: Error) {
        self.status.send_modify(|status| {
            if let Some(generations) = self.generations.get() {
                generations.advance_all();
            }
            (status.live, status.error) = (false, Some(error));
        });
    }
}

/// Runs `work` on so many keys. If that takes long, it gets a thread of its own: the client's runtime may have only one,
/// which also renews leases.
async fn without_blocking<T: Send + 'static>(
    tasks: &Tasks,
    keys: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    if keys <= INLINE_KEYS_MAX {
        return Ok(work());
    }
    // From a task, so that the thread inherits the signal mask of the runtime, and not that of the caller.
    let task = tasks.spawn(async { tokio::task::spawn_blocking(work).await });
    task.await.flatten().map_err(|_| closed())
}

fn not_loaded() -> Error {
    let message = "the cache has not loaded yet, so it cannot tell which keys exist; it keeps trying";
    Error::new("cache", ErrorKind::Unavailable, Outcome::NotApplied, message)
}

fn closed() -> Error {
    Error::new("cache", ErrorKind::Closed, Outcome::NotApplied, "the cache has ended, because its client was closed")
}

impl Client {
    /// Keeps a local copy of a range of keys. Awaiting it returns the cache once it is loaded.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    ///
    /// let services = client.cache(KeyRange::prefix("services/")).await?;
    /// let written = client.put("services/a", "10.0.0.1:80").await?.header.revision;
    /// services.wait_for(written).await?;
    /// assert!(services.get("services/a")?.is_some());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// While the cache loads, the same as for [`watch_from_snapshot`](Self::watch_from_snapshot).
    pub fn cache(&self, range: KeyRange) -> CacheCall {
        CacheCall { client: self.clone(), list: self.watch_from_snapshot(range).progress() }
    }

    /// Keeps a local copy of all keys that begin with `prefix`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let services = client.cache_prefix("services/").await?;
    /// let mut changes = services.changes();
    /// client.put("services/a", "10.0.0.1:80").await?;
    /// if let Some(change) = changes.next().await {
    ///     println!("{:?}: {:?} -> {:?}", change.key, change.before, change.after);
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`cache`](Self::cache).
    pub fn cache_prefix(&self, prefix: impl IntoBytes) -> CacheCall {
        self.cache(KeyRange::prefix(prefix))
    }
}

#[cfg(test)]
#[path = "cache_tests.rs"]
mod tests;
