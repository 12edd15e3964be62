//! Every acknowledged write is there at the end, unchanged (ARCHITECTURE.md, invariant 5).

use super::Violation;
use crate::history::ClientRecords;
use crate::ledger::CommittedHistory;

/// Checks all acknowledged writes; `newest` is the revision of the cluster at the end.
pub fn check(records: &ClientRecords, truth: &CommittedHistory, newest: u64) -> Result<(), Violation> {
    for write in &records.writes {
        let lost = |how: String| {
            let what = format!(
                "a write that was acknowledged at {:?} with revision {} {how}",
                write.span.returned, write.revision
            );
            Err(Violation::of("durable", what))
        };
        if write.revision > newest {
            return lost(format!("is not there: the cluster is at revision {newest}"));
        }
        match truth.changes.get(&write.revision) {
            Some(changes) if *changes == write.changes => {}
            Some(changes) => return lost(format!("has other changes: {changes:?} instead of {:?}", write.changes)),
            // A restore removes the events before it; the restored state counts then.
            None if truth.wholes.range(write.revision..).next().is_some() => {}
            None => return lost("was never applied by any node".to_owned()),
        }
    }
    Ok(())
}
