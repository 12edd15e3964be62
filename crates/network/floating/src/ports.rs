//! A node's closed ports, as far as they matter for the choice of the owner.

use serde::{Deserialize, Serialize};

/// The numbers of the ingress's ports on a node that other nodes cannot connect to. The lesser value is the better node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ClosedPortCount {
    /// Those of HTTP and HTTPS.
    pub web: usize,
    /// Those that it forwards to services.
    pub forwarded: usize,
}

/// The result of the probes of a node's ingress by other nodes. The default is that of a node that was not tested yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortVerdict {
    /// The closed ports.
    pub closed: ClosedPortCount,
    /// The time since the start of the test that has found the newest of them.
    pub found_ms_ago: u64,
    /// The time since the start of the last test; none until all present ports were tested.
    pub tested_ms_ago: Option<u64>,
}
