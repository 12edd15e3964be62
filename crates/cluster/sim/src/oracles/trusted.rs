//! A voter is removed because its log went back only if its disk lost data, or its key was copied
//! (docs/adr/0009-a-vote-belongs-to-a-key-and-a-disk.md): each wrong suspicion costs the cluster a voter.

use std::collections::BTreeSet;

use revoada_attest::{NodeId, Transition, TransitionKind};
use revoada_core::machine::ReplicatedState;

use super::Violation;

/// Checks the whole chain at the end; `forgetful` are the nodes whose disk was changed or whose key was copied.
pub fn check(state: &ReplicatedState, forgetful: &BTreeSet<NodeId>) -> Result<(), Violation> {
    let transitions = state.chain().iter().map(|sealed| &sealed.block.body.transition);
    judge(transitions, forgetful)
}

fn judge<'a>(
    mut transitions: impl Iterator<Item = &'a Transition>,
    forgetful: &BTreeSet<NodeId>,
) -> Result<(), Violation> {
    let wronged = transitions.find(|transition| {
        transition.kind == TransitionKind::Demote
            && transition.reason.contains("its log went back")
            && !forgetful.contains(&transition.node)
    });
    wronged.map_or(Ok(()), |transition| {
        let what = format!(
            "{} has lost no data, and was demoted: {}",
            transition.name, transition.reason
        );
        Err(Violation::of("trusted", what))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_forgot_nothing_is_not_let_go_for_it() {
        let node = NodeId::from_bytes([1; 32]);
        let demoted = |reason: &str| Transition {
            node,
            name: "node-1".to_owned(),
            kind: TransitionKind::Demote,
            from: None,
            to: None,
            reason: reason.to_owned(),
        };
        let (wrong, dead) = (demoted("down, its log went back"), demoted("down"));
        assert!(judge([&dead, &wrong].into_iter(), &BTreeSet::new()).is_err());
        assert_eq!(judge([&dead, &wrong].into_iter(), &BTreeSet::from([node])), Ok(()));
        assert_eq!(judge([&dead].into_iter(), &BTreeSet::new()), Ok(()));
    }
}
