//! A machine that joined is exactly one member, and a removed node is none any more. The chain has the members; the
//! machines have the answers that they got. Whatever interrupts a join, no token admits two machines, and a removed
//! node neither leads nor stays connected.

use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::{NodeId, Transition, TransitionKind};
use revoada_core::machine::ReplicatedState;
use revoada_mesh::consensus::RaftView;

use super::Violation;
use crate::cluster::SimCluster;
use crate::ledger::CommittedHistory;

/// The members, according to the chain.
#[derive(Debug, Default)]
struct ChainMembers {
    /// All nodes that ever were members.
    admitted: BTreeSet<NodeId>,
    /// The present ones, by name.
    names: BTreeMap<String, NodeId>,
    /// The terms in which the others were removed.
    removed: BTreeMap<NodeId, u64>,
}

fn violation(what: String) -> Violation {
    Violation::of("joined", what)
}

impl ChainMembers {
    fn add(&mut self, term: u64, transition: &Transition) -> Result<(), Violation> {
        let Transition { node, name, kind, .. } = transition;
        if self.removed.contains_key(node) {
            return Err(violation(format!(
                "{name} was removed, and changes its role after that"
            )));
        }
        match kind {
            TransitionKind::Admit => {
                if !self.admitted.insert(*node) {
                    return Err(violation(format!("{name} was admitted twice")));
                }
                if let Some(other) = self.names.insert(name.clone(), *node) {
                    let (node, other) = (node.short(), other.short());
                    return Err(violation(format!("{name} is the name of both {other} and {node}")));
                }
            }
            TransitionKind::Evict => {
                self.names.retain(|_, member| member != node);
                self.removed.insert(*node, term);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Checks the leader's state at the end.
pub fn check(
    truth: &CommittedHistory,
    cluster: &SimCluster,
    state: &ReplicatedState,
    view: &RaftView,
) -> Result<(), Violation> {
    let mut members = ChainMembers::default();
    for sealed in state.chain().iter() {
        let body = &sealed.block.body;
        members.add(body.term, &body.transition)?;
    }
    let mut tokens: BTreeMap<NodeId, NodeId> = BTreeMap::new();
    for place in cluster.places() {
        let id = cluster.ids[place];
        let was_admitted = members.admitted.contains(&id);
        if cluster.has_joined(place) && !was_admitted {
            return Err(violation(format!(
                "node-{place} got the answer that it joined, and is no member"
            )));
        }
        if cluster.is_removed(place) && !members.removed.contains_key(&id) {
            return Err(violation(format!(
                "node-{place} was told that it was removed, and is a member"
            )));
        }
        let token = cluster.invitation(place).and_then(|invitation| invitation.token);
        if let Some(token) = token.filter(|_| was_admitted)
            && let Some(other) = tokens.insert(token.key.id(), id)
        {
            let (other, token) = (other.short(), token.key.id().short());
            return Err(violation(format!(
                "node-{place} and {other} joined with the token {token}"
            )));
        }
    }
    for (id, term) in &members.removed {
        if view.voters.contains(id) || view.learners.contains(id) {
            return Err(violation(format!("{} was removed, and replicates data", id.short())));
        }
        let mut later = truth.leaders.range(term + 1..);
        if let Some((later, _)) = later.find(|(_, place)| cluster.key_at(**place) == *id) {
            let id = id.short();
            return Err(violation(format!(
                "{id} was removed in term {term}, and led in term {later}"
            )));
        }
        let is_member = |id: &NodeId| members.names.values().any(|member| member == id);
        if cluster.net.has_old_connection(id, is_member) {
            return Err(violation(format!(
                "{} was removed, and is connected with members",
                id.short()
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transition(node: u8, name: &str, kind: TransitionKind) -> Transition {
        Transition {
            node: NodeId::from_bytes([node; 32]),
            name: name.to_owned(),
            kind,
            from: None,
            to: None,
            reason: String::new(),
        }
    }

    #[test]
    fn a_second_membership_a_shared_name_and_a_returning_node_are_violations() {
        use TransitionKind::{Admit, Evict, Promote};
        let judge = |transitions: &[(u8, &str, TransitionKind)]| {
            let mut members = ChainMembers::default();
            let mut transitions = transitions.iter();
            transitions.try_for_each(|(node, name, kind)| members.add(1, &transition(*node, name, *kind)))
        };
        assert_eq!(
            judge(&[(1, "a", Admit), (2, "b", Admit), (1, "a", Evict), (3, "a", Admit)]),
            Ok(())
        );
        assert!(
            judge(&[(1, "a", Admit), (1, "b", Admit)]).is_err(),
            "a second membership"
        );
        assert!(judge(&[(1, "a", Admit), (2, "a", Admit)]).is_err(), "a shared name");
        assert!(
            judge(&[(1, "a", Admit), (1, "a", Evict), (1, "a", Promote)]).is_err(),
            "a returning node"
        );
    }
}
