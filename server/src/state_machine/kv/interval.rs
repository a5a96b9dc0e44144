//! An interval of keys, as used by range reads, range deletions and watches.

use bytes::Bytes;
use d_engine_proto::v1;

/// The keys from `start` (inclusive) to `end` (exclusive; `None`: unbounded).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyInterval {
    pub(crate) start: Bytes,
    pub(crate) end: Option<Bytes>,
}

impl From<v1::KeyRange> for KeyInterval {
    fn from(range: v1::KeyRange) -> Self {
        Self { start: range.start, end: Some(range.end).filter(|end| !end.is_empty()) }
    }
}

impl KeyInterval {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    pub(crate) fn one_key(&self) -> Option<&Bytes> {
        // The interval of a single key ends at that key followed by a zero byte.
        let (last, rest) = self.end.as_deref()?.split_last()?;
        (*last == 0 && *rest == self.start).then_some(&self.start)
    }
}
