//! Maps the indexes of Raft log entries to offsets in the log's segment files. The index is sparse, so that a long log
//! takes little memory.
//!
//! Only some entries have an *index point*, which gives the offset of their frame. A reader reaches any other entry by
//! reading forward from the point before it.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The maximum number of entries between two index points.
const ENTRIES_PER_POINT: u64 = 64;
/// A point is also added after this many bytes, which limits how much is skipped to read one entry.
const BYTES_PER_POINT: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexPoint {
    pub(super) index: u64,
    pub(super) offset: u64,
}

/// Consecutive entries in one segment, with no dropped entry between them.
///
/// Invariant: `points` is sorted and not empty, and its first point is not after `first`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Run {
    segment: u64,
    first: u64,
    last: u64,
    points: Vec<IndexPoint>,
    /// Whether truncated entries follow the run in its segment, so that it cannot grow.
    is_closed: bool,
}

/// The locations of all entries of the log, in order and without holes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SparseIndex(VecDeque<Run>);

/// Entries that can be read sequentially from one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReadSpan {
    pub(super) segment: u64,
    /// The frame at which reading begins; not after the first of `indices`.
    pub(super) from: IndexPoint,
    pub(super) indices: RangeInclusive<u64>,
}

impl SparseIndex {
    pub(super) fn append(&mut self, segment: u64, point: IndexPoint) {
        let last_run = self.0.back_mut();
        match last_run.filter(|run| run.segment == segment && !run.is_closed && run.last + 1 == point.index) {
            Some(run) => {
                run.last = point.index;
                let needs_new_point = |latest: &IndexPoint| {
                    point.index - latest.index >= ENTRIES_PER_POINT || point.offset - latest.offset >= BYTES_PER_POINT
                };
                if run.points.last().is_none_or(needs_new_point) {
                    run.points.push(point);
                }
            }
            None => {
                let (first, last) = (point.index, point.index);
                self.0.push_back(Run { segment, first, last, points: vec![point], is_closed: false });
            }
        }
    }

    /// During recovery, adds placeholders for entries whose segment file was deleted. A frame that is replayed later
    /// must purge these entries; otherwise the log is corrupt.
    pub(super) fn append_without_segment(&mut self, indices: RangeInclusive<u64>) {
        let (first, last) = indices.into_inner();
        let points = vec![IndexPoint { index: first, offset: 0 }];
        // Segment number 0 marks a placeholder: real segments are numbered from 1.
        self.0.push_back(Run { segment: 0, first, last, points, is_closed: true });
    }

    /// Drops a suffix of the log (a truncation), a prefix (a purge), or all entries.
    pub(super) fn drop_entries(&mut self, dropped: &RangeInclusive<u64>) {
        let (start, end) = (*dropped.start(), *dropped.end());
        if self.0.back().is_some_and(|run| run.last <= end) {
            // A suffix, or all entries.
            while self.0.back().is_some_and(|run| run.first >= start) {
                self.0.pop_back();
            }
            if let Some(run) = self.0.back_mut() {
                run.is_closed = true;
                run.last = run.last.min(start.saturating_sub(1));
                run.points.retain(|point| point.index <= run.last);
            }
        } else {
            // A prefix.
            while self.0.front().is_some_and(|run| run.last <= end) {
                self.0.pop_front();
            }
            if let Some(run) = self.0.front_mut() {
                run.first = run.first.max(end.saturating_add(1));
                // Keep the last point at or before the new first entry, because a read of that entry begins there.
                let obsolete = run.points.partition_point(|point| point.index <= run.first).saturating_sub(1);
                run.points.drain(..obsolete);
            }
        }
    }

    pub(super) fn first_segment(&self) -> Option<u64> {
        self.0.front().map(|run| run.segment)
    }

    /// The spans that hold the entries of `start..end`, in order.
    pub(super) fn locate(&self, start: u64, end: u64) -> impl Iterator<Item = ReadSpan> {
        let skipped = self.0.partition_point(|run| run.last < start);
        self.0.iter().skip(skipped).take_while(move |run| run.first < end).filter_map(move |run| {
            let (first, last) = (run.first.max(start), run.last.min(end.saturating_sub(1)));
            let position = run.points.partition_point(|point| point.index <= first).checked_sub(1)?;
            Some(ReadSpan { segment: run.segment, from: *run.points.get(position)?, indices: first..=last })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(entries: &SparseIndex, start: u64, end: u64) -> Vec<(u64, u64, RangeInclusive<u64>)> {
        entries.locate(start, end).map(|span| (span.segment, span.from.index, span.indices)).collect()
    }

    #[test]
    fn entries_are_found_from_the_nearest_point() {
        let mut entries = SparseIndex::default();
        for index in 10..500 {
            entries.append(1, IndexPoint { index, offset: index * 100 });
        }
        for index in 500..510 {
            entries.append(2, IndexPoint { index, offset: (index - 500) * BYTES_PER_POINT });
        }
        assert_eq!(spans(&entries, 0, 12), [(1, 10, 10..=11)]);
        assert_eq!(spans(&entries, 73, 76), [(1, 10, 73..=75)]);
        assert_eq!(spans(&entries, 74, 76), [(1, 74, 74..=75)]);
        assert_eq!(spans(&entries, 499, u64::MAX), [(1, 458, 499..=499), (2, 500, 500..=509)]);
        assert_eq!(spans(&entries, 505, 506), [(2, 505, 505..=505)]);
        assert_eq!(spans(&entries, 510, 600), []);
        assert_eq!(entries.0[0].points.len(), 490 / 64 + 1);
    }

    #[test]
    fn entries_after_a_truncated_tail_start_a_new_run() {
        let mut entries = SparseIndex::default();
        for index in 1..200 {
            entries.append(1, IndexPoint { index, offset: index * 10 });
        }
        entries.drop_entries(&(130..=199));
        entries.append(1, IndexPoint { index: 130, offset: 5000 });
        assert_eq!(spans(&entries, 129, 131), [(1, 129, 129..=129), (1, 130, 130..=130)]);
        entries.drop_entries(&(130..=130));
        entries.append(1, IndexPoint { index: 130, offset: 6000 });
        assert_eq!(entries.locate(130, 131).next().map(|span| span.from.offset), Some(6000));
    }

    #[test]
    fn purge_keeps_index_point_of_first_remaining_entry() {
        let mut entries = SparseIndex::default();
        for index in 1..200 {
            entries.append(index / 100 + 1, IndexPoint { index, offset: index * 10 });
        }
        entries.drop_entries(&(1..=70));
        assert_eq!((entries.first_segment(), spans(&entries, 0, 72)), (Some(1), vec![(1, 65, 71..=71)]));
        entries.drop_entries(&(71..=99));
        assert_eq!((entries.first_segment(), spans(&entries, 0, 101)), (Some(2), vec![(2, 100, 100..=100)]));
        entries.drop_entries(&(100..=199));
        assert_eq!(entries.first_segment(), None);
    }
}
