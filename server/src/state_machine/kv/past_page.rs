//! Reads one page at a past revision, with the [collector](PastStore::collect_interval) that also serves etcd's ranges.
//!
//! The collector processes its whole interval, but a page needs only the beginning. So this module first collects from
//! only a leading part of the interval: the part whose current keys would fill the page. If the keys and values were
//! smaller at the past revision, the page is not full yet, and the next part is twice as large.

use bytes::Bytes;
use d_engine_proto::{limits, v1};

use super::budget::{AnswerBudget, encoded_size};
use super::collector::{RangeCollector, ReadBudget};
use super::command::{RangePart, RangeQuery};
use super::error::ReadError;
use super::interval::Interval;
use super::page::{self, Page};
use super::past::PastStore;
use crate::storage::versions::{KeyVersion, ScanOrder};

/// Approximately how many more bytes a collected key takes in memory than on a page.
const COLLECTED_KEY_BYTES: u64 = 96;

impl PastStore {
    pub(super) fn page(&self, query: &RangeQuery, budget: &mut AnswerBudget) -> Result<Page, ReadError> {
        if query.part == RangePart::Count {
            let counting = v1::Selection { count_only: true, ..v1::Selection::default() };
            return Ok(Page::count_only(
                self.collect_interval(&query.interval, RangeCollector::new(&counting, ReadBudget::with_bytes_max(0)))?
                    .count,
            ));
        }
        let (keys, mut part_bytes) = budget.page_remaining();
        let selection = v1::Selection {
            // The extra key tells where the next page begins.
            limit: keys.min(query.limit.unwrap_or(u64::MAX)) + 1,
            descending: query.order == ScanOrder::Descending,
            keys_only: query.part == RangePart::Keys,
            ..v1::Selection::default()
        };
        let enough_bytes = limits::RANGE_PAGE_BYTES_MAX + selection.limit * COLLECTED_KEY_BYTES;
        let enough_bytes = usize::try_from(enough_bytes).unwrap_or(usize::MAX);
        let (mut rest, mut versions) = (Some(query.interval.clone()), Vec::new().into_iter());
        page::fill_page(query, budget, || {
            while versions.len() == 0
                && let Some(interval) = rest.take().filter(|rest| rest.end.as_ref().is_none_or(|end| rest.start < *end))
            {
                let split = |last: &KeyVersion| split_after(&interval, last.key(), query.order);
                let (part, after) = self.last_of_part(&interval, &selection, part_bytes).map(split).unzip();
                let collector = RangeCollector::with_soft_memory_limit(&selection, enough_bytes);
                let collected = self.collect_interval(part.as_ref().unwrap_or(&interval), collector)?;
                rest = collected.versions.last().filter(|_| collected.more).map(|last| split(last).1).or(after);
                versions = collected.versions.into_iter();
                part_bytes = part_bytes.saturating_mul(2);
            }
            Ok(versions.next())
        })
    }

    /// The last key of the next part: the current key at which the keys that already existed at this revision reach the
    /// limit, or exceed `bytes_max`.
    fn last_of_part<'a>(
        &'a self,
        interval: &'a Interval,
        selection: &v1::Selection,
        bytes_max: u64,
    ) -> Option<&'a KeyVersion> {
        let (mut keys, mut bytes) = (0, 0);
        let is_last = |version: &&KeyVersion| {
            keys += 1;
            bytes += encoded_size(version, !selection.keys_only);
            keys == selection.limit || bytes > bytes_max
        };
        let mut existing =
            self.newer_store().keys.scan_interval(interval).filter(|key| key.create_revision <= self.revision());
        if selection.descending { existing.rfind(is_last) } else { existing.find(is_last) }
    }
}

/// Splits an interval into the keys up to and including `key` in this order, and the rest.
fn split_after(interval: &Interval, key: &[u8], order: ScanOrder) -> (Interval, Interval) {
    let is_ascending = order == ScanOrder::Ascending;
    let bound = Bytes::from(if is_ascending { [key, &[0]].concat() } else { key.to_vec() });
    let below = Interval { start: interval.start.clone(), end: Some(bound.clone()) };
    let above = Interval { start: bound, end: interval.end.clone() };
    if is_ascending { (below, above) } else { (above, below) }
}
