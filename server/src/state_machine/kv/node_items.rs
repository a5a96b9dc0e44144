//! A sorted array of keyed items: one node of the B+ tree [`KeyTree`](super::keys::KeyTree).
//!
//! A search compares eight-byte key *prefixes*, stored as big-endian, zero-padded integers in a contiguous array, and
//! rarely reads a key itself, which would be a cache miss. If all keys share their first bytes, as in
//! `/registry/pods/…`, each prefix is instead the eight bytes after the shared part.

use std::ops::{Deref, DerefMut, Range};

use smallvec::SmallVec;

use crate::storage::versions::prefix;

/// The maximum number of items in a node. With this number, a leaf nearly fills an allocation of 640 bytes.
pub(super) const ITEMS_MAX: usize = 36;

/// An insertion before at most this many greater keys still counts as sequential. With a larger number, nodes would be
/// less full when keys arrive in random order.
const OUT_OF_ORDER_KEYS_MAX: usize = 8;

pub(super) trait Keyed {
    fn key(&self) -> &[u8];
}

/// The sorted items of a node. Derefs to a slice, through which the keys must not be changed.
#[derive(Clone)]
pub(super) struct NodeItems<T> {
    /// The number of leading bytes that the prefixes skip. All keys in the node have at least these bytes in common.
    shared_len: usize,
    /// The [`prefix`] of each key after the shared bytes. Unused slots hold `u64::MAX`.
    prefixes: [u64; ITEMS_MAX],
    items: SmallVec<T, ITEMS_MAX>,
}

impl<T: Keyed> NodeItems<T> {
    /// Binary search: the index of the key, or the index at which to insert it.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let mut rest = key;
        if self.shared_len > 0
            && let Some(last) = self.last()
        {
            let shared = &last.key()[..self.shared_len];
            match key.strip_prefix(shared) {
                Some(after) => rest = after,
                None => return Err(if key < shared { 0 } else { self.len() }),
            }
        }
        let key_prefix = prefix(rest);
        let first = self.prefixes.partition_point(|prefix| *prefix < key_prefix);
        let candidates = &self.prefixes[first..self.len()];
        if candidates.first() != Some(&key_prefix) {
            return Err(first);
        }
        // Different keys can have the same prefix, so compare the whole keys of those items.
        let equal_prefix_count = candidates.iter().take_while(|prefix| **prefix == key_prefix).count();
        let found = self[first..first + equal_prefix_count].binary_search_by(|item| item.key().cmp(key));
        found.map(|at| first + at).map_err(|at| first + at)
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() == ITEMS_MAX
    }

    /// Inserts an item at its sorted position `at`. A full node is split, and the new right node is returned.
    pub(super) fn insert(&mut self, at: usize, item: T) -> Option<Self> {
        if self.is_full() {
            // For sequential or nearly sequential keys, split at the new key: that leaves the left node full or nearly
            // full.
            let split_index = if at + OUT_OF_ORDER_KEYS_MAX >= ITEMS_MAX { at } else { ITEMS_MAX / 2 };
            let mut right = self.split_off(split_index);
            let (node, at) = if at < split_index { (self, at) } else { (&mut right, at - split_index) };
            node.insert(at, item);
            return Some(right);
        }
        self.prefixes.copy_within(at..ITEMS_MAX - 1, at + 1);
        self.items.insert(at, item);
        self.prefixes[at] = self.prefix_of(at);
        self.update_shared_len();
        None
    }

    pub(super) fn remove(&mut self, at: usize) -> T {
        self.prefixes.copy_within(at + 1.., at);
        self.prefixes[ITEMS_MAX - 1] = u64::MAX;
        self.items.remove(at)
    }

    pub(super) fn remove_all(&mut self, range: Range<usize>) {
        self.prefixes.copy_within(range.end.., range.start);
        self.prefixes[ITEMS_MAX - range.len()..].fill(u64::MAX);
        self.items.drain(range);
    }

    /// Appends the items of the right sibling. All items must fit into one node.
    pub(super) fn append(&mut self, next: Self) {
        self.items.extend(next.items);
        self.set_shared_len(0);
        self.update_shared_len();
    }

    fn split_off(&mut self, at: usize) -> Self {
        let mut right = Self { items: self.items.drain(at..).collect(), ..Self::default() };
        for node in [&mut *self, &mut right] {
            node.set_shared_len(0);
            node.update_shared_len();
        }
        right
    }

    /// Makes the prefixes start after the bytes that all keys share, unless no bytes are skipped yet and the first
    /// eight bytes already tell all keys apart.
    fn update_shared_len(&mut self) {
        if self.shared_len == 0 && self.prefixes[..self.len()].windows(2).all(|two| two[0] != two[1]) {
            return;
        }
        // The keys are sorted, so the bytes that the first and the last key share are common to all keys.
        let shared_len = match &self[..] {
            [first, .., last] => first.key().iter().zip(last.key()).take_while(|(first, last)| first == last).count(),
            _ => 0,
        };
        if shared_len != self.shared_len {
            self.set_shared_len(shared_len);
        }
    }

    fn set_shared_len(&mut self, shared_len: usize) {
        self.shared_len = shared_len;
        self.prefixes = std::array::from_fn(|at| if at < self.len() { self.prefix_of(at) } else { u64::MAX });
    }

    fn prefix_of(&self, at: usize) -> u64 {
        prefix(self[at].key().get(self.shared_len..).unwrap_or_default())
    }
}

impl<T> Default for NodeItems<T> {
    fn default() -> Self {
        Self { shared_len: 0, prefixes: [u64::MAX; ITEMS_MAX], items: SmallVec::new() }
    }
}

impl<T> Deref for NodeItems<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl<T> DerefMut for NodeItems<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items
    }
}
