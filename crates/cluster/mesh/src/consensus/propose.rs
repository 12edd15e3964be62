//! Writes: commands are queued and sent in batches, and answered one by one.
//!
//! Commands that arrive while appends are in flight become one log entry. A command that was refused before it was
//! appended is retried until its time is up. One that may have been appended is never retried, and its outcome is
//! unknown (invariants 5 and 6), unless the leader still reports it after their connection broke ([`super::receipts`]).
//! Rejected: an entry for each command, which costs about a third of the throughput with many clients, most of it in
//! the log's bookkeeping.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_core::machine::{ClusterCommand, CommandReply};
use revoada_store::admin::AdminError;
use revoada_store::{Exhausted, GroupChangeError, KeyspaceError, OutcomeUnknown, Unavailable};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::forward;
use super::machine::SharedAppliedState;
use super::oldest_level::awaits_raise;
use super::peers::{AddressBook, LinkLane, PeerLinks};
use super::retry::LeaderBackoff;
use super::time::Uptime;
use super::timers::SharedLeaderContact;
use super::types::{CommandBatch, Raft};
use crate::runtime::{InstantOf, Runtime, elapsed};
use crate::transport::link::{LinkCallError, NodeLink};

/// The proposals that have no reply yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingProposals {
    /// The number of commands that wait for a batch.
    pub commands: usize,
    /// The number of entries in flight.
    pub batches: usize,
}

/// A proposed command has no reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProposeError {
    /// The command was not appended anywhere and will never take effect.
    #[error("{0}")]
    Unavailable(String),
    /// The command may or may not take effect.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The command is larger than an entry of the log may be; nothing was sent.
    #[error("a write of about {bytes} bytes exceeds the limit of {bytes_max} bytes for a log entry")]
    TooLarge {
        /// Its size, as estimated.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
}

impl From<ProposeError> for KeyspaceError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Unavailable(what) => Unavailable::new(what).into(),
            ProposeError::OutcomeUnknown(what) => OutcomeUnknown::new(what).into(),
            ProposeError::TooLarge { .. } => Exhausted::new(error).into(),
        }
    }
}

impl From<ProposeError> for AdminError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::OutcomeUnknown(what) => OutcomeUnknown::new(what).into(),
            ProposeError::Unavailable(_) | ProposeError::TooLarge { .. } => Unavailable::new(error).into(),
        }
    }
}

impl From<ProposeError> for GroupChangeError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::OutcomeUnknown(what) => Self::OutcomeUnknown(what),
            ProposeError::Unavailable(_) | ProposeError::TooLarge { .. } => Self::Unavailable(error.to_string()),
        }
    }
}

/// The result of one attempt to append a batch. The leader also sends it to the node that forwarded the batch.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendAttempt {
    Done(Vec<CommandReply>),
    /// Not appended: retry, perhaps on another node.
    Again(String),
    Failed(ProposeError),
}

struct WaitingCommand {
    command: ClusterCommand,
    answer: oneshot::Sender<Result<CommandReply, ProposeError>>,
}

/// Returns the time that a large batch may take to reach another node, in addition to the usual timeouts.
fn transfer_time(batch_bytes: usize) -> Duration {
    let beyond = batch_bytes.saturating_sub(limits::BATCH_BYTES_MAX) as u64;
    Duration::from_millis(beyond * 1_000 / limits::APPEND_BYTES_PER_SECOND_MIN)
}

/// Accepts the commands of this node's clients. Cheap to clone.
#[derive(Clone)]
pub struct Proposer {
    queue: mpsc::Sender<WaitingCommand>,
    batches: Arc<AtomicUsize>,
}

impl Proposer {
    /// Starts the task that collects and sends batches.
    pub fn start<R: Runtime>(
        raft: Raft<R>,
        peers: PeerLinks<R>,
        id: NodeId,
        leader_contact: SharedLeaderContact<R>,
        uptime: Uptime<R>,
        shared: Arc<SharedAppliedState<R>>,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(limits::WRITES_WAITING_MAX);
        let batches = Arc::<AtomicUsize>::default();
        R::detach(gather(
            waiting,
            batches.clone(),
            Arc::new(BatchSender {
                raft,
                peers,
                id,
                leader_contact,
                timeout: Duration::from_millis(limits::WRITE_TIMEOUT_MS),
                uptime,
                shared,
            }),
        ));
        Self { queue, batches }
    }

