//! Collects the result of a selection from candidates that arrive in any order: filters, sorts and limits them. The
//! collector holds little more than the response needs, and fails instead of exceeding its [`ReadMemoryBudget`].
//!
//! A candidate is one version of a key. A *current* version shares its memory with the store. A read at a past revision
//! also needs *past* versions, which have since been overwritten or deleted, and which take memory of their own. To
//! save memory, the value of a past version can be *deferred*: it is left in the history on disk until the response is
//! encoded.

use std::cmp::Ordering;
use std::collections::VecDeque;

use d_engine_proto::v1::{self, SelectionOrder};
use d_engine_proto::{LeaseId, Revision};

use super::budget::{key_only, key_value};
use super::error::KvError;
use crate::storage::versions::{KeyVersion, VersionNumbers};

/// The overhead that is counted for each key of a [`v1::Selected`], besides the key and the value.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The memory budget of a read. Versions that are shared with the current store are not charged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadMemoryBudget {
    /// The read fails if it needs more than this.
    pub(crate) bytes_max: usize,
    /// Once the read holds this much, further values are [deferred](CollectedRange::deferred).
    pub(crate) defer_after_bytes: usize,
}

impl ReadMemoryBudget {
    /// A budget that defers no values.
    pub(crate) const fn with_bytes_max(bytes_max: usize) -> Self {
        Self { bytes_max, defer_after_bytes: usize::MAX }
    }
}

#[derive(Clone, Default)]
pub(crate) struct CollectedRange {
    pub(crate) versions: Vec<KeyVersion>,
    /// The versions whose values are still to be loaded from the history: the index in `versions`, in ascending order,
    /// and the length of the value.
    pub(crate) deferred: VecDeque<(usize, usize)>,
    /// Bytes of the versions that are not shared with the current store.
    pub(crate) own_bytes: usize,
    /// The number of keys in the range, ignoring the filters and the limit.
    pub(crate) count: u64,
    /// Whether the limit left out further matching keys.
    pub(crate) more: bool,
}

impl CollectedRange {
    /// Converts the result to a message, and also returns its size. Requires that no value is deferred.
    pub(crate) fn into_selected(self, keys_only: bool, bytes_max: usize) -> Result<(v1::Selected, usize), KvError> {
        debug_assert!(self.deferred.is_empty());
        let bytes_of = |version: &KeyVersion| {
            KEY_OVERHEAD_BYTES + version.key().len() + if keys_only { 0 } else { version.value().len() }
        };
        let bytes: usize = self.versions.iter().map(bytes_of).sum();
        if bytes > bytes_max {
            return Err(KvError::AnswerTooLarge);
        }
        let kvs = self.versions.iter().map(if keys_only { key_only } else { key_value }).collect();
        Ok((v1::Selected { kvs, more: self.more, count: self.count }, bytes))
    }
}

/// Keeps the key versions that sort first in the order of one selection, up to its limit.
pub(super) struct RangeCollector<'a> {
    selection: &'a v1::Selection,
    read_budget: ReadMemoryBudget,
    limit: usize,
    /// A soft memory limit: `limit` is lowered if the entries take much more than this.
    soft_limit_bytes: usize,
    entries: Vec<Entry>,
    bytes: usize,
    is_sorted: bool,
    /// Whether a candidate was dropped because of the limit. If so, the first `limit` entries are sorted, and no
    /// candidate that sorts after them can be in the result.
    more: bool,
}

struct Entry {
    version: KeyVersion,
    kind: EntryKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryKind {
    /// Shared with the current store.
    Current,
    /// A past version, with every field that the selection needs.
    Past,
    /// A past version without its value, which has this many bytes.
    Deferred(u32),
    /// A past version of which only the key and the `mod_revision` are known, from the history's index.
    Indexed,
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<Self>() + if self.kind == EntryKind::Current { 0 } else { self.version.memory_bytes() }
    }
}

