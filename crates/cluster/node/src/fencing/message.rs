//! The requests between nodes and their answers, in JSON.

use bytes::Bytes;
use revoada_attest::NodeId;
use serde::{Deserialize, Serialize};

/// A request to the leader, except for `Want`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FenceRequest {
    /// The node's work may run on, for as long as the lease lasts from now on.
    Renew { node: NodeId, session: u64 },
    /// A new session for the node. See `FenceChange::Arm` for the fields.
    Arm {
        node: NodeId,
        ended: Option<u64>,
        is_empty: bool,
    },
    /// The guard has a lease of this session, and the node may get work.
    Start { node: NodeId, session: u64 },
    /// The guard of this session has exited, and its work runs on.
    LoseGuard { node: NodeId, session: u64 },
    /// None of the node's work asks to be fenced any more.
    Release { node: NodeId, session: u64 },
    /// Sent to a node that is about to get work, or is out of service: answered when the node is fenced.
    Want,
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FenceAnswer {
    /// Granted.
    Granted,
    /// The answer to `Renew` and `Arm`: a lease of this session, which lasts for so long from the time of the request.
    Lease { session: u64, hold_ms: u64 },
    /// Refused, with the reason.
    Refused(String),
}

impl FenceAnswer {
    /// Returns a refusal as an error.
    pub fn granted(self) -> Result<Self, String> {
        match self {
            Self::Refused(why) => Err(why),
            granted => Ok(granted),
        }
    }

    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self)
            .expect("numbers and texts can be encoded")
            .into()
    }
}
