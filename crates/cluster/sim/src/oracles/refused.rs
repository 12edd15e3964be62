//! A refused write has not taken effect, and never does (ARCHITECTURE.md, invariant 6: a write that may have taken
//! effect is reported as unknown, never as failed). Every value is written by one operation of one client.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Violation;
use crate::history::ClientRecords;
use crate::ledger::CommittedHistory;

/// Checks all refused writes.
pub fn check(records: &ClientRecords, truth: &CommittedHistory) -> Result<(), Violation> {
    let refused: BTreeSet<(&Bytes, &Bytes)> = records.refused.iter().map(|(key, value)| (key, value)).collect();
    if refused.is_empty() {
        return Ok(());
    }
    for (revision, changes) in &truth.changes {
        let done = changes.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
        if let Some((key, value)) = done.into_iter().find(|done| refused.contains(done)) {
            let what = format!("{key:?} was set to {value:?} in revision {revision}, which had been refused");
            return Err(Violation::of("refused", what));
        }
    }
    Ok(())
}
