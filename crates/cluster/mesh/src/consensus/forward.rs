//! Requests that a follower forwards to the leader: to append a batch, and to confirm a read.

#[cfg(test)]
mod pinned;

use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_core::machine::ClusterCommand;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::propose::{AppendAttempt, ProposeError, append};
use super::read::{LinearizableReadError, LinearizableReads};
use super::receipts::{ReceivedOutcome, WriteReceipts};
use super::renewals::UncommittedRenewals;
use super::types::Raft;
use crate::runtime::{Instant as _, InstantOf, Runtime};
use crate::transport::link::{LinkMessage, write};
use crate::transport::{ChannelBinding, FramedStream as _, NodeConnection};

pub(super) mod verb {
    pub const PROPOSE: u8 = 1;
    pub const READ_INDEX: u8 = 2;
    /// Answered at once.
    pub const PROBE: u8 = u8::MAX;
    /// Asks for the outcome of a write of a broken connection: the connection's binding and the call number are the body.
    /// The answer is that of the write, or empty if this process does not know it.
    pub const OUTCOME: u8 = u8::MAX - 2;
    /// Waits until the renewals of a lease are committed; its id is the body.
    pub const SETTLE_RENEWALS: u8 = u8::MAX - 1;
}

/// The answer to a forwarded read.
pub(super) type ReadConfirmation = Result<ConfirmedRead, LinearizableReadError>;

/// A read that the leader has confirmed. On the wire it is an array of its two fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub(super) struct ConfirmedRead {
    /// The index that must be applied before the read may be served.
    pub index: u64,
    /// The leader's time, in milliseconds.
    pub leader_ms: u64,
}

impl From<(u64, u64)> for ConfirmedRead {
    fn from((index, leader_ms): (u64, u64)) -> Self {
        Self { index, leader_ms }
    }
}

impl From<ConfirmedRead> for (u64, u64) {
    fn from(read: ConfirmedRead) -> Self {
        (read.index, read.leader_ms)
    }
}

/// Handles requests that do not belong to consensus: takes a verb and a body, and returns the answer's body.
pub type ExtraRequestHandler =
    std::sync::Arc<dyn Fn(u8, Bytes) -> futures::future::BoxFuture<'static, Bytes> + Send + Sync>;

/// The first verb for [`ExtraRequestHandler`].
pub const EXTRA_VERBS: u8 = 64;

/// The connections on which forwarded writes are answered. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ForwardedAnswers(TaskTracker);

impl ForwardedAnswers {
    /// Waits for a limited time until all have been sent.
    pub async fn complete<R: Runtime>(&self) {
        self.0.close();
        let limit = Duration::from_millis(limits::CONNECTION_CLOSE_MS_MAX);
        drop(R::timeout(limit, self.0.wait()).await);
    }
}

