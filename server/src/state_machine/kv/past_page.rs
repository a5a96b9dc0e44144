//! Reads a page at a past revision with the [picks](PastStore::pick_from) that also serve etcd's ranges.
//!
//! A pick covers its whole interval, but a page needs only the beginning. So it picks from the part in which the current
//! keys would fill the page. If the keys were smaller at that revision, it goes on with a part of twice the size.

use bytes::Bytes;
use d_engine_proto::{limits, v1};

use super::budget::{AnswerBudget, size};
use super::command::{RangePart, RangeQuery};
use super::error::ReadError;
use super::interval::Interval;
use super::page::{self, Page};
use super::past::PastStore;
use super::picker::{Picker, Room};
use crate::storage::versions::{KeyVersion, ScanOrder};

/// About how much more a picked key takes in memory than on a page.
const PICKED_KEY_BYTES: u64 = 96;

impl PastStore {
    pub(super) fn page(&self, query: &RangeQuery, budget: &mut AnswerBudget) -> Result<Page, ReadError> {
        if query.part == RangePart::Count {
            let counting = v1::Selection { count_only: true, ..v1::Selection::default() };
            return Ok(Page::of_count(self.pick_from(&query.interval, Picker::new(&counting, Room::of(0)))?.count));
        }
        let (keys, mut part_bytes) = budget.page_room();
        let selection = v1::Selection {
            // One more tells where the next page begins.
            limit: keys.min(query.limit.unwrap_or(u64::MAX)) + 1,
            descending: query.order == ScanOrder::Descending,
            keys_only: query.part == RangePart::Keys,
            ..v1::Selection::default()
        };
        let enough_bytes = limits::RANGE_PAGE_BYTES_MAX + selection.limit * PICKED_KEY_BYTES;
        let enough_bytes = usize::try_from(enough_bytes).unwrap_or(usize::MAX);
        let (mut rest, mut versions) = (Some(query.interval.clone()), Vec::new().into_iter());
        page::fill(query, budget, || {
            while versions.len() == 0
                && let Some(interval) = rest.take().filter(|rest| rest.end.as_ref().is_none_or(|end| rest.start < *end))
            {
                let split = |last: &KeyVersion| split_after(&interval, last.key(), query.order);
                let (part, after) = self.last_of_part(&interval, &selection, part_bytes).map(split).unzip();
                let picker = Picker::partial(&selection, enough_bytes);
                let picked = self.pick_from(part.as_ref().unwrap_or(&interval), picker)?;
                rest = picked.versions.last().filter(|_| picked.more).map(|last| split(last).1).or(after);
                versions = picked.versions.into_iter();
                part_bytes = part_bytes.saturating_mul(2);
            }
            Ok(versions.next())
        })
    }

    /// The current key with which those that already existed at this revision reach the limit, or exceed `bytes_max`.
    fn last_of_part<'a>(
        &'a self,
        interval: &'a Interval,
        selection: &v1::Selection,
        bytes_max: u64,
    ) -> Option<&'a KeyVersion> {
        let (mut keys, mut bytes) = (0, 0);
        let is_last = |version: &&KeyVersion| {
            keys += 1;
            bytes += size(version, !selection.keys_only);
            keys == selection.limit || bytes > bytes_max
        };
        let mut existing = self.later().keys.interval(interval).filter(|key| key.create_revision <= self.revision());
        if selection.descending { existing.rfind(is_last) } else { existing.find(is_last) }
    }
}

/// The keys of an interval up to and including `key` in this order, and the others.
fn split_after(interval: &Interval, key: &[u8], order: ScanOrder) -> (Interval, Interval) {
    let is_ascending = order == ScanOrder::Ascending;
    let bound = Bytes::from(if is_ascending { [key, &[0]].concat() } else { key.to_vec() });
    let below = Interval { start: interval.start.clone(), end: Some(bound.clone()) };
    let above = Interval { start: bound, end: interval.end.clone() };
    if is_ascending { (below, above) } else { (above, below) }
}
