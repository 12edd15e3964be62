//! The map behind a state: ordered, persistent, and able to count the keys between two others.
//!
//! A B+ tree whose inner nodes keep the number of entries below each child, so the rank of a key, and with two ranks
//! the size of a range, are found on the way down: a page of a list has its total without a walk over the entries that
//! it leaves out (Cormen et al., Introduction to Algorithms, "Dynamic order statistics"). Nodes are shared between
//! copies; a write copies the shared ones above its key, and changes the others in place.
//!
//! A small node is merged with a neighbour if both fit into one; it does not borrow entries from a neighbour, which
//! would cost more writes than the space is worth. A node at the end of the tree is split at its end rather than in the
//! middle, so rising keys fill their nodes.
//!
//! `examples/keyspace_bench.rs` measures it.
//!
//! Rejected: `imbl::OrdMap`, which cannot count; and a second map with the number of keys in each section of the
//! first, which has to be kept consistent with it.

use std::cmp::Ordering;
use std::mem;
use std::ops::{Bound, Range};
use std::sync::Arc;

use arrayvec::ArrayVec;
use hipstr::HipByt;

/// A stored key: up to 23 bytes are stored in the node itself, a longer key is shared by all its holders.
pub(crate) type MapKey = HipByt<'static>;

/// Maximum number of entries of a leaf: with room for one more it takes 888 bytes, which an allocator rounds up to 896.
const LEAF_MAX: usize = 26;
/// Maximum number of children of an inner node.
const CHILDREN_MAX: usize = 24;
/// A node with fewer is merged with a neighbour, if both fit into one.
const FEW: usize = 8;
const _: () = assert!(
    FEW > 1,
    "an inner node whose only child is empty has to count as small, to be removed"
);
/// The capacity of a node: one more than its maximum, until it is split.
const ROOM: usize = if LEAF_MAX > CHILDREN_MAX {
    LEAF_MAX
} else {
    CHILDREN_MAX
} + 1;

/// The contents of a node, stored inline: a search follows one pointer per level, besides those to the keys.
type NodeSlots<T> = ArrayVec<T, ROOM>;

/// An ordered, persistent map that counts; see the module.
#[derive(Debug, Clone)]
pub(crate) struct CountedMap<V> {
    root: CountedMapNode<V>,
    len: usize,
}

#[derive(Debug, Clone)]
enum CountedMapNode<V> {
    Leaf(Arc<NodeSlots<(MapKey, V)>>),
    Inner(Arc<InnerMapNode<V>>),
}

/// At least one child, all of one height.
#[derive(Debug, Clone)]
struct InnerMapNode<V> {
    /// Separators: for each child but the first, a key that is not above its keys, and above those of the child before.
    bounds: NodeSlots<MapKey>,
    /// Number of entries below each child.
    counts: NodeSlots<usize>,
    children: NodeSlots<CountedMapNode<V>>,
}

/// The result of an insertion into a node.
struct NodeInsertion<V> {
    before: Option<V>,
    /// The upper half if the node was full: its separator, and the new node.
    split: Option<(MapKey, CountedMapNode<V>)>,
}

impl<V> Default for CountedMap<V> {
    fn default() -> Self {
        Self {
            root: CountedMapNode::Leaf(Arc::default()),
            len: 0,
        }
    }
}

impl<V: Clone + PartialEq> PartialEq for CountedMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<V: Clone + Eq> Eq for CountedMap<V> {}

