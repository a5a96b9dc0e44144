//! An in-memory cache of the most recent changes, for watches and for reads at a past revision.
//!
//! The cache is limited in bytes, with a much lower limit while the store is idle. A reader that is too slow finds the
//! changes in the history on disk instead. An *entry* of the cache holds the changes of one log entry.
//!
//! An *oversized* entry, which exceeds the limit by itself (such as the deletion of the whole store), evicts no other
//! entry. The cache owns it only until the next entry arrives, and then keeps a weak reference. So readers can still
//! share the entry for as long as the history or a watch holds it, whereas reading it from disk would allocate
//! its memory again for each reader.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use d_engine_proto::Revision;
use parking_lot::{Mutex, MutexGuard};

use crate::storage::versions::{Change, KeyVersion};

/// The limit on the cached keys and values. Current values are shared with the store, so they are in memory anyway.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// The limit while the store is idle. It is not zero, so that a watch that reconnects needs no disk read.
const IDLE_BYTES_MAX: usize = 1 << 20;
/// The store is idle unless this many bytes are added or read between two calls of [`ChangeCache::evict_if_idle`].
const BUSY_BYTES_MIN: usize = IDLE_BYTES_MAX / 4;
/// Memory overhead of a change, besides its key and values.
const CHANGE_OVERHEAD_BYTES: usize = 256;

/// The changes of the most recent log entries. The oldest are evicted first.
pub(super) struct ChangeCache {
    state: Mutex<State>,
    bytes_max: usize,
}

struct State {
    /// One item for each log entry that changed a key, in revision order.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The cache has every change after this revision, except for oversized entries.
    start_revision: Revision,
    /// Owns the last entry if it is oversized, so that a reader that keeps up never needs the history.
    oversized: Option<Arc<Vec<Change>>>,
    /// Bytes added or read since the last call of [`ChangeCache::evict_if_idle`].
    busy_bytes: usize,
}

impl State {
    fn empty_at(revision: Revision) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, start_revision: revision, oversized: None, busy_bytes: 0 }
    }

    fn pop_oldest(&mut self) -> Option<Entry> {
        let oldest = self.entries.pop_front()?;
        self.bytes -= oldest.owned_bytes();
        self.start_revision = oldest.last_revision;
        Some(oldest)
    }
}

struct Entry {
    changes: Retained,
    last_revision: Revision,
    bytes: usize,
}

enum Retained {
    Owned(Arc<Vec<Change>>),
    Oversized(Weak<Vec<Change>>),
}

impl Entry {
    fn changes(&self) -> Option<Arc<Vec<Change>>> {
        match &self.changes {
            Retained::Owned(changes) => Some(Arc::clone(changes)),
            Retained::Oversized(changes) => changes.upgrade(),
        }
    }

    fn owned_bytes(&self) -> usize {
        if matches!(self.changes, Retained::Owned(_)) { self.bytes } else { CHANGE_OVERHEAD_BYTES }
    }
}

impl ChangeCache {
    pub(super) fn empty_at(revision: Revision) -> Self {
        Self { state: Mutex::new(State::empty_at(revision)), bytes_max: CACHE_BYTES_MAX }
    }

    pub(super) fn push(&self, changes: &Arc<Vec<Change>>) {
        let Some(last) = changes.last() else { return };
        let bytes = changes.iter().map(change_bytes).sum();
        let oversized = (bytes > self.bytes_max).then(|| Arc::clone(changes));
        let changes = match oversized {
            Some(_) => Retained::Oversized(Arc::downgrade(changes)),
            None => Retained::Owned(Arc::clone(changes)),
        };
        let entry = Entry { changes, last_revision: last.revision(), bytes };
        let mut state = self.state.lock();
        state.bytes += entry.owned_bytes();
        state.busy_bytes = state.busy_bytes.saturating_add(bytes);
        state.entries.push_back(entry);
        if let Some(previous) = std::mem::replace(&mut state.oversized, oversized) {
            MutexGuard::unlocked(&mut state, || drop(previous));
        }
        while state.bytes > self.bytes_max
            && state.entries.len() > 1
            && let Some(oldest) = state.pop_oldest()
        {
            // Free the memory outside the lock: an entry may have very many changes.
            MutexGuard::unlocked(&mut state, || drop(oldest));
        }
    }

    /// Whether the last entry is oversized. If so, the next `push` may free its memory, which is slow.
    pub(super) fn has_oversized_entry(&self) -> bool {
        self.state.lock().oversized.is_some()
    }

    /// Gives up the ownership of the last entry if it is oversized, and returns its changes.
    pub(super) fn take_oversized_entry(&self) -> Option<Arc<Vec<Change>>> {
        self.state.lock().oversized.take()
    }

    /// Evicts and returns all but the newest changes, if the store was idle since the last call. A watch that is
    /// catching up counts as activity, and so does a paginated list.
    pub(super) fn evict_if_idle(&self) -> Vec<Arc<Vec<Change>>> {
        let (mut state, mut evicted) = (self.state.lock(), Vec::new());
        if std::mem::take(&mut state.busy_bytes) < BUSY_BYTES_MIN {
            evicted.extend(state.oversized.take());
            while state.bytes > IDLE_BYTES_MAX
                && let Some(oldest) = state.pop_oldest()
            {
                evicted.extend(oldest.changes());
            }
            // Keeps capacity for twice as many entries as fit within the idle limit.
            state.entries.shrink_to(2 * IDLE_BYTES_MAX / CHANGE_OVERHEAD_BYTES);
        }
        evicted
    }

    pub(super) fn reset(&self, revision: Revision) {
        *self.state.lock() = State::empty_at(revision);
    }

