//! A node changes its role at most once a minute. Exempt are the replacement of a failed voter, joining, and an
//! operator's request (`revoada_core::limits::ROLE_CHANGE_INTERVAL_MS`).

use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::{NodeId, Transition, TransitionKind};
use revoada_core::limits;
use revoada_core::machine::ReplicatedState;

use super::Violation;

/// The longest time between the plan of a change and its commit, in milliseconds.
const SLACK_MS: u64 = 5_000;

/// A transition, with the time of its proposal in milliseconds.
type TimedTransition<'a> = (u64, &'a Transition);

/// Checks the whole chain at the end.
pub fn check(state: &ReplicatedState) -> Result<(), Violation> {
    let bodies = state.chain().iter().map(|sealed| &sealed.block.body);
    judge(&bodies.map(|body| (body.time_ms, &body.transition)).collect::<Vec<_>>())
}

fn judge(changes: &[TimedTransition<'_>]) -> Result<(), Violation> {
    let losses: Vec<u64> = changes
        .iter()
        .filter(|(_, transition)| transition.kind == TransitionKind::Demote && transition.reason.contains("down"))
        .map(|(at, _)| *at)
        .collect();
    let mut changed: BTreeMap<NodeId, u64> = BTreeMap::new();
    // Places of failed voters that no node could take at that time. A later promotion replaces the failed voter, even
    // if it is of that node itself.
    let mut open = 0_usize;
    // Nodes that were promoted because of a failure or an operator's request, and not demoted since.
    let mut exempt: BTreeSet<&str> = BTreeSet::new();
    for &(at, transition) in changes {
        if !matches!(transition.kind, TransitionKind::Promote | TransitionKind::Demote) {
            continue;
        }
        let before = changed.insert(transition.node, at);
        let reason = &transition.reason;
        let fills = transition.kind == TransitionKind::Promote && open > 0;
        open -= usize::from(fills);
        open += usize::from(reason.contains("down") && reason.ends_with("no node can replace it"));
        let asked = reason.contains("operator") || reason.contains("asked");
        // Both halves of an exchange are committed together, unless the leader fails in between. The next leader
        // completes the exchange, even if the failed voter is back by then and another one has to go. The exemption of
        // the first half applies to the second, too.
        let ends = reason.strip_suffix(" has replaced it");
        let replaces = fills
            || reason.contains("down")
            || losses.iter().any(|loss| loss.abs_diff(at) < SLACK_MS)
            || ends.is_some_and(|promoted| exempt.contains(promoted));
        match transition.kind {
            TransitionKind::Promote if asked || reason.contains("down") => exempt.insert(&transition.name),
            _ => exempt.remove(transition.name.as_str()),
        };
        let since = before.map(|before| before.abs_diff(at));
        if let Some(since) = since
            && !asked
            && !replaces
            && since + SLACK_MS < limits::ROLE_CHANGE_INTERVAL_MS
        {
            let what = format!(
                "{} changed its role {since} ms after its last change, to {:?}: {reason}; before that{}",
                transition.name,
                transition.to,
                told(changes, at)
            );
            return Err(Violation::of("damping", what));
        }
    }
    Ok(())
}

/// Describes the changes of the minute before, oldest first, to show the cause.
fn told(changes: &[TimedTransition<'_>], until_ms: u64) -> String {
    let minute = until_ms.saturating_sub(limits::ROLE_CHANGE_INTERVAL_MS)..until_ms;
    let of_it = changes.iter().filter(|(at, _)| minute.contains(at));
    let lines = of_it.map(|(at, transition)| {
        format!(
            "; {} ms earlier {:?} of {}: {}",
            until_ms - at,
            transition.kind,
            transition.name,
            transition.reason
        )
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(node: u8, kind: TransitionKind, reason: &str) -> Transition {
        Transition {
            node: NodeId::from_bytes([node; 32]),
            name: format!("node-{node}"),
            kind,
            from: None,
            to: None,
            reason: reason.to_owned(),
        }
    }

    /// A leader dies between the halves of a replacement, the failed voter returns before the next election, and another
    /// voter is demoted.
    #[test]
    fn a_replacement_is_ended_by_the_next_leader_whoever_goes() {
        let first = change(4, TransitionKind::Promote, "node-5 was added");
        let half = |reason| change(3, TransitionKind::Promote, reason);
        let end = change(4, TransitionKind::Demote, "node-3 has replaced it");
        let judged = |half: &Transition| judge(&[(1_000, &first), (20_000, half), (30_000, &end)]);
        assert_eq!(judged(&half("node-1 is down")), Ok(()));
        assert!(judged(&half("node-3 fits better")).is_err());
    }

    /// In `mesh-all-peers` all nodes are voters, so no other node can replace a failed one.
    #[test]
    fn a_lost_voter_may_take_the_place_again_that_nobody_could_take() {
        let lost = |reason| change(1, TransitionKind::Demote, reason);
        let back = change(1, TransitionKind::Promote, "mesh-all-peers wants 5 of 5 nodes to vote");
        let judged = |lost: &Transition| judge(&[(1_000, lost), (12_000, &back)]);
        assert_eq!(
            judged(&lost("down, its log went back, and no node can replace it")),
            Ok(())
        );
        assert!(judged(&lost("mesh-all-peers wants 3 of 4 nodes to vote")).is_err());
    }
}
