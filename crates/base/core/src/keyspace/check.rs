//! Validates a transaction before it changes anything, so that running it cannot fail.
//!
//! First come the checks of the transaction alone (sizes, depth, keys changed twice), then those that depend on the
//! state. Running it and undoing on failure was rejected: a copy kept for undoing makes every node of the map shared,
//! and each write then copies its path for nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::operation::{Compare, CompareTarget, KeyspaceOperation, Txn, TxnOp};
use super::refused::OperationRefused;
use super::{KeyInterval, KeyRange, KeyVersion, KeyspaceView, NO_LEASE};
use crate::limits::{
    FIRST_LEVEL_TXN_OPS_MAX, FIRST_LEVEL_VALUE_BYTES_MAX, KEY_BYTES_MAX, TXN_DEPTH_MAX, TXN_OPS_MAX, TXN_OPS_TOTAL_MAX,
    VALUE_BYTES_MAX,
};

/// The branch that each transaction takes (true for `then`), in the order in which they run, the outermost first.
pub(super) type BranchPath = Vec<bool>;

/// Checks the transaction alone, without the state.
pub(super) fn form(txn: &Txn) -> Result<(), OperationRefused> {
    let mut ops = 0;
    sizes(txn, 1, &mut ops)?;
    if ops > 1 {
        overlaps(&txn.then)?;
        overlaps(&txn.otherwise)?;
    }
    Ok(())
}

fn sizes(txn: &Txn, depth: usize, ops: &mut usize) -> Result<(), OperationRefused> {
    if depth > TXN_DEPTH_MAX {
        return Err(OperationRefused::TooDeep { max: TXN_DEPTH_MAX });
    }
    let lists = [txn.compares.len(), txn.then.len(), txn.otherwise.len()];
    if lists.iter().any(|ops| *ops > TXN_OPS_MAX) {
        return Err(OperationRefused::TooManyOps { max: TXN_OPS_MAX });
    }
    *ops += lists.iter().sum::<usize>();
    if *ops > TXN_OPS_TOTAL_MAX {
        return Err(OperationRefused::TooManyOps { max: TXN_OPS_TOTAL_MAX });
    }
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Put {
                key,
                value,
                lease,
                keep_value,
                keep_lease,
                ..
            } => {
                key_size(key)?;
                value_size(value)?;
                if *keep_value && !value.is_empty() {
                    return Err(OperationRefused::ValueGiven);
                }
                if *keep_lease && *lease != NO_LEASE {
                    return Err(OperationRefused::LeaseGiven);
                }
            }
            TxnOp::Txn(nested) => sizes(nested, depth + 1, ops)?,
            TxnOp::Delete { .. } | TxnOp::Range(_) => {}
        }
    }
    Ok(())
}

impl KeyspaceOperation {
    /// Checks the lower limits of the first feature level. In a cluster of that level every node refuses the same
    /// operations, also when it reads old log entries again.
    pub(crate) fn check_first_level(&self) -> Result<(), OperationRefused> {
        match self {
            Self::Txn(txn) => first_level_sizes(txn, 1, &mut 0),
            Self::Restore(restore) => restore
                .entries
                .iter()
                .try_for_each(|(_, value)| size_within(value, FIRST_LEVEL_VALUE_BYTES_MAX)),
            _ => Ok(()),
        }
    }
}

fn first_level_sizes(txn: &Txn, depth: usize, ops: &mut usize) -> Result<(), OperationRefused> {
    if depth > TXN_DEPTH_MAX {
        return Err(OperationRefused::TooDeep { max: TXN_DEPTH_MAX });
    }
    *ops += txn.compares.len() + txn.then.len() + txn.otherwise.len();
    if *ops > FIRST_LEVEL_TXN_OPS_MAX {
        return Err(OperationRefused::TooManyOps {
            max: FIRST_LEVEL_TXN_OPS_MAX,
        });
    }
    txn.then.iter().chain(&txn.otherwise).try_for_each(|op| match op {
        TxnOp::Put { value, .. } => size_within(value, FIRST_LEVEL_VALUE_BYTES_MAX),
        TxnOp::Txn(nested) => first_level_sizes(nested, depth + 1, ops),
        TxnOp::Delete { .. } | TxnOp::Range(_) => Ok(()),
    })
}

