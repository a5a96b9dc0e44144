//! The key-value store's in-memory index: the current version of every key, in byte order, as a copy-on-write B+ tree.
//! A clone is free and shares the nodes that later changes do not touch, so a slow reader works on a clone. While there
//! are no clones, changes are made in place.
//!
//! Leases and sessions use the maps of the crate `imbl`, which are too slow for keys. A put searches such a map twice,
//! for the previous version and to insert the new one, and each search compares the first bytes of the keys, which are
//! identical when keys are paths. This tree needs one search, which skips the prefix that the keys of a node share.
//! That saved 790 of the 2522 instructions of a put, and 2000 with keys such as `/registry/pods/default/web-00000001`.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{iter, mem};

use triomphe::{Arc, ThinArc};

use super::interval::KeyInterval;
use super::node_items::{ITEMS_MAX, Keyed, NodeItems};
use crate::storage::versions::{Change, KeyVersion};

/// Every key that exists, with its current version.
#[derive(Clone, Default)]
pub(super) struct KeyTree {
    root: Node,
    len: usize,
    bytes: usize,
    key_bytes: usize,
}

/// Memory overhead of a key besides its bytes and its value: the version numbers, its slot in the tree, and allocator
/// rounding.
const KEY_OVERHEAD_BYTES: usize = 100;

/// A node with fewer items than this is merged with a neighbour, if both fit into one node of `ITEMS_MAX` items.
const MERGE_BELOW: usize = 9;

/// A node of the tree. All leaves have the same depth.
#[derive(Clone)]
enum Node {
    Leaf(Arc<NodeItems<KeyVersion>>),
    Branch(Arc<NodeItems<Child>>),
}

/// A subtree with the keys from `start` up to the `start` of the next child. The first child also has the keys before
/// its `start`. Children are sorted by `start`.
struct Child {
    start: ThinArc<(), u8>,
    /// Changed only through [`node_mut`](Self::node_mut), which resets `cached_count`.
    node: Node,
    /// The number of keys in the subtree; 0: not counted since the last change. Readers compute it lazily, so that a
    /// put need not walk back up the tree once it knows that its key is new.
    cached_count: AtomicUsize,
}

impl Clone for Child {
    fn clone(&self) -> Self {
        Self {
            start: self.start.clone(),
            node: self.node.clone(),
            cached_count: self.cached_count.load(Relaxed).into(),
        }
    }
}

impl Child {
    fn node_mut(&mut self) -> &mut Node {
        *self.cached_count.get_mut() = 0;
        &mut self.node
    }

    /// The number of keys in the subtree, which is cached until the subtree changes.
    fn count(&self) -> usize {
        let mut count = self.cached_count.load(Relaxed);
        if count == 0 {
            count = match &self.node {
                Node::Leaf(versions) => versions.len(),
                Node::Branch(children) => children.iter().map(Self::count).sum(),
            };
            self.cached_count.store(count, Relaxed);
        }
        count
    }
}

impl Keyed for KeyVersion {
    fn key(&self) -> &[u8] {
        self.key()
    }
}

impl Keyed for Child {
    fn key(&self) -> &[u8] {
        &self.start.slice
    }
}

