//! A set of keys, stored as merged intervals. RBAC uses it for the union of the key ranges that a user's roles grant.

use bytes::Bytes;
use d_engine_proto::v1;

use crate::state_machine::kv::{KeyInterval, KeyOrRange};

/// The smallest valid key: a key is never empty.
const FIRST_KEY: &[u8] = &[0];

/// Sorted intervals, no two of which overlap or are adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeySet(Vec<KeyInterval>);

impl KeySet {
    pub(super) fn union_of<'a>(ranges: impl Iterator<Item = &'a v1::KeyRange>) -> Self {
        let mut intervals: Vec<_> = ranges.cloned().map(KeyInterval::from).collect();
        intervals.sort_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<KeyInterval> = Vec::new();
        for next in intervals {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| next.start <= *end) => {
                    // `None` means unbounded, but `Option` orders it first, so a plain `max` would be wrong.
                    last.end = last.end.take().zip(next.end).map(|(a, b): (Bytes, Bytes)| a.max(b));
                }
                _ => merged.push(next),
            }
        }
        Self(merged)
    }

    /// Whether the set contains all of these keys.
    pub(super) fn covers(&self, keys: KeyOrRange<'_>) -> bool {
        match keys {
            KeyOrRange::One(key) => self.interval_containing(key).is_some(),
            KeyOrRange::Range(v1::KeyRange { start, end }) => {
                // No two intervals are adjacent, so a single interval must cover the whole range.
                let first = self.interval_containing(FIRST_KEY.max(start));
                first.is_some_and(|first| first.end.as_ref().is_none_or(|limit| !end.is_empty() && *end <= *limit))
            }
        }
    }

    pub(super) fn interval_containing(&self, key: &[u8]) -> Option<&KeyInterval> {
        let after = self.0.partition_point(|interval| *interval.start <= *key);
        self.0[..after].last().filter(|interval| interval.contains(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> v1::KeyRange {
        v1::KeyRange { start: start.into(), end: end.into() }
    }

    #[test]
    fn union_merges_ranges_and_preserves_gaps() {
        let ranges = [range("m", "p"), range("a", "c"), range("b", "e"), range("e", "g"), range("x", "x\0")];
        let set = KeySet::union_of(ranges.iter());
        for (start, end, is_covered) in [
            ("a", "g", true),
            ("a", "g\0", false),
            ("a", "", false),
            ("", "g", false),
            ("c", "n", false),
            ("m", "p", true),
            ("x", "x\0", true),
            ("x", "x\0\0", false),
        ] {
            assert_eq!(set.covers(KeyOrRange::Range(&range(start, end))), is_covered, "{start:?} to {end:?}");
        }
        for (key, is_covered) in [("a", true), ("f", true), ("g", false), ("o", true), ("p", false), ("x", true)] {
            assert_eq!(set.covers(KeyOrRange::One(key.as_bytes())), is_covered, "{key}");
        }
    }

    #[test]
    fn open_ended_range_covers_all_later_keys() {
        let set = KeySet::union_of([range("b", ""), range("a", "z")].iter());
        assert!(set.covers(KeyOrRange::Range(&range("a", ""))) && set.covers(KeyOrRange::One(b"zz")));
        assert!(!set.covers(KeyOrRange::Range(&range("", ""))));
        let all = KeySet::union_of([range("\0", "")].iter());
        assert!(all.covers(KeyOrRange::Range(&range("", ""))), "there is no key before it");
        assert!(!KeySet::default().covers(KeyOrRange::One(b"a")));
    }
}
