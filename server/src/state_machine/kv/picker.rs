//! Picks the keys of a selection from candidates that come in any order. It keeps little more than the response needs,
//! and fails with [`KvError::AnswerTooLarge`] instead of exceeding its [`Room`].

use std::cmp::Ordering;
use std::collections::VecDeque;

use d_engine_proto::v1::{self, SelectionOrder};
use d_engine_proto::{LeaseId, Revision};

use super::budget::{key_only, key_value};
use super::error::KvError;
use crate::storage::versions::{KeyVersion, VersionNumbers};

/// What a key of a [`v1::Selected`] counts besides its key and value.
const SELECTED_KEY_BYTES: usize = 64;

/// The memory that a read may take. What it shares with the current store does not count.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// Beyond this, the read fails.
    pub(crate) bytes_max: usize,
    /// Beyond this, values are [deferred](Picked::deferred).
    pub(crate) defer_after_bytes: usize,
}

impl Room {
    /// No value is deferred.
    pub(crate) const fn of(bytes_max: usize) -> Self {
        Self { bytes_max, defer_after_bytes: usize::MAX }
    }
}

/// The result of a selection, still to be encoded.
#[derive(Clone, Default)]
pub(crate) struct Picked {
    pub(crate) versions: Vec<KeyVersion>,
    /// The versions whose values were left in the history, in ascending order: the place in `versions`, and the bytes
    /// of the value.
    pub(crate) deferred: VecDeque<(usize, usize)>,
    /// Bytes of the versions that are not shared with the current store.
    pub(crate) own_bytes: usize,
    /// Keys in the range, whatever the filters and the limit.
    pub(crate) count: u64,
    pub(crate) more: bool,
}

impl Picked {
    /// The same as a message, and its size. No value may be deferred.
    pub(crate) fn into_selected(self, keys_only: bool, bytes_max: usize) -> Result<(v1::Selected, usize), KvError> {
        debug_assert!(self.deferred.is_empty());
        let bytes_of = |version: &KeyVersion| {
            SELECTED_KEY_BYTES + version.key().len() + if keys_only { 0 } else { version.value().len() }
        };
        let bytes: usize = self.versions.iter().map(bytes_of).sum();
        if bytes > bytes_max {
            return Err(KvError::AnswerTooLarge);
        }
        let kvs = self.versions.iter().map(if keys_only { key_only } else { key_value }).collect();
        Ok((v1::Selected { kvs, more: self.more, count: self.count }, bytes))
    }
}

pub(super) struct Picker<'a> {
    selection: &'a v1::Selection,
    room: Room,
    limit: usize,
    /// The limit is lowered if the entries take much more than this.
    enough_bytes: usize,
    entries: Vec<Entry>,
    /// The sum of [`Entry::bytes`].
    bytes: usize,
    is_sorted: bool,
    /// Whether a candidate was dropped for the limit. Then the first `limit` entries are sorted, and no candidate after
    /// the last of them can be picked.
    more: bool,
}

struct Entry {
    version: KeyVersion,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Shared with the current store.
    Current,
    /// Has all that the selection needs.
    Past,
    /// Lacks a value of this many bytes.
    Deferred(u32),
    /// Has only its key and its `mod_revision`.
    Indexed,
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<Self>() + if self.kind == Kind::Current { 0 } else { self.version.memory_bytes() }
    }
}

impl<'a> Picker<'a> {
    pub(super) fn new(selection: &'a v1::Selection, room: Room) -> Self {
        let limit = match selection.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let is_sorted = selection.order() == SelectionOrder::Key;
        Self { selection, room, limit, enough_bytes: usize::MAX, entries: Vec::new(), bytes: 0, is_sorted, more: false }
    }

    /// For a caller that can ask again: may pick fewer keys than the limit once they take `enough_bytes`.
    pub(super) fn partial(selection: &'a v1::Selection, enough_bytes: usize) -> Self {
        Self { enough_bytes, ..Self::new(selection, Room::of(usize::MAX)) }
    }