/// Checks the length of a key that is to be stored.
pub(super) fn key_size(key: &Bytes) -> Result<(), OperationRefused> {
    match key.len() {
        0 => Err(OperationRefused::EmptyKey),
        bytes if bytes > KEY_BYTES_MAX => Err(OperationRefused::KeyTooLong {
            bytes,
            max: KEY_BYTES_MAX,
        }),
        _ => Ok(()),
    }
}

/// Checks the length of a value that is to be stored.
pub(super) fn value_size(value: &Bytes) -> Result<(), OperationRefused> {
    size_within(value, VALUE_BYTES_MAX)
}

fn size_within(value: &Bytes, max: usize) -> Result<(), OperationRefused> {
    match value.len() {
        bytes if bytes > max => Err(OperationRefused::ValueTooLong { bytes, max }),
        _ => Ok(()),
    }
}

/// Deleted ranges of keys, merged where they meet: the start of each, with its end if it has one. A transaction may
/// have thousands of deletions and puts, and each put is looked up in them.
#[derive(Default)]
struct DeletedRanges(BTreeMap<Bytes, Option<Bytes>>);

impl DeletedRanges {
    fn contains(&self, key: &Bytes) -> bool {
        let before = self.0.range::<Bytes, _>(..=key).next_back();
        before.is_some_and(|(_, end)| end.as_ref().is_none_or(|end| key < end))
    }

    fn insert(&mut self, KeyInterval { mut start, mut end }: KeyInterval) {
        if end.as_ref().is_some_and(|end| *end <= start) {
            return;
        }
        let before = self.0.range::<Bytes, _>(..=&start).next_back();
        if let Some((first, last)) = before
            && last.as_ref().is_none_or(|last| start <= *last)
        {
            end = later(end, last.clone());
            start = first.clone();
        }
        loop {
            let until = end.as_ref().map_or(Bound::Unbounded, Bound::Included);
            let within = self.0.range::<Bytes, _>((Bound::Excluded(&start), until)).next();
            let Some(next) = within.map(|(next, _)| next.clone()) else {
                break;
            };
            end = later(end, self.0.remove(&next).flatten());
        }
        self.0.insert(start, end);
    }
}

/// Returns the later of two ends; none is behind every key.
fn later(one: Option<Bytes>, other: Option<Bytes>) -> Option<Bytes> {
    one.zip(other).map(|(one, other)| one.max(other))
}

/// The keys that a list of operations may change.
#[derive(Default)]
struct PossibleChanges<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: DeletedRanges,
}

impl<'a> PossibleChanges<'a> {
    fn put(&mut self, key: &'a Bytes) -> Result<(), OperationRefused> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(OperationRefused::DuplicateKey { key: key.clone() });
        }
        Ok(())
    }
}

/// Returns true if a transaction must not put keys into this deleted range. etcd allows it for a range without an end:
/// there the end is one NUL, which sorts before every key (`checkIntervals`). Here such a range ends with its space of
/// keys, at a key of a single byte.
fn excludes_puts(range: &KeyRange) -> bool {
    !matches!(range, KeyRange::Span { end, .. } if end.len() == 1)
}

/// Refuses a key that is put twice, or both put and deleted. The branches of one nested transaction exclude each other
/// and may put the same key; a nested transaction may delete what one before it put, but not the other way round (etcd:
/// `checkIntervals`, whose order this follows).
fn overlaps(ops: &[TxnOp]) -> Result<PossibleChanges<'_>, OperationRefused> {
    let mut changes = PossibleChanges::default();
    for op in ops {
        if let TxnOp::Delete { range, .. } = op
            && excludes_puts(range)
        {
            changes.deletes.insert(range.interval());
        }
    }
    for op in ops {
        let TxnOp::Txn(nested) = op else { continue };
        let then = overlaps(&nested.then)?;
        let otherwise = overlaps(&nested.otherwise)?;
        for key in then.puts.union(&otherwise.puts) {
            changes.put(key)?;
        }
        for (start, end) in then.deletes.0.into_iter().chain(otherwise.deletes.0) {
            changes.deletes.insert(KeyInterval { start, end });
        }
    }
    for op in ops {
        if let TxnOp::Put { key, .. } = op {
            changes.put(key)?;
        }
    }
    Ok(changes)
}

