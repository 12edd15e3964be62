//! Two servers. Without a third vote the failure of either may stop them, so only one of them votes.
//!
//! Rejected: two voters. A majority of two is two, so either failure would stop the cluster, which is twice as likely
//! as with one voter.

use revoada_attest::Role;

use super::{TopologyStrategy, odd_at_most};

/// Two nodes, one of which votes: it tolerates no failure, which the declaration's validation reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pair;

impl Pair {
    /// Returns a pair with a third node that votes and breaks the tie; it tolerates one failure.
    pub fn with_witness(witness: impl Into<String>) -> PairWithWitness {
        PairWithWitness {
            witness: witness.into(),
        }
    }
}

impl TopologyStrategy for Pair {
    fn name(&self) -> &str {
        "pair"
    }

    fn nodes_min(&self) -> usize {
        2
    }

    fn voters(&self, nodes: usize) -> usize {
        nodes.min(1)
    }

    fn others(&self, _nodes: usize) -> Role {
        Role::Worker
    }
}

/// A pair and its witness: three voters. Made by [`Pair::with_witness`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PairWithWitness {
    witness: String,
}

impl TopologyStrategy for PairWithWitness {
    fn name(&self) -> &str {
        "pair"
    }

    fn nodes_min(&self) -> usize {
        3
    }

    fn voters(&self, nodes: usize) -> usize {
        odd_at_most(nodes.min(3))
    }

    fn others(&self, _nodes: usize) -> Role {
        Role::Worker
    }

    fn witness(&self) -> Option<&str> {
        Some(&self.witness)
    }
}