impl KeyTree {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Approximate memory use of all keys. Takes constant time.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyVersion> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Branch(children) => node = &children[child_of(children, key)].node,
                Node::Leaf(versions) => return versions.find(key).ok().map(|at| &versions[at]),
            }
        }
    }

    /// Stores the next version of a key, which `next` builds from the current version, if there is one.
    pub(super) fn put(&mut self, key: &[u8], next: impl FnOnce(Option<&KeyVersion>) -> KeyVersion) -> Change {
        let mut node = &mut self.root;
        let versions = loop {
            match node {
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    node = Arc::make_mut(children)[at].node_mut();
                }
                Node::Leaf(versions) => break Arc::make_mut(versions),
            }
        };
        match versions.find(key) {
            Ok(at) => {
                let existing = &mut versions[at];
                let after = next(Some(existing));
                let before = mem::replace(existing, after.clone());
                self.bytes = self.bytes + memory_bytes_of(&after) - memory_bytes_of(&before);
                Change::put(after, Some(before))
            }
            Err(at) => {
                let after = next(None);
                // A full leaf must be split, which takes a second descent from the root. If the root is split too, its
                // two halves become the children of a new root.
                if !versions.is_full() {
                    versions.insert(at, after.clone());
                } else if let Some(right) = self.root.insert(after.clone()) {
                    let mut halves = NodeItems::default();
                    halves.insert(0, mem::take(&mut self.root).into());
                    halves.insert(1, right.into());
                    self.root = Node::Branch(Arc::new(halves));
                }
                self.len += 1;
                self.key_bytes += key.len();
                self.bytes += memory_bytes_of(&after);
                Change::put(after, None)
            }
        }
    }

    pub(super) fn insert(&mut self, version: KeyVersion) -> Option<KeyVersion> {
        self.put(version.clone().key(), |_| version).before
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<KeyVersion> {
        let removed = self.root.remove(key)?;
        // While the root has only one child, that child becomes the root.
        while let Node::Branch(children) = &self.root
            && let [only] = &children[..]
        {
            let only = only.node.clone();
            self.root = only;
        }
        self.len -= 1;
        self.key_bytes -= key.len();
        self.bytes -= memory_bytes_of(&removed);
        Some(removed)
    }

    /// Removes the keys of an interval, and passes their versions to `removed` in ascending order.
    pub(super) fn remove_interval(&mut self, interval: &KeyInterval, mut removed: impl FnMut(KeyVersion)) {
        // Compute the final totals first, because `remove_enclosed_subtrees` does not update them.
        let (mut len, mut bytes, mut key_bytes) = (self.len, self.bytes, self.key_bytes);
        for version in self.scan_interval(interval) {
            (len, bytes, key_bytes) = (len - 1, bytes - memory_bytes_of(version), key_bytes - version.key().len());
            removed(version.clone());
        }
        // Subtrees in the middle of the interval are removed whole. The keys in the few leaves at both ends are
        // removed one by one, which rebalances the tree.
        if self.len - len > ITEMS_MAX {
            self.root.remove_enclosed_subtrees(&interval.start, interval.end.as_deref());
        }
        let remaining: Vec<_> = self.scan_interval(interval).cloned().collect();
        remaining.iter().for_each(|version| drop(self.remove(version.key())));
        (self.len, self.bytes, self.key_bytes) = (len, bytes, key_bytes);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KeyVersion> {
        self.root.leaves(&[], None).flatten()
    }

    pub(super) fn scan_interval<'a>(
        &'a self,
        interval: &'a KeyInterval,
    ) -> impl DoubleEndedIterator<Item = &'a KeyVersion> {
        self.leaves(interval).flatten()
    }

    pub(super) fn leaves<'a>(&'a self, interval: &'a KeyInterval) -> impl DoubleEndedIterator<Item = &'a [KeyVersion]> {
        self.root.leaves(&interval.start, interval.end.as_deref())
    }

    /// Number of keys in an interval. Visits the paths to both ends, and the nodes changed since they were counted.
    pub(super) fn count(&self, interval: &KeyInterval) -> usize {
        if interval.start.is_empty() && interval.end.is_none() {
            return self.len();
        }
        self.root.count(&interval.start, interval.end.as_deref(), Child::count)
    }

    /// Estimates the number of keys from `start` (inclusive) to `end` (exclusive; `None`: unbounded). Exact for a few
    /// keys. Visits only the nodes near the paths to both ends.
    pub(super) fn estimate_count(&self, start: &[u8], end: Option<&[u8]>) -> usize {
        self.root.count(start, end, |child| child.node.typical_len()).min(self.len)
    }
}

