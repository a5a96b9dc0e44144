//! The contents of a cache at one revision, and the changes that lead from one such view to another.

use std::ops::Bound;

use bytes::Bytes;
use d_engine_proto::Revision;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::types::{Error, KeyRange, KeyValue, WatchEvent};

/// The keys of a cache at one revision: an immutable view that is cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CacheView {
    /// The keys about which the view knows.
    cached: KeyRange,
    pub(super) revision: Revision,
    pub(super) kvs: OrdMap<Bytes, KeyValue>,
    bytes: usize,
}

impl CacheView {
    pub(super) fn of(cached: KeyRange, revision: Revision, kvs: Vec<KeyValue>) -> Self {
        let bytes = kvs.iter().map(bytes_of).sum();
        Self { cached, revision, kvs: kvs.into_iter().map(copy_out).map(|kv| (kv.key.clone(), kv)).collect(), bytes }
    }

    /// The revision up to which every change is included.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the key-value pair, or `None` if the key does not exist.
    ///
    /// # Errors
    /// `InvalidArgument` if the key is outside the cached range.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<&KeyValue>, Error> {
        let key = key.as_ref();
        if !self.cached.contains(key) {
            return Err(self.outside(&format!("the key {:?} is", String::from_utf8_lossy(key))));
        }
        Ok(self.kvs.get(key))
    }

    /// All keys, in byte order.
    pub fn iter(&self) -> impl Iterator<Item = &KeyValue> {
        self.kvs.values()
    }

    /// The keys within `range`, in byte order. Where `range` has no bound, that of the cache applies.
    ///
    /// # Errors
    /// `InvalidArgument` if `range` reaches outside the cached range.
    pub fn range<'a>(&'a self, range: &KeyRange) -> Result<impl Iterator<Item = &'a KeyValue> + use<'a>, Error> {
        let (start, end, cached) = (range.start().clone(), range.end().clone(), &self.cached);
        let is_end_inside = end > cached.start && (cached.end.is_empty() || end <= cached.end);
        if !((start.is_empty() || cached.contains(&start)) && (end.is_empty() || is_end_inside)) {
            return Err(self.outside(&format!("the keys {} reach", describe(range))));
        }
        let from_start = self.kvs.range::<_, [u8]>((Bound::Included(&start[..]), Bound::Unbounded));
        Ok(from_start.map(|(_, kv)| kv).take_while(move |kv| end.is_empty() || kv.key < end))
    }

    fn outside(&self, subject: &str) -> Error {
        let cached = describe(&self.cached);
        let message =
            format!("{subject} outside the cache, which has the keys {cached}: pass whole keys, with their prefix");
        Error::invalid("cache", message)
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.kvs.len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.kvs.is_empty()
    }

    /// The total length of all keys and values.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The changes that lead from this view to a later one. Intermediate states cannot be reconstructed.
    pub(super) fn changes_to(&self, later: &Self) -> Vec<CacheChange> {
        let change = |key: &Bytes, before: Option<&KeyValue>, after: Option<&KeyValue>| CacheChange {
            key: key.clone(),
            before: before.cloned(),
            after: after.cloned(),
            revision: later.revision,
            merged: true,
        };
        let differences = self.kvs.diff(&later.kvs).map(|difference| match difference {
            DiffItem::Add(key, after) => change(key, None, Some(after)),
            DiffItem::Update { old: (key, before), new: (_, after) } => change(key, Some(before), Some(after)),
            DiffItem::Remove(key, before) => change(key, Some(before), None),
        });
        differences.collect()
    }

    pub(super) fn apply(&mut self, event: &WatchEvent) -> CacheChange {
        let (key, before, after) = match event {
            WatchEvent::Put { kv, .. } => {
                let kv = copy_out(kv.clone());
                (kv.key.clone(), self.kvs.insert(kv.key.clone(), kv.clone()), Some(kv))
            }
            WatchEvent::Delete { key, .. } => (Bytes::copy_from_slice(key), self.kvs.remove(key), None),
        };
        self.bytes = self.bytes + after.as_ref().map_or(0, bytes_of) - before.as_ref().map_or(0, bytes_of);
        CacheChange { key, before, after, revision: event.revision(), merged: false }
    }
}

fn bytes_of(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len()
}

fn describe(range: &KeyRange) -> String {
    let [start, end] = [&range.start, &range.end].map(|bound| String::from_utf8_lossy(bound));
    match () {
        () if *range == KeyRange::prefix(&range.start) => format!("that begin with {start:?}"),
        () if end.is_empty() => format!("from {start:?} on"),
        () => format!("from {start:?} up to {end:?}"),
    }
}

