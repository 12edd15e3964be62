//! One voter; all other nodes are workers.
//!
//! Rejected: growing to three voters as soon as there are three nodes. The cluster would no longer match its
//! declaration.

use revoada_attest::Role;

use super::TopologyStrategy;

/// One voter, for a single server. It tolerates no failure, which the declaration's validation reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Solo;

impl TopologyStrategy for Solo {
    fn name(&self) -> &str {
        "solo"
    }

    fn nodes_min(&self) -> usize {
        1
    }

    fn voters(&self, nodes: usize) -> usize {
        nodes.min(1)
    }

    fn others(&self, _nodes: usize) -> Role {
        Role::Worker
    }
}
