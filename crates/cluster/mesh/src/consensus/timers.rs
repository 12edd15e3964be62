//! Raft's timers: they run only while a heartbeat or an election may be due.
//!
//! openraft ticks five times per heartbeat on every node, and checks each time whether a heartbeat or an election is
//! due. Mostly neither is: a follower with a live leader has nothing to do until the leader falls silent, and a learner
//! never has. So the tick is off on these nodes, which sleep between two heartbeats. It is on while a voter has no
//! contact with a leader, and decides about elections as usual. A leader's heartbeats are triggered here.
//!
//! Rejected: a longer tick everywhere. openraft derives it from the heartbeat interval, and it would delay elections by as much.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use revoada_attest::NodeId;

use super::types::{Raft, Vote};
use crate::runtime::{InstantOf, Runtime};

/// The last contact with a leader, and its term. A deposed leader that still sends appends does not count.
pub(super) struct LeaderContact<R: Runtime> {
    /// Time of the last contact, or of the start if there was none.
    pub at: InstantOf<R>,
    term: Option<u64>,
}

/// The last contact with a leader; clones share it.
pub(super) type SharedLeaderContact<R> = Arc<Mutex<LeaderContact<R>>>;

impl<R: Runtime> LeaderContact<R> {
    /// No contact yet.
    pub fn nobody() -> Self {
        Self {
            at: InstantOf::<R>::now(),
            term: None,
        }
    }

    /// Records an append from the leader with this vote.
    pub fn record_append(&mut self, vote: &Vote) {
        let term = Some(vote.leader_id().term);
        if term >= self.term {
            self.at = InstantOf::<R>::now();
            self.term = term;
        }
    }
}

/// The next event for which Raft needs the clock.
enum NextTimerEvent<R: Runtime> {
    /// The node leads: the next heartbeat.
    Heartbeat,
    /// The leader is alive: nothing before this time.
    Nothing(InstantOf<R>),
    /// There is no contact with a leader: perhaps an election.
    Election,
    /// The node does not vote: nothing until that changes.
    Never,
}

/// Runs Raft's timers until Raft stops.
pub(super) async fn run<R: Runtime>(
    raft: Raft<R>,
    me: NodeId,
    contact: SharedLeaderContact<R>,
    heartbeat: Duration,
    timeout: Duration,
) {
    let mut metrics = raft.server_metrics();
    let mut beats = InstantOf::<R>::now();
    loop {
        let now = InstantOf::<R>::now();
        let due = {
            let metrics = metrics.borrow_and_update();
            let contact = contact.lock();
            let votes = [&metrics.membership_config, &metrics.committed_membership_config]
                .into_iter()
                .any(|membership| membership.membership().voter_ids().any(|voter| voter == me));
            if metrics.state == ServerState::Leader {
                NextTimerEvent::Heartbeat
            } else if !votes {
                NextTimerEvent::Never
            } else if contact.term == Some(metrics.vote.leader_id().term) && now < contact.at + timeout {
                NextTimerEvent::Nothing(contact.at + timeout)
            } else {
                NextTimerEvent::<R>::Election
            }
        };
        raft.runtime_config().tick(matches!(due, NextTimerEvent::Election));
        let next = match due {
            NextTimerEvent::Heartbeat => {
                if now >= beats {
                    if raft.trigger().heartbeat().await.is_err() {
                        return;
                    }
                    beats = now + heartbeat;
                }
                Some(beats)
            }
            NextTimerEvent::Nothing(until) => Some(until),
            NextTimerEvent::Election => Some(now + timeout),
            NextTimerEvent::Never => None,
        };
        let changed = match next {
            Some(next) => R::timeout_at(next, metrics.changed()).await.unwrap_or(Ok(())),
            None => metrics.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}
