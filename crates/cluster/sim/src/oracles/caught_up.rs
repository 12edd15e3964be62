//! A node becomes a voter only when it has nearly all of the log, so that a promotion costs no redundancy
//! (ARCHITECTURE.md, *The life of a change of role*; Raft thesis §4.2.1).

use std::collections::BTreeSet;

use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_mesh::consensus::RaftView;

use super::Violation;

/// The most entries that can be appended between the decision and the check.
const MEANWHILE: u64 = 200;

/// State of a leader when it was last checked.
#[derive(Debug)]
pub struct ObservedLeader {
    term: u64,
    voters: BTreeSet<NodeId>,
    /// An earlier leader began the membership change under way. That one decided who had caught up, and this one has
    /// not heard from all nodes yet.
    inherits: bool,
}

impl ObservedLeader {
    /// Records the state of a leader; `before` is the last record of the same term.
    pub fn then(before: Option<&Self>, view: &RaftView) -> Self {
        Self {
            term: view.term,
            inherits: view.changing && before.is_none_or(|before| before.inherits),
            voters: view.voters.clone(),
        }
    }

    /// Returns true if the record is of that term.
    pub const fn is_of(&self, term: u64) -> bool {
        self.term == term
    }

    /// Returns true if the voters are still the same.
    pub fn votes_alike(&self, view: &RaftView) -> bool {
        self.voters == view.voters
    }
}

/// Checks that the voters which are new since the last check are nearly caught up.
pub fn promoted(before: &ObservedLeader, view: &RaftView) -> Result<(), Violation> {
    if before.inherits {
        return Ok(());
    }
    for node in view.voters.difference(&before.voters) {
        let Some(matched) = view.matched.get(node) else {
            continue;
        };
        let lag = view.last_index.saturating_sub(*matched);
        if lag > limits::CAUGHT_UP_LAG_MAX + MEANWHILE {
            let what = format!("{} is a voter, and lacks {lag} entries", node.short());
            return Err(Violation::of("caught-up", what));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn view(voters: &[u8], changing: bool) -> RaftView {
        let id = |n: &u8| NodeId::from_bytes([*n; 32]);
        RaftView {
            before_recovery: BTreeSet::new(),
            term: 4,
            leader: Some(id(&1)),
            leads: true,
            last_index: 900,
            committed: 900,
            applied: 900,
            voters: voters.iter().map(id).collect(),
            learners: BTreeSet::new(),
            changing,
            matched: BTreeMap::from([(id(&2), 900), (id(&3), 0)]),
            answered: BTreeMap::new(),
            quorum_answered: None,
            stopped: None,
        }
    }

    /// A leader finishes a promotion that its predecessor began, before the promoted node has contacted it.
    #[test]
    fn a_promotion_is_judged_by_the_leader_that_began_it() {
        let began_itself = ObservedLeader::then(None, &view(&[1, 2], false));
        assert!(promoted(&began_itself, &view(&[1, 2, 3], false)).is_err());
        let inherited = ObservedLeader::then(None, &view(&[1, 2], true));
        assert!(promoted(&inherited, &view(&[1, 2, 3], false)).is_ok());
        let ended = ObservedLeader::then(Some(&inherited), &view(&[1, 2], false));
        assert!(promoted(&ended, &view(&[1, 2, 3], false)).is_err());
    }
}