impl KeyspaceView {
    /// Decides the branches of a transaction and checks the preconditions of their operations, all against the current
    /// state.
    pub(super) fn decide(&self, txn: &Txn, path: &mut BranchPath) -> Result<(), OperationRefused> {
        let holds = txn.compares.iter().all(|compare| self.holds(compare));
        path.push(holds);
        for op in if holds { &txn.then } else { &txn.otherwise } {
            match op {
                TxnOp::Put {
                    key,
                    lease,
                    keep_value,
                    keep_lease,
                    ..
                } => {
                    if (*keep_value || *keep_lease) && !self.current.contains_key(key.as_ref()) {
                        return Err(OperationRefused::KeyNotFound { key: key.clone() });
                    }
                    if *lease != NO_LEASE && !self.leases.contains(*lease) {
                        return Err(OperationRefused::LeaseNotFound { id: *lease });
                    }
                }
                TxnOp::Range(query) => {
                    if let Some(revision) = query.revision {
                        self.readable(revision, self.revision)?;
                    }
                }
                TxnOp::Txn(nested) => self.decide(nested, path)?,
                TxnOp::Delete { .. } => {}
            }
        }
        Ok(())
    }

    fn holds(&self, compare: &Compare) -> bool {
        let relation = compare.relation;
        if let KeyRange::One(key) = &compare.range {
            return compare_one(compare, self.get(key));
        }
        let Some(bounds) = compare.range.bounds(None) else {
            return compare_one(compare, None);
        };
        let mut versions = self
            .current
            .range(bounds.borrowed())
            .map(|(_, version)| version)
            .peekable();
        if let CompareTarget::Exists(expected) = &compare.target {
            return relation.holds(&versions.peek().is_some(), expected);
        }
        if versions.peek().is_none() {
            return compare_one(compare, None);
        }
        versions.all(|version| compare_one(compare, Some(version)))
    }
}

/// Evaluates a condition for one key, `None` if it does not exist.
fn compare_one(compare: &Compare, version: Option<&KeyVersion>) -> bool {
    let number =
        |field: fn(&KeyVersion) -> u64, expected: &u64| compare.relation.holds(&version.map_or(0, field), expected);
    match &compare.target {
        CompareTarget::Create(expected) => number(|version| version.create_revision, expected),
        CompareTarget::Mod(expected) => number(|version| version.mod_revision, expected),
        CompareTarget::VersionNumber(expected) => number(|version| version.version, expected),
        CompareTarget::Lease(expected) => number(|version| version.lease, expected),
        CompareTarget::Value(expected) => {
            version.is_some_and(|version| compare.relation.holds(version.value.as_ref(), expected.as_ref()))
        }
        CompareTarget::Exists(expected) => compare.relation.holds(&version.is_some(), expected),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_ranges_contain_the_union_of_their_keys() {
        let keys: Vec<Bytes> = (b'a'..=b'f')
            .flat_map(|one| [vec![one], vec![one, 0]])
            .map(Bytes::from)
            .collect();
        let span = |start: usize, end: usize| KeyRange::Span {
            start: keys[start].clone(),
            end: keys[end].clone(),
        };
        let mut ranges = vec![KeyRange::One(keys[3].clone()), KeyRange::From(keys[9].clone())];
        ranges.extend([(0, 2), (2, 4), (1, 7), (5, 6), (6, 3), (8, 10)].map(|(start, end)| span(start, end)));
        for chosen in 0..1_u32 << ranges.len() {
            let chosen: Vec<_> = (0..ranges.len())
                .filter(|at| chosen >> at & 1 == 1)
                .map(|at| &ranges[at])
                .collect();
            for order in [chosen.clone(), chosen.iter().rev().copied().collect()] {
                let mut merged = DeletedRanges::default();
                order.iter().for_each(|range| merged.insert(range.interval()));
                for key in &keys {
                    let expected = chosen.iter().any(|range| range.contains(key));
                    assert_eq!(merged.contains(key), expected, "{key:?} in {chosen:?}");
                }
            }
        }
    }
}