    /// Returns the number of waiting commands, and the number of entries in flight.
    pub fn waiting(&self) -> PendingProposals {
        let waiting = self.queue.max_capacity() - self.queue.capacity();
        PendingProposals {
            commands: waiting,
            batches: self.batches.load(Ordering::Relaxed),
        }
    }

    /// Proposes one command, and waits for its reply.
    ///
    /// Waits without a limit while the queue is full. May be cancelled, but the command may still take effect.
    pub async fn propose(&self, command: ClusterCommand) -> Result<CommandReply, ProposeError> {
        let (bytes, bytes_max) = (command.size_hint(), limits::COMMAND_BYTES_MAX);
        if bytes > bytes_max {
            return Err(ProposeError::TooLarge { bytes, bytes_max });
        }
        let (answer, wait) = oneshot::channel();
        let stopped = || ProposeError::Unavailable("this node is stopping".to_owned());
        self.queue
            .send(WaitingCommand { command, answer })
            .await
            .map_err(|_| stopped())?;
        wait.await.unwrap_or_else(|_| {
            Err(ProposeError::OutcomeUnknown(
                "this node stopped before the write was acknowledged".to_owned(),
            ))
        })
    }
}

async fn gather<R: Runtime>(
    mut queue: mpsc::Receiver<WaitingCommand>,
    batches: Arc<AtomicUsize>,
    sender: Arc<BatchSender<R>>,
) {
    let mut in_flight = FuturesUnordered::new();
    let mut commands_in_flight = 0;
    let mut waiting: Vec<WaitingCommand> = Vec::new();
    let mut closed = false;
    let has_room = |in_flight: usize| in_flight < limits::BATCHES_IN_FLIGHT_MAX || is_planted(Bug::GathersWithoutLimit);
    loop {
        batches.store(in_flight.len(), Ordering::Relaxed);
        let room = if has_room(in_flight.len()) && !closed {
            limits::BATCH_COMMANDS_MAX.saturating_sub(waiting.len())
        } else {
            0
        };
        tokio::select! {
            biased;
            Some(done) = in_flight.next(), if !in_flight.is_empty() => commands_in_flight -= done,
            received = queue.recv_many(&mut waiting, room), if room > 0 => closed = received == 0,
            else => return,
        }
        // The first batch is sent as soon as there is a command, and another one once it is worth an entry of its own.
        // Meanwhile the other commands accumulate.
        while !waiting.is_empty()
            && has_room(in_flight.len())
            && (closed || is_worth_an_entry(waiting.len(), commands_in_flight))
        {
            let mut bytes = 0;
            let count = waiting
                .iter()
                .take_while(|next| {
                    let first = bytes == 0;
                    bytes += next.command.size_hint();
                    first || bytes <= limits::BATCH_BYTES_MAX
                })
                .count();
            let batch: Vec<WaitingCommand> = waiting.drain(..count).collect();
            commands_in_flight += count;
            let sender = sender.clone();
            in_flight.push(async move {
                sender.settle(batch).await;
                count
            });
        }
    }
}

/// True if this many commands are worth a log entry of their own beside those in flight. An entry costs every node the
/// same, whatever it holds, so a few commands wait while many are in flight.
fn is_worth_an_entry(commands: usize, in_flight: usize) -> bool {
    commands.saturating_mul(limits::BATCH_SHARE) >= in_flight || is_planted(Bug::GathersWithoutLimit)
}

struct BatchSender<R: Runtime> {
    raft: Raft<R>,
    peers: PeerLinks<R>,
    id: NodeId,
    leader_contact: SharedLeaderContact<R>,
    timeout: Duration,
    uptime: Uptime<R>,
    shared: Arc<SharedAppliedState<R>>,
}

