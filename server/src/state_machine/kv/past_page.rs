//! Reads one page of a paginated range read at a past revision.
//!
//! [`collect_interval`](PastStore::collect_interval) scans a whole interval, but a page needs only the beginning. So
//! this module first scans only a leading *part* of the interval, whose keys would fill the page at their current
//! sizes. If the keys and values were smaller at the past revision, the page is not full yet, and the next part is
//! twice as large.

use bytes::Bytes;
use d_engine_proto::{limits, v1};

use super::budget::{ResponseBudget, encoded_size};
use super::collector::{RangeCollector, ReadMemoryBudget};
use super::command::{Projection, RangeQuery};
use super::error::ReadError;
use super::interval::KeyInterval;
use super::page::{self, RangePage};
use super::past::PastStore;
use crate::storage::versions::{KeyVersion, ScanOrder};

/// Approximately how many more bytes a collected key takes in memory than on a page.
const COLLECTED_KEY_BYTES: u64 = 96;

impl PastStore {
    pub(super) fn page(&self, query: &RangeQuery, budget: &mut ResponseBudget) -> Result<RangePage, ReadError> {
        if query.projection == Projection::Count {
            let counting = v1::Selection { count_only: true, ..v1::Selection::default() };
            let collector = RangeCollector::new(&counting, ReadMemoryBudget::with_bytes_max(0));
            return Ok(RangePage::count_only(self.collect_interval(&query.interval, collector)?.count));
        }
        let (page_keys, mut part_bytes) = budget.page_remaining();
        let selection = v1::Selection {
            // The extra key tells where the next page begins.
            limit: page_keys.min(query.limit.unwrap_or(u64::MAX)) + 1,
            descending: query.order == ScanOrder::Descending,
            keys_only: query.projection == Projection::Keys,
            ..v1::Selection::default()
        };
        // Once the collected keys take this much memory, they fill a page, and the collector may stop before its limit.
        let enough_bytes = limits::RANGE_PAGE_BYTES_MAX + selection.limit * COLLECTED_KEY_BYTES;
        let enough_bytes = usize::try_from(enough_bytes).unwrap_or(usize::MAX);
        // `rest` is still to be collected, and `versions` has the collected keys that are not on the page yet.
        let (mut rest, mut versions) = (Some(query.interval.clone()), Vec::new().into_iter());
        page::fill_page(query, budget, || {
            while versions.len() == 0
                && let Some(interval) = rest.take().filter(|rest| rest.end.as_ref().is_none_or(|end| rest.start < *end))
            {
                let split = |last: &KeyVersion| split_after(&interval, last.key(), query.order);
                // Both are `None` if the whole interval is collected as one part.
                let (part, remainder) = self.last_of_part(&interval, &selection, part_bytes).map(split).unzip();
                let collector = RangeCollector::with_soft_memory_limit(&selection, enough_bytes);
                let collected = self.collect_interval(part.as_ref().unwrap_or(&interval), collector)?;
                // If the collector stopped within the part, continue after its last key.
                rest = collected.versions.last().filter(|_| collected.more).map(|last| split(last).1).or(remainder);
                versions = collected.versions.into_iter();
                part_bytes = part_bytes.saturating_mul(2);
            }
            Ok(versions.next())
        })
    }

    /// The last key of the next part. Walks the newer store's keys that already existed at the past revision, until
    /// they reach the selection's limit or exceed `bytes_max`. `None`: they do neither, so the part is the whole
    /// interval.
    fn last_of_part<'a>(
        &'a self,
        interval: &'a KeyInterval,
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
            self.newer_store().keys.scan_interval(interval).filter(|newer| newer.create_revision <= self.revision());
        if selection.descending { existing.rfind(is_last) } else { existing.find(is_last) }
    }
}

/// Splits an interval into the keys up to and including `key` in this order, and the rest.
fn split_after(interval: &KeyInterval, key: &[u8], order: ScanOrder) -> (KeyInterval, KeyInterval) {
    let is_ascending = order == ScanOrder::Ascending;
    // An interval excludes its end, and `key` followed by a zero byte is the smallest key after `key`.
    let bound = Bytes::from(if is_ascending { [key, &[0]].concat() } else { key.to_vec() });
    let below = KeyInterval { start: interval.start.clone(), end: Some(bound.clone()) };
    let above = KeyInterval { start: bound, end: interval.end.clone() };
    if is_ascending { (below, above) } else { (above, below) }
}
