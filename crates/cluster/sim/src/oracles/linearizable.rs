//! Every key, every transaction and every linearizable read is linearizable (Herlihy and Wing 1990), in the order of
//! the revisions.
//!
//! The order is given, so it is checked instead of searched for. Each operation names the state that it made or saw.
//! That state has to follow every one that had been answered before the call (real time), and the operation has to see
//! its content (the sequential specification). This is stronger than linearizability, which allows any order, and it is
//! the guarantee of the revisions (etcd's API guarantees: strict serializability, with the revision as the order).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::Violation;
use crate::history::{CallSpan, ClientRecords};
use crate::ledger::CommittedHistory;

struct TimedOperation {
    span: CallSpan,
    revision: u64,
    writes: bool,
}

/// Checks all acknowledged operations.
pub fn check(records: &ClientRecords, truth: &CommittedHistory) -> Result<(), Violation> {
    real_time(records)?;
    contents(records, truth)
}

fn real_time(records: &ClientRecords) -> Result<(), Violation> {
    let writes = records.writes.iter().map(|write| TimedOperation {
        span: write.span,
        revision: write.revision,
        writes: true,
    });
    let reads = records
        .reads
        .iter()
        .filter(|read| read.linearizable)
        .map(|read| TimedOperation {
            span: read.span,
            revision: read.revision,
            writes: false,
        });
    let mismatches = records.mismatches.iter().map(|mismatch| TimedOperation {
        span: mismatch.span,
        revision: mismatch.revision,
        writes: false,
    });
    let operations: Vec<_> = writes.chain(reads).chain(mismatches).collect();
    let mut by_call: Vec<&TimedOperation> = operations.iter().collect();
    by_call.sort_by_key(|operation| operation.span.called);
    let mut by_return: Vec<&TimedOperation> = operations.iter().collect();
    by_return.sort_by_key(|operation| operation.span.returned);
    let mut returned = by_return.into_iter().peekable();
    let mut newest: (u64, Option<Duration>) = (0, None);
    for operation in by_call {
        while let Some(before) = returned.next_if(|before| before.span.returned < operation.span.called) {
            if before.revision > newest.0 {
                newest = (before.revision, Some(before.span.returned));
            }
        }
        if operation.revision < newest.0 || (operation.writes && operation.revision == newest.0) {
            let what = format!(
                "a {} called at {:?} has revision {}, but revision {} had been answered at {:?}",
                if operation.writes { "write" } else { "read" },
                operation.span.called,
                operation.revision,
                newest.0,
                newest.1,
            );
            return Err(Violation::of("linearizable", what));
        }
    }
    Ok(())
}

/// Returns the values of each key, by the revision from which on it had them.
fn values(truth: &CommittedHistory) -> BTreeMap<Bytes, BTreeMap<u64, Option<Bytes>>> {
    let mut values: BTreeMap<Bytes, BTreeMap<u64, Option<Bytes>>> = BTreeMap::new();
    for (revision, changes) in &truth.changes {
        for (key, value) in changes {
            values.entry(key.clone()).or_default().insert(*revision, value.clone());
        }
    }
    for (revision, whole) in &truth.wholes {
        for (key, value) in whole {
            values
                .entry(key.clone())
                .or_default()
                .insert(*revision, Some(value.clone()));
        }
        for (key, values) in &mut values {
            if !whole.contains_key(key) {
                values.insert(*revision, None);
            }
        }
    }
    values
}

fn contents(records: &ClientRecords, truth: &CommittedHistory) -> Result<(), Violation> {
    let (values, known) = (values(truth), truth.known());
    let at = |key: &Bytes, revision: u64| -> Option<Bytes> {
        let (_, value) = values.get(key)?.range(..=revision).next_back()?;
        value.clone()
    };
    for read in records.reads.iter().filter(|read| known.is_state(read.revision)) {
        for (key, seen) in &read.seen {
            let held = at(key, read.revision);
            if held != *seen {
                let what = format!(
                    "a read of {key:?} at revision {} saw {seen:?}, and that state holds {held:?}",
                    read.revision
                );
                return Err(Violation::of("linearizable", what));
            }
        }
    }
    for mismatch in &records.mismatches {
        if known.is_state(mismatch.revision)
            && at(&mismatch.key, mismatch.revision).as_ref() == Some(&mismatch.expected)
        {
            let what = format!(
                "a condition failed because {:?} was not {:?} at revision {}, but it was",
                mismatch.key, mismatch.expected, mismatch.revision
            );
            return Err(Violation::of("linearizable", what));
        }
    }
    Ok(())
}
