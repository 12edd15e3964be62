//! The numbers of nodes and voters of a cluster, and their comparison with the declared topology.

use crate::error::ErrorKind;

/// The numbers of nodes and voters of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterShape {
    /// All nodes, voters included.
    pub nodes: usize,
    /// Number of voters.
    pub voters: usize,
}

impl ClusterShape {
    /// Returns the number of voters that can fail while a quorum remains.
    pub const fn survives(self) -> usize {
        losses_survived(self.voters)
    }
}

/// Returns how many of `voters` voters can fail while a majority remains: ⌈voters / 2⌉ − 1, and 0 for none (Raft §5.1).
pub const fn losses_survived(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

/// The difference between a cluster and its topology.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ShapeError {
    /// The topology requires more nodes.
    #[error("{topology} requires at least {nodes_min} nodes, and there are {nodes}")]
    TooFewNodes {
        /// Name of the topology.
        topology: String,
        /// Number of nodes.
        nodes: usize,
        /// The minimum.
        nodes_min: usize,
    },
    /// There are more or fewer voters than the topology requires.
    #[error("{topology} of {nodes} nodes has {expected} voters, and there are {voters}")]
    Voters {
        /// Name of the topology.
        topology: String,
        /// Number of nodes.
        nodes: usize,
        /// Number of voters.
        voters: usize,
        /// Number of voters that the topology requires.
        expected: usize,
    },
}

impl ShapeError {
    /// Returns [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}

pub(super) fn validate(
    topology: &str,
    nodes_min: usize,
    expected: usize,
    shape: ClusterShape,
) -> Result<(), ShapeError> {
    let ClusterShape { nodes, voters } = shape;
    if nodes < nodes_min {
        return Err(ShapeError::TooFewNodes {
            topology: topology.to_owned(),
            nodes,
            nodes_min,
        });
    }
    if voters != expected {
        return Err(ShapeError::Voters {
            topology: topology.to_owned(),
            nodes,
            voters,
            expected,
        });
    }
    Ok(())
}