impl<V: Clone> CountedMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    /// Returns the value of a key, with the stored key.
    pub(crate) fn get_key_value(&self, key: &[u8]) -> Option<(&MapKey, &V)> {
        let mut node = &self.root;
        loop {
            match node {
                CountedMapNode::Leaf(entries) => {
                    let index = place(entries, key).ok()?;
                    let (key, value) = &entries[index];
                    return Some((key, value));
                }
                CountedMapNode::Inner(inner) => node = &inner.children[inner.child(key)],
            }
        }
    }

    /// As [`Self::get_key_value`], but mutable: shared nodes are copied on the way, whether or not the key exists.
    pub(crate) fn get_key_value_mut(&mut self, key: &[u8]) -> Option<(&MapKey, &mut V)> {
        let mut node = &mut self.root;
        loop {
            match node {
                CountedMapNode::Leaf(entries) => {
                    let entries = Arc::make_mut(entries);
                    let index = place(entries, key).ok()?;
                    let (key, value) = &mut entries[index];
                    return Some((key, value));
                }
                CountedMapNode::Inner(inner) => {
                    let inner = Arc::make_mut(inner);
                    let index = inner.child(key);
                    node = &mut inner.children[index];
                }
            }
        }
    }

    /// Sets the value of a key, and returns the previous one.
    pub(crate) fn insert(&mut self, key: MapKey, value: V) -> Option<V> {
        let put = self.root.insert(key, value, true);
        if let Some((bound, upper)) = put.split {
            let lower = mem::replace(&mut self.root, CountedMapNode::Leaf(Arc::default()));
            self.root = CountedMapNode::Inner(Arc::new(InnerMapNode {
                counts: [lower.len(), upper.len()].into_iter().collect(),
                bounds: [bound].into_iter().collect(),
                children: [lower, upper].into_iter().collect(),
            }));
        }
        self.len += usize::from(put.before.is_none());
        put.before
    }

    /// Removes a key, and returns its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        // Nothing is copied for a missing key.
        self.get(key)?;
        let before = self.root.remove(key)?;
        self.len -= 1;
        while let CountedMapNode::Inner(inner) = &self.root
            && inner.children.len() == 1
        {
            self.root = inner.children[0].clone();
        }
        Some(before)
    }

    /// Returns the number of keys below this one, itself included or not.
    fn rank(&self, key: &[u8], with_itself: bool) -> usize {
        let mut node = &self.root;
        let mut below = 0;
        loop {
            match node {
                CountedMapNode::Leaf(entries) => {
                    return below
                        + match place(entries, key) {
                            Ok(index) => index + usize::from(with_itself),
                            Err(index) => index,
                        };
                }
                CountedMapNode::Inner(inner) => {
                    let index = inner.child(key);
                    below += inner.counts[..index].iter().sum::<usize>();
                    node = &inner.children[index];
                }
            }
        }
    }

    /// Returns the ranks of the keys within these bounds. Empty if the bounds cross.
    pub(crate) fn span(&self, (start, end): (Bound<&[u8]>, Bound<&[u8]>)) -> Range<usize> {
        let first = match start {
            Bound::Included(key) => self.rank(key, false),
            Bound::Excluded(key) => self.rank(key, true),
            Bound::Unbounded => 0,
        };
        let end = match end {
            Bound::Included(key) => self.rank(key, true),
            Bound::Excluded(key) => self.rank(key, false),
            Bound::Unbounded => self.len,
        };
        first..end.max(first)
    }

    /// All entries, in order.
    pub(crate) fn iter(&self) -> CountedMapIter<'_, V> {
        self.iter_at(0..self.len)
    }

    /// The entries within these bounds, in order.
    pub(crate) fn range(&self, bounds: (Bound<&[u8]>, Bound<&[u8]>)) -> CountedMapIter<'_, V> {
        self.iter_at(self.span(bounds))
    }

    /// Returns the entries with these ranks, in order.
    pub(crate) fn iter_at(&self, places: Range<usize>) -> CountedMapIter<'_, V> {
        let mut iter = CountedMapIter {
            left: places.len(),
            above: Vec::new(),
            leaf: [].iter(),
        };
        if iter.left > 0 {
            iter.descend(&self.root, places.start);
        }
        iter
    }
}

/// Searches `len` sorted elements, and returns the index of the match, or the index at which it would be inserted.
///
/// The standard library's search is branchless, so each of its reads waits for the one before, and a key is often a
/// cache miss. This search lets the processor speculate, which makes it faster in large maps.
#[inline]
fn search(len: usize, compare: impl Fn(usize) -> Ordering) -> Result<usize, usize> {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = low + (high - low) / 2;
        match compare(middle) {
            Ordering::Less => low = middle + 1,
            Ordering::Greater => high = middle,
            Ordering::Equal => return Ok(middle),
        }
    }
    Err(low)
}

/// Searches a leaf for a key.
fn place<V>(entries: &[(MapKey, V)], key: &[u8]) -> Result<usize, usize> {
    search(entries.len(), |index| entries[index].0.as_ref().cmp(key))
}

impl<V> InnerMapNode<V> {
    /// Returns the index of the child that covers a key.
    fn child(&self, key: &[u8]) -> usize {
        match search(self.bounds.len(), |index| self.bounds[index].as_ref().cmp(key)) {
            Ok(index) => index + 1,
            Err(index) => index,
        }
    }
}

/// Returns the index at which a full node is split: at its end if it grows there, in the middle otherwise.
fn middle(len: usize, at: usize, is_last: bool) -> usize {
    if is_last && at + 1 == len { len - 1 } else { len / 2 }
}

