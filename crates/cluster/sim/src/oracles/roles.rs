//! A role changes only by a committed transition: once no change is under way, the voters are the control-plane nodes
//! of the chain (ARCHITECTURE.md, invariant 3).

use std::collections::BTreeSet;

use revoada_attest::{NodeId, Role};
use revoada_core::machine::ReplicatedState;
use revoada_mesh::consensus::RaftView;

use super::Violation;

/// Checks the leader's state at the end.
pub fn check(state: &ReplicatedState, view: &RaftView) -> Result<(), Violation> {
    let by_chain: BTreeSet<NodeId> = state
        .roles()
        .members()
        .filter(|record| record.role == Role::ControlPlane)
        .map(|record| record.id)
        .collect();
    if by_chain == view.voters {
        return Ok(());
    }
    let what = format!(
        "the control plane is {by_chain:?} in the chain, and the voters are {:?}",
        view.voters
    );
    Err(Violation::of("roles", what))
}
