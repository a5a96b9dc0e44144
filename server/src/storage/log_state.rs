//! Tracks the first, last and purged positions of a log as write operations are applied. Pure code, shared by all
//! storage engines.

use std::ops::RangeInclusive;
use std::path::Path;

use d_engine_proto::LogIndex;

use super::{LogPosition, StorageError, StorageOperation, StorageState};

/// A [`StorageState`] plus the index of the first entry.
///
/// Invariant: `first` is known if and only if `state.last` is; `state.purged < first <= state.last` by index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogState {
    pub(super) state: StorageState,
    pub(super) first: Option<LogIndex>,
}

pub(super) type DroppedIndexes = RangeInclusive<u64>;

impl LogState {
    pub(super) fn stored_range(&self) -> Option<RangeInclusive<u64>> {
        Some(self.first?.get()..=self.state.last?.index.get())
    }

    /// Whether the invariant holds. Checked when a state is read from disk.
    pub(super) fn is_valid(&self) -> bool {
        let Some(stored_indexes) = self.stored_range() else {
            return self.first.is_none() && self.state.last.is_none();
        };
        let after_purged = self.state.purged.is_none_or(|purged| purged.index.get() < *stored_indexes.start());
        !stored_indexes.is_empty() && after_purged
    }

    /// Applies one operation of a write, and returns the entries that it drops. The caller stores an appended entry.
    ///
    /// `position_of` looks up the new last entry after a truncation. `path` is for the error.
    pub(super) fn apply(
        &mut self,
        operation: &StorageOperation,
        path: &Path,
        position_of: impl FnOnce(LogIndex) -> Result<LogPosition, StorageError>,
    ) -> Result<Option<DroppedIndexes>, StorageError> {
        let mut dropped = None;
        match operation {
            StorageOperation::Append(record) => self.append(record.position, path)?,
            StorageOperation::TruncateAfter(index) => dropped = self.truncate_after(*index, position_of)?,
            StorageOperation::PurgeTo(position) => dropped = self.purge_to(*position),
            StorageOperation::SaveVote(vote) => self.state.vote = Some(*vote),
            StorageOperation::SaveCommitted(position) => self.state.committed = Some(*position),
            StorageOperation::SaveIdentity(identity) => self.state.identity = Some(*identity),
        }
        Ok(dropped)
    }

    fn append(&mut self, position: LogPosition, path: &Path) -> Result<(), StorageError> {
        let index = position.index;
        let rejected = |message| Err(StorageError::Refused { path: path.into(), message });
        match (self.state.last, self.state.purged) {
            (Some(last), _) if last.index.get().checked_add(1) != Some(index.get()) => {
                return rejected(format!("entry {index} cannot follow entry {}", last.index));
            }
            (None, Some(purged)) if index <= purged.index => {
                return rejected(format!("entry {index} precedes the purged entry {}", purged.index));
            }
            _ => {}
        }
        self.first.get_or_insert(index);
        self.state.last = Some(position);
        Ok(())
    }

    /// An `index` of `None` drops all entries.
    fn truncate_after(
        &mut self,
        index: Option<LogIndex>,
        position_of: impl FnOnce(LogIndex) -> Result<LogPosition, StorageError>,
    ) -> Result<Option<DroppedIndexes>, StorageError> {
        let Some(stored_indexes) = self.stored_range() else { return Ok(None) };
        match index {
            Some(index) if index.get() >= *stored_indexes.end() => Ok(None),
            Some(index) if stored_indexes.contains(&index.get()) => {
                self.state.last = Some(position_of(index)?);
                Ok(Some(index.get() + 1..=*stored_indexes.end()))
            }
            _ => {
                self.clear();
                Ok(Some(stored_indexes))
            }
        }
    }

    /// The purged position never decreases.
    fn purge_to(&mut self, position: LogPosition) -> Option<DroppedIndexes> {
        if self.state.purged.is_some_and(|purged| position.index <= purged.index) {
            return None;
        }
        self.state.purged = Some(position);
        let stored_indexes = self.stored_range()?;
        let end = position.index.get();
        if end < *stored_indexes.start() {
            return None;
        }
        if end >= *stored_indexes.end() {
            self.clear();
            return Some(stored_indexes);
        }
        self.first = Some(LogIndex(end + 1));
        Some(*stored_indexes.start()..=end)
    }

    fn clear(&mut self) {
        self.first = None;
        self.state.last = None;
    }
}

/// The position of the entry at `index`, if one of these operations has appended it.
pub(super) fn appended_position(operations: &[StorageOperation], index: LogIndex) -> Option<LogPosition> {
    operations.iter().rev().find_map(|operation| match operation {
        StorageOperation::Append(record) if record.position.index == index => Some(record.position),
        _ => None,
    })
}

/// The error of a log's first failed write. From then on, the disk may hold more than the [`LogState`] says.
#[derive(Debug, Default)]
pub(super) struct FirstFailure(Option<String>);

impl FirstFailure {
    pub(super) fn record(&mut self, error: &StorageError) {
        self.0.get_or_insert_with(|| error.to_string());
    }

    pub(super) fn check(&self, path: &Path) -> Result<(), StorageError> {
        let Some(first_error) = &self.0 else { return Ok(()) };
        let message = format!("an earlier write failed: {first_error}");
        Err(StorageError::Io { action: "write log in", path: path.into(), message })
    }
}
