//! A restore brings back the content of the snapshot and nothing else, at a revision that was never used
//! (docs/backup.md, *Restore*; etcd#16028).

use super::Violation;
use crate::history::ClientRecords;
use crate::ledger::CommittedHistory;

/// Checks all acknowledged restores of snapshots.
pub fn check(records: &ClientRecords, truth: &CommittedHistory) -> Result<(), Violation> {
    for put_back in &records.put_back {
        let broken = |how: String| {
            let what = format!("the restore of a snapshot at revision {} {how}", put_back.revision);
            Err(Violation::of("restored", what))
        };
        if put_back.revision <= put_back.taken {
            return broken(format!("is not above {}, the revision of the snapshot", put_back.taken));
        }
        // The state is known only if it was observed before the next change.
        let Some(mut whole) = truth.wholes.get(&put_back.revision).cloned() else {
            continue;
        };
        whole.retain(|key, _| key.starts_with(&put_back.prefix));
        if whole != put_back.entries {
            return broken(format!(
                "left {} resources, and the snapshot holds {}, or different ones",
                whole.len(),
                put_back.entries.len()
            ));
        }
    }
    Ok(())
}
