//! Linearizable reads: one confirmation of leadership serves all waiting readers (ReadIndex, Raft thesis §6.4).
//!
//! In each round a quorum confirms that the leader still leads; readers that arrive meanwhile wait for the next round.
//! Any node can read: it gets the index from the leader and waits until it has applied that entry. Rejected: leader
//! leases, which save the round trip but rely on clocks.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::LinearizableReadError as ReadRefusal;
use openraft::{Instant as _, ReadPolicy};
use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_core::timestamp::milliseconds;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

use super::forward::{self, ConfirmedRead, ReadConfirmation};
use super::machine::SharedAppliedState;
use super::peers::{LinkLane, PeerLinks};
use super::propose::superseded;
use super::retry::LeaderBackoff;
use super::time::Uptime;
use super::types::Raft;
use crate::runtime::{InstantOf, Runtime, Tokio, elapsed, wait_until};
use crate::transport::link::LinkCallError;

/// A linearizable read is not possible now. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LinearizableReadError {
    /// No quorum confirmed the leader in time, or this node did not apply the confirmed entry in time.
    #[error("{0}")]
    Unavailable(String),
    /// A member of the Raft group reports that this node receives no log entries.
    #[error(
        "this node is neither a voter nor a standby, so it has no current data: send the request to a voter or a standby"
    )]
    LeftOut,
}

/// Passes the confirmation to one reader.
type WaitingReader = oneshot::Sender<Result<(), LinearizableReadError>>;

/// Confirms reads. Cheap to clone.
pub struct LinearizableReads<R: Runtime = Tokio> {
    rounds: mpsc::Sender<WaitingReader>,
    here: Arc<ReadConfirmer<R>>,
}

impl<R: Runtime> Clone for LinearizableReads<R> {
    fn clone(&self) -> Self {
        Self {
            rounds: self.rounds.clone(),
            here: self.here.clone(),
        }
    }
}

struct ReadConfirmer<R: Runtime> {
    raft: Raft<R>,
    peers: PeerLinks<R>,
    id: NodeId,
    shared: Arc<SharedAppliedState<R>>,
    uptime: Uptime<R>,
    /// The leader's clock, and the time at which it was received.
    leaders_time: parking_lot::Mutex<(InstantOf<R>, u64)>,
    /// The last answer to [`LinearizableReads::is_left_out`], and its time.
    left_out: tokio::sync::Mutex<Option<(InstantOf<R>, bool)>>,
}

impl<R: Runtime> LinearizableReads<R> {
    /// Starts the task that runs the rounds.
    pub fn start(
        raft: Raft<R>,
        peers: PeerLinks<R>,
        id: NodeId,
        shared: Arc<SharedAppliedState<R>>,
        uptime: Uptime<R>,
    ) -> Self {
        let (rounds, queue) = mpsc::channel(limits::READS_WAITING_MAX);
        let here = Arc::new(ReadConfirmer {
            raft,
            peers,
            id,
            shared,
            uptime,
            leaders_time: parking_lot::Mutex::new((InstantOf::<R>::now(), 0)),
            left_out: tokio::sync::Mutex::default(),
        });
        R::detach(confirm_rounds(queue, here.clone()));
        Self { rounds, here }
    }

    /// Waits until the applied state of this node includes every write that was acknowledged before the call.
    /// Cancel-safe.
    pub async fn newest(&self) -> Result<(), LinearizableReadError> {
        let (confirmed, wait) = oneshot::channel();
        let stopped = |_| LinearizableReadError::Unavailable("this node is stopping".to_owned());
        self.rounds.send(confirmed).await.map_err(|_| stopped(()))?;
        wait.await.map_err(|_| stopped(()))?
    }

    /// Returns the leader's clock in milliseconds, as of the last linearizable read here plus the time since.
    pub fn leaders_time_ms(&self) -> u64 {
        let (received_at, time_ms) = *self.here.leaders_time.lock();
        time_ms.saturating_add(milliseconds(elapsed::<R>(received_at)))
    }