/// Copies key and value out of the received message. A key that seldom changes would otherwise keep the whole message
/// in memory.
fn copy_out(kv: KeyValue) -> KeyValue {
    KeyValue { key: Bytes::copy_from_slice(&kv.key), value: Bytes::copy_from_slice(&kv.value), ..kv }
}

/// A change of one key in a cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheChange {
    /// The key.
    pub key: Bytes,
    /// The key-value pair before the change, or `None` if the key did not exist.
    pub before: Option<KeyValue>,
    /// The key and value after the change, or `None` if the key was deleted.
    pub after: Option<KeyValue>,
    /// The revision of the change.
    pub revision: Revision,
    /// Whether this may combine several changes of the key, because the reader was too slow or the cache had to be
    /// reloaded. Then `revision` is that of the cache after the update, the same for all changes of the update.
    pub merged: bool,
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::types::IntoBytes;

    pub(in crate::watch) fn kv(key: &str, revision: u64) -> KeyValue {
        KeyValue {
            key: key.into_bytes(),
            value: Bytes::new(),
            create_revision: Revision(revision),
            mod_revision: Revision(revision),
            version: 1,
            lease: None,
        }
    }

    pub(in crate::watch) fn view(revision: u64, kvs: &[(&str, u64)]) -> CacheView {
        CacheView::of(
            KeyRange::all(),
            Revision(revision),
            kvs.iter().map(|(key, revision)| kv(key, *revision)).collect(),
        )
    }

    #[test]
    fn differences_lead_from_one_view_to_the_other() {
        let (before, after) = (view(4, &[("a", 1), ("b", 2), ("c", 3)]), view(9, &[("b", 2), ("c", 8), ("d", 9)]));
        let changes = before.changes_to(&after);
        let expected = [("a", Some(1), None), ("c", Some(3), Some(8)), ("d", None, Some(9))];
        assert_eq!(changes.len(), expected.len());
        for (change, (key, before, after)) in changes.iter().zip(expected) {
            let revision = |kv: &Option<KeyValue>| kv.as_ref().map(|kv| kv.mod_revision.get());
            assert_eq!((&change.key[..], revision(&change.before)), (key.as_bytes(), before));
            assert_eq!((revision(&change.after), change.revision, change.merged), (after, Revision(9), true));
        }
    }

    #[test]
    fn a_view_is_read_by_key_and_by_interval() {
        let view = view(3, &[("a/1", 1), ("a/2", 2), ("b", 3)]);
        let keys = |range: KeyRange| view.range(&range).unwrap().map(|kv| kv.mod_revision.get()).collect::<Vec<_>>();
        assert_eq!(keys(KeyRange::all()), [1, 2, 3]);
        assert_eq!(keys(KeyRange::prefix("a/")), [1, 2]);
        assert_eq!(keys(KeyRange::from("a/2")), [2, 3]);
        assert_eq!(keys(KeyRange::between("b", "a")), [0; 0], "an interval that ends before it begins");
        assert_eq!(view.get("b").unwrap(), Some(&kv("b", 3)));
        assert_eq!((view.get("c").unwrap(), view.len(), view.revision()), (None, 3, Revision(3)));
    }

    #[test]
    fn a_read_outside_the_cached_range_fails() {
        let view = CacheView::of(KeyRange::prefix("a/"), Revision(1), vec![kv("a/1", 1)]);
        assert_eq!(view.get("a/2").unwrap(), None);
        let error = view.get("theme").unwrap_err();
        assert!(
            error
                .message()
                .starts_with(r#"the key "theme" is outside the cache, which has the keys that begin with "a/""#)
        );
        let count = |range: KeyRange| view.range(&range).map(Iterator::count).ok();
        for inside in [KeyRange::all(), KeyRange::prefix("a/"), KeyRange::from("a/1"), KeyRange::between("", "a/2")] {
            assert_eq!(count(inside), Some(1));
        }
        for outside in
            [KeyRange::prefix("a"), KeyRange::from("b"), KeyRange::between("a/", "b"), KeyRange::between("", "a")]
        {
            assert_eq!(count(outside), None);
        }
    }

    #[test]
    fn cached_entries_do_not_keep_the_message_they_came_in() {
        let message = Bytes::from(vec![b'm'; 1000]);
        let part = |revision| KeyValue { key: message.slice(..1), value: message.slice(1..9), ..kv("", revision) };
        let mut view = CacheView::of(KeyRange::all(), Revision(1), vec![part(1)]);
        assert!(message.is_unique(), "the list is kept");
        let put = WatchEvent::Put { kv: part(2), previous: None };
        let change = view.apply(&put);
        drop(put);
        assert!(message.is_unique(), "the event is kept");
        assert_eq!((change.after.as_ref(), view.get("m").unwrap()), (Some(&part(2)), Some(&part(2))));
    }
}