    /// The entries with changes after `revision`. The first entry may also have earlier changes. `None` if some were
    /// evicted, or if one of the entries is oversized and has been freed.
    /// Stops once the entries reach `bytes_max`, so that a long read does not block the writer.
    pub(super) fn changes_after(&self, revision: Revision, bytes_max: usize) -> Option<Vec<Arc<Vec<Change>>>> {
        let mut state = self.state.lock();
        if revision < state.start_revision {
            return None;
        }
        let first = state.entries.partition_point(|entry| entry.last_revision <= revision);
        let mut bytes = 0;
        let is_within_limit = |entry: &&Entry| {
            let had_room = bytes < bytes_max;
            bytes += entry.bytes;
            had_room
        };
        let found = state.entries.range(first..).take_while(is_within_limit).map(Entry::changes).collect();
        state.busy_bytes = state.busy_bytes.saturating_add(bytes);
        found
    }

    pub(super) fn start_revision(&self) -> Revision {
        self.state.lock().start_revision
    }

    /// The version that the put of `version` replaced, if that put is cached and replaced a version.
    pub(super) fn previous_version_of(&self, version: &KeyVersion) -> Option<KeyVersion> {
        let (state, revision_and_key) = (self.state.lock(), (version.mod_revision, version.key()));
        let entry =
            state.entries.get(state.entries.partition_point(|entry| entry.last_revision < version.mod_revision))?;
        let changes = entry.changes()?;
        drop(state);
        let index = changes.binary_search_by(|change| (change.revision(), change.key()).cmp(&revision_and_key)).ok()?;
        changes[index].before.clone()
    }

    #[cfg(test)]
    pub(super) fn with_limit(self, bytes_max: usize) -> Self {
        Self { bytes_max, ..self }
    }
}

fn change_bytes(change: &Change) -> usize {
    CHANGE_OVERHEAD_BYTES + change.key().len() + change.value_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(revisions: std::ops::RangeInclusive<u64>, key_bytes: usize) -> Arc<Vec<Change>> {
        let change = |revision| Change::deletion(&vec![b'k'; key_bytes], Revision(revision), None);
        Arc::new(revisions.map(change).collect())
    }

    fn revisions(found: Option<Vec<Arc<Vec<Change>>>>) -> Option<Vec<u64>> {
        Some(found?.iter().flat_map(|changes| changes.iter().map(|change| change.revision().get())).collect())
    }

    #[test]
    fn lookup_misses_if_earlier_changes_are_not_cached() {
        let cache = ChangeCache { bytes_max: 3000, ..ChangeCache::empty_at(Revision(4)) };
        assert_eq!(revisions(cache.changes_after(Revision(4), usize::MAX)), Some(vec![]));
        assert_eq!(revisions(cache.changes_after(Revision(3), usize::MAX)), None);
        cache.push(&entry(5..=6, 10));
        cache.push(&entry(7..=7, 10));
        cache.push(&Arc::default());
        assert_eq!(revisions(cache.changes_after(Revision(4), usize::MAX)), Some(vec![5, 6, 7]));
        assert_eq!(
            revisions(cache.changes_after(Revision(5), usize::MAX)),
            Some(vec![5, 6, 7]),
            "from the middle of an entry"
        );
        assert_eq!(revisions(cache.changes_after(Revision(6), usize::MAX)), Some(vec![7]));
        assert_eq!(revisions(cache.changes_after(Revision(9), usize::MAX)), Some(vec![]));
        for (bytes_max, expected) in [(0, vec![]), (1, vec![5, 6]), (600, vec![5, 6, 7])] {
            assert_eq!(revisions(cache.changes_after(Revision(4), bytes_max)), Some(expected));
        }
        assert_eq!(revisions(cache.changes_after(Revision(3), 600)), None);
        cache.push(&entry(8..=9, 1200));
        assert_eq!(revisions(cache.changes_after(Revision(6), usize::MAX)), None, "pushed out");
        assert_eq!(revisions(cache.changes_after(Revision(7), usize::MAX)), Some(vec![8, 9]));
        assert!(!cache.has_oversized_entry());
        cache.push(&entry(10..=10, 9000));
        assert_eq!(revisions(cache.changes_after(Revision(9), usize::MAX)), Some(vec![10]), "the newest stays");
        assert!(cache.has_oversized_entry());
    }

    #[test]
    fn idle_cache_evicts_old_changes() {
        let cache = ChangeCache::empty_at(Revision(0));
        (1..=10).for_each(|revision| cache.push(&entry(revision..=revision, IDLE_BYTES_MAX / 3)));
        assert!(cache.evict_if_idle().is_empty(), "a client was writing");
        cache.changes_after(Revision(0), usize::MAX).unwrap();
        assert!(cache.evict_if_idle().is_empty(), "a watch was catching up");
        cache.push(&entry(11..=11, 10));
        assert_eq!(cache.evict_if_idle().len(), 8);
        assert_eq!(revisions(cache.changes_after(Revision(7), usize::MAX)), None);
        assert_eq!(revisions(cache.changes_after(Revision(8), usize::MAX)), Some(vec![9, 10, 11]));
    }

    #[test]
    fn oversized_entry_evicts_nothing_and_is_cached_while_referenced() {
        let (cache, held) = (ChangeCache::empty_at(Revision(0)).with_limit(3000), entry(2..=2, 9000));
        [&entry(1..=1, 10), &held, &entry(3..=3, 10)].into_iter().for_each(|entry| cache.push(entry));
        assert_eq!(revisions(cache.changes_after(Revision(0), usize::MAX)), Some(vec![1, 2, 3]));
        drop(held);
        assert_eq!(revisions(cache.changes_after(Revision(0), usize::MAX)), None);
        assert_eq!(revisions(cache.changes_after(Revision(2), usize::MAX)), Some(vec![3]));
    }
}