    /// Returns this node's own clock.
    pub(super) fn uptime(&self) -> Uptime<R> {
        self.here.uptime
    }

    /// Returns the applied state of this node.
    pub(super) fn shared(&self) -> &SharedAppliedState<R> {
        &self.here.shared
    }

    /// Returns the number of readers that wait for the next confirmation.
    pub(super) fn waiting(&self) -> usize {
        self.rounds.max_capacity() - self.rounds.capacity()
    }

    /// Returns the id of this node.
    pub(super) fn me(&self) -> NodeId {
        self.here.id
    }

    /// True if another node reports that this one receives no log entries any more. Concurrent callers share one
    /// request.
    pub async fn is_left_out(&self) -> bool {
        let mut answered = self.here.left_out.lock().await;
        let fresh = Duration::from_millis(limits::QUORUM_SILENCE_MS_MAX);
        match *answered {
            Some((at, left_out)) if elapsed::<R>(at) < fresh => left_out,
            _ => {
                let left_out = self.here.is_left_out().await;
                *answered = Some((InstantOf::<R>::now(), left_out));
                left_out
            }
        }
    }

    /// Confirms a read for another node, if this one leads: returns the index that the other node must apply first.
    pub(super) async fn confirm_here(&self, limit: Duration) -> ReadConfirmation {
        self.here.confirm(limit).await
    }
}

async fn confirm_rounds<R: Runtime>(mut queue: mpsc::Receiver<WaitingReader>, here: Arc<ReadConfirmer<R>>) {
    let mut waiting = Vec::new();
    let mut last = 0;
    while queue.recv_many(&mut waiting, limits::READS_WAITING_MAX).await > 0 {
        if last >= limits::READS_MANY {
            gather::<R>(&mut queue, &mut waiting, last).await;
        }
        last = waiting.len();
        let confirmed = here.round().await;
        for reader in waiting.drain(..) {
            // The reader may have been cancelled.
            drop(reader.send(confirmed.clone()));
        }
    }
}

/// Waits briefly for more readers, until there are `enough`.
async fn gather<R: Runtime>(
    queue: &mut mpsc::Receiver<WaitingReader>,
    waiting: &mut Vec<WaitingReader>,
    enough: usize,
) {
    let moment = R::sleep(Duration::from_millis(limits::READS_GATHER_MS_MAX));
    tokio::pin!(moment);
    while waiting.len() < enough {
        let room = enough - waiting.len();
        tokio::select! {
            biased;
            received = queue.recv_many(waiting, room) => if received == 0 { return },
            () = &mut moment => return,
        }
    }
}

