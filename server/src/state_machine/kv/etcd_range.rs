//! Selections: the range reads of etcd's clients, which answer everything at once, counted, filtered and sorted.

use std::cmp::Ordering;

use d_engine_proto::v1::{self, SelectionOrder};

use super::budget::{EntryBudget, key_only, key_value};
use super::error::{KvError, ReadError};
use super::interval::Interval;
use super::keys::Keys;
use super::past::PastStore;
use super::store::Store;
use crate::storage::versions::{KeyVersion, ScanOrder};

impl Store {
    /// Reads a range as it is now, whatever revision the selection names. The answer may be as large as the store.
    ///
    /// # Errors
    /// None at present: the type is that of every read.
    pub fn select(&self, selection: &v1::Selection) -> Result<v1::Selected, KvError> {
        self.keys.select(selection, &mut EntryBudget::UNLIMITED.clone())
    }

    /// As [`select`](Self::select), but returns the keys separately, as references into the store.
    pub(crate) fn pick(&self, selection: &v1::Selection) -> Result<(Vec<KeyVersion>, v1::Selected), KvError> {
        self.keys.pick(selection, &mut EntryBudget::UNLIMITED.clone()).map(Picker::into_parts)
    }
}

impl PastStore {
    /// As [`Store::select`], of this revision.
    ///
    /// # Errors
    /// [`ReadError::Storage`]; [`KvError::Compacted`].
    pub fn select(&self, selection: &v1::Selection) -> Result<v1::Selected, ReadError> {
        self.picker(selection).map(Picker::answer)
    }

    /// As [`Store::pick`], of this revision.
    pub(crate) fn pick(&self, selection: &v1::Selection) -> Result<(Vec<KeyVersion>, v1::Selected), ReadError> {
        self.picker(selection).map(Picker::into_parts)
    }

    fn picker<'a>(&self, selection: &'a v1::Selection) -> Result<Picker<'a>, ReadError> {
        let mut picker = Picker::new(selection);
        self.unless_compacted((|| {
            let Some(interval) = interval(selection.range.as_ref()) else { return Ok(()) };
            let mut cursor = self.scan(&interval, ScanOrder::Ascending);
            while let Some(version) = self.advance(&mut cursor)? {
                picker.see(&version);
            }
            Ok(())
        })())?;
        picker.sort();
        Ok(picker)
    }
}

impl Keys {
    pub(super) fn select(&self, selection: &v1::Selection, budget: &mut EntryBudget) -> Result<v1::Selected, KvError> {
        self.pick(selection, budget).map(Picker::answer)
    }

    fn pick<'a>(&self, selection: &'a v1::Selection, budget: &mut EntryBudget) -> Result<Picker<'a>, KvError> {
        let mut picker = Picker::new(selection);
        if let Some(interval) = interval(selection.range.as_ref()) {
            if selection.count_only && interval.start.is_empty() && interval.end.is_none() {
                picker.count = self.len() as u64;
                return Ok(picker);
            }
            for version in self.found(&interval) {
                budget.take_key()?;
                picker.see(version);
            }
        }
        picker.sort();
        picker.picked.iter().try_for_each(|version| budget.take(version, !selection.keys_only))?;
        Ok(picker)
    }

    /// The keys of an interval, in ascending order. A single key is found without a scan.
    pub(super) fn found<'a>(&'a self, interval: &'a Interval) -> impl Iterator<Item = &'a KeyVersion> {
        self.found_leaves(interval).flatten()
    }

    /// The same, leaf by leaf.
    pub(super) fn found_leaves<'a>(&'a self, interval: &'a Interval) -> impl Iterator<Item = &'a [KeyVersion]> {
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

/// Picks what a selection asks for from the keys of its range, which come in ascending order.
struct Picker<'a> {
    selection: &'a v1::Selection,
    /// Whether the keys are wanted as they come, so that none is kept beyond the limit.
    as_they_come: bool,
    limit: usize,
    count: u64,
    picked: Vec<KeyVersion>,
    more: bool,
}

impl<'a> Picker<'a> {
    fn new(selection: &'a v1::Selection) -> Self {
        let as_they_come = selection.order() == SelectionOrder::Key && !selection.descending;
        let limit = match selection.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        Self { selection, as_they_come, limit, count: 0, picked: Vec::new(), more: false }
    }

    fn see(&mut self, version: &KeyVersion) {
        self.count += 1;
        if self.selection.count_only || self.more || !self.is_within_bounds(version) {
            return;
        }
        if self.as_they_come && self.picked.len() == self.limit {
            self.more = true;
        } else {
            self.picked.push(version.clone());
        }
    }

    fn is_within_bounds(&self, version: &KeyVersion) -> bool {
        let within = |revision: u64, min: i64, max: i64| {
            let revision = revision.cast_signed();
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        let v1::Selection { mod_revision_min, mod_revision_max, create_revision_min, create_revision_max, .. } =
            *self.selection;
        within(version.mod_revision.get(), mod_revision_min, mod_revision_max)
            && within(version.create_revision.get(), create_revision_min, create_revision_max)
    }

    /// Called once all keys were seen.
    fn sort(&mut self) {
        if !self.as_they_come {
            let (order, descending) = (self.selection.order(), self.selection.descending);
            self.picked.sort_by(|a, b| {
                let ascending = compare(order, a, b);
                if descending { ascending.reverse() } else { ascending }
            });
            self.more = self.picked.len() > self.limit;
            self.picked.truncate(self.limit);
        }
    }

    fn into_parts(self) -> (Vec<KeyVersion>, v1::Selected) {
        (self.picked, v1::Selected { kvs: Vec::new(), more: self.more, count: self.count })
    }

    fn answer(self) -> v1::Selected {
        let kv = if self.selection.keys_only { key_only } else { key_value };
        v1::Selected { kvs: self.picked.iter().map(kv).collect(), more: self.more, count: self.count }
    }
}

fn compare(order: SelectionOrder, a: &KeyVersion, b: &KeyVersion) -> Ordering {
    match order {
        SelectionOrder::Key => a.key().cmp(b.key()),
        SelectionOrder::Version => a.version.cmp(&b.version),
        SelectionOrder::CreateRevision => a.create_revision.cmp(&b.create_revision),
        SelectionOrder::ModRevision => a.mod_revision.cmp(&b.mod_revision),
        SelectionOrder::Value => a.value().cmp(b.value()),
    }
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
