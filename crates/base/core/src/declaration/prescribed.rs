//! The default declaration, adapted to a topology and a number of nodes.

use super::spelling::nearest;
use super::{BackendSpec, DraftDeclaration, FabricFace, FabricStrategy};
use crate::error::ErrorKind;
use crate::topology;

/// The reason why there is no default declaration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PrescribeError {
    /// There is no topology with this name.
    #[error("there is no topology {given:?}; did you mean {nearest}?")]
    UnknownTopology {
        /// The given name.
        given: String,
        /// The most similar name.
        nearest: &'static str,
    },
    /// The topology requires more nodes.
    #[error("{topology} requires at least {nodes_min} nodes, not {nodes}")]
    TooFewNodes {
        /// Name of the topology.
        topology: String,
        /// Planned number of nodes.
        nodes: usize,
        /// The minimum of the topology.
        nodes_min: usize,
    },
}

impl PrescribeError {
    /// Returns [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}

/// Returns the default declaration (`homelab-3node`, the native API, openraft) with this topology: it starts from three
/// voters, or from one if the topology has only one. The name is `homelab`; change it in the draft.
///
/// # Errors
/// [`PrescribeError`] for an unknown topology, and for fewer nodes than the topology requires.
pub fn prescribed_for(topology: &str, nodes: usize) -> Result<DraftDeclaration, PrescribeError> {
    let Some(shape) = topology::by_name(topology) else {
        let nearest = nearest(topology, topology::NAMES).expect("there are topologies");
        return Err(PrescribeError::UnknownTopology {
            given: topology.to_owned(),
            nearest,
        });
    };
    let nodes_min = shape.nodes_min();
    if nodes < nodes_min {
        return Err(PrescribeError::TooFewNodes {
            topology: topology.to_owned(),
            nodes,
            nodes_min,
        });
    }
    let size = if shape.voters(nodes_min) == 1 { 1 } else { 3 };
    Ok(DraftDeclaration {
        name: "homelab".to_owned(),
        strategy: FabricStrategy::prescribed_homelab().with_size(size),
        face: FabricFace::prescribed_native(),
        topology: shape,
        backend: BackendSpec::openraft(),
    })
}
