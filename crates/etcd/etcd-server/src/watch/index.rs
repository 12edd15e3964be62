//! An index of watchers by their keys, searched for each key that changes.
//!
//! Watchers of the same key or range form a group. Single keys are in a hash map. Ranges are in a tree sorted by their
//! first keys, and each node stores the furthest end in its subtree, so that a search skips ranges that do not contain
//! the key (Cormen et al., Introduction to Algorithms, "Interval trees"). The tree is a treap, which stays balanced
//! without many special cases. Rejected: comparing each change with every watcher, which takes a thousand comparisons
//! to find one.

use std::collections::{BTreeMap, HashMap};
use std::mem;

use bytes::Bytes;
use revoada_core::keyspace::{KeyInterval, KeyRange};

/// Identifies a watcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId {
    /// The number of its stream.
    pub stream: u64,
    /// Its id in that stream.
    pub id: i64,
}

/// Watchers of the same key or range.
#[derive(Debug)]
pub struct WatcherGroup<T> {
    /// The number of the group, unique in its index.
    pub number: u64,
    /// Its watchers, sorted by stream.
    pub members: BTreeMap<WatcherId, T>,
}

/// An index of watchers; see the module.
#[derive(Debug)]
pub struct WatcherIndex<T> {
    keys: HashMap<Bytes, WatcherGroup<T>>,
    ranges: WatchedRangeTree<T>,
    groups: u64,
    members: usize,
}

/// The end of a range: before a key, or none.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum WatchedRangeEnd {
    Before(Bytes),
    Nowhere,
}

impl WatchedRangeEnd {
    fn is_behind(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end.as_ref(),
            Self::Nowhere => true,
        }
    }
}

type WatchedRangeTree<T> = Option<Box<WatchedRangeNode<T>>>;

#[derive(Debug)]
struct WatchedRangeNode<T> {
    start: Bytes,
    end: WatchedRangeEnd,
    /// The furthest end in this node's subtree.
    furthest: WatchedRangeEnd,
    /// At least the priority of each child.
    priority: u64,
    left: WatchedRangeTree<T>,
    right: WatchedRangeTree<T>,
    group: WatcherGroup<T>,
}

fn ends(range: &KeyRange) -> (Bytes, WatchedRangeEnd) {
    let KeyInterval { start, end } = range.interval();
    (start, end.map_or(WatchedRangeEnd::Nowhere, WatchedRangeEnd::Before))
}

impl<T> Default for WatcherIndex<T> {
    fn default() -> Self {
        Self {
            keys: HashMap::new(),
            ranges: None,
            groups: 0,
            members: 0,
        }
    }
}

impl<T> WatcherIndex<T> {
    /// True if the index has no watchers.
    pub fn is_empty(&self) -> bool {
        self.members == 0
    }

    /// Adds a watcher, and replaces one with the same id.
    pub fn insert(&mut self, range: &KeyRange, who: WatcherId, watcher: T) {
        let number = self.groups;
        self.groups += 1;
        let new = WatcherGroup {
            number,
            members: BTreeMap::from([(who, watcher)]),
        };
        let replaced = if let KeyRange::One(key) = range {
            match self.keys.get_mut(key) {
                Some(group) => join(group, new),
                None => {
                    self.keys.insert(key.clone(), new);
                    false
                }
            }
        } else {
            let (start, end) = ends(range);
            insert(&mut self.ranges, start, end, new)
        };
        self.members += usize::from(!replaced);
    }

    /// Removes and returns a watcher of this range, if it exists.
    pub fn remove(&mut self, range: &KeyRange, who: WatcherId) -> Option<T> {
        let removed = if let KeyRange::One(key) = range {
            let group = self.keys.get_mut(key)?;
            let removed = group.members.remove(&who);
            if group.members.is_empty() {
                self.keys.remove(key);
            }
            removed
        } else {
            let (start, end) = ends(range);
            remove(&mut self.ranges, &start, &end, who)
        };
        self.members -= usize::from(removed.is_some());
        removed
    }