impl<'a> RangeCollector<'a> {
    pub(super) fn new(selection: &'a v1::Selection, read_budget: ReadMemoryBudget) -> Self {
        // As in etcd, a limit of 0 means no limit.
        let limit = usize::try_from(selection.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let is_sorted = selection.order() == SelectionOrder::Key;
        Self {
            selection,
            read_budget,
            limit,
            soft_limit_bytes: usize::MAX,
            entries: Vec::new(),
            bytes: 0,
            is_sorted,
            more: false,
        }
    }

    /// For a caller that can continue with another read: may collect fewer keys than the limit once they take
    /// `soft_limit_bytes`.
    pub(super) fn with_soft_memory_limit(selection: &'a v1::Selection, soft_limit_bytes: usize) -> Self {
        Self { soft_limit_bytes, ..Self::new(selection, ReadMemoryBudget::with_bytes_max(usize::MAX)) }
    }

    /// Adds versions of the current store, which must be in ascending key order, and must be added before any other
    /// candidate. Calls `visit` for each version that it examines, and returns whether it examined all of them.
    pub(super) fn add_current_versions<'k>(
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
            if !self.is_candidate(version) {
                continue;
            }
            // The versions already arrive in the order of the result, so none after the limit can be in it.
            if by_key && self.entries.len() == self.limit {
                self.more = true;
                return Ok(false);
            }
            self.is_sorted = by_key;
            self.push(Entry { version: version.clone(), kind: EntryKind::Current })?;
        }
        Ok(true)
    }

    /// Whether any version of this key could still be in the result.
    pub(super) fn may_include_key(&self, key: &[u8]) -> bool {
        match self.last_collected().filter(|_| self.selection.order() == SelectionOrder::Key) {
            Some(last) => (key < last.key()) != self.selection.descending,
            None => !self.selection.count_only,
        }
    }

    pub(super) fn add_past_version(&mut self, version: &KeyVersion) -> Result<(), KvError> {
        if !self.is_candidate(version) {
            return Ok(());
        }
        self.is_sorted = false;
        self.push(self.entry_of_past(version))
    }

    /// Whether the key and the `mod_revision`, which are all that the history's index holds, are enough to decide if a
    /// version is in the result. That requires no filter on `create_revision`, whose bounds are then 0.
    pub(super) fn can_select_by_index_entry(&self) -> bool {
        matches!(self.selection.order(), SelectionOrder::Key | SelectionOrder::ModRevision)
            && (self.selection.create_revision_min, self.selection.create_revision_max) == (0, 0)
    }

    /// Adds a version that is [loaded](Self::load_missing_versions) only if it ends up in the result. Requires
    /// [`can_select_by_index_entry`](Self::can_select_by_index_entry).
    pub(super) fn add_index_entry(&mut self, key: &[u8], mod_revision: Revision) -> Result<(), KvError> {
        // Only `mod_revision` is real. The other fields are placeholders until the version is loaded.
        let numbers = VersionNumbers { create_revision: mod_revision, mod_revision, version: 1, lease: LeaseId(0) };
        let version = KeyVersion::new(key, &[], numbers);
        if !self.is_candidate(&version) {
            return Ok(());
        }
        self.is_sorted = false;
        self.push(Entry { version, kind: EntryKind::Indexed })
    }

    /// Loads the versions that are known only from the history's index, and the deferred values that fit now. Call this
    /// after the last candidate. `read` fetches the version with this key and `mod_revision` from the history.
    pub(super) fn load_missing_versions<E: From<KvError>>(
        &mut self,
        read: impl Fn(&[u8], Revision) -> Result<KeyVersion, E>,
    ) -> Result<(), E> {
        self.trim();
        let mut processed_bytes = 0;
        for index in 0..self.entries.len() {
            if processed_bytes > self.soft_limit_bytes {
                // Stop loading. With the lower limit, `finish` drops the remaining entries and sets `more`.
                self.limit = index;
                break;
            }
            let entry = &self.entries[index];
            let should_load = match entry.kind {
                EntryKind::Indexed => true,
                // Dropping candidates may have freed enough memory since.
                EntryKind::Deferred(bytes) => self.value_fits(bytes as usize),
                EntryKind::Current | EntryKind::Past => false,
            };
            if should_load {
                let loaded = self.entry_of_past(&read(entry.version.key(), entry.version.mod_revision)?);
                let grown_bytes = loaded.bytes() - entry.bytes();
                self.charge(grown_bytes)?;
                self.entries[index] = loaded;
            }
            processed_bytes += self.entries[index].bytes();
        }
        Ok(())
    }

    /// Returns the result. `count` is the number of keys in the range, ignoring the filters and the limit.
    pub(super) fn finish(mut self, count: u64) -> CollectedRange {
        self.trim();
        let own_bytes = self.bytes - self.entries.len() * size_of::<Entry>();
        let (mut versions, mut deferred) = (Vec::with_capacity(self.entries.len()), VecDeque::new());
        for Entry { version, kind } in self.entries {
            debug_assert!(kind != EntryKind::Indexed);
            if let EntryKind::Deferred(bytes) = kind {
                deferred.push_back((versions.len(), bytes as usize));
            }
            versions.push(version);
        }
        CollectedRange { versions, deferred, own_bytes, count, more: self.more }
    }

    fn is_candidate(&self, version: &KeyVersion) -> bool {
        // A bound of 0 means no bound.
        let within = |revision: Revision, min: i64, max: i64| {
            let revision = revision.get().cast_signed();
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        let selection = self.selection;
        !selection.count_only
            && within(version.mod_revision, selection.mod_revision_min, selection.mod_revision_max)
            && within(version.create_revision, selection.create_revision_min, selection.create_revision_max)
            && self.last_collected().is_none_or(|last| compare(selection, version, last).is_lt())
    }

    /// The last version within the limit, once the limit has dropped a candidate. Nothing that sorts after it is
    /// needed.
    fn last_collected(&self) -> Option<&KeyVersion> {
        self.more.then(|| &self.entries[self.limit - 1].version)
    }

    fn value_fits(&self, bytes: usize) -> bool {
        self.bytes + bytes <= self.read_budget.defer_after_bytes
    }

    /// The entry for a past version. Unless the selection sorts by value, the value is dropped if only keys are
    /// requested, and deferred if it does not fit in the budget.
    fn entry_of_past(&self, version: &KeyVersion) -> Entry {
        let sorts_by_value = self.selection.order() == SelectionOrder::Value;
        if !sorts_by_value && self.selection.keys_only {
            return Entry { version: version.without_value(), kind: EntryKind::Past };
        }
        match u32::try_from(version.value().len()) {
            Ok(bytes @ 1..) if !sorts_by_value && !self.value_fits(bytes as usize) => {
                Entry { version: version.without_value(), kind: EntryKind::Deferred(bytes) }
            }
            _ => Entry { version: version.clone(), kind: EntryKind::Past },
        }
    }

    fn push(&mut self, entry: Entry) -> Result<(), KvError> {
        self.charge(entry.bytes())?;
        self.entries.push(entry);
        // Trim only at 1.5 times the limit or 4 times the soft memory limit, so that one sort serves many candidates.
        if self.entries.len() > self.limit.saturating_add(self.limit / 2) || self.bytes / 4 > self.soft_limit_bytes {
            self.trim();
        }
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), KvError> {
        self.bytes += bytes;
        if self.bytes > self.read_budget.bytes_max { Err(KvError::AnswerTooLarge) } else { Ok(()) }
    }

    fn trim(&mut self) {
        if !self.is_sorted {
            let selection = self.selection;
            // Use the stable sort, because it merges runs that are already sorted instead of sorting them again.
            self.entries.sort_by(|a, b| compare(selection, &a.version, &b.version));
            self.is_sorted = true;
        }
        if self.bytes > self.soft_limit_bytes {
            // Lower the limit so that the entry that crosses the soft limit is the last one. At least one entry stays.
            let mut bytes = 0;
            let last = self.entries.iter().position(|entry| {
                bytes += entry.bytes();
                bytes > self.soft_limit_bytes
            });
            self.limit = last.map_or(self.limit, |last| self.limit.min(last + 1));
        }
        if self.entries.len() > self.limit {
            self.more = true;
            self.bytes -= self.entries.drain(self.limit..).map(|entry| entry.bytes()).sum::<usize>();
        }
    }
}

/// The sort order of a selection. Ties are broken by ascending key, even in a descending selection.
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
