//! Until an upgrade is finished, nothing is committed that an earlier version cannot read, and afterwards no node runs one.

use revoada_core::FeatureLevel;
use revoada_core::machine::ReplicatedState;

use super::Violation;
use crate::wire::MachineIndex;

/// Checks the state of a node whose version supports this level.
pub fn check(place: MachineIndex, supports: FeatureLevel, state: &ReplicatedState) -> Result<(), Violation> {
    let level = state.feature_level();
    let too_new = |what: String| Err(Violation::of("levels", what));
    if level > supports {
        return too_new(format!(
            "node-{place} supports feature level {supports}, and the cluster has {level}"
        ));
    }
    if level < FeatureLevel::DECLARES && state.declared().is_some() {
        return too_new(format!("the declaration has changed at feature level {level}"));
    }
    let leaves = state.roles().members().any(|record| record.leaving);
    if level < FeatureLevel::JOINS && leaves {
        return too_new(format!("a node is being removed at feature level {level}"));
    }
    Ok(())
}
