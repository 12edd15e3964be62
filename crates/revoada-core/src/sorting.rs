//! Sorted slices and maps without a copy of the sort algorithm for each caller.
//!
//! The standard library compiles its stable sort, about 6 KB, again for each closure, and for each iterator that is
//! collected into a `BTreeMap`. These methods give the same results with shared code, and take longer for each item. The
//! path of requests and the scheduler therefore use the standard ones. Rejected: the unstable sort, which has half that
//! size but reorders equal items.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Stable sorting by one shared copy of the algorithm.
pub trait SharedSort<T> {
    /// Sorts as [`slice::sort_by`] does.
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts as [`slice::sort_by_key`] does.
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|left, right| key(left).cmp(&key(right)));
    }
}

impl<T> SharedSort<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let order = sorted_indices(self.len(), &mut |left, right| compare(&self[left], &self[right]));
        permute(order, &mut |left, right| self.swap(left, right));
    }
}

#[inline(never)]
fn sorted_indices(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|left, right| compare(*left, *right));
    order
}

/// Moves the item at `order[i]` to `i`, one cycle of the permutation after the other.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut order[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

/// Collection into a `BTreeMap` by insertion.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Collects the entries. Of equal keys, the last one's value stays, as with [`Iterator::collect`].
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_equal_those_of_the_standard_library(entries in vec((0..8_u8, any::<u16>()), 0..100)) {
            let (mut shared, mut standard) = (entries.clone(), entries.clone());
            shared.order_by_key(|(key, _)| *key);
            standard.sort_by_key(|(key, _)| *key);
            prop_assert_eq!(shared, standard);
            prop_assert_eq!(entries.iter().copied().collect_map(), BTreeMap::from_iter(entries));
        }
    }
}
