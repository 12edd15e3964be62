//! Transfer of leadership.
//!
//! openraft cannot abort a transfer: the leader refuses writes and sends no heartbeats until the next election. So the
//! successor first has to answer, while writes continue.
//!
//! Rejected: to repeat the request. A restarted voter does not count its log as flushed until it gets an append or a
//! heartbeat, and refuses each request until then.

use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::LinearizableReadError as ReadRefusal;
use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;
use revoada_core::limits;

use super::{Consensus, ProposeError};
use crate::runtime::{Instant as _, InstantOf, Runtime, elapsed};

impl<R: Runtime> Consensus<R> {
    /// Asks `to` to take over the leadership. Returns an error, and keeps leading, if `to` does not answer and catch up
    /// in time. The transfer can still fail, so the caller checks the view afterwards.
    pub async fn hand_over(&self, to: NodeId) -> Result<(), ProposeError> {
        // openraft gives a successor an election timeout to sync its log.
        let limit_ms = self.raft.config().election_timeout_min.max(limits::CONNECT_MS_MAX);
        let limit = self.allow_for_distance(Duration::from_millis(limit_ms), 1);
        if R::timeout(limit, self.await_successor(&[to])).await.is_err() {
            let name = self.name_of(&to);
            return Err(ProposeError::Unavailable(format!(
                "{name} is unreachable or has not caught up"
            )));
        }
        self.raft
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(|error| ProposeError::Unavailable(ErrorChain(&error).to_string()))
    }

    /// Asks another voter to take over from a leader that stops. Returns true if a transfer has begun.
    pub async fn hand_over_before_stop(&self) -> bool {
        let raft = self.view();
        let near = self.allow_for_heartbeats(Duration::from_millis(limits::SUCCESSOR_SILENCE_MS_MAX));
        // A leader counts itself among the nodes that have answered.
        let mut successors: Vec<_> = raft
            .matched
            .iter()
            .filter(|(id, _)| raft.leader != Some(**id))
            .filter(|(id, _)| raft.voters.contains(id) && raft.answered.get(id).is_some_and(|ago| *ago < near))
            .map(|(id, _)| *id)
            .collect();
        successors.sort_by_key(|id| raft.matched.get(id).copied());
        let (true, Some(&best)) = (raft.leads, successors.last()) else {
            return false;
        };
        let limit = self.allow_for_distance(Duration::from_millis(limits::CONNECT_MS_MAX), 1);
        let ready = R::timeout(limit, self.await_successor(&successors)).await;
        // The stop ends writes anyway, and a slow voter may still take over before an election.
        let to = ready.ok().flatten().unwrap_or(best);
        let asked = self.raft.trigger().transfer_leader(to).await;
        asked
            .inspect_err(|error| tracing::debug!(%error, "cannot hand over leadership"))
            .is_ok()
    }

    /// Waits until a candidate has the entries from before this call, and has answered a message from after it. Returns
    /// the last such candidate; none if this node does not lead.
    async fn await_successor(&self, candidates: &[NodeId]) -> Option<NodeId> {
        let began = InstantOf::<R>::now();
        let last_index = self.view().last_index;
        let is_ready = |to: NodeId| {
            let (waited, raft) = (elapsed::<R>(began), self.view());
            raft.answered.get(&to).is_some_and(|ago| *ago <= waited)
                && raft.matched.get(&to).is_some_and(|matched| *matched >= last_index)
        };
        loop {
            if let Some(ready) = candidates.iter().copied().rfind(|to| is_ready(*to)) {
                return Some(ready);
            }
            // A read sends heartbeats at once. A triggered heartbeat skips the nodes that have answered recently.
            let read = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
            // A node that does not lead, or has begun a transfer, gets no answers and has no writes to protect.
            if read.is_err_and(|error| matches!(error.api_error(), Some(ReadRefusal::ForwardToLeader(_)))) {
                return None;
            }
            R::sleep(Duration::from_millis(limits::RETRY_PAUSE_MS)).await;
        }
    }
}
