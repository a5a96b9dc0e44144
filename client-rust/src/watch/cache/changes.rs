//! The stream of a cache's changes, which merges them for a slow reader.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use d_engine_common::exclusive::can_wait;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use tokio::sync::broadcast;

use super::{Batch, INLINE_KEYS_MAX, without_blocking};
use crate::calls::cooperative;
use crate::connection::Tasks;
use crate::watch::cache_view::{CacheChange, CacheView};

/// The changes of a cache, one by one. The stream ends only when the cache is dropped or its client is closed. While the
/// cache has an [error](super::Cache::error), the stream waits, and then delivers the difference.
///
/// A reader that falls far behind does not get every intermediate change, but the differences between the last change
/// that it read and the current state, marked as [`merged`](CacheChange::merged). Applied in order, the changes always
/// lead to the state of the cache.
#[must_use = "changes do nothing unless they are read"]
pub struct CacheChanges {
    /// Each with whether it is the last of its update.
    changes: BoxStream<'static, (CacheChange, bool)>,
    /// The changes that a dropped [`next_batch`](Self::next_batch) had already taken.
    begun: VecDeque<CacheChange>,
}

impl CacheChanges {
    /// The changes after `seen`. Without `batches`, the stream has already ended.
    pub(super) fn new(batches: Option<broadcast::Receiver<Arc<Batch>>>, seen: CacheView, tasks: Tasks) -> Self {
        let changes = match batches {
            Some(batches) => ChangeReader { batches, seen, behind: false, pending: VecDeque::new(), tasks }.changes(),
            None => stream::empty().boxed(),
        };
        Self { changes: cooperative(changes), begun: VecDeque::new() }
    }

    /// The next change, or `None` when the stream has ended.
    ///
    /// It is safe to drop the future.
    pub async fn next(&mut self) -> Option<CacheChange> {
        StreamExt::next(self).await
    }

    /// The next changes up to the end of a revision, so that no transaction is split, or `None` when the stream has ended.
    ///
    /// It is safe to drop the future.
    pub async fn next_batch(&mut self) -> Option<Vec<CacheChange>> {
        loop {
            let (change, is_last) = self.changes.next().await?;
            self.begun.push_back(change);
            if is_last {
                return Some(std::mem::take(&mut self.begun).into());
            }
            if self.begun.len().is_multiple_of(INLINE_KEYS_MAX) {
                yield_once().await;
            }
        }
    }
}

impl Stream for CacheChanges {
    type Item = CacheChange;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<CacheChange>> {
        match self.begun.pop_front() {
            Some(change) => Poll::Ready(Some(change)),
            None => self.changes.poll_next_unpin(cx).map(|next| next.map(|(change, _)| change)),
        }
    }
}

impl fmt::Debug for CacheChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheChanges").finish_non_exhaustive()
    }
}

/// Lets other tasks run. Tokio's `yield_now` would hang synchronous code in a task.
async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) || !can_wait(context) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

struct ChangeReader {
    batches: broadcast::Receiver<Arc<Batch>>,
    /// The state after the changes that were taken from the channel.
    seen: CacheView,
    /// Whether the channel has dropped batches after `seen`.
    behind: bool,
    pending: VecDeque<CacheChange>,
    tasks: Tasks,
}

impl ChangeReader {
    fn changes(self) -> BoxStream<'static, (CacheChange, bool)> {
        stream::unfold(self, |mut reader| async move {
            loop {
                if let Some(change) = reader.pending.pop_front() {
                    return Some(((change, reader.pending.is_empty()), reader));
                }
                match reader.batches.recv().await {
                    Ok(batch) => {
                        let keys =
                            if reader.behind { reader.seen.len() + batch.view.len() } else { batch.changes.len() };
                        let tasks = reader.tasks.clone();
                        reader = without_blocking(&tasks, keys, move || reader.take(&batch)).await.ok()?;
                    }
                    Err(broadcast::error::RecvError::Lagged(_)) => reader.behind = true,
                    Err(broadcast::error::RecvError::Closed) => return None,
                }
            }
        })
        .fuse()
        .boxed()
    }

    fn take(mut self, batch: &Batch) -> Self {
        if std::mem::take(&mut self.behind) {
            self.pending.extend(self.seen.changes_to(&batch.view));
        } else {
            self.pending.extend(batch.changes.iter().cloned());
        }
        self.seen = batch.view.clone();
        self
    }
}