impl<V: Clone> CountedMapNode<V> {
    /// Returns the number of entries below the node.
    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(inner) => inner.counts.iter().sum(),
        }
    }

    /// Returns the number of entries or children of the node itself.
    fn width(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(inner) => inner.children.len(),
        }
    }

    fn insert(&mut self, key: MapKey, value: V, is_last: bool) -> NodeInsertion<V> {
        match self {
            Self::Leaf(entries) => {
                let entries = Arc::make_mut(entries);
                let index = match place(entries, &key) {
                    Ok(index) => {
                        let before = Some(mem::replace(&mut entries[index].1, value));
                        return NodeInsertion { before, split: None };
                    }
                    Err(index) => index,
                };
                entries.insert(index, (key, value));
                let split = (entries.len() > LEAF_MAX).then(|| {
                    let at = middle(entries.len(), index, is_last);
                    let upper: NodeSlots<_> = entries.drain(at..).collect();
                    (upper[0].0.clone(), Self::Leaf(Arc::new(upper)))
                });
                NodeInsertion { before: None, split }
            }
            Self::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let index = inner.child(&key);
                let is_last = is_last && index + 1 == inner.children.len();
                let put = inner.children[index].insert(key, value, is_last);
                inner.counts[index] += usize::from(put.before.is_none());
                let Some((bound, upper)) = put.split else { return put };
                let moved = upper.len();
                inner.counts[index] -= moved;
                inner.counts.insert(index + 1, moved);
                inner.bounds.insert(index, bound);
                inner.children.insert(index + 1, upper);
                let split = (inner.children.len() > CHILDREN_MAX).then(|| {
                    let at = middle(inner.children.len(), index + 1, is_last);
                    let upper = InnerMapNode {
                        counts: inner.counts.drain(at..).collect(),
                        children: inner.children.drain(at..).collect(),
                        bounds: inner.bounds.drain(at..).collect(),
                    };
                    // The parent keeps the separator between the two halves.
                    let bound = inner.bounds.remove(at - 1);
                    (bound, Self::Inner(Arc::new(upper)))
                });
                NodeInsertion {
                    before: put.before,
                    split,
                }
            }
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<V> {
        match self {
            Self::Leaf(entries) => {
                let index = place(entries, key).ok()?;
                Some(Arc::make_mut(entries).remove(index).1)
            }
            Self::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let index = inner.child(key);
                let before = inner.children[index].remove(key)?;
                inner.counts[index] -= 1;
                if inner.children[index].width() < FEW {
                    inner.tidy(index);
                }
                Some(before)
            }
        }
    }

    /// Appends the next node, which has the same height, and the separator between the two.
    fn append(&mut self, bound: MapKey, behind: Self) {
        match (self, behind) {
            (Self::Leaf(entries), Self::Leaf(more)) => {
                Arc::make_mut(entries).extend(Arc::unwrap_or_clone(more));
            }
            (Self::Inner(inner), Self::Inner(more)) => {
                let (inner, more) = (Arc::make_mut(inner), Arc::unwrap_or_clone(more));
                inner.bounds.push(bound);
                inner.bounds.extend(more.bounds);
                inner.counts.extend(more.counts);
                inner.children.extend(more.children);
            }
            _ => unreachable!("the children of a node are of one height"),
        }
    }

    fn fits_with(&self, other: &Self) -> bool {
        let most = match self {
            Self::Leaf(_) => LEAF_MAX,
            Self::Inner(_) => CHILDREN_MAX,
        };
        self.width() + other.width() <= most
    }
}

impl<V: Clone> InnerMapNode<V> {
    /// Removes an empty child, or merges a small one with a neighbour.
    fn tidy(&mut self, index: usize) {
        // An inner node without entries has one child, which is empty, and is removed as a whole.
        if self.counts[index] == 0 {
            if self.children.len() > 1 {
                self.children.remove(index);
                self.counts.remove(index);
                // The first child has no separator: the next one takes its place.
                self.bounds.remove(index.saturating_sub(1));
            }
            return;
        }
        for lower in [index, index.wrapping_sub(1)] {
            let pair = lower.wrapping_add(1);
            if pair == 0 || pair >= self.children.len() || !self.children[lower].fits_with(&self.children[pair]) {
                continue;
            }
            let upper = self.children.remove(pair);
            let bound = self.bounds.remove(lower);
            self.counts[lower] += self.counts.remove(pair);
            self.children[lower].append(bound, upper);
            return;
        }
    }
}

