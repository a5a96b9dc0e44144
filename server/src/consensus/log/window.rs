//! The most recent entries of the log, kept in memory for followers and the state machine.

use std::collections::VecDeque;

use crate::consensus::types::{Entry, to_log_position};
use crate::limits::ENTRIES_IN_FLIGHT_MAX;
use crate::storage::LogPosition;

/// The maximum payload bytes of one read, and so of one message to a peer.
pub(super) const READ_BYTES_MAX: usize = 1 << 20;
/// The usual limit on the size of the cache. It is small, because every server uses this memory all the time, and a
/// follower that keeps up needs only the latest entries. Older entries are read from disk.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// The higher limit that applies while the cache holds at most `ENTRIES_IN_FLIGHT_MAX` entries. That many entries can
/// be proposed but not yet applied, so all of them may still be needed.
const IN_FLIGHT_CACHE_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct RecentEntries {
    /// Consecutive entries, each with its size. Together with the entries on disk, they are the whole log.
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
    /// The last entry of the log; `None` if the log holds none.
    pub(super) last: Option<LogPosition>,
    pub(super) purged: Option<LogPosition>,
}

impl RecentEntries {
    pub(super) fn new(last: Option<LogPosition>, purged: Option<LogPosition>) -> Self {
        Self { last, purged, ..Self::default() }
    }

    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|(entry, _)| entry.log_id.index())
    }

    /// The entries in `[start, end)`, up to a total size of [`READ_BYTES_MAX`]. The first one is returned even if it is
    /// larger. `start` must not be before the first cached entry.
    pub(super) fn read(&self, start: u64, end: u64) -> Vec<Entry> {
        let Some(first) = self.first_index() else { return Vec::new() };
        let skip = usize::try_from(start.saturating_sub(first)).unwrap_or(usize::MAX);
        let count = usize::try_from(end.saturating_sub(start)).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let mut entries = Vec::new();
        for (entry, size) in self.entries.iter().skip(skip).take(count) {
            if bytes + size > READ_BYTES_MAX && !entries.is_empty() {
                break;
            }
            bytes += size;
            entries.push(entry.clone());
        }
        entries
    }

    pub(super) fn push(&mut self, entry: Entry, bytes: usize) {
        self.last = Some(to_log_position(&entry.log_id));
        self.bytes += bytes;
        self.entries.push_back((entry, bytes));
    }

    pub(super) fn trim(&mut self, durable: Option<LogPosition>) {
        while self.bytes > IN_FLIGHT_CACHE_BYTES_MAX
            || (self.bytes > CACHE_BYTES_MAX && self.entries.len() > ENTRIES_IN_FLIGHT_MAX)
        {
            match self.entries.front() {
                Some((entry, _)) if Some(to_log_position(&entry.log_id)) <= durable => self.pop_front(),
                _ => break,
            }
        }
    }

    pub(super) fn truncate_after(&mut self, last: Option<LogPosition>) {
        let first_dropped = last.map_or(0, |last| last.index.get() + 1);
        while self.entries.back().is_some_and(|(entry, _)| entry.log_id.index() >= first_dropped) {
            if let Some((_, bytes)) = self.entries.pop_back() {
                self.bytes -= bytes;
            }
        }
        self.last = last;
    }

    pub(super) fn purge(&mut self, upto: LogPosition) {
        while self.first_index().is_some_and(|first| first <= upto.index.get()) {
            self.pop_front();
        }
        self.purged = Some(upto);
        self.last = self.last.filter(|last| last.index > upto.index);
    }

    fn pop_front(&mut self) {
        if let Some((_, bytes)) = self.entries.pop_front() {
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::{LogId, Payload};

    #[test]
    fn trim_bounds_window_size_but_keeps_in_flight_entries() {
        for (entry_bytes, kept) in [(CACHE_BYTES_MAX / 100, 100), (1 << 19, ENTRIES_IN_FLIGHT_MAX), (4 << 20, 4)] {
            let mut cache = RecentEntries::default();
            for index in 0..200 {
                let log_id = LogId::new_term_index(1, index);
                cache.push(Entry { log_id, payload: Payload::Blank }, entry_bytes);
                cache.trim(cache.last);
            }
            assert_eq!(cache.entries.len(), kept);
        }
    }
}
