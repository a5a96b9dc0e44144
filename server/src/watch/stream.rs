//! One watch, as its consumer sees it: an endless stream of deliveries and bookmarks (progress notifications).
//!
//! ```text
//!               ┌── the window of its group reaches back to the cursor ──▶ shared deliveries
//! cursor ──▶ ───┼── the state machine's memory does ───────────────────▶ read from there, in steps
//!               └── neither does ──────────────────────────────────────▶ the history on disk, in steps
//! ```
//!
//! The cursor is all that a watch keeps: the next read begins there, from any source, and nothing at or before the
//! cursor is ever delivered again. A slow watch loses nothing: it only reads from a slower source.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use d_engine_proto::Revision;

use super::WatchError;
use super::blocking::CHANGES_AT_ONCE_MAX;
use super::catch_up::{self, CatchUpChunk, PendingChunk, VersionReadLimit};
use super::delivery::Delivery;
use super::group::{Group, WatchId, WindowLookup};
use super::registry::RegistryShared;

/// An item of a watch's stream.
#[derive(Clone, Debug)]
pub enum Update {
    /// Events of whole revisions.
    Events(Arc<Delivery>),
    /// Every matching event up to this revision was delivered.
    Bookmark(Revision),
}

/// A watch. Dropping it ends it.
pub struct Watch {
    registry: Arc<RegistryShared>,
    group: Arc<Group>,
    id: WatchId,
    /// The number of watches that this one represents: itself, and those that `join` merged into it.
    merged_watches: usize,
    version_read_limit: VersionReadLimit,
    applied: Revision,
    from: Revision,
    /// Every matching event from `from` up to this revision was delivered.
    cursor: Revision,
    /// The greatest revision that the consumer was told about, by an event or a bookmark. It starts just before `from`.
    /// It is never ahead of `cursor`, and a bookmark is sent only if it is behind.
    last_reported: Revision,
    /// The registry's round of bookmarks when this watch last sent a bookmark, or else when it began.
    bookmark_round: u64,
    state: State,
}

enum State {
    /// Not yet within its group's window.
    Starting,
    /// Within its group's window at the last poll.
    Synced,
    /// Fell behind its group's window.
    Behind,
    /// Waits for a part of the history.
    Reading(PendingChunk),
    Ended,
}

impl Watch {
    pub(super) fn new(
        registry: Arc<RegistryShared>,
        group: Arc<Group>,
        id: WatchId,
        applied: Revision,
        from: Revision,
        cursor: Revision,
        version_read_limit: VersionReadLimit,
    ) -> Self {
        let bookmark_round = registry.bookmark_round();
        let (merged_watches, last_reported, state) = (1, Revision(from.get().saturating_sub(1)), State::Starting);
        Self {
            registry,
            group,
            id,
            merged_watches,
            version_read_limit,
            applied,
            from,
            cursor,
            last_reported,
            bookmark_round,
            state,
        }
    }

    /// Merges another watch of the same keys, which has delivered the same events, into this one. From now on this
    /// watch delivers for both, and the other one delivers nothing more. `part` ends one of the merged watches.
    pub(crate) fn join(&mut self, other: &mut Self) {
        debug_assert!(Arc::ptr_eq(&self.group, &other.group), "watches of different keys cannot be one");
        if !matches!(other.state, State::Ended) {
            other.state = State::Ended;
            other.group.remove_waker(other.id);
            self.merged_watches += other.merged_watches;
        }
    }

    /// Ends one of the watches that this one represents. Ending the last of them ends this watch.
    pub(crate) fn part(&mut self) {
        if self.merged_watches > 1 {
            self.merged_watches -= 1;
            self.registry.leave(&self.group, 1);
        } else {
            self.end();
        }
    }

    #[must_use]
    pub(crate) fn applied(&self) -> Revision {
        self.applied
    }

    #[must_use]
    pub(crate) fn from(&self) -> Revision {
        self.from
    }

    /// Every matching event up to this revision was delivered: resume after it.
    #[must_use]
    pub(crate) fn cursor(&self) -> Revision {
        self.cursor
    }

    /// As [`cursor`](Self::cursor), or a later revision if no matching event waits to be delivered.
    #[must_use]
    pub(crate) fn progress(&self) -> Revision {
        let mut progress = self.cursor;
        if matches!(self.state, State::Starting | State::Synced) {
            // The closure runs under the window's lock, and only if no matching change is pending up to `dispatched()`.
            self.group.next_delivery_after(self.cursor, self.id, || {
                progress = progress.max(self.registry.dispatched());
                None
            });
        }
        progress
    }

    /// The next update; an error is the last one. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// [`WatchError::Refused`] with the oldest revision left, when the watch fell behind a compaction;
    /// [`WatchError::Stopping`]; [`WatchError::Storage`].
    pub async fn next(&mut self) -> Option<Result<Update, WatchError>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Update, WatchError>>> {
        loop {
            let update = match &mut self.state {
                State::Ended => return Poll::Ready(None),
                _ if self.registry.is_stopping() => Err(WatchError::Stopping),
                State::Reading(reading) => match ready!(reading.as_mut().poll(context)) {
                    Ok(chunk) => {
                        self.state = State::Behind;
                        match self.advance(chunk.delivery, chunk.through) {
                            Some(update) => Ok(update),
                            None => continue,
                        }
                    }
                    Err(error) => Err(error),
                },
                State::Starting | State::Synced | State::Behind => match ready!(self.poll_window(context)) {
                    Some(update) => Ok(update),
                    None => continue,
                },
            };
            if update.is_err() {
                self.end();
            }
            return Poll::Ready(Some(update));
        }
    }