    /// Calls `found` with every group that watches this key.
    pub fn matching<'a>(&'a self, key: &[u8], found: &mut impl FnMut(&'a WatcherGroup<T>)) {
        if let Some(group) = self.keys.get(key) {
            found(group);
        }
        stab(&self.ranges, key, found);
    }

    /// True if any watcher watches this key.
    pub fn matches(&self, key: &[u8]) -> bool {
        let mut any = false;
        self.matching(key, &mut |_| any = true);
        any
    }

    /// Returns all watchers, in any order.
    pub fn into_watchers(self) -> impl Iterator<Item = (WatcherId, T)> {
        let mut groups: Vec<_> = self.keys.into_values().collect();
        let mut nodes: Vec<_> = self.ranges.into_iter().collect();
        while let Some(mut node) = nodes.pop() {
            nodes.extend(node.left.take());
            nodes.extend(node.right.take());
            groups.push(node.group);
        }
        groups.into_iter().flat_map(|group| group.members)
    }
}

/// Adds the members of `new` to a group. Returns true if the watcher was there already.
fn join<T>(group: &mut WatcherGroup<T>, new: WatcherGroup<T>) -> bool {
    let before = group.members.len();
    group.members.extend(new.members);
    group.members.len() == before
}

/// Scrambles a number, because a treap needs priorities that look random (Steele et al., "SplitMix").
fn scattered(number: u64) -> u64 {
    let mut bits = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

fn insert<T>(tree: &mut WatchedRangeTree<T>, start: Bytes, end: WatchedRangeEnd, new: WatcherGroup<T>) -> bool {
    let Some(node) = tree else {
        *tree = Some(Box::new(WatchedRangeNode {
            start,
            furthest: end.clone(),
            end,
            priority: scattered(new.number),
            left: None,
            right: None,
            group: new,
        }));
        return false;
    };
    let replaced = match (&start, &end).cmp(&(&node.start, &node.end)) {
        std::cmp::Ordering::Equal => return join(&mut node.group, new),
        std::cmp::Ordering::Less => insert(&mut node.left, start, end, new),
        std::cmp::Ordering::Greater => insert(&mut node.right, start, end, new),
    };
    node.update_furthest();
    let priority = node.priority;
    let higher = |child: &WatchedRangeTree<T>| child.as_ref().is_some_and(|child| child.priority > priority);
    let (left, right) = (higher(&node.left), higher(&node.right));
    if left {
        rotate(tree, |node| &mut node.left, |node| &mut node.right);
    } else if right {
        rotate(tree, |node| &mut node.right, |node| &mut node.left);
    }
    replaced
}

/// Rotates a child above its parent, which takes over the child's inner subtree.
fn rotate<T>(
    tree: &mut WatchedRangeTree<T>,
    child_of: impl Fn(&mut WatchedRangeNode<T>) -> &mut WatchedRangeTree<T>,
    inner_of: impl Fn(&mut WatchedRangeNode<T>) -> &mut WatchedRangeTree<T>,
) {
    let Some(mut parent) = tree.take() else { return };
    let Some(mut child) = child_of(&mut parent).take() else {
        *tree = Some(parent);
        return;
    };
    *child_of(&mut parent) = inner_of(&mut child).take();
    parent.update_furthest();
    *inner_of(&mut child) = Some(parent);
    child.update_furthest();
    *tree = Some(child);
}

fn remove<T>(tree: &mut WatchedRangeTree<T>, start: &Bytes, end: &WatchedRangeEnd, who: WatcherId) -> Option<T> {
    let node = tree.as_mut()?;
    let removed = match (start, end).cmp(&(&node.start, &node.end)) {
        std::cmp::Ordering::Equal => node.group.members.remove(&who),
        std::cmp::Ordering::Less => remove(&mut node.left, start, end, who),
        std::cmp::Ordering::Greater => remove(&mut node.right, start, end, who),
    };
    if node.group.members.is_empty() {
        let (left, right) = (node.left.take(), node.right.take());
        *tree = merge(left, right);
    } else {
        node.update_furthest();
    }
    removed
}

/// Merges two trees; all keys of the first come before those of the second.
fn merge<T>(left: WatchedRangeTree<T>, right: WatchedRangeTree<T>) -> WatchedRangeTree<T> {
    match (left, right) {
        (Some(mut left), Some(mut right)) => Some(if left.priority >= right.priority {
            left.right = merge(left.right.take(), Some(right));
            left.update_furthest();
            left
        } else {
            right.left = merge(Some(left), right.left.take());
            right.update_furthest();
            right
        }),
        (left, right) => left.or(right),
    }
}

fn stab<'a, T>(tree: &'a WatchedRangeTree<T>, key: &[u8], found: &mut impl FnMut(&'a WatcherGroup<T>)) {
    let Some(node) = tree else { return };
    if !node.furthest.is_behind(key) {
        return;
    }
    stab(&node.left, key, found);
    if node.start.as_ref() <= key {
        if node.end.is_behind(key) {
            found(&node.group);
        }
        stab(&node.right, key, found);
    }
}

impl<T> WatchedRangeNode<T> {
    /// Recomputes the furthest end.
    fn update_furthest(&mut self) {
        let children = [&self.left, &self.right];
        let below = children.into_iter().flatten().map(|child| &child.furthest).max();
        let furthest = below.filter(|below| **below > self.end).unwrap_or(&self.end).clone();
        drop(mem::replace(&mut self.furthest, furthest));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(n: u8) -> Bytes {
        Bytes::from(vec![n])
    }

    fn any_range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            (0..40_u8).prop_map(|n| KeyRange::One(key(n))),
            (0..40_u8, 0..40_u8).prop_map(|(a, b)| KeyRange::Span {
                start: key(a),
                end: key(b)
            }),
            (0..40_u8).prop_map(|n| KeyRange::From(key(n))),
            (0..40_u8).prop_map(|n| KeyRange::Prefix(key(n))),
        ]
    }

    proptest! {
        #[test]
        fn the_index_finds_the_same_watchers_as_a_linear_scan(
            steps in prop::collection::vec((any_range(), 0..6_i64, prop::bool::weighted(0.7)), 0..120),
        ) {
            let mut index = WatcherIndex::default();
            let mut all: Vec<(KeyRange, WatcherId)> = Vec::new();
            for (range, id, adds) in steps {
                let who = WatcherId { stream: id as u64 % 2, id };
                // Ranges with the same keys are equal, however they are written; a single key is in the hash map.
                let same = |(other, whose): &(KeyRange, WatcherId)| {
                    let one = |range: &KeyRange| matches!(range, KeyRange::One(_));
                    *whose == who && one(other) == one(&range) && other.interval() == range.interval()
                };
                if adds {
                    index.insert(&range, who, ());
                    if !all.iter().any(same) {
                        all.push((range.clone(), who));
                    }
                } else {
                    let there = all.iter().position(same);
                    prop_assert_eq!(index.remove(&range, who).is_some(), there.is_some());
                    if let Some(there) = there {
                        all.swap_remove(there);
                    }
                }
                prop_assert_eq!(index.is_empty(), all.is_empty());
                for n in 0..42 {
                    let mut found = Vec::new();
                    index.matching(&key(n), &mut |group| found.extend(group.members.keys().copied()));
                    let mut expected: Vec<_> =
                        all.iter().filter(|(range, _)| range.contains(&key(n))).map(|(_, who)| *who).collect();
                    found.sort_unstable();
                    expected.sort_unstable();
                    prop_assert_eq!(found, expected, "key {}", n);
                }
            }
            prop_assert_eq!(index.into_watchers().count(), all.len());
        }
    }
}