/// Answers one connection's forwarded requests until it closes: concurrently, and at most
/// [`limits::FORWARDED_PER_CONNECTION_MAX`] at once; more are not read. Afterwards `answering` waits for the answers to
/// writes that have arrived, and for a goodbye, by which the other node knows that it may send its other writes again.
pub async fn serve<R: Runtime>(
    connection: NodeConnection<R>,
    raft: Raft<R>,
    reads: LinearizableReads<R>,
    renewals: Arc<UncommittedRenewals>,
    receipts: WriteReceipts,
    extra: ExtraRequestHandler,
    answering: ForwardedAnswers,
) {
    let peer = connection.peer;
    let writes = connection.frames.binding().ok().map(|binding| receipts.open(binding));
    let (sink, mut frames) = connection.frames.split();
    let (answers, queue) = mpsc::channel(limits::LINK_CALLS_MAX);
    let stop = CancellationToken::new();
    let _stop_tasks = stop.clone().drop_guard();
    // A write holds a place until its answer is queued.
    let unanswered = TaskTracker::new();
    let (closed, open, last) = (stop.clone(), answering.0.token(), answers.clone());
    let answered = unanswered.clone();
    R::detach(async move {
        let _open = open;
        let goodbye = async {
            closed.cancelled().await;
            let deadline = InstantOf::<R>::now() + Duration::from_millis(limits::CONNECTION_CLOSE_MS_MAX);
            answered.close();
            let sent = async move {
                answered.wait().await;
                drop(last.send(LinkMessage::GOODBYE).await);
            };
            drop(R::timeout_at(deadline, sent).await);
            R::sleep_until(deadline).await;
        };
        tokio::select! {
            biased;
            () = write(sink, queue) => {}
            () = goodbye => {}
        }
    });
    let room = std::sync::Arc::new(tokio::sync::Semaphore::new(limits::FORWARDED_PER_CONNECTION_MAX));
    while let Some(Ok(frame)) = frames.next().await {
        let Some(LinkMessage { verb, call, body }) = LinkMessage::decode(frame) else {
            return;
        };
        let Ok(slot) = room.clone().acquire_owned().await else {
            return;
        };
        let (raft, reads, extra, answers) = (raft.clone(), reads.clone(), extra.clone(), answers.clone());
        if verb == verb::PROPOSE {
            let receipt = writes.as_ref().map(|writes| writes.begin(call));
            if matches!(receipt, Some(None)) {
                return;
            }
            // It ends even if the connection does, because the sender may ask for the outcome.
            let place = ManuallyDrop::new(unanswered.token());
            R::detach(async move {
                let _slot = slot;
                let body = sendable(encode(&propose(&raft, &reads, body).await));
                if let Some(receipt) = receipt.flatten() {
                    receipt.send_replace(Some(kept(&body)));
                }
                drop(answers.send(LinkMessage { verb, call, body }).await);
                // Only here: after a panic the write may have been appended, and no goodbye may deny that.
                drop(ManuallyDrop::into_inner(place));
            });
            continue;
        }
        let (renewals, receipts) = (renewals.clone(), receipts.clone());
        R::detach(stop.clone().run_until_cancelled_owned(async move {
            let _slot = slot;
            let body = match verb {
                verb::READ_INDEX if leaves_out(&raft, &reads.me(), &peer) => {
                    encode(&ReadConfirmation::Err(LinearizableReadError::LeftOut))
                }
                verb::READ_INDEX => encode(&reads.confirm_here(Duration::from_millis(limits::READ_MS_MAX)).await),
                verb::PROBE => Bytes::new(),
                verb::OUTCOME => outcome(&receipts, &body).await,
                verb::SETTLE_RENEWALS => {
                    if let Ok(id) = body[..].try_into() {
                        renewals.settle(u64::from_le_bytes(id)).await;
                    }
                    Bytes::new()
                }
                verb if verb >= EXTRA_VERBS => extra(verb, body).await,
                // A verb of another version: no answer, and the caller times out.
                _ => return,
            };
            // A closed connection takes no answer.
            drop(answers.send(LinkMessage { verb, call, body }).await);
        }));
    }
}

/// True if the membership that `me` knows contains `me` but not `peer`, so that `peer` receives no entries. A node
/// outside the membership cannot judge that, and the result is false.
fn leaves_out<R: Runtime>(raft: &Raft<R>, me: &NodeId, peer: &NodeId) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    membership.get_node(me).is_some() && membership.get_node(peer).is_none()
}

async fn propose<R: Runtime>(raft: &Raft<R>, reads: &LinearizableReads<R>, batch: Bytes) -> AppendAttempt {
    // An invalid batch must not reach the log: every node would stop when it applies the entry, and again after each
    // start.
    let mut commands = match ClusterCommand::decode_batch(&batch) {
        Ok(commands) => commands,
        Err(error) => {
            return AppendAttempt::Failed(ProposeError::Unavailable(format!(
                "the leader did not accept it: {error}"
            )));
        }
    };
    let batch = reads.uptime().stamped(&mut commands).unwrap_or(batch);
    drop(commands);
    append(raft, reads.shared(), batch).await
}

async fn outcome(receipts: &WriteReceipts, body: &[u8]) -> Bytes {
    let Some((binding, call)) = body.split_last_chunk() else {
        return Bytes::new();
    };
    let Ok(binding) = ChannelBinding::try_from(binding) else {
        return Bytes::new();
    };
    match receipts.outcome(&binding, u64::from_le_bytes(*call)).await {
        ReceivedOutcome::Answered(answer) => answer,
        ReceivedOutcome::NeverArrived => encode(&AppendAttempt::Again("the connection broke".to_owned())),
        ReceivedOutcome::Unknown => Bytes::new(),
    }
}

/// Returns what is remembered of an answer.
fn kept(answer: &Bytes) -> Bytes {
    match answer.len() <= limits::RECEIPT_BYTES_MAX {
        true => answer.clone(),
        false => Bytes::new(),
    }
}

/// Replaces a result that no frame holds, such as deleted values that the client asked for. Sending it would close the
/// link, with the writes of all other clients on it.
fn sendable(answer: Bytes) -> Bytes {
    if answer.len() + LinkMessage::HEADER_BYTES <= limits::LINK_FRAME_BYTES_MAX {
        return answer;
    }
    let bytes = answer.len();
    encode(&AppendAttempt::Failed(ProposeError::OutcomeUnknown(format!(
        "the leader's response of {bytes} bytes is too large to be sent to this node"
    ))))
}

fn encode<T: Serialize>(answer: &T) -> Bytes {
    cbor4ii::serde::to_vec(Vec::new(), answer)
        .expect("answers have string keys only and a vector takes every write")
        .into()
}
