//! The lengths of a node's queues, each with its limit (invariant 8), for the simulation, which checks the bounds.
//!
//! No decision depends on them: the code that fills a queue checks its limit itself. Rejected: one counter for all
//! queues, in which empty ones would hide an unbounded one.

use revoada_core::limits;

use super::Consensus;
use crate::runtime::Runtime;

/// The length and the limit of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLength {
    /// The name of the queue.
    pub queue: &'static str,
    /// Its present length.
    pub holds: usize,
    /// Its greatest length.
    pub limit: usize,
}

impl<R: Runtime> Consensus<R> {
    /// Returns the present lengths of this node's queues. Of queues that exist several times, it returns the fullest.
    pub fn queues(&self) -> Vec<QueueLength> {
        let of = |queue, holds, limit| QueueLength { queue, holds, limit };
        let pending = self.proposer.waiting();
        let log = self.log.engine();
        vec![
            of("writes", pending.commands, limits::WRITES_WAITING_MAX),
            of("batches", pending.batches, limits::BATCHES_IN_FLIGHT_MAX),
            of("reads", self.reads.waiting(), limits::READS_WAITING_MAX),
            of("calls", self.peers.calls_most(), limits::LINK_CALLS_MAX),
            of(
                "connections",
                self.peers.transport().accepted_most(),
                limits::CONNECTIONS_PER_PEER_MAX,
            ),
            // An append is accepted while there is any room, whatever its size.
            of(
                "log-bytes",
                log.pending_bytes(),
                log.pending_bytes_max() + limits::LINK_FRAME_BYTES_MAX,
            ),
            of("recent-bytes", self.log.recent_bytes(), limits::LOG_RECENT_BYTES_MAX),
        ]
    }
}