impl<R: Runtime> ReadConfirmer<R> {
    async fn round(&self) -> Result<(), LinearizableReadError> {
        let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::READ_MS_MAX);
        let mut retry = LeaderBackoff::new(&self.raft);
        loop {
            retry.attempt();
            let (leader, runs, has_log) = {
                let metrics = self.raft.metrics();
                let metrics = metrics.borrow_watched();
                let has_log = metrics.membership_config.membership().voter_ids().next().is_some();
                (metrics.current_leader, metrics.running_state.is_ok(), has_log)
            };
            if !runs {
                return Err(LinearizableReadError::Unavailable(
                    "consensus has stopped on this node".to_owned(),
                ));
            }
            let confirmed = match leader {
                Some(leader) if leader == self.id => {
                    self.confirm(deadline.saturating_duration_since(InstantOf::<R>::now()))
                        .await
                }
                Some(leader) => self.ask(leader).await,
                // This node would know no leader even if there were one.
                None if !has_log => Err(LinearizableReadError::Unavailable(
                    "this node holds no data: only the voters and standbys of a bootstrapped cluster serve reads"
                        .to_owned(),
                )),
                None => Err(LinearizableReadError::Unavailable(
                    "there is no leader: a majority of the voters may be unreachable".to_owned(),
                )),
            };
            let failed = match confirmed {
                Ok(_) if is_planted(Bug::ReadsBeforeApplied) => return Ok(()),
                Ok(ConfirmedRead { index, leader_ms }) => match self.wait_applied(index, deadline).await {
                    Ok(()) => {
                        *self.leaders_time.lock() = (InstantOf::<R>::now(), leader_ms);
                        return Ok(());
                    }
                    Err(error) => error,
                },
                Err(error) => error,
            };
            if InstantOf::<R>::now() >= deadline {
                return Err(failed);
            }
            retry.wait(deadline).await;
        }
    }

    async fn confirm(&self, limit: Duration) -> ReadConfirmation {
        let late = |_| LinearizableReadError::Unavailable("no quorum confirmed the leader in time".to_owned());
        let linearizer = R::timeout(limit, self.raft.get_read_linearizer(ReadPolicy::ReadIndex))
            .await
            .map_err(late)?
            .map_err(|error| {
                // openraft's own messages have the debug output of the whole membership.
                LinearizableReadError::Unavailable(match error.api_error() {
                    Some(ReadRefusal::QuorumNotEnough(_)) => "no quorum confirmed the leader".to_owned(),
                    Some(ReadRefusal::ForwardToLeader(_)) => "the leader has changed".to_owned(),
                    None => ErrorChain(&error).to_string(),
                })
            })?;
        Ok(ConfirmedRead {
            index: linearizer.read_log_id().index(),
            leader_ms: self.uptime.ms(),
        })
    }

    async fn ask(&self, leader: NodeId) -> ReadConfirmation {
        let limit = Duration::from_millis(limits::CONNECT_MS_MAX);
        let link = self
            .peers
            .link(leader, LinkLane::Forward, limit)
            .await
            .map_err(|error| LinearizableReadError::Unavailable(ErrorChain(&error).to_string()))?;
        let limit = Duration::from_millis(limits::READ_MS_MAX);
        let answer = tokio::select! {
            biased;
            answer = link.call(forward::verb::READ_INDEX, bytes::Bytes::new(), limit) => answer,
            () = superseded(&self.raft, leader) => Err(LinkCallError::Broken),
        };
        let answer = answer.map_err(|error| {
            LinearizableReadError::Unavailable(format!("the leader did not confirm the read: {error}"))
        })?;
        cbor4ii::serde::from_slice::<ReadConfirmation>(&answer).map_err(|error| {
            LinearizableReadError::Unavailable(format!("the leader sent an invalid response: {error}"))
        })?
    }

    /// Asks the last known leader and then the last known voters: one of them may lead by now, or know the present
    /// members.
    async fn is_left_out(&self) -> bool {
        let others: Vec<NodeId> = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters = metrics.membership_config.membership().voter_ids();
            let known: Vec<_> = metrics.current_leader.into_iter().chain(voters).collect();
            known.into_iter().filter(|other| *other != self.id).collect()
        };
        for other in others {
            match self.ask(other).await {
                Ok(_) => return false,
                Err(LinearizableReadError::LeftOut) => return true,
                Err(LinearizableReadError::Unavailable(_)) => {}
            }
        }
        false
    }

    async fn wait_applied(&self, index: u64, deadline: InstantOf<R>) -> Result<(), LinearizableReadError> {
        let mut applied = self.shared.applied();
        let waited = wait_until::<R, _>(&mut applied, |applied| applied.index >= index);
        match R::timeout_at(deadline, waited).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(LinearizableReadError::Unavailable("this node is stopping".to_owned())),
            Err(_) => Err(LinearizableReadError::Unavailable(format!(
                "this node has not applied entry {index} in time"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_confirmation_waits_for_a_full_batch_or_a_short_timeout() {
        let (readers, mut queue) = mpsc::channel(8);
        let mut waiting = Vec::new();
        for _ in 0..3 {
            readers.send(oneshot::channel().0).await.unwrap();
        }
        gather::<Tokio>(&mut queue, &mut waiting, 2).await;
        assert_eq!(waiting.len(), 2, "the third is for the next one");
        gather::<Tokio>(&mut queue, &mut waiting, 8).await;
        assert_eq!(waiting.len(), 3, "nobody else came");
    }
}
