//! The resources that a host reads as a stream: watches, subscriptions to caches, and observers of elections.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use d_engine_client::{
    Client, Error, ErrorKind, Revision, SnapshotWatch, SnapshotWatchCall, Watch, WatchStream, WatchUpdate,
};
use d_engine_proto::v1;
use futures_util::{Stream, StreamExt, TryStream, TryStreamExt};
use tokio::sync::Mutex as AsyncMutex;

use super::{Handles, Resource, ResourceError, key_range};
use crate::builder::BuilderExt;
use crate::messages::{ClientReply, Leader, OpenWatch, Opened, Update, key_value};
use crate::replies::{cache_update, election_leader, watch_event};
use crate::runtime::without_blocking;

/// How often a new subscription checks whether its cache has recovered. The cache itself retries every few seconds.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The revision up to which a watch was delivered. It is readable while another task waits for the next update.
pub(super) type Cursor = Arc<AtomicU64>;

#[derive(Debug)]
pub(super) struct Updates {
    watch: WatchStream,
    cursor: Cursor,
}

impl Stream for Updates {
    type Item = Result<WatchUpdate, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.watch.poll_next_unpin(context);
        // The cursor can advance without an update. An update in transit does not count yet: a host that stored the
        // cursor and then crashed would lose it.
        if next.is_pending() {
            self.cursor.store(self.watch.cursor().get(), Ordering::Relaxed);
        }
        next
    }
}

/// A stream that hosts read until an error ends it. Concurrent readers are serialized.
#[derive(Debug)]
pub(super) struct SharedStream<S>(AsyncMutex<StreamState<S>>);

#[derive(Debug)]
enum StreamState<S> {
    Open(S),
    /// The error is kept for all readers, since the first one may have been cancelled while it received it.
    Ended(Error),
}

impl<S: TryStream<Error = Error> + Unpin> SharedStream<S> {
    pub(super) fn new(stream: S) -> Arc<Self> {
        Arc::new(Self(AsyncMutex::new(StreamState::Open(stream))))
    }

    /// Waits for the next item. Cancel safe.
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

impl Handles {
    pub(crate) fn cursor(&self, handle: u64) -> Option<Revision> {
        match self.find(handle).map(|(resource, _)| resource) {
            Ok(Resource::Watch(_, cursor)) => Some(Revision(cursor.load(Ordering::Relaxed))),
            _ => None,
        }
    }

    fn insert_watch(&self, watch: WatchStream, kvs: Vec<v1::KeyValue>) -> ClientReply {
        let revision = watch.cursor().get();
        let cursor = Arc::new(AtomicU64::new(revision));
        let updates = SharedStream::new(Updates { watch, cursor: Arc::clone(&cursor) });
        self.insert(Resource::Watch(updates, cursor), Opened { revision, kvs, ..Opened::default() })
    }

    pub(super) async fn watch(
        &self,
        client: &Client,
        create: OpenWatch,
        timeout: Option<Duration>,
    ) -> Result<ClientReply, ResourceError> {
        let watch = client
            .watch_range(key_range(create.range.unwrap_or_default()))
            .with_if(create.from_revision != 0, |watch| watch.from(Revision(create.from_revision)))
            .with_if(create.previous, Watch::previous)
            .with_if(create.keys_only, Watch::keys_only)
            .with_if(create.no_deletes, Watch::puts_only)
            .with_if(create.no_puts, Watch::deletes_only)
            .with_if(create.progress, Watch::progress)
            .with_some(timeout, Watch::timeout);
        Ok(self.insert_watch(watch.await?, Vec::new()))
    }

    pub(super) async fn watch_from_snapshot(
        &self,
        client: &Client,
        create: OpenWatch,
    ) -> Result<ClientReply, ResourceError> {
        if create.from_revision != 0 || create.no_puts || create.no_deletes || create.keys_only {
            let message = "a watch from a snapshot takes no start revision and no filter: remove that option";
            return Err(ResourceError::Invalid(message));
        }
        let watch = client
            .watch_from_snapshot(key_range(create.range.unwrap_or_default()))
            .with_if(create.previous, SnapshotWatchCall::previous)
            .with_if(create.progress, SnapshotWatchCall::progress);
        let SnapshotWatch { kvs, watch, .. } = watch.await?;
        Ok(self.insert_watch(watch, without_blocking(kvs.len(), || kvs.into_iter().map(key_value).collect())))
    }

    pub(super) async fn watch_cache(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        let (Resource::Cache(host), forgotten) = self.find(handle)? else {
            return Err(ResourceError::UnknownHandle);
        };
        let cache = &host.cache;
        let readable = async {
            loop {
                match cache.loaded().await.and_then(|()| cache.view_and_changes()) {
                    Err(error) if error.kind() != ErrorKind::Closed => tokio::time::sleep(RECOVERY_POLL_INTERVAL).await,
                    read => return read,
                }
            }
        };
        let (view, changes) = forgotten.run_until_cancelled(readable).await.ok_or(ResourceError::UnknownHandle)??;
        let kvs = without_blocking(view.len(), || view.iter().cloned().map(key_value).collect());
        let opened = Opened { revision: view.revision().get(), kvs, ..Opened::default() };
        Ok(self.insert(Resource::CacheChanges(Arc::new(AsyncMutex::new(changes)), handle), opened))
    }

    pub(super) async fn next_update(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        let (resource, forgotten) = self.find(handle)?;
        if let Resource::CacheChanges(changes, _) = resource {
            let batch =
                forgotten.run_until_cancelled(async { changes.lock().await.next_batch().await }).await.flatten();
            let batch = batch.ok_or(ResourceError::UnknownHandle)?;
            return Ok(without_blocking(batch.len(), || cache_update(batch)));
        }
        let Resource::Watch(updates, _) = resource else { return Err(ResourceError::UnknownHandle) };
        let WatchUpdate { revision, events } =
            forgotten.run_until_cancelled(updates.next()).await.ok_or(ResourceError::UnknownHandle)??;
        let events = without_blocking(events.len(), move || events.iter().map(watch_event).collect());
        Ok(ClientReply::Update(Update { revision: revision.get(), events }))
    }

    pub(super) async fn next_leader(&self, handle: u64) -> Result<ClientReply, ResourceError> {
        let (Resource::Observer(observer), forgotten) = self.find(handle)? else {
            return Err(ResourceError::UnknownHandle);
        };
        let leader = forgotten.run_until_cancelled(observer.next()).await.ok_or(ResourceError::UnknownHandle)??;
        Ok(ClientReply::Leader(leader.map_or_else(Leader::default, election_leader)))
    }
}