impl From<Node> for Child {
    fn from(node: Node) -> Self {
        let start = match &node {
            Node::Leaf(versions) => ThinArc::from_header_and_slice((), versions[0].key()),
            Node::Branch(children) => children[0].start.clone(),
        };
        Self { start, node, cached_count: AtomicUsize::new(0) }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Arc::default())
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(versions) => versions.len(),
            Self::Branch(children) => children.len(),
        }
    }

    /// Adds a new key. If this node was full, it is split, and its new right sibling is returned.
    fn insert(&mut self, version: KeyVersion) -> Option<Self> {
        match self {
            Self::Leaf(versions) => {
                let versions = Arc::make_mut(versions);
                let at = versions.find(version.key()).unwrap_or_else(|at| at);
                versions.insert(at, version).map(|right| Self::Leaf(Arc::new(right)))
            }
            Self::Branch(children) => {
                let at = child_of(children, version.key());
                let children = Arc::make_mut(children);
                let right = Child::from(children[at].node_mut().insert(version)?);
                if right.key() <= children[0].key() {
                    // The first child also holds keys before its `start`, and was split among those keys. Rebuild it
                    // with a `start` taken from its contents, so that the children stay sorted.
                    let first = children.remove(0);
                    children.insert(0, first.node.into());
                }
                let new_sibling = children.insert(at + 1, right);
                if new_sibling.is_none() && children[at + 1].node.len() < MERGE_BELOW {
                    // A split near the end of a node leaves a nearly empty sibling. Merge that sibling with the next
                    // child: otherwise keys inserted in descending order after a full node would each get a node of
                    // their own.
                    merge(children, at + 1);
                }
                new_sibling.map(|items| Self::Branch(Arc::new(items)))
            }
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<KeyVersion> {
        match self {
            Self::Leaf(versions) => {
                let at = versions.find(key).ok()?;
                Some(Arc::make_mut(versions).remove(at))
            }
            Self::Branch(children) => {
                let at = child_of(children, key);
                let children = Arc::make_mut(children);
                let removed = children[at].node_mut().remove(key)?;
                if children[at].node.len() < MERGE_BELOW {
                    merge(children, at.saturating_sub(1));
                }
                Some(removed)
            }
        }
    }

    /// Removes the subtrees that lie between the leaves that cover `start` and `end`. The first child of a branch
    /// stays, because the parent holds that child's `start` as the `start` of the whole branch.
    fn remove_enclosed_subtrees(&mut self, start: &[u8], end: Option<&[u8]>) {
        let Self::Branch(children) = self else { return };
        let (first, last) = children_between(children, start, end);
        let children = Arc::make_mut(children);
        if first < last {
            children[last].node_mut().remove_enclosed_subtrees(start, end);
            children.remove_all(first + 1..last);
        }
        children[first].node_mut().remove_enclosed_subtrees(start, end);
    }

    /// Counts the keys from `start` to `end`. `count_whole_child` counts a child that lies entirely between the paths
    /// to both ends.
    fn count(&self, start: &[u8], end: Option<&[u8]>, count_whole_child: fn(&Child) -> usize) -> usize {
        match self {
            Self::Leaf(versions) => versions_between(versions, start, end).len(),
            Self::Branch(children) => {
                let (first, last) = children_between(children, start, end);
                match children.get(first..=last).unwrap_or_default() {
                    [] => 0,
                    [only] => only.node.count(start, end, count_whole_child),
                    [first, inner @ .., last] => {
                        let inner: usize = inner.iter().map(count_whole_child).sum();
                        first.node.count(start, None, count_whole_child)
                            + inner
                            + last.node.count(&[], end, count_whole_child)
                    }
                }
            }
        }
    }

    /// Estimates the number of keys in this subtree, assuming that all children are the size of the middle one.
    fn typical_len(&self) -> usize {
        match self {
            Self::Leaf(versions) => versions.len(),
            Self::Branch(children) => children.len() * children[children.len() / 2].node.typical_len(),
        }
    }

    /// The versions of the keys from `start` (inclusive) to `end` (exclusive; `None`: unbounded), leaf by leaf.
    fn leaves<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
    ) -> Box<dyn DoubleEndedIterator<Item = &'a [KeyVersion]> + 'a> {
        match self {
            Self::Leaf(versions) => Box::new(iter::once(versions_between(versions, start, end))),
            Self::Branch(children) => {
                let (first, last) = children_between(children, start, end);
                // Only the outer children are searched for the bounds: each search is a cache miss.
                Box::new((first..=last).flat_map(move |at| {
                    children[at].node.leaves(if at == first { start } else { &[] }, end.filter(|_| at == last))
                }))
            }
        }
    }
}

