//! At most one leader can be elected in a given term (Raft, figure 3: election safety).

use super::Violation;
use crate::ledger::CommittedHistory;
use crate::wire::MachineIndex;

/// Records that a node claims to lead `term`. Returns true if it is the first claim.
pub fn leads(truth: &mut CommittedHistory, place: MachineIndex, term: u64) -> Result<bool, Violation> {
    match truth.leaders.insert(term, place) {
        None => Ok(true),
        Some(before) if before == place => Ok(false),
        Some(before) => Err(Violation::of(
            "election-safety",
            format!("node-{before} and node-{place} both lead in term {term}"),
        )),
    }
}