/// Entries in order.
pub(crate) struct CountedMapIter<'a, V> {
    left: usize,
    above: Vec<(&'a InnerMapNode<V>, usize)>,
    leaf: std::slice::Iter<'a, (MapKey, V)>,
}

impl<'a, V> CountedMapIter<'a, V> {
    /// Descends to the entry with this rank below the node.
    fn descend(&mut self, mut node: &'a CountedMapNode<V>, mut before: usize) {
        loop {
            match node {
                CountedMapNode::Leaf(entries) => {
                    self.leaf = entries[before..].iter();
                    return;
                }
                CountedMapNode::Inner(inner) => {
                    let mut index = 0;
                    while before >= inner.counts[index] {
                        before -= inner.counts[index];
                        index += 1;
                    }
                    self.above.push((inner, index));
                    node = &inner.children[index];
                }
            }
        }
    }
}

impl<'a, V> Iterator for CountedMapIter<'a, V> {
    type Item = (&'a MapKey, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        loop {
            if let Some((key, value)) = self.leaf.next() {
                self.left -= 1;
                return Some((key, value));
            }
            let (inner, index) = self.above.pop()?;
            if index + 1 < inner.children.len() {
                self.above.push((inner, index + 1));
                self.descend(&inner.children[index + 1], 0);
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<V> ExactSizeIterator for CountedMapIter<'_, V> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl<V: Clone> CountedMap<V> {
        /// Checks the invariants of the tree, and returns its height.
        fn check(&self) -> usize {
            fn height<V: Clone>(node: &CountedMapNode<V>, from: Option<&MapKey>, to: Option<&MapKey>) -> usize {
                let within = |key: &MapKey| from.is_none_or(|from| from <= key) && to.is_none_or(|to| key < to);
                match node {
                    CountedMapNode::Leaf(entries) => {
                        assert!(entries.len() <= LEAF_MAX);
                        assert!(entries.windows(2).all(|pair| pair[0].0 < pair[1].0));
                        assert!(entries.iter().all(|(key, _)| within(key)));
                        1
                    }
                    CountedMapNode::Inner(inner) => {
                        let children = inner.children.len();
                        assert!((1..=CHILDREN_MAX).contains(&children));
                        assert_eq!((inner.bounds.len(), inner.counts.len()), (children - 1, children));
                        let mut heights = (0..children).map(|index| {
                            let child = &inner.children[index];
                            assert_eq!(inner.counts[index], child.len());
                            assert!(child.width() > 0);
                            let from = index.checked_sub(1).map(|index| &inner.bounds[index]).or(from);
                            height(child, from, inner.bounds.get(index).or(to))
                        });
                        let first = heights.next().unwrap();
                        assert!(heights.all(|other| other == first));
                        first + 1
                    }
                }
            }
            assert_eq!(self.root.len(), self.len);
            height(&self.root, None, None)
        }

        fn leaves(&self) -> usize {
            fn leaves<V>(node: &CountedMapNode<V>) -> usize {
                match node {
                    CountedMapNode::Leaf(_) => 1,
                    CountedMapNode::Inner(inner) => inner.children.iter().map(leaves).sum(),
                }
            }
            leaves(&self.root)
        }
    }

    fn key(n: u32) -> MapKey {
        MapKey::from(&n.to_be_bytes())
    }

    /// Number of different keys: more than two levels can hold.
    const KEYS: u32 = 1_400;

    #[derive(Debug, Clone)]
    enum Step {
        Put(u32),
        /// Overwrites an existing key through a reference.
        Change(u32),
        Remove(u32),
        /// Puts a run of keys.
        PutRun(SpacedRun),
        /// Removes a run of keys, and with it whole nodes.
        RemoveRun(SpacedRun),
        Keep,
    }

    /// Keys at equal distances, rising or falling.
    #[derive(Debug, Clone)]
    struct SpacedRun {
        from: u32,
        count: usize,
        distance: usize,
        falls: bool,
    }

    impl SpacedRun {
        fn keys(&self) -> Vec<MapKey> {
            let run = (self.from..KEYS).step_by(self.distance).take(self.count);
            let mut keys: Vec<_> = run.map(key).collect();
            if self.falls {
                keys.reverse();
            }
            keys
        }
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let run = || {
            (0..KEYS, 0..KEYS as usize / 3, 1..4_usize, any::<bool>()).prop_map(|(from, count, distance, falls)| {
                SpacedRun {
                    from,
                    count,
                    distance,
                    falls,
                }
            })
        };
        let step = prop_oneof![
            4 => (0..KEYS).prop_map(Step::Put),
            2 => (0..KEYS).prop_map(Step::Change),
            4 => (0..KEYS).prop_map(Step::Remove),
            2 => run().prop_map(Step::PutRun),
            3 => run().prop_map(Step::RemoveRun),
            1 => Just(Step::Keep),
        ];
        prop::collection::vec(step, 0..80)
    }

    /// Returns a map with every key, put in rising, falling or scattered order, which fill its nodes differently.
    fn filled(order: u32) -> (CountedMap<u64>, BTreeMap<MapKey, u64>) {
        let nth = |n: u32| match order {
            0 => n,
            1 => KEYS - 1 - n,
            // The factor is coprime to the number of keys.
            _ => n * 877 % KEYS,
        };
        let (mut map, mut model) = (CountedMap::default(), BTreeMap::new());
        for n in 0..KEYS {
            assert_eq!(map.insert(key(nth(n)), 0), model.insert(key(nth(n)), 0));
        }
        (map, model)
    }

    fn same(map: &CountedMap<u64>, model: &BTreeMap<MapKey, u64>) {
        map.check();
        assert_eq!(map.len(), model.len());
        assert!(map.iter().eq(model.iter()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn the_map_matches_a_btree_map_and_its_clones_are_unaffected_by_writes(
            order in 0..3_u32,
            steps in steps(),
            ranges in prop::collection::vec((0..KEYS + 100, 0..KEYS + 100, any::<[bool; 2]>()), 8),
        ) {
            let (mut map, mut model) = filled(order);
            prop_assert_eq!(map.check(), 3, "levels");
            let mut kept = Vec::new();
            for (n, step) in steps.into_iter().enumerate() {
                let value = n as u64;
                match step {
                    Step::Put(n) => prop_assert_eq!(map.insert(key(n), value), model.insert(key(n), value)),
                    Step::Change(n) => {
                        let there = map.get_key_value_mut(&key(n)).map(|(_, slot)| mem::replace(slot, value));
                        prop_assert_eq!(there, model.get_mut(&key(n)).map(|slot| mem::replace(slot, value)));
                    }
                    Step::Remove(n) => prop_assert_eq!(map.remove(&key(n)), model.remove(&key(n))),
                    Step::PutRun(run) => {
                        for key in run.keys() {
                            prop_assert_eq!(map.insert(key.clone(), value), model.insert(key, value));
                        }
                        map.check();
                    }
                    Step::RemoveRun(run) => {
                        for key in run.keys() {
                            prop_assert_eq!(map.remove(&key), model.remove(&key));
                        }
                        map.check();
                    }
                    Step::Keep => kept.push((map.clone(), model.clone())),
                }
            }
            same(&map, &model);
            for (map, model) in &kept {
                same(map, model);
            }
            for (from, to, [with_first, with_last]) in ranges {
                let (from, to) = (key(from.min(to)), key(from.max(to)));
                let start = if with_first { Bound::Included(&from[..]) } else { Bound::Excluded(&from[..]) };
                let end = if with_last { Bound::Included(&to[..]) } else { Bound::Excluded(&to[..]) };
                let within = |key: &&MapKey| {
                    (if with_first { **key >= from } else { **key > from })
                        && (if with_last { **key <= to } else { **key < to })
                };
                let expected: Vec<_> = model.keys().filter(within).collect();
                prop_assert_eq!(map.span((start, end)).len(), expected.len());
                prop_assert_eq!(map.range((start, end)).map(|(key, _)| key).collect::<Vec<_>>(), expected);
            }
        }
    }

    #[test]
    fn a_deleted_run_of_neighbours_leaves_no_empty_node() {
        let mut full = CountedMap::default();
        for n in 0..4_000 {
            full.insert(key(n), ());
        }
        for runs in [
            [600..1_300, 0..600],
            [1_300..4_000, 0..1_299],
            [26..3_990, 3_990..4_000],
        ] {
            let mut map = full.clone();
            for n in runs.into_iter().flatten() {
                map.remove(&key(n));
                map.check();
            }
            assert_eq!(map.iter().count(), map.len());
        }
    }

    #[test]
    fn rising_keys_fill_their_leaves() {
        let mut map = CountedMap::default();
        for n in 0..10_000 {
            map.insert(key(n), ());
        }
        map.check();
        assert!(map.leaves() <= 10_000 / LEAF_MAX + 1, "{} leaves", map.leaves());
        for n in 0..9_990 {
            map.remove(&key(n));
        }
        map.check();
        assert!(map.leaves() <= 2, "{} leaves for 10 entries", map.leaves());
    }
}
