//! If two logs contain an entry with the same index and term, they are identical up to it (Raft, figure 3: log
//! matching); and two nodes apply the same entry at an index (state machine safety).

use revoada_mesh::consensus::LogEntryDigest;

use super::Violation;
use crate::ledger::CommittedHistory;
use crate::wire::MachineIndex;

/// Checks the log of a node, in which all entries up to `applied` are committed.
pub fn log(
    truth: &mut CommittedHistory,
    place: MachineIndex,
    applied: u64,
    entries: &[LogEntryDigest],
) -> Result<(), Violation> {
    let mut before: Option<(u64, u64)> = None;
    for LogEntryDigest { index, term, digest } in entries {
        let previous = before.filter(|(at, _)| at + 1 == *index).map(|(_, term)| term);
        before = Some((*index, *term));
        let known = truth.entries.entry((*index, *term)).or_insert((*digest, previous));
        if known.0 != *digest || (known.1.is_some() && previous.is_some() && known.1 != previous) {
            let what = format!("node-{place} has another entry {index} of term {term}, or another before it");
            return Err(Violation::of("log-matching", what));
        }
        known.1 = known.1.or(previous);
        if *index <= applied {
            let committed = *truth.committed.entry(*index).or_insert((*term, *digest));
            if committed != (*term, *digest) {
                let theirs = committed.0;
                let what =
                    format!("node-{place} has applied entry {index} of term {term}, another that of term {theirs}");
                return Err(Violation::of("state-machine-safety", what));
            }
        }
    }
    Ok(())
}