    /// Adds versions of the current store, given in ascending order, before any other candidate. Calls `visit` for each
    /// one that it looks at, and returns whether those were all.
    pub(super) fn add_current<'k>(
        &mut self,
        mut versions: impl DoubleEndedIterator<Item = &'k KeyVersion>,
        mut visit: impl FnMut() -> Result<(), KvError>,
    ) -> Result<bool, KvError> {
        if self.selection.count_only {
            return Ok(false);
        }
        let by_key = self.selection.order() == SelectionOrder::Key;
        while let Some(version) = if self.selection.descending { versions.next_back() } else { versions.next() } {
            visit()?;
            if !self.wants(version) {
                continue;
            }
            if by_key && self.entries.len() == self.limit {
                self.more = true;
                return Ok(false);
            }
            self.is_sorted = by_key;
            self.push(Entry { version: version.clone(), kind: Kind::Current })?;
        }
        Ok(true)
    }

    /// Whether any version of this key could still be picked.
    pub(super) fn may_want(&self, key: &[u8]) -> bool {
        match self.last_picked().filter(|_| self.selection.order() == SelectionOrder::Key) {
            Some(last) => (key < last.key()) != self.selection.descending,
            None => !self.selection.count_only,
        }
    }

    /// Adds a version that is not shared with the current store.
    pub(super) fn add_past(&mut self, version: &KeyVersion) -> Result<(), KvError> {
        if !self.wants(version) {
            return Ok(());
        }
        self.is_sorted = false;
        self.push(self.entry_of_past(version))
    }

    /// Whether the key and the `mod_revision` of a version decide if it is picked.
    pub(super) fn decides_by_index(&self) -> bool {
        matches!(self.selection.order(), SelectionOrder::Key | SelectionOrder::ModRevision)
            && (self.selection.create_revision_min, self.selection.create_revision_max) == (0, 0)
    }

    /// Adds a version that is [loaded](Self::load) only if it is picked. See [`decides_by_index`](Self::decides_by_index).
    pub(super) fn add_indexed(&mut self, key: &[u8], mod_revision: Revision) -> Result<(), KvError> {
        let numbers = VersionNumbers { create_revision: mod_revision, mod_revision, version: 1, lease: LeaseId(0) };
        let version = KeyVersion::new(key, &[], numbers);
        if !self.wants(&version) {
            return Ok(());
        }
        self.is_sorted = false;
        self.push(Entry { version, kind: Kind::Indexed })
    }

    /// Completes the picked versions, after the last candidate.
    pub(super) fn load<E: From<KvError>>(
        &mut self,
        read: impl Fn(&[u8], Revision) -> Result<KeyVersion, E>,
    ) -> Result<(), E> {
        self.trim();
        let mut complete_bytes = 0;
        for place in 0..self.entries.len() {
            if complete_bytes > self.enough_bytes {
                self.limit = place;
                break;
            }
            let entry = &self.entries[place];
            let is_needed = match entry.kind {
                Kind::Indexed => true,
                // Candidates that were dropped since may have made room.
                Kind::Deferred(bytes) => self.has_room_for_value(bytes as usize),
                Kind::Current | Kind::Past => false,
            };
            if is_needed {
                let loaded = self.entry_of_past(&read(entry.version.key(), entry.version.mod_revision)?);
                let grown_bytes = loaded.bytes() - entry.bytes();
                self.take(grown_bytes)?;
                self.entries[place] = loaded;
            }
            complete_bytes += self.entries[place].bytes();
        }
        Ok(())
    }

    pub(super) fn finish(mut self, count: u64) -> Picked {
        self.trim();
        let own_bytes = self.bytes - self.entries.len() * size_of::<Entry>();
        let (mut versions, mut deferred) = (Vec::with_capacity(self.entries.len()), VecDeque::new());
        for Entry { version, kind } in self.entries {
            debug_assert!(kind != Kind::Indexed);
            if let Kind::Deferred(bytes) = kind {
                deferred.push_back((versions.len(), bytes as usize));
            }
            versions.push(version);
        }
        Picked { versions, deferred, own_bytes, count, more: self.more }
    }

    fn wants(&self, version: &KeyVersion) -> bool {
        let within = |revision: Revision, min: i64, max: i64| {
            let revision = revision.get().cast_signed();
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        let selection = self.selection;
        !selection.count_only
            && within(version.mod_revision, selection.mod_revision_min, selection.mod_revision_max)
            && within(version.create_revision, selection.create_revision_min, selection.create_revision_max)
            && self.last_picked().is_none_or(|last| compare(selection, version, last).is_lt())
    }

    fn last_picked(&self) -> Option<&KeyVersion> {
        self.more.then(|| &self.entries[self.limit - 1].version)
    }

    fn has_room_for_value(&self, bytes: usize) -> bool {
        self.bytes + bytes <= self.room.defer_after_bytes
    }

    fn entry_of_past(&self, version: &KeyVersion) -> Entry {
        let is_compared = self.selection.order() == SelectionOrder::Value;
        if !is_compared && self.selection.keys_only {
            return Entry { version: version.without_value(), kind: Kind::Past };
        }
        match u32::try_from(version.value().len()) {
            Ok(bytes @ 1..) if !is_compared && !self.has_room_for_value(bytes as usize) => {
                Entry { version: version.without_value(), kind: Kind::Deferred(bytes) }
            }
            _ => Entry { version: version.clone(), kind: Kind::Past },
        }
    }

    fn push(&mut self, entry: Entry) -> Result<(), KvError> {
        self.take(entry.bytes())?;
        self.entries.push(entry);
        // Some slack, so that many candidates share one sort.
        if self.entries.len() > self.limit.saturating_add(self.limit / 2) || self.bytes / 4 > self.enough_bytes {
            self.trim();
        }
        Ok(())
    }

    fn take(&mut self, bytes: usize) -> Result<(), KvError> {
        self.bytes += bytes;
        if self.bytes > self.room.bytes_max { Err(KvError::AnswerTooLarge) } else { Ok(()) }
    }

    /// Sorts the entries, and drops those beyond the limit.
    fn trim(&mut self) {
        if !self.is_sorted {
            let selection = self.selection;
            // This sort only merges what is sorted already.
            self.entries.sort_by(|a, b| compare(selection, &a.version, &b.version));
            self.is_sorted = true;
        }
        if self.bytes > self.enough_bytes {
            let mut bytes = 0;
            let last = self.entries.iter().position(|entry| {
                bytes += entry.bytes();
                bytes > self.enough_bytes
            });
            self.limit = last.map_or(self.limit, |last| self.limit.min(last + 1));
        }
        if self.entries.len() > self.limit {
            self.more = true;
            self.bytes -= self.entries.drain(self.limit..).map(|entry| entry.bytes()).sum::<usize>();
        }
    }
}

/// Ties are in ascending order of keys, also in a descending selection.
fn compare(selection: &v1::Selection, a: &KeyVersion, b: &KeyVersion) -> Ordering {
    let ascending = match selection.order() {
        SelectionOrder::Key => a.key().cmp(b.key()),
        SelectionOrder::Version => a.version.cmp(&b.version),
        SelectionOrder::CreateRevision => a.create_revision.cmp(&b.create_revision),
        SelectionOrder::ModRevision => a.mod_revision.cmp(&b.mod_revision),
        SelectionOrder::Value => a.value().cmp(b.value()),
    };
    let ordering = if selection.descending { ascending.reverse() } else { ascending };
    ordering.then_with(|| a.key().cmp(b.key()))
}
