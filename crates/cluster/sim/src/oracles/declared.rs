//! Of two operators who change the same declaration, one is refused, and an acknowledged change stays until another one
//! replaces it.

use std::collections::BTreeMap;

use revoada_attest::Digest;

use super::Violation;
use crate::history::AcknowledgedDeclaration;

/// Checks the acknowledged changes. `in_force` is the digest of the leader's declaration at the end.
pub fn check(changes: &[AcknowledgedDeclaration], in_force: Digest) -> Result<(), Violation> {
    let mut successors: BTreeMap<Digest, Digest> = BTreeMap::new();
    for AcknowledgedDeclaration { replaces, digest } in changes {
        if let Some(other) = successors.insert(*replaces, *digest) {
            let (replaces, other, digest) = (replaces.short(), other.short(), digest.short());
            let what = format!("the declaration {replaces} was replaced by both {other} and {digest}");
            return Err(Violation::of("declared", what));
        }
    }
    match successors.get(&in_force) {
        None => Ok(()),
        Some(lost) => {
            let (lost, in_force) = (lost.short(), in_force.short());
            let what = format!("{lost} replaced the declaration {in_force}, which is in force again");
            Err(Violation::of("declared", what))
        }
    }
}

/// Nodes that may refuse one declaration: the leader asks one, and its successor may not know of that yet.
const REFUSALS_MAX: usize = 2;

/// Checks how many nodes the leaders have let try each declaration with which no node can start.
pub fn spread(refused: &BTreeMap<Digest, usize>) -> Result<(), Violation> {
    match refused.iter().find(|(_, nodes)| **nodes > REFUSALS_MAX) {
        None => Ok(()),
        Some((digest, nodes)) => {
            let what = format!("{nodes} nodes have tried {}, with which none can start", digest.short());
            Err(Violation::of("declared", what))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_change_and_two_successors_are_violations() {
        let digest = |n: u8| Digest::from_bytes([n; 32]);
        let change = |from: u8, to: u8| AcknowledgedDeclaration {
            replaces: digest(from),
            digest: digest(to),
        };
        let changes = [change(1, 2), change(2, 3)];
        assert_eq!(check(&changes, digest(3)), Ok(()));
        assert!(check(&changes, digest(2)).is_err(), "a lost change");
        assert!(check(&[change(1, 2), change(1, 3)], digest(3)).is_err());
    }
}