impl<R: Runtime> BatchSender<R> {
    /// Sends a batch and answers each of its commands.
    async fn settle(&self, batch: Vec<WaitingCommand>) {
        let (commands, answers): (Vec<_>, Vec<_>) = batch
            .into_iter()
            .map(|waiting| (waiting.command, waiting.answer))
            .unzip();
        match self.send(commands).await {
            Ok(mut replies) => {
                if is_planted(Bug::AnswersInAnotherOrder) {
                    replies.reverse();
                }
                for (answer, reply) in answers.into_iter().zip(replies) {
                    // The caller may have been cancelled.
                    drop(answer.send(Ok(reply)));
                }
            }
            Err(error) => answers
                .into_iter()
                .for_each(|answer| drop(answer.send(Err(error.clone())))),
        }
    }

    async fn send(&self, mut commands: Vec<ClusterCommand>) -> Result<Vec<CommandReply>, ProposeError> {
        let batch = ClusterCommand::encode_batch(&commands);
        // The estimated size of a command omits parts that are rarely large; this is the real size.
        let (bytes, bytes_max) = (batch.len(), limits::COMMAND_BYTES_MAX + limits::BATCH_BYTES_MAX);
        if bytes > bytes_max {
            return Err(ProposeError::TooLarge { bytes, bytes_max });
        }
        let deadline = InstantOf::<R>::now() + self.timeout;
        let mut retry = LeaderBackoff::new(&self.raft);
        loop {
            retry.attempt();
            let leader = leader(&self.raft, self.id, self.peers.book(), &self.leader_contact);
            if self.raft.metrics().borrow_watched().running_state.is_err() {
                // No earlier attempt was appended, or there would be no retry.
                return Err(ProposeError::Unavailable(
                    "consensus has stopped on this node".to_owned(),
                ));
            }
            let attempt = match leader {
                Some(leader) if leader == self.id => {
                    let batch = self.uptime.stamped(&mut commands).unwrap_or_else(|| batch.clone());
                    // A leader without a quorum keeps the entries that it appended, and their outcome is unknown.
                    match R::timeout_at(
                        deadline.max(InstantOf::<R>::now() + self.timeout / 2) + transfer_time(bytes),
                        append(&self.raft, &self.shared, batch),
                    )
                    .await
                    {
                        Ok(attempt) => attempt,
                        Err(_) => AppendAttempt::Failed(ProposeError::OutcomeUnknown(
                            "the leader appended the write, but no quorum has acknowledged it".to_owned(),
                        )),
                    }
                }
                Some(leader) => self.forward(leader, batch.clone(), deadline).await,
                None => {
                    AppendAttempt::Again("there is no leader: a majority of the voters may be unreachable".to_owned())
                }
            };
            match attempt {
                AppendAttempt::Done(replies) => return Ok(replies),
                AppendAttempt::Failed(ProposeError::OutcomeUnknown(_)) if is_planted(Bug::RetriesUnknown) => {}
                AppendAttempt::Failed(error) => return Err(error),
                AppendAttempt::Again(why) if InstantOf::<R>::now() >= deadline => {
                    return Err(ProposeError::Unavailable(why));
                }
                AppendAttempt::Again(_) => retry.wait(deadline).await,
            }
        }
    }

    async fn forward(&self, leader: NodeId, batch: Bytes, deadline: InstantOf<R>) -> AppendAttempt {
        let limit = Duration::from_millis(limits::CONNECT_MS_MAX);
        let link = match self.peers.link(leader, LinkLane::Forward, limit).await {
            Ok(link) => link,
            Err(error) => return AppendAttempt::Again(ErrorChain(&error).to_string()),
        };
        let limit = deadline
            .saturating_duration_since(InstantOf::<R>::now())
            .max(Duration::from_millis(limits::CONNECT_MS_MAX));
        // It is sent to the leader first, and then by the leader.
        let limit = limit + 2 * transfer_time(batch.len());
        let answer = tokio::select! {
            biased;
            answer = self.call(leader, &link, batch, limit) => answer,
            // A leader that hangs and was replaced may answer much later or never, and the commands behind this batch
            // must not wait for it.
            () = superseded(&self.raft, leader) => Err(LinkCallError::Broken),
        };
        match answer {
            Ok(answer) => cbor4ii::serde::from_slice(&answer).unwrap_or_else(|error| {
                let why = format!("the leader sent an invalid response: {error}");
                AppendAttempt::Failed(ProposeError::OutcomeUnknown(why))
            }),
            Err(LinkCallError::NotSent | LinkCallError::Full) => {
                AppendAttempt::Again("the leader is unreachable".to_owned())
            }
            Err(error @ (LinkCallError::Broken | LinkCallError::Late)) => AppendAttempt::Failed(
                ProposeError::OutcomeUnknown(format!("the write was sent to the leader: {error}")),
            ),
        }
    }

