//! Executes selections, which are etcd's `Range` requests. Selections are not paginated, and support counts, filters
//! and sorting.

use d_engine_proto::v1::{self, SelectionOrder};

use super::budget::EtcdTxnBudget;
use super::collector::{CollectedRange, RangeCollector, ReadMemoryBudget};
use super::error::{KvError, ReadError};
use super::interval::KeyInterval;
use super::keys::KeyTree;
use super::past::PastStore;
use super::store::Store;
use crate::storage::versions::KeyVersion;

impl Store {
    /// Reads a range at the current revision, ignoring the revision in the selection. The response may be as large as
    /// the store.
    pub(crate) fn select(&self, selection: &v1::Selection) -> Result<v1::Selected, KvError> {
        self.keys.select(selection, &mut EtcdTxnBudget::UNLIMITED.clone())
    }

    /// As [`select`](Self::select), but returns the keys as references into the store.
    pub(crate) fn collect_range(
        &self,
        selection: &v1::Selection,
        read_budget: ReadMemoryBudget,
    ) -> Result<CollectedRange, KvError> {
        self.keys.collect_range(selection, read_budget, &mut EtcdTxnBudget::UNLIMITED.clone())
    }
}

impl PastStore {
    /// As [`Store::select`], at this revision.
    pub(crate) fn select(&self, selection: &v1::Selection) -> Result<v1::Selected, ReadError> {
        let collected = self.collect_range(selection, ReadMemoryBudget::with_bytes_max(usize::MAX))?;
        Ok(collected.into_selected(selection.keys_only, usize::MAX)?.0)
    }

    /// As [`Store::collect_range`], at this revision.
    pub(crate) fn collect_range(
        &self,
        selection: &v1::Selection,
        read_budget: ReadMemoryBudget,
    ) -> Result<CollectedRange, ReadError> {
        self.fail_if_compacted_meanwhile(match non_empty_interval(selection.range.as_ref()) {
            Some(interval) => self.collect_interval(&interval, RangeCollector::new(selection, read_budget)),
            None => Ok(CollectedRange::default()),
        })
    }
}

impl KeyTree {
    pub(super) fn select(
        &self,
        selection: &v1::Selection,
        txn_budget: &mut EtcdTxnBudget,
    ) -> Result<v1::Selected, KvError> {
        let collected = self.collect_range(selection, ReadMemoryBudget::with_bytes_max(usize::MAX), txn_budget)?;
        collected.versions.iter().try_for_each(|version| txn_budget.charge(version, !selection.keys_only))?;
        Ok(collected.into_selected(selection.keys_only, usize::MAX)?.0)
    }

    /// Collects the keys of a selection. Charges every key of the range to `txn_budget`, including keys that are only
    /// counted: every member, and every replay of a stored log, must reject the same transactions. Only a count of the
    /// whole store is free.
    fn collect_range(
        &self,
        selection: &v1::Selection,
        read_budget: ReadMemoryBudget,
        txn_budget: &mut EtcdTxnBudget,
    ) -> Result<CollectedRange, KvError> {
        let Some(interval) = non_empty_interval(selection.range.as_ref()) else { return Ok(CollectedRange::default()) };
        if selection.count_only && interval.start.is_empty() && interval.end.is_none() {
            return Ok(CollectedRange { count: self.len() as u64, ..CollectedRange::default() });
        }
        let (mut collector, mut visited) = (RangeCollector::new(selection, read_budget), 0);
        let has_seen_all = collector.add_current_versions(self.in_interval(&interval), || {
            visited += 1;
            txn_budget.charge_scanned_key()
        })?;
        let count = if has_seen_all { visited } else { self.count(&interval) as u64 };
        txn_budget.charge_scanned_keys(count - visited)?;
        Ok(collector.finish(count))
    }

    /// The keys of an interval, in ascending order. A single key is found without a scan.
    pub(super) fn in_interval<'a>(
        &'a self,
        interval: &'a KeyInterval,
    ) -> impl DoubleEndedIterator<Item = &'a KeyVersion> {
        self.leaves_in_interval(interval).flatten()
    }

    /// As [`in_interval`](Self::in_interval), with one slice for each leaf of the tree.
    pub(super) fn leaves_in_interval<'a>(
        &'a self,
        interval: &'a KeyInterval,
    ) -> impl DoubleEndedIterator<Item = &'a [KeyVersion]> {
        let single_key = interval.one_key();
        let scanned_leaves = single_key.is_none().then(|| self.leaves(interval));
        single_key
            .and_then(|key| self.get(key))
            .map(std::slice::from_ref)
            .into_iter()
            .chain(scanned_leaves.into_iter().flatten())
    }
}

/// Converts the protocol's range. `None` if it is missing, or is empty because its end is not after its start.
pub(super) fn non_empty_interval(range: Option<&v1::KeyRange>) -> Option<KeyInterval> {
    let v1::KeyRange { start, end } = range?;
    let end = Some(end).filter(|end| !end.is_empty());
    end.is_none_or(|end| end > start).then(|| KeyInterval { start: start.clone(), end: end.cloned() })
}

pub(super) fn validate(selection: &v1::Selection) -> Result<(), KvError> {
    super::validation::require_field(selection.range.as_ref(), "range")?;
    super::validation::validate_enum::<SelectionOrder>(selection.order, "order")
}

#[must_use]
pub(crate) fn names_one_key(selection: &v1::Selection) -> bool {
    non_empty_interval(selection.range.as_ref()).is_none_or(|interval| interval.one_key().is_some())
}
