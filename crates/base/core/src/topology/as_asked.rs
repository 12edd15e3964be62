//! The topology of etcd: every member votes that was added as a voter, even numbers included, and no role changes
//! automatically.
//!
//! A declaration cannot name it; the drop-in replacement for etcd brings it as a custom topology, because its users
//! rely on members keeping the roles that they were given.

use revoada_attest::Role;

use super::TopologyStrategy;

/// All nodes vote, except those that were added as learners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AsAsked;

impl TopologyStrategy for AsAsked {
    fn name(&self) -> &str {
        "as-asked"
    }

    fn nodes_min(&self) -> usize {
        1
    }

    fn voters(&self, nodes: usize) -> usize {
        nodes
    }

    fn others(&self, _nodes: usize) -> Role {
        Role::Observer
    }

    fn has_roster(&self) -> bool {
        true
    }
}