    /// Sends a batch to the leader, and gets the answer over another connection if this one breaks.
    async fn call(
        &self,
        leader: NodeId,
        link: &NodeLink<R>,
        batch: Bytes,
        limit: Duration,
    ) -> Result<Bytes, LinkCallError> {
        let call = link.next_call();
        let mut answer = pin!(link.call_as(call, forward::verb::PROPOSE, batch, limit));
        loop {
            tokio::select! {
                biased;
                answer = &mut answer => match answer {
                    Err(LinkCallError::Broken) if link.has_sent_goodbye() => return Err(LinkCallError::NotSent),
                    Err(LinkCallError::Broken) => return self.outcome(leader, link, call).await,
                    answer => return answer,
                },
                // The kernel notices much later that nobody has the old address any more.
                _ = self.peers.moved(leader, link.address()) => {
                    let limit = Duration::from_millis(limits::CONNECT_MS_MAX);
                    let next = self.peers.link(leader, LinkLane::Forward, limit).await;
                    if next.is_ok_and(|next| next.binding() != link.binding()) {
                        return self.outcome(leader, link, call).await;
                    }
                }
            }
        }
    }

    /// Asks the leader for its answer to a call on a link that broke.
    async fn outcome(&self, leader: NodeId, broken: &NodeLink<R>, call: u64) -> Result<Bytes, LinkCallError> {
        let binding = broken.binding().ok_or(LinkCallError::Broken)?;
        let body = Bytes::from([&binding[..], &call.to_le_bytes()].concat());
        let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::OUTCOME_MS_MAX);
        while InstantOf::<R>::now() < deadline {
            let limit = Duration::from_millis(limits::CONNECT_MS_MAX);
            if let Ok(link) = self.peers.link(leader, LinkLane::Forward, limit).await
                && link.binding() != Some(binding)
            {
                let limit = deadline.saturating_duration_since(InstantOf::<R>::now());
                if let Ok(answer) = link.call(forward::verb::OUTCOME, body.clone(), limit).await {
                    // A leader that does not know the outcome answers with nothing.
                    let is_known = cbor4ii::serde::from_slice::<AppendAttempt>(&answer).is_ok();
                    return if is_known {
                        Ok(answer)
                    } else {
                        Err(LinkCallError::Broken)
                    };
                }
            }
            R::sleep(Duration::from_millis(limits::BOOTSTRAP_PAUSE_MS)).await;
        }
        Err(LinkCallError::Broken)
    }
}

/// Returns the leader that `me` knows. A node outside the membership receives no heartbeats, and its own knowledge may
/// be outdated, so it relies on gossip. So does a node that was removed from the membership while it was down: nobody
/// notifies it, but it hears from no leader.
pub(super) fn leader<R: Runtime>(
    raft: &Raft<R>,
    me: NodeId,
    book: &AddressBook,
    leader_contact: &SharedLeaderContact<R>,
) -> Option<NodeId> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let is_member = metrics.membership_config.membership().get_node(&me).is_some();
    let known = metrics.current_leader.filter(|_| is_member);
    let silence_max = Duration::from_millis(limits::QUORUM_SILENCE_MS_MAX);
    if known == Some(me) || is_member && elapsed::<R>(leader_contact.lock().at) <= silence_max {
        return known;
    }
    book.leader_by_gossip().filter(|leader| *leader != me).or(known)
}

/// Resolves shortly after another node than `leader` has become the leader; the delay is for answers that are still
/// arriving.
pub(super) async fn superseded<R: Runtime>(raft: &Raft<R>, leader: NodeId) {
    let mut metrics = raft.server_metrics();
    while metrics
        .borrow_and_update()
        .current_leader
        .is_none_or(|current| current == leader)
    {
        if metrics.changed().await.is_err() {
            // Raft has stopped: the caller notices that elsewhere.
            std::future::pending::<()>().await;
        }
    }
    R::sleep(Duration::from_millis(limits::SUPERSEDED_GRACE_MS)).await;
}

