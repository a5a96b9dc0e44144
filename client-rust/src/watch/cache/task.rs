//! The task that keeps a cache up to date: it follows the watch, and lists again when the watch ends.

use std::future::IntoFuture;
use std::sync::Arc;

use d_engine_proto::Revision;

use super::{CacheInner, closed, without_blocking};
use crate::calls::Generation;
use crate::client::Client;
use crate::connection::FAILED_PERIOD;
use crate::types::{Error, ErrorKind};
use crate::watch::cache_view::CacheView;
use crate::watch::snapshot::{SnapshotWatch, SnapshotWatchCall};
use crate::watch::stream::WatchStream;

/// Ends the cache when dropped, so that it ends however its task does.
pub(super) struct EndOnDrop(pub(super) Arc<CacheInner>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.fail(closed());
        // Afterwards, so that a reader whose changes have ended finds the error.
        *self.0.changes.lock() = None;
    }
}

/// The task of a cache. Without a `watch`, the cache has yet to load.
pub(super) async fn run_cache(
    guard: EndOnDrop,
    client: Client,
    list: SnapshotWatchCall,
    mut watch: Option<WatchStream>,
) {
    let inner = &guard.0;
    loop {
        let generation = client.shared().generation();
        let first_attempt = match watch {
            Some(watch) => Err(follow(inner, watch).await),
            None => unless_closing(&client, list.clone()).await,
        };
        inner.set_live(false);
        let snapshot = match first_attempt {
            Ok(snapshot) => Some(snapshot),
            Err(error) => relist(inner, &client, &list, error, generation).await,
        };
        let Some(SnapshotWatch { revision, kvs, watch: next }) = snapshot else { return };
        let (keys, shared) = (kvs.len() + inner.view.read().len(), Arc::clone(inner));
        let range = list.range.clone();
        if without_blocking(&inner.tasks, keys, move || shared.replace(CacheView::of(range, revision, kvs)))
            .await
            .is_err()
        {
            return;
        }
        watch = Some(next);
    }
}

async fn follow(inner: &Arc<CacheInner>, mut watch: WatchStream) -> Error {
    let mut live = watch.live();
    loop {
        let now = *live.borrow_and_update();
        inner.set_live(now);
        tokio::select! {
            update = watch.next() => match update {
                Some(Ok(update)) => {
                    // First, so that a caller who waits for this update after a resume finds the cache fresh.
                    inner.set_live(*live.borrow());
                    let (keys, shared) = (update.events.len(), Arc::clone(inner));
                    let apply = move || shared.apply(update.revision, update.events.iter());
                    if let Err(error) = without_blocking(&inner.tasks, keys, apply).await {
                        return error;
                    }
                }
                Some(Err(error)) => return error,
                None => return closed(),
            },
            Ok(()) = live.changed() => {}
        }
    }
}

/// Reads the range again after `error`, until that succeeds or the client is closed. Within one `generation`, the cache
/// never goes back in time.
async fn relist(
    inner: &CacheInner,
    client: &Client,
    list: &SnapshotWatchCall,
    mut error: Error,
    generation: Generation,
) -> Option<SnapshotWatch> {
    let (shared, mut retries) = (client.shared(), 0_u32);
    loop {
        let mut pause = shared.backoff(retries);
        retries = retries.saturating_add(1);
        if error.kind() == ErrorKind::Closed {
            return None;
        } else if error.kind().is_transient() || awaits_restore(client, &error) {
            tracing::debug!(%error, "a cache reloads its keys");
        } else {
            let start = String::from_utf8_lossy(list.range.start());
            let subject = format!("the cache of the keys from {start:?} is no longer updated, and keeps retrying");
            shared.warn(&subject, &error.message_with_endpoint());
            inner.fail(error.for_operation("cache", "the cache is no longer updated, and keeps retrying"));
            pause += FAILED_PERIOD;
        }
        shared.closed().run_until_cancelled(tokio::time::sleep(pause)).await;
        let seen = if shared.generation() == generation { inner.status.borrow().revision } else { Revision(0) };
        match unless_closing(client, list.clone().min_revision(seen)).await {
            Ok(snapshot) => return Some(snapshot),
            Err(next) => error = next,
        }
    }
}

/// Reads the range, unless the client is closing. A close waits for the application's requests, and this read is not
/// one of them. In an outage, it would delay the exit.
async fn unless_closing(client: &Client, list: SnapshotWatchCall) -> Result<SnapshotWatch, Error> {
    client.shared().claims.closing().run_until_cancelled(list.into_future()).await.unwrap_or_else(|| Err(closed()))
}

/// Whether to keep retrying while another cluster responds. An empty cluster may run at the same addresses until the
/// backup is restored.
fn awaits_restore(client: &Client, error: &Error) -> bool {
    error.kind() == ErrorKind::WrongCluster && client.settings().follow_restore
}
