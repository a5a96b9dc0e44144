//! The index from a changed key to the groups that match it. Single keys are in a hash map, and ranges in an interval
//! tree.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use super::filter::WatchFilter;
use super::group::Group;
use crate::state_machine::kv::KeyInterval;

/// All groups, by the keys they watch. A *slot* is the position in `slots` that holds the groups of one key or range.
#[derive(Clone, Default)]
pub(super) struct GroupIndex {
    keys: HashMap<Bytes, usize>,
    intervals: Tree,
    /// In each slot, one group for each combination of options in use.
    slots: Vec<Vec<Arc<Group>>>,
    free: Vec<usize>,
}

impl GroupIndex {
    pub(super) fn find(&self, filter: &WatchFilter) -> Option<&Arc<Group>> {
        let slot = self.slot_of(&filter.interval)?;
        self.slots[slot].iter().find(|group| group.filter.options == filter.options)
    }

    pub(super) fn insert(&mut self, group: Arc<Group>) {
        let interval = &group.filter.interval;
        let slot = self.slot_of(interval).unwrap_or_else(|| {
            let slot = self.free.pop().unwrap_or_else(|| {
                self.slots.push(Vec::new());
                self.slots.len() - 1
            });
            if let Some(key) = interval.one_key() {
                self.keys.insert(key.clone(), slot);
            } else {
                self.intervals.insert(interval.clone(), slot);
            }
            slot
        });
        self.slots[slot].push(group);
    }

    pub(super) fn remove(&mut self, group: &Arc<Group>) {
        let interval = &group.filter.interval;
        let Some(slot) = self.slot_of(interval) else { return };
        self.slots[slot].retain(|member| !Arc::ptr_eq(member, group));
        if self.slots[slot].is_empty() {
            if let Some(key) = interval.one_key() {
                self.keys.remove(key);
            } else {
                self.intervals.remove(interval);
            }
            self.slots[slot] = Vec::new();
            self.free.push(slot);
        }
    }

    /// Appends to `found` the slots whose key or range contains `key`.
    pub(super) fn find_slots_containing(&self, key: &[u8], found: &mut Vec<usize>) {
        found.extend(self.keys.get(key));
        collect_containing(&self.intervals.root, key, found);
    }

    pub(super) fn groups_of(&self, slot: usize) -> &[Arc<Group>] {
        &self.slots[slot]
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.slots.iter().flatten()
    }

    fn slot_of(&self, interval: &KeyInterval) -> Option<usize> {
        match interval.one_key() {
            Some(key) => self.keys.get(key).copied(),
            None => self.intervals.get(interval),
        }
    }
}

/// An interval tree: intervals in the order of their starts, and in each node, the greatest end in its subtree. It is
/// balanced by random priorities (a treap), so that no choice of intervals makes it deep.
#[derive(Clone, Default)]
struct Tree {
    root: Link,
}

type Link = Option<Box<Node>>;

#[derive(Clone)]
struct Node {
    interval: KeyInterval,
    slot: usize,
    /// Never smaller than its children's.
    priority: u64,
    /// The greatest end in this subtree; `None` if one of its intervals has no end.
    max_end: Option<Bytes>,
    left: Link,
    right: Link,
}

impl Tree {
    fn get(&self, interval: &KeyInterval) -> Option<usize> {
        let mut link = &self.root;
        while let Some(node) = link {
            link = match order(interval, &node.interval) {
                Ordering::Equal => return Some(node.slot),
                Ordering::Less => &node.left,
                Ordering::Greater => &node.right,
            };
        }
        None
    }

    fn insert(&mut self, interval: KeyInterval, slot: usize) {
        let (left, right) = split(self.root.take(), &interval);
        let max_end = interval.end.clone();
        let node = Box::new(Node { interval, slot, priority: fastrand::u64(..), max_end, left: None, right: None });
        self.root = join(join(left, Some(node)), right);
    }

    fn remove(&mut self, interval: &KeyInterval) {
        self.root = remove_interval(self.root.take(), interval);
    }
}

impl Node {
    fn with_children(mut self: Box<Self>, left: Link, right: Link) -> Link {
        let child_ends = [&left, &right].into_iter().flatten().map(|node| &node.max_end);
        let max_end = child_ends.fold(&self.interval.end, |furthest, max_end| match (furthest, max_end) {
            (Some(a), Some(b)) => {
                if a < b {
                    max_end
                } else {
                    furthest
                }
            }
            (None, _) => furthest,
            (_, None) => max_end,
        });
        self.max_end = max_end.clone();
        self.left = left;
        self.right = right;
        Some(self)
    }
}

/// Orders by start, then by end. An unbounded end is the greatest.
fn order(a: &KeyInterval, b: &KeyInterval) -> Ordering {
    let ends = || match (&a.end, &b.end) {
        (Some(a), Some(b)) => a.cmp(b),
        (a, b) => a.is_none().cmp(&b.is_none()),
    };
    a.start.cmp(&b.start).then_with(ends)
}

