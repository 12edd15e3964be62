//! The location of a node, which both its request to join and its committed record contain.

use serde::{Deserialize, Serialize};

/// A node's address and its place in the data center, as the node reports them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLocation {
    /// The mesh address, `IP:PORT`; empty while it is not known.
    pub address: String,
    /// Its zone, for placement.
    pub zone: Option<String>,
    /// Its rack, for placement.
    pub rack: Option<String>,
}
