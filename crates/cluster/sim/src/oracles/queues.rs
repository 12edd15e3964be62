//! The queues of consensus stay within their limits (ARCHITECTURE.md, invariant 8; the limits are those of
//! `revoada_core::limits`). The queues of the APIs and of gossip are not simulated.

use revoada_mesh::consensus::QueueLength;

use super::Violation;
use crate::wire::MachineIndex;

/// Checks the present queues of one node.
pub fn within(place: MachineIndex, queues: &[QueueLength]) -> Result<(), Violation> {
    match queues.iter().find(|filled| filled.holds > filled.limit) {
        None => Ok(()),
        Some(QueueLength { queue, holds, limit }) => {
            let what = format!("the queue \"{queue}\" of node-{place} holds {holds}, and the limit is {limit}");
            Err(Violation::of("queues", what))
        }
    }
}
