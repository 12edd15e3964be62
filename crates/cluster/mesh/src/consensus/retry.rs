//! Back-off between attempts while there is no leader.
//!
//! Retries every few milliseconds during an election would keep the electing nodes busy. So each pause is twice as long
//! as the one before. A new leader ends it at once, and the pauses begin again: it refuses writes for a moment, until a
//! quorum has answered it. Rejected: to wait only for that change, of which a node outside the membership is not informed.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_net::backoff::Backoff;

use super::types::{Raft, RaftTypes};
use crate::runtime::{Instant as _, InstantOf, Runtime, WatchedValue};

/// The back-off of one operation.
pub(super) struct LeaderBackoff<R: Runtime> {
    standing: WatchedValue<R, RaftServerMetrics<RaftTypes<R>>>,
    /// The last leader that an attempt has known.
    leader: Option<NodeId>,
    pauses: Backoff,
}

impl<R: Runtime> LeaderBackoff<R> {
    /// Makes the back-off before the first attempt.
    pub fn new(raft: &Raft<R>) -> Self {
        Self {
            standing: raft.server_metrics(),
            leader: None,
            pauses: Backoff::new(
                Duration::from_millis(limits::RETRY_PAUSE_MS),
                Duration::from_millis(limits::RETRY_PAUSE_MS_MAX),
            ),
        }
    }

    /// Marks the beginning of an attempt: a later change of the leader ends the next pause.
    pub fn attempt(&mut self) {
        let leader = self.standing.borrow_and_update().current_leader;
        if leader.is_some() && std::mem::replace(&mut self.leader, leader) != leader {
            self.pauses.reset();
        }
    }

    /// Pauses until the leader changes or the pause is over, and at most until `deadline`.
    pub async fn wait(&mut self, deadline: InstantOf<R>) {
        let moment = (InstantOf::<R>::now() + self.pauses.next_pause()).min(deadline);
        // If consensus has stopped, `changed` fails at once, and so does each attempt. Sleep then, or the caller would
        // retry in a busy loop and block its thread.
        if let Ok(Err(_)) = R::timeout_at(moment, self.standing.changed()).await {
            R::sleep_until(moment).await;
        }
    }
}