pub(super) fn memory_bytes_of(version: &KeyVersion) -> usize {
    KEY_OVERHEAD_BYTES + version.key().len() + version.value().len()
}

fn child_of(children: &NodeItems<Child>, key: &[u8]) -> usize {
    children.find(key).unwrap_or_else(|at| at.saturating_sub(1))
}

/// The indexes of the children that cover `start` and `end`.
fn children_between(children: &NodeItems<Child>, start: &[u8], end: Option<&[u8]>) -> (usize, usize) {
    (child_of(children, start), end.map_or(children.len() - 1, |end| child_of(children, end)))
}

fn versions_between<'a>(versions: &'a NodeItems<KeyVersion>, start: &[u8], end: Option<&[u8]>) -> &'a [KeyVersion] {
    let index_of = |key: &[u8]| versions.find(key).unwrap_or_else(|at| at);
    let first = if start.is_empty() { 0 } else { index_of(start) };
    versions.get(first..end.map_or(versions.len(), index_of)).unwrap_or_default()
}

fn merge(children: &mut NodeItems<Child>, at: usize) {
    let Some([left, right]) = children.get_mut(at..at + 2) else { return };
    if left.node.len() + right.node.len() > ITEMS_MAX {
        return;
    }
    match (left.node_mut(), mem::take(right.node_mut())) {
        (Node::Leaf(left), Node::Leaf(right)) => Arc::make_mut(left).append(Arc::unwrap_or_clone(right)),
        (Node::Branch(left), Node::Branch(right)) => Arc::make_mut(left).append(Arc::unwrap_or_clone(right)),
        _ => debug_assert!(false, "all leaves are equally deep"),
    }
    children.remove(at + 1);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use d_engine_proto::{LeaseId, Revision};

    use super::*;
    use crate::storage::versions::VersionNumbers;

    fn version(key: &[u8], version: u64) -> KeyVersion {
        let (create_revision, mod_revision) = (Revision(1), Revision(version));
        let numbers = VersionNumbers { create_revision, mod_revision, version, lease: LeaseId(0) };
        KeyVersion::new(key, version.to_string().as_bytes(), numbers)
    }

    #[test]
    fn keys_sort_bytewise_and_are_found_despite_equal_prefixes() {
        // A node's search first compares 8-byte, zero-padded prefixes of the keys. These keys are shorter than that, as
        // long, and longer, and some have equal prefixes.
        let mut expected: Vec<Vec<u8>> = Vec::new();
        for length in 1..=10 {
            for last in [0, 1, b'a', 0xff] {
                for fill in [0, b'a', 0xff] {
                    let mut key = vec![fill; length];
                    key[length - 1] = last;
                    expected.push(key);
                }
            }
        }
        let mut keys = KeyTree::default();
        for key in &expected {
            keys.insert(version(key, 1));
        }
        expected.sort();
        expected.dedup();
        let found: Vec<_> = keys.iter().map(|version| version.key().to_vec()).collect();
        assert_eq!(found, expected);
        for (index, key) in expected.iter().enumerate() {
            assert_eq!(keys.get(key).map(KeyVersion::key), Some(&key[..]));
            let interval = KeyInterval { start: Bytes::copy_from_slice(key), end: None };
            assert_eq!(keys.count(&interval), expected.len() - index);
        }
        for key in &expected {
            assert!(keys.remove(key).is_some() && keys.get(key).is_none());
        }
        assert_eq!(keys.len(), 0);
    }

    #[test]
    fn keys_are_found_after_ascending_and_descending_inserts() {
        let name = |kind: &str, number: u32| format!("/registry/{kind}/{number:05}").into_bytes();
        let pods: Vec<_> = (0..3000).map(|number| name("pods", number)).collect();
        let earlier: Vec<_> = (0..3000).map(|number| name("configmaps", number)).collect();
        let descending = |keys: &[Vec<u8>]| keys.iter().rev().cloned().collect::<Vec<_>>();
        for order in [
            [pods.clone(), earlier.clone()],
            [pods.clone(), descending(&earlier)],
            [descending(&pods), earlier.clone()],
            [descending(&pods), descending(&earlier)],
        ] {
            let mut keys = KeyTree::default();
            for key in order.iter().flatten() {
                assert_eq!(keys.insert(version(key, 1)), None);
            }
            for key in order.iter().flatten() {
                assert_eq!(keys.get(key).map(KeyVersion::key), Some(&key[..]));
            }
            assert!(keys.iter().map(KeyVersion::key).eq(earlier.iter().chain(&pods)));
        }
    }

    #[test]
    fn descending_inserts_after_full_leaf_do_not_create_sparse_leaves() {
        for run_length in [1, 2, 5, 10] {
            let mut keys = KeyTree::default();
            for number in 0..10 * ITEMS_MAX {
                keys.insert(version(format!("a{number:04}").as_bytes(), 1));
            }
            for first in (0_usize..1000).rev().step_by(run_length) {
                for number in (first + 1).saturating_sub(run_length)..=first {
                    keys.insert(version(format!("a0035/{number:04}").as_bytes(), 1));
                }
            }
            let leaves = keys.root.leaves(&[], None).count();
            assert!(leaves * MERGE_BELOW < keys.len(), "{leaves} leaves for {} keys", keys.len());
        }
    }

    #[test]
    fn nearly_sorted_inserts_fill_leaves() {
        for reversed_run_length in [2, 4, 8] {
            let mut keys = KeyTree::default();
            for first in (0..100 * ITEMS_MAX).step_by(reversed_run_length) {
                for number in (first..first + reversed_run_length).rev() {
                    keys.insert(version(format!("{number:04}").as_bytes(), 1));
                }
            }
            let leaves = keys.root.leaves(&[], None).count();
            assert!(leaves * ITEMS_MAX * 3 / 4 < keys.len(), "{leaves} leaves for {} keys", keys.len());
        }
    }

    /// Realistic keys: numbers, paths with long and short common prefixes, and keys that are prefixes of others.
    fn any_key(rng: &mut fastrand::Rng, key_space: u32) -> Vec<u8> {
        let number = rng.u32(..key_space);
        match rng.u8(..6) {
            0 => format!("{number:08}").into_bytes(),
            1 => format!("/registry/pods/{}/web-{number}", ["default", "kube-system"][rng.usize(..2)]).into_bytes(),
            2 => format!("/registry/{number}").into_bytes(),
            3 => vec![b'a'; 1 + number as usize % 50],
            4 => vec![rng.u8(..); 1 + rng.usize(..3)],
            _ => number.to_be_bytes().to_vec(),
        }
    }

    #[test]
    fn intervals_are_estimated_and_removed_as_in_a_btree_map() {
        let mut rng = fastrand::Rng::with_seed(crate::seed::seed());
        let (mut keys, mut expected) = (KeyTree::default(), BTreeMap::new());
        for round in 0..30 {
            for _ in 0..[500, 60_000][usize::from(round % 15 == 0)] {
                let key = any_key(&mut rng, 1_000_000);
                assert_eq!(keys.insert(version(&key, 1)), expected.insert(key.clone(), version(&key, 1)));
            }
            let (start, end) = (any_key(&mut rng, 1_000_000), any_key(&mut rng, 1_000_000));
            let interval = KeyInterval { start: start.into(), end: (round % 7 != 6).then(|| end.into()) };
            let within: Vec<_> =
                expected.values().filter(|existing| interval.contains(existing.key())).cloned().collect();
            let estimate = keys.estimate_count(&interval.start, interval.end.as_deref());
            assert!(round > 0 || (within.len() / 8..=within.len() * 8).contains(&estimate), "{estimate}");
            assert_eq!(keys.count(&interval), within.len());
            let copy = keys.clone();
            let mut removed = Vec::new();
            keys.remove_interval(&interval, |version| removed.push(version));
            assert!(removed == within);
            assert!(copy.iter().eq(expected.values()));
            expected.retain(|key, _| !interval.contains(key));
            assert!(keys.iter().eq(expected.values()) && expected.keys().all(|key| keys.get(key).is_some()));
            assert_eq!((keys.len(), keys.bytes()), (expected.len(), expected.values().map(memory_bytes_of).sum()));
            assert_eq!(keys.key_bytes(), expected.keys().map(Vec::len).sum::<usize>());
        }
    }

    #[test]
    fn random_changes_match_a_btree_map_and_leave_copies_unchanged() {
        let mut rng = fastrand::Rng::with_seed(crate::seed::seed());
        let (mut keys, mut expected) = (KeyTree::default(), BTreeMap::new());
        let mut copies = Vec::new();
        for step in 1..=40_000 {
            // The tree alternately grows to thousands of keys and shrinks to a few.
            let (shrinks, key_space) = (step / 10_000 % 2 == 1, if step % 20_000 < 5_000 { 100 } else { 5_000 });
            let key = any_key(&mut rng, key_space);
            if rng.u8(..4) == 0 || (shrinks && rng.u8(..8) != 0) {
                // Remove the next existing key, so that the tree also shrinks when few keys are left.
                let key = expected.range(key.clone()..).next().map_or(key, |(key, _): (&Vec<u8>, _)| key.clone());
                assert_eq!(keys.remove(&key), expected.remove(&key));
            } else {
                let before = expected.insert(key.clone(), version(&key, step));
                let change = keys.put(&key, |existing| {
                    assert_eq!(existing, before.as_ref());
                    version(&key, step)
                });
                assert_eq!(change, Change::put(version(&key, step), before));
            }
            let probe = any_key(&mut rng, key_space);
            assert_eq!(keys.get(&probe), expected.get(&probe));
            if step % 500 == 0 {
                copies.push((keys.clone(), expected.clone()));
                let end = any_key(&mut rng, key_space);
                let (end, model_end) = if rng.bool() { (Some(end.clone()), end) } else { (None, vec![0xff; 60]) };
                let interval = KeyInterval { start: probe.clone().into(), end: end.map(Bytes::from) };
                let within: Vec<_> = if probe < model_end {
                    expected.range(probe..model_end).map(|(_, version)| version).collect()
                } else {
                    Vec::new()
                };
                assert!(keys.scan_interval(&interval).eq(within.iter().copied()));
                assert!(keys.scan_interval(&interval).rev().eq(within.iter().rev().copied()));
                assert_eq!(keys.count(&interval), within.len());
            }
        }
        assert!(expected.len() < 1000, "{}", expected.len());
        for (keys, expected) in copies {
            assert!(keys.iter().eq(expected.values()));
            assert_eq!(keys.len(), expected.len());
            assert_eq!(keys.bytes(), expected.values().map(memory_bytes_of).sum::<usize>());
        }
    }
}