    /// Takes the next update from the group's window, or catches up if the window begins after the cursor.
    /// `Ready(None)` means that there is no update yet, and that the caller has to continue its loop.
    fn poll_window(&mut self, context: &mut Context<'_>) -> Poll<Option<Update>> {
        let (registry, round, last_reported) = (&self.registry, self.bookmark_round, self.last_reported);
        let mut cursor = self.cursor;
        let mut waits = false;
        let next = self.group.next_delivery_after(self.cursor, self.id, || {
            // The window has nothing after the cursor, and holds every matching change up to `dispatched()`, so the
            // cursor may skip ahead. The window's lock is held, so any later change wakes this watch.
            cursor = cursor.max(registry.dispatched());
            waits = !registry.is_stopping() && (registry.bookmark_round() == round || cursor <= last_reported);
            waits.then(|| context.waker().clone())
        });
        match next {
            WindowLookup::Delivery(delivery) => {
                self.state = State::Synced;
                let last = delivery.last_revision();
                Poll::Ready(self.advance(delivery.after(self.cursor), last))
            }
            WindowLookup::UpToDate => {
                self.state = State::Synced;
                self.cursor = cursor;
                if waits && cursor > last_reported {
                    registry.request_bookmark();
                }
                if waits { Poll::Pending } else { Poll::Ready(self.bookmark()) }
            }
            WindowLookup::Behind => self.catch_up(context),
        }
    }

    /// Reads the next changes for a watch that is behind its window. A few changes that are still in memory are
    /// filtered here. Otherwise this starts a read on a thread that may block.
    fn catch_up(&mut self, context: &mut Context<'_>) -> Poll<Option<Update>> {
        if matches!(self.state, State::Synced) {
            self.registry.metrics.watch_overrun();
            self.state = State::Behind;
        }
        if let Some(revision) = self.single_key_unchanged_through() {
            return Poll::Ready(self.advance(None, revision));
        }
        let entries = self.registry.kv.cached_changes_after(self.cursor, self.registry.settings.chunk_bytes);
        // `None`: the changes are no longer in memory, so they are read from disk.
        let entries = entries.unwrap_or_default();
        let are_few = entries.iter().map(|changes| changes.len()).sum::<usize>() <= CHANGES_AT_ONCE_MAX;
        let recent = if are_few { CatchUpChunk::from_memory(&entries, &self.group.filter, self.cursor) } else { None };
        let Some(CatchUpChunk { delivery, through }) = recent else {
            if entries.is_empty() {
                self.registry.metrics.watch_history_read();
            }
            self.state = State::Reading(catch_up::read_next_chunk(
                &self.registry,
                &self.group,
                self.cursor,
                entries,
                &self.version_read_limit,
            ));
            return Poll::Ready(None);
        };
        match self.advance(delivery, through) {
            Some(update) => Poll::Ready(Some(update)),
            None => {
                // Yield, so that other tasks run before the next step.
                context.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    /// The store's revision, if this is a watch of one key that has not changed since the cursor. Thousands of such
    /// watches may resume at once, and each would otherwise look through the changes of all other keys.
    fn single_key_unchanged_through(&self) -> Option<Revision> {
        let first = self.cursor.next();
        self.registry
            .kv
            .with_store(|store| self.group.filter.is_single_key_unchanged_from(first, store).then(|| store.revision()))
    }

    /// Advances the cursor, and returns the events up to it. Without events, returns a bookmark if one is due.
    fn advance(&mut self, delivery: Option<Arc<Delivery>>, through: Revision) -> Option<Update> {
        self.cursor = self.cursor.max(through);
        let Some(delivery) = delivery else { return self.bookmark() };
        self.last_reported = self.last_reported.max(delivery.last_revision());
        self.registry.metrics.watch_events(delivery.event_count() * self.merged_watches);
        Some(Update::Events(delivery))
    }

    /// A bookmark, if a new round has begun and the cursor is ahead of the last revision that was reported.
    fn bookmark(&mut self) -> Option<Update> {
        let round = self.registry.bookmark_round();
        if round == self.bookmark_round || self.cursor <= self.last_reported {
            return None;
        }
        self.bookmark_round = round;
        self.last_reported = self.cursor;
        (0..self.merged_watches).for_each(|_| self.registry.metrics.watch_bookmark());
        Some(Update::Bookmark(self.cursor))
    }

    fn end(&mut self) {
        if !matches!(self.state, State::Ended) {
            self.state = State::Ended;
            self.group.remove_waker(self.id);
            self.registry.leave(&self.group, self.merged_watches);
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("from", &self.from).field("cursor", &self.cursor).finish_non_exhaustive()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.end();
    }
}

impl futures_util::Stream for Watch {
    type Item = Result<Update, WatchError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Self::poll_next(self.get_mut(), context)
    }
}
