//! Two nodes never act in one exclusive role. The role is that of the leader: it alone plans and commits transitions,
//! each in the term that it leads (ARCHITECTURE.md, *The life of a change of role*: the state machine refuses a block
//! that was proposed in another term than it is committed in).
//!
//! Two nodes may both take themselves for the leader, which is harmless; both acting as one is not. The chain shows who
//! acted, and the observed leader of the term is who may act. Rejected: counting the nodes that claim to lead. A
//! partitioned node rightly continues to claim it.

use std::collections::BTreeMap;

use revoada_attest::NodeId;
use revoada_core::machine::ReplicatedState;

use super::Violation;
use crate::ledger::CommittedHistory;
use crate::wire::MachineIndex;

/// Checks the whole chain at the end; `key_of` returns the id of the key that the process at a place holds.
pub fn check(
    truth: &CommittedHistory,
    state: &ReplicatedState,
    key_of: impl Fn(MachineIndex) -> NodeId,
) -> Result<(), Violation> {
    let mut acted: BTreeMap<u64, NodeId> = BTreeMap::new();
    for sealed in state.chain().iter() {
        let body = &sealed.block.body;
        let first = *acted.entry(body.term).or_insert(body.proposer);
        // A term that ended before it was observed has no known leader, and its leader may have acted all the same.
        let leader = truth.leaders.get(&body.term).map_or(first, |place| key_of(*place));
        if body.proposer != first || body.proposer != leader {
            let what = format!(
                "block {} of term {} is by {}, and {} led it ({}: {})",
                body.index,
                body.term,
                body.proposer.short(),
                leader.short(),
                body.transition.name,
                body.transition.reason,
            );
            return Err(Violation::of("exclusive", what));
        }
    }
    Ok(())
}