/// Splits a tree into the intervals before `interval`, and the rest.
fn split(link: Link, interval: &KeyInterval) -> (Link, Link) {
    let Some(mut node) = link else { return (None, None) };
    let (left, right) = (node.left.take(), node.right.take());
    if order(&node.interval, interval).is_lt() {
        let (middle, right) = split(right, interval);
        (node.with_children(left, middle), right)
    } else {
        let (left, middle) = split(left, interval);
        (left, node.with_children(middle, right))
    }
}

/// Joins two trees, if all of the first comes before all of the second.
fn join(a: Link, b: Link) -> Link {
    match (a, b) {
        (None, link) | (link, None) => link,
        (Some(mut a), Some(mut b)) => {
            if a.priority > b.priority {
                let (left, right) = (a.left.take(), a.right.take());
                a.with_children(left, join(right, Some(b)))
            } else {
                let (left, right) = (b.left.take(), b.right.take());
                b.with_children(join(Some(a), left), right)
            }
        }
    }
}

fn remove_interval(link: Link, interval: &KeyInterval) -> Link {
    let mut node = link?;
    let (left, right) = (node.left.take(), node.right.take());
    match order(interval, &node.interval) {
        Ordering::Equal => join(left, right),
        Ordering::Less => node.with_children(remove_interval(left, interval), right),
        Ordering::Greater => node.with_children(left, remove_interval(right, interval)),
    }
}

/// Appends to `found` the slots of the intervals in this subtree that contain `key`.
fn collect_containing(link: &Link, key: &[u8], found: &mut Vec<usize>) {
    let Some(node) = link else { return };
    if node.max_end.as_ref().is_some_and(|max_end| **max_end <= *key) {
        return;
    }
    collect_containing(&node.left, key, found);
    if *node.interval.start <= *key {
        if node.interval.contains(key) {
            found.push(node.slot);
        }
        collect_containing(&node.right, key, found);
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::Revision;

    use super::*;
    use crate::watch::filter::WatchOptions;
    use crate::watch::tests::seeded;

    fn depth(link: &Link) -> usize {
        link.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
    }

    fn random_interval(random: &mut fastrand::Rng) -> KeyInterval {
        let mut key = || Bytes::from((0..random.usize(..4)).map(|_| random.u8(..3)).collect::<Vec<_>>());
        let (a, b) = (key(), key());
        match a.cmp(&b) {
            Ordering::Less => KeyInterval { start: a, end: Some(b) },
            Ordering::Equal if a.len() % 2 == 0 => KeyInterval { end: Some([&a[..], b"\0"].concat().into()), start: a },
            Ordering::Equal => KeyInterval { start: a, end: None },
            Ordering::Greater => KeyInterval { start: b, end: Some(a) },
        }
    }

    /// Inserts and removes random groups, and checks a random key after each step.
    #[test]
    fn key_lookup_matches_a_linear_scan() {
        let mut random = seeded();
        let mut index = GroupIndex::default();
        let mut present: Vec<Arc<Group>> = Vec::new();
        for _ in 0..4000 {
            if random.u32(..5) < 3 {
                let options = WatchOptions { previous: random.bool(), puts: true, deletes: true, keys_only: false };
                let filter = WatchFilter { interval: random_interval(&mut random), options };
                if index.find(&filter).is_none() {
                    let group = Arc::new(Group::new(filter, Revision(0)));
                    index.insert(Arc::clone(&group));
                    present.push(group);
                }
            } else if !present.is_empty() {
                let gone = present.swap_remove(random.usize(..present.len()));
                index.remove(&gone);
                assert!(index.find(&gone.filter).is_none());
            }
            let key: Vec<u8> = (0..random.usize(..4)).map(|_| random.u8(..3)).collect();
            let mut slots = Vec::new();
            index.find_slots_containing(&key, &mut slots);
            let mut found: Vec<_> = slots.iter().flat_map(|slot| index.groups_of(*slot)).map(Arc::as_ptr).collect();
            let contains_key = |group: &&Arc<Group>| group.filter.interval.contains(&key);
            let mut expected: Vec<_> = present.iter().filter(contains_key).map(Arc::as_ptr).collect();
            found.sort();
            expected.sort();
            assert_eq!(found, expected);
            assert_eq!(index.groups().count(), present.len());
        }
    }

    #[test]
    fn sorted_inserts_keep_the_tree_balanced() {
        let mut tree = Tree::default();
        for slot in 0..10_000_u32 {
            let start = Bytes::copy_from_slice(&slot.to_be_bytes());
            tree.insert(KeyInterval { start, end: None }, slot as usize);
        }
        assert!(depth(&tree.root) < 100, "{}", depth(&tree.root));
    }
}
