//! Selections: the range reads of etcd's clients, which answer everything at once, counted, filtered and sorted.

use d_engine_proto::v1::{self, SelectionOrder};

use super::budget::EntryBudget;
use super::error::{KvError, ReadError};
use super::interval::Interval;
use super::keys::Keys;
use super::past::PastStore;
use super::picker::{Picked, Picker, Room};
use super::store::Store;
use crate::storage::versions::KeyVersion;

impl Store {
    /// Reads a range as it is now, whatever revision the selection names. The answer may be as large as the store.
    ///
    /// # Errors
    /// None at present: the type is that of every read.
    pub fn select(&self, selection: &v1::Selection) -> Result<v1::Selected, KvError> {
        self.keys.select(selection, &mut EntryBudget::UNLIMITED.clone())
    }

    /// As [`select`](Self::select), but returns the keys as references into the store.
    pub(crate) fn pick(&self, selection: &v1::Selection, room: Room) -> Result<Picked, KvError> {
        self.keys.pick(selection, room, &mut EntryBudget::UNLIMITED.clone())
    }
}

impl PastStore {
    /// As [`Store::select`], of this revision.
    ///
    /// # Errors
    /// [`ReadError::Storage`]; [`KvError::Compacted`].
    pub fn select(&self, selection: &v1::Selection) -> Result<v1::Selected, ReadError> {
        Ok(self.pick(selection, Room::of(usize::MAX))?.into_selected(selection.keys_only, usize::MAX)?.0)
    }

    /// As [`Store::pick`], of this revision.
    pub(crate) fn pick(&self, selection: &v1::Selection, room: Room) -> Result<Picked, ReadError> {
        self.unless_compacted(match interval(selection.range.as_ref()) {
            Some(interval) => self.pick_from(&interval, Picker::new(selection, room)),
            None => Ok(Picked::default()),
        })
    }
}

impl Keys {
    pub(super) fn select(&self, selection: &v1::Selection, budget: &mut EntryBudget) -> Result<v1::Selected, KvError> {
        let picked = self.pick(selection, Room::of(usize::MAX), budget)?;
        picked.versions.iter().try_for_each(|version| budget.take(version, !selection.keys_only))?;
        Ok(picked.into_selected(selection.keys_only, usize::MAX)?.0)
    }

    /// Takes every key of the range from the budget, also those that it only counts: members of older versions do.
    fn pick(&self, selection: &v1::Selection, room: Room, budget: &mut EntryBudget) -> Result<Picked, KvError> {
        let Some(interval) = interval(selection.range.as_ref()) else { return Ok(Picked::default()) };
        if selection.count_only && interval.start.is_empty() && interval.end.is_none() {
            return Ok(Picked { count: self.len() as u64, ..Picked::default() });
        }
        let (mut picker, mut visited) = (Picker::new(selection, room), 0);
        let has_seen_all = picker.add_current(self.found(&interval), || {
            visited += 1;
            budget.take_key()
        })?;
        let count = if has_seen_all { visited } else { self.count(&interval) as u64 };
        budget.take_keys(count - visited)?;
        Ok(picker.finish(count))
    }

    /// The keys of an interval, in ascending order. A single key is found without a scan.
    pub(super) fn found<'a>(&'a self, interval: &'a Interval) -> impl DoubleEndedIterator<Item = &'a KeyVersion> {
        self.found_leaves(interval).flatten()
    }

    /// The same, leaf by leaf.
    pub(super) fn found_leaves<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl DoubleEndedIterator<Item = &'a [KeyVersion]> {
        let one = interval.one_key();
        let range = one.is_none().then(|| self.leaves(interval));
        one.and_then(|key| self.get(key)).map(std::slice::from_ref).into_iter().chain(range.into_iter().flatten())
    }
}

/// The interval of a range; `None` if its end is not after its start, so that it is empty.
pub(super) fn interval(range: Option<&v1::KeyRange>) -> Option<Interval> {
    let v1::KeyRange { start, end } = range?;
    let end = Some(end).filter(|end| !end.is_empty());
    end.is_none_or(|end| end > start).then(|| Interval { start: start.clone(), end: end.cloned() })
}

/// Checks that a selection has a range and a known order.
pub(super) fn validate(selection: &v1::Selection) -> Result<(), KvError> {
    super::rules::required(selection.range.as_ref(), "range")?;
    super::rules::validate_enum::<SelectionOrder>(selection.order, "order")
}

/// Whether a selection can find one key at most.
#[must_use]
pub fn names_one_key(selection: &v1::Selection) -> bool {
    interval(selection.range.as_ref()).is_none_or(|interval| interval.one_key().is_some())
}
