//! Nothing is committed below the oldest served feature level, and no node runs below the level of its cluster.

use revoada_core::FeatureLevel;
use revoada_core::keyspace::FIRST_REVISION;
use revoada_core::machine::ReplicatedState;

use super::Violation;
use crate::wire::MachineIndex;

/// Checks the state of a node whose version supports this level.
pub fn check(place: MachineIndex, supports: FeatureLevel, state: &ReplicatedState) -> Result<(), Violation> {
    let level = state.feature_level();
    let violation = |what: String| Err(Violation::of("levels", what));
    if level > supports {
        return violation(format!(
            "node-{place} supports feature level {supports}, and the cluster has {level}"
        ));
    }
    let has_changed = !state.chain().is_empty() || state.keyspace().revision() > FIRST_REVISION;
    if level < FeatureLevel::OLDEST_SERVED && has_changed {
        return violation(format!("a command was committed at feature level {level}"));
    }
    Ok(())
}