/// Appends a batch on this node, if it leads and the cluster has a feature level that it serves.
pub(super) async fn append<R: Runtime>(raft: &Raft<R>, shared: &SharedAppliedState<R>, batch: Bytes) -> AppendAttempt {
    if shared.read(awaits_raise) {
        return AppendAttempt::Again("the leader has not raised the feature level of this old cluster yet".to_owned());
    }
    append_at_any_level(raft, batch).await
}

/// Appends a batch on this node, if it leads.
pub(super) async fn append_at_any_level<R: Runtime>(raft: &Raft<R>, batch: Bytes) -> AppendAttempt {
    match raft.client_write(CommandBatch(batch)).await {
        Ok(written) => AppendAttempt::Done(written.data.0),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
            let why = match to.reason {
                ForwardReason::NotLeader => "this node is not the leader",
                ForwardReason::LeadershipTransfer => "the leader is handing over to another node",
                ForwardReason::LeaseExpired => "the leader cannot reach a majority of the voters",
            };
            AppendAttempt::Again(why.to_owned())
        }
        Err(RaftError::APIError(error @ ClientWriteError::LogEntryDiscarded(_))) => AppendAttempt::Failed(
            ProposeError::OutcomeUnknown(format!("the leader changed while it was written: {error}")),
        ),
        Err(RaftError::APIError(error)) => {
            AppendAttempt::Failed(ProposeError::Unavailable(ErrorChain(&error).to_string()))
        }
        Err(RaftError::Fatal(error)) => AppendAttempt::Failed(ProposeError::OutcomeUnknown(format!(
            "consensus has stopped on this node: {}",
            ErrorChain(&error)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::error::ErrorKind;
    use revoada_store::StoreError;

    use super::*;

    #[test]
    fn a_write_without_a_reply_is_reported_alike_by_every_port() {
        let unknown = || ProposeError::OutcomeUnknown("no answer".to_owned());
        let KeyspaceError::OutcomeUnknown { what, source: None } = unknown().into() else {
            panic!("the keyspace reports another condition");
        };
        assert_eq!(what, "no answer");
        let AdminError::OutcomeUnknown { what, source: None } = unknown().into() else {
            panic!("the admin port reports another condition");
        };
        assert_eq!(what, "no answer");
        let of_store = StoreError::from(KeyspaceError::from(unknown()));
        assert_eq!(of_store.to_string(), "the outcome is unknown: no answer");
        assert_eq!(of_store.kind(), ErrorKind::OutcomeUnknown);
        assert_eq!(
            GroupChangeError::from(unknown()),
            GroupChangeError::OutcomeUnknown("no answer".to_owned())
        );

        let refused = || ProposeError::Unavailable("no leader".to_owned());
        assert_eq!(KeyspaceError::from(refused()).kind(), ErrorKind::Unavailable);
        assert_eq!(AdminError::from(refused()).kind(), ErrorKind::Unavailable);
        assert_eq!(
            GroupChangeError::from(refused()),
            GroupChangeError::Unavailable("no leader".to_owned())
        );

        let too_large = ProposeError::TooLarge { bytes: 2, bytes_max: 1 };
        let text = too_large.to_string();
        let of_keyspace = KeyspaceError::from(too_large);
        assert_eq!(
            (of_keyspace.kind(), of_keyspace.to_string()),
            (ErrorKind::Exhausted, text)
        );
    }

    #[test]
    fn a_batch_is_proposed_unless_it_is_small_relative_to_the_commands_in_flight() {
        for (commands, in_flight) in [(1, 0), (1, 1), (1, 2), (100, 200)] {
            assert!(is_worth_an_entry(commands, in_flight), "{commands} beside {in_flight}");
        }
        for (commands, in_flight) in [(1, 3), (10, 100)] {
            assert!(!is_worth_an_entry(commands, in_flight), "{commands} beside {in_flight}");
        }
    }
}
