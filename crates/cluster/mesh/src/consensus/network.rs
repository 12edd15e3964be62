//! Raft's messages between nodes: pipelined appends, votes and checkpoints.
//!
//! An append stream (`appending`) is a stream of a link: its messages go in order and are answered in order, many in
//! flight. openraft's own `stream_append` waits for each answer before the next request; on loopback that alone costs
//! two thirds of the throughput. Heartbeats and votes have a link of their own (`peers`).

#[cfg(test)]
mod pinned;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{
    AppendEntriesResponse, SnapshotResponse, StreamAppendError, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::appending::{AppendBytesInFlight, AppendStream, AppendStreamParts, UnansweredAppends};
use super::checkpoint::{CheckpointFile, CheckpointFileError, CheckpointFolder};
use super::epochs::EpochGuard;
use super::peers::{LinkError, LinkLane, PeerLinks};
use super::seats::VoterSeats;
use super::timers::SharedLeaderContact;
use super::types::{
    AppendEntriesRequest, Raft, RaftMember, RaftSnapshot, RaftTypes, RpcError, SnapshotMeta, StreamAppendResult, Vote,
};
use crate::files::{OpenFile, read_exact_at};
use crate::runtime::Runtime;
use crate::transport::NodeConnection;
use crate::transport::link::{LinkCallError, LinkMessage, NodeLink, write};

const MAY_NOT_STAND: &str =
    "this node's disk id is not the one recorded for it as a voter, or its log lacks a recovery";

pub(super) mod verb {
    pub const APPEND: u8 = 1;
    pub const VOTE: u8 = 2;
    pub const PRE_VOTE: u8 = 3;
    pub const TRANSFER: u8 = 4;
    pub const SNAPSHOT_BEGIN: u8 = 5;
    pub const SNAPSHOT_CHUNK: u8 = 6;
    pub const SNAPSHOT_END: u8 = 7;
}

/// The start of a checkpoint's transfer.
#[derive(Serialize, Deserialize)]
struct SnapshotBegin {
    vote: Vote,
    meta: SnapshotMeta,
    bytes: u64,
}

/// Initial buffer for a message, large enough for one without entries, so that the many small ones never reallocate.
pub(super) const MESSAGE_BYTES: usize = 256;

/// Encodes a message without entries.
pub(super) fn encode<R: Runtime, T: Serialize>(value: &T) -> Result<Bytes, RpcError<R>> {
    encode_into(Vec::with_capacity(MESSAGE_BYTES), value)
}

/// Appends a message to `buffer`.
pub(super) fn encode_into<R: Runtime, T: Serialize>(buffer: Vec<u8>, value: &T) -> Result<Bytes, RpcError<R>> {
    cbor4ii::serde::to_vec(buffer, value).map(Bytes::from).map_err(|error| {
        RpcError::Network(NetworkError::new(&io::Error::other(format!(
            "a message cannot be encoded: {error}"
        ))))
    })
}

/// Decodes an answer.
pub(super) fn decode<R: Runtime, T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RpcError<R>> {
    cbor4ii::serde::from_slice(bytes).map_err(|error| {
        let error = io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a response cannot be read: {error}"),
        );
        RpcError::Network(NetworkError::new(&error))
    })
}

fn unreachable<R: Runtime>(error: &LinkError) -> RpcError<R> {
    RpcError::Unreachable(Unreachable::new(&AnyError::error(ErrorChain(error).to_string())))
}

/// Maps a failed call to openraft's error.
pub(super) fn failed<R: Runtime>(error: LinkCallError) -> RpcError<R> {
    match error {
        // openraft waits before it calls an unreachable node again, and calls at once after a network error.
        LinkCallError::NotSent | LinkCallError::Full | LinkCallError::Late => {
            RpcError::Unreachable(Unreachable::new(&error))
        }
        LinkCallError::Broken => RpcError::Network(NetworkError::new(&error)),
    }
}

/// Makes openraft's client for each other node.
pub struct RaftPeerNetwork<R: Runtime> {
    id: NodeId,
    peers: PeerLinks<R>,
    bytes_in_flight: AppendBytesInFlight,
    seats: Arc<VoterSeats>,
}

impl<R: Runtime> RaftPeerNetwork<R> {
    /// Makes the network of node `id`. It counts the bytes in flight, and ignores votes and acknowledgements from disks
    /// that do not count in `seats`.
    pub fn new(id: NodeId, peers: PeerLinks<R>, bytes_in_flight: AppendBytesInFlight, seats: Arc<VoterSeats>) -> Self {
        Self {
            id,
            peers,
            bytes_in_flight,
            seats,
        }
    }

    fn client(&self, target: NodeId, lane: LinkLane) -> RaftPeerClient<R> {
        RaftPeerClient {
            id: self.id,
            target,
            lane,
            peers: self.peers.clone(),
            bytes_in_flight: self.bytes_in_flight.clone(),
            seats: self.seats.clone(),
        }
    }
}

impl<R: Runtime> RaftNetworkFactory<RaftTypes<R>> for RaftPeerNetwork<R> {
    type Network = RaftPeerClient<R>;

    async fn new_client(&mut self, target: NodeId, _: &RaftMember) -> RaftPeerClient<R> {
        self.client(target, LinkLane::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _: &RaftMember) -> RaftPeerClient<R> {
        self.client(target, LinkLane::Urgent)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, _: &RaftMember) -> RaftPeerClient<R> {
        self.client(target, LinkLane::Snapshot)
    }
}

/// openraft's client for one node.
pub struct RaftPeerClient<R: Runtime> {
    id: NodeId,
    target: NodeId,
    lane: LinkLane,
    peers: PeerLinks<R>,
    bytes_in_flight: AppendBytesInFlight,
    seats: Arc<VoterSeats>,
}

impl<R: Runtime> RaftPeerClient<R> {
    async fn link(&self, lane: LinkLane, limit: Duration) -> Result<NodeLink<R>, RpcError<R>> {
        let link = self
            .peers
            .link(self.target, lane, limit)
            .await
            .map_err(|error| unreachable(&error))?;
        if let Err(error) = self.require_voting_disk(&link) {
            // On a new connection the node may present another disk, or this one may be allowed to vote by then.
            self.peers.close(self.target, lane).await;
            return Err(error);
        }
        Ok(link)
    }

    /// Returns an error if the target's answers on this link do not count now, because it presents another disk than
    /// the one that votes.
    fn require_voting_disk(&self, link: &NodeLink<R>) -> Result<(), RpcError<R>> {
        if self.seats.counts(&self.target, link.shown()) {
            return Ok(());
        }
        let what = format!(
            "{} reports the disk id {}, which is not the one recorded for this voter",
            self.target.short(),
            link.shown().disk
        );
        Err(RpcError::Unreachable(Unreachable::new(&io::Error::other(what))))
    }

    /// As [`RaftPeerClient::call`], but fails if this node may not stand for election.
    async fn stand<A: Serialize, B: DeserializeOwned>(
        &self,
        verb: u8,
        request: &A,
        option: &RPCOption,
    ) -> Result<B, RpcError<R>> {
        if !self.seats.may_stand(&self.id) {
            return Err(RpcError::Unreachable(Unreachable::new(&io::Error::other(
                MAY_NOT_STAND,
            ))));
        }
        self.call(verb, request, option).await
    }

    async fn call<A: Serialize, B: DeserializeOwned>(
        &self,
        verb: u8,
        request: &A,
        option: &RPCOption,
    ) -> Result<B, RpcError<R>> {
        let link = self.link(LinkLane::Urgent, option.soft_ttl()).await?;
        let answer = link
            .call(verb, encode(request)?, option.soft_ttl())
            .await
            .map_err(failed)?;
        self.require_voting_disk(&link)?;
        decode::<R, Result<B, String>>(&answer)?
            .map_err(|reason| RpcError::Network(NetworkError::new(&io::Error::other(reason))))
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: RaftSnapshot,
    ) -> Result<SnapshotResponse<RaftTypes<R>>, StreamingError<RaftTypes<R>>> {
        let limit = Duration::from_millis(limits::SNAPSHOT_CHUNK_MS_MAX);
        let link = self.link(LinkLane::Snapshot, limit).await.map_err(streaming)?;
        let broken = |error: LinkCallError| streaming(failed(error));
        let unread = |source: io::Error| StreamingError::Network(NetworkError::new(&source));
        let source = snapshot.snapshot;
        let opened = R::blocking(move || source.open().and_then(|file| Ok((file.len()?, Arc::from(file)))));
        let (bytes, file): (u64, Arc<dyn OpenFile>) = opened.await.flatten().map_err(unread)?;
        let begin = encode(&SnapshotBegin {
            vote,
            meta: snapshot.meta,
            bytes,
        })
        .map_err(streaming)?;
        accepted(&link.call(verb::SNAPSHOT_BEGIN, begin, limit).await.map_err(broken)?)?;
        let mut sent = 0;
        while sent < bytes {
            let (file, offset) = (file.clone(), sent);
            let mut chunk = vec![0; limits::SNAPSHOT_CHUNK_BYTES.min((bytes - sent) as usize)];
            let read = R::blocking(move || read_exact_at(&*file, &mut chunk, offset).map(|()| chunk));
            let chunk = read.await.flatten().map_err(unread)?;
            sent += chunk.len() as u64;
            accepted(
                &link
                    .call(verb::SNAPSHOT_CHUNK, chunk.into(), limit)
                    .await
                    .map_err(broken)?,
            )?;
        }
        let installing = Duration::from_millis(limits::SNAPSHOT_INSTALL_MS_MAX);
        let answer = link
            .call(verb::SNAPSHOT_END, Bytes::new(), installing)
            .await
            .map_err(broken)?;
        self.require_voting_disk(&link).map_err(streaming)?;
        let vote: Result<Vote, String> = decode(&answer).map_err(streaming)?;
        vote.map(SnapshotResponse::new).map_err(refused)
    }
}

fn refused<R: Runtime>(reason: String) -> StreamingError<RaftTypes<R>> {
    StreamingError::Network(NetworkError::new(&io::Error::other(reason)))
}

fn accepted<R: Runtime>(answer: &[u8]) -> Result<(), StreamingError<RaftTypes<R>>> {
    decode::<R, Result<(), String>>(answer)
        .map_err(streaming)?
        .map_err(refused)
}

fn streaming<R: Runtime>(error: RpcError<R>) -> StreamingError<RaftTypes<R>> {
    match error {
        RpcError::Timeout(error) => StreamingError::Timeout(error),
        RpcError::Unreachable(error) => StreamingError::Unreachable(error),
        RpcError::Network(error) => StreamingError::Network(error),
        RpcError::RemoteError(never) => match never.source {},
    }
}
impl<R: Runtime> RaftNetworkV2<RaftTypes<R>> for RaftPeerClient<R> {
    type SnapshotData = CheckpointFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<R>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<RaftTypes<R>>, RpcError<R>> {
        let mut answers = self.stream_append(futures::stream::iter([request]), option).await?;
        let first = answers.next().await;
        match first {
            Some(answer) => answer.map(AppendEntriesResponse::from),
            None => Err(failed(LinkCallError::Broken)),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> openraft::base::BoxFuture<'s, Result<BoxStream<'s, Result<StreamAppendResult<R>, RpcError<R>>>, RpcError<R>>>
    where
        S: Stream<Item = AppendEntriesRequest<R>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let mut input = input;
            // openraft pauses for an unreachable node when it makes the first request. So take that request before the
            // link is opened, or a link that is refused at once would be retried in a busy loop.
            let Some(first) = input.next().await else {
                return Ok(futures::stream::empty().boxed());
            };
            let book = self.peers.book().clone();
            let called = book.address(&self.target);
            let link = self.link(self.lane, option.soft_ttl()).await?;
            let stream = link.stream(limits::APPENDS_IN_FLIGHT_MAX + 1).map_err(failed)?;
            // A sync may take longer than a heartbeat, so the timeout is the longer of the two.
            let floor = match self.lane {
                LinkLane::Urgent => Duration::ZERO,
                _ => Duration::from_millis(limits::APPEND_SILENCE_MS_MAX),
            };
            let silence_max = option.soft_ttl().max(floor);
            let timeout = Timeout {
                action: RPCTypes::AppendEntries,
                id: self.id,
                target: self.target,
                timeout: silence_max,
            };
            let appending = AppendStream::new(AppendStreamParts {
                input: futures::stream::iter([first]).chain(input),
                in_flight: UnansweredAppends::new(self.target, self.bytes_in_flight.clone()),
                stream,
                target: self.target,
                called,
                book,
                seats: self.seats.clone(),
                silence_max,
                replicates: self.lane != LinkLane::Urgent,
                timeout,
            });
            let answers = futures::stream::unfold(appending, |mut appending| async move {
                let answer = appending.next().await?;
                Some((answer, appending))
            });
            Ok(answers.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<RaftTypes<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes<R>>, RpcError<R>> {
        self.stand(verb::VOTE, &request, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<RaftTypes<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes<R>>, RpcError<R>> {
        self.stand(verb::PRE_VOTE, &request, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes<R>>, StreamingError<RaftTypes<R>>> {
        let cancelled = tokio::select! {
            biased;
            sent = self.send_snapshot(vote, snapshot) => return sent,
            closed = cancel => closed,
        };
        // After a cancelled transfer the other side still waits for chunks, so the next one needs a new link.
        self.peers.close(self.target, LinkLane::Snapshot).await;
        Err(StreamingError::Closed(cancelled))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<RaftTypes<R>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<RaftTypes<R>>, RpcError<R>> {
        self.call(verb::TRANSFER, &request, &option).await
    }
}

/// The parts of this node that answer Raft's messages.
pub struct RaftRequestServer<R: Runtime> {
    /// Raft.
    pub raft: Raft<R>,
    /// Stores received checkpoints.
    pub checkpoints: Arc<CheckpointFolder>,
    /// The last contact with a leader.
    pub leader_contact: SharedLeaderContact<R>,
    /// This node.
    pub id: NodeId,
    /// Decides whether this node may lead.
    pub seats: Arc<VoterSeats>,
    /// Keeps the logs before and after a recovery apart.
    pub(super) epochs: Arc<EpochGuard<R>>,
}

impl<R: Runtime> Clone for RaftRequestServer<R> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            checkpoints: self.checkpoints.clone(),
            leader_contact: self.leader_contact.clone(),
            id: self.id,
            seats: self.seats.clone(),
            epochs: self.epochs.clone(),
        }
    }
}

/// Answers one connection's Raft messages until it closes.
///
/// Passes appends to Raft in order, and reads them no faster than Raft accepts them. Answers votes concurrently.
pub async fn serve<R: Runtime>(connection: NodeConnection<R>, served: RaftRequestServer<R>) {
    let RaftRequestServer {
        raft,
        checkpoints,
        leader_contact,
        id,
        seats,
        epochs,
    } = served;
    let (sink, mut frames) = connection.frames.split();
    let (answers, queue) = mpsc::channel(limits::LINK_CALLS_MAX);
    let stop = CancellationToken::new();
    let _stop_tasks = stop.clone().drop_guard();
    R::detach(stop.clone().run_until_cancelled_owned(write(sink, queue)));
    let mut append: Option<(u64, mpsc::Sender<AppendEntriesRequest<R>>)> = None;
    let mut incoming = None;
    while let Some(Ok(frame)) = frames.next().await {
        let Some(LinkMessage { verb, call, body }) = LinkMessage::decode(frame) else {
            return;
        };
        let answer = match verb {
            verb::APPEND => {
                let Ok(request) = decode::<R, AppendEntriesRequest<R>>(&body) else {
                    return;
                };
                let entries = request.entries.iter().map(|entry| entry.log_id);
                if !epochs.admits(
                    &request.vote,
                    entries.chain(request.prev_log_id).chain(request.leader_commit),
                ) {
                    return;
                }
                leader_contact.lock().record_append(&request.vote);
                if append.as_ref().is_none_or(|(current, _)| *current != call) {
                    append = Some((call, start_append(call, &raft, &answers, &stop)));
                }
                if let Some((_, requests)) = &append {
                    // If Raft has ended the stream, the follower's last answer has already notified the sender.
                    drop(requests.send(request).await);
                }
                continue;
            }
            verb::VOTE | verb::PRE_VOTE => {
                let Ok(mut request) = decode::<R, VoteRequest<RaftTypes<R>>>(&body) else {
                    return;
                };
                if !epochs.admits_candidate(&request.vote, request.last_log_id) {
                    return;
                }
                if is_planted(Bug::VotesForAnybody)
                    && let Some(last) = &mut request.last_log_id
                {
                    last.index += 1_000_000;
                }
                let (raft, answers) = (raft.clone(), answers.clone());
                R::detach(stop.clone().run_until_cancelled_owned(async move {
                    let answer = match verb {
                        verb::VOTE => raft.vote(request).await,
                        _ => raft.pre_vote(request).await,
                    };
                    reply(
                        &answers,
                        verb,
                        call,
                        &answer.map_err(|error| ErrorChain(&error).to_string()),
                    )
                    .await;
                }));
                continue;
            }
            verb::TRANSFER => {
                let Ok(request) = decode::<R, _>(&body) else { return };
                let answer = match seats.may_stand(&id) {
                    true => raft
                        .handle_transfer_leader(request)
                        .await
                        .map_err(|error| ErrorChain(&error).to_string()),
                    false => Err(MAY_NOT_STAND.to_owned()),
                };
                reply(&answers, verb, call, &answer).await;
                continue;
            }
            verb::SNAPSHOT_BEGIN => {
                let Ok(SnapshotBegin { vote, meta, bytes }) = decode::<R, _>(&body) else {
                    return;
                };
                if !epochs.admits(&vote, meta.last_log_id) {
                    return;
                }
                // Drops an unfinished transfer of this connection.
                incoming = None;
                let checkpoints = checkpoints.clone();
                off_the_runtime::<R, _>(move || checkpoints.receive(bytes))
                    .await
                    .map(|receiving| incoming = Some((vote, meta, receiving)))
            }
            verb::SNAPSHOT_CHUNK => match incoming.take() {
                Some((vote, meta, mut receiving)) => {
                    off_the_runtime::<R, _>(move || receiving.write(&body).map(|()| receiving))
                        .await
                        .map(|receiving| incoming = Some((vote, meta, receiving)))
                }
                None => Err("a chunk of a checkpoint that was never started".to_owned()),
            },
            verb::SNAPSHOT_END => {
                let installed = match incoming.take() {
                    Some((vote, meta, receiving)) => match off_the_runtime::<R, _>(move || receiving.finish()).await {
                        Ok(file) => raft
                            .install_full_snapshot(vote, RaftSnapshot { meta, snapshot: file })
                            .await
                            .map(|response| response.vote)
                            .map_err(|error| ErrorChain(&error).to_string()),
                        Err(error) => Err(error),
                    },
                    None => Err("the end of a checkpoint that was never started".to_owned()),
                };
                reply(&answers, verb, call, &installed).await;
                continue;
            }
            _ => return,
        };
        reply(&answers, verb, call, &answer).await;
    }
}

/// Runs disk work on a thread for blocking work, because heartbeats share the runtime.
async fn off_the_runtime<R: Runtime, T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CheckpointFileError> + Send + 'static,
) -> Result<T, String> {
    match R::blocking(work).await {
        Ok(done) => done.map_err(|error| ErrorChain(&error).to_string()),
        Err(error) => Err(ErrorChain(&error).to_string()),
    }
}

fn start_append<R: Runtime>(
    call: u64,
    raft: &Raft<R>,
    answers: &mpsc::Sender<LinkMessage>,
    stop: &CancellationToken,
) -> mpsc::Sender<AppendEntriesRequest<R>> {
    let (requests, queue) = mpsc::channel(limits::APPENDS_IN_FLIGHT_MAX);
    let input = futures::stream::unfold(queue, |mut queue| async move { Some((queue.recv().await?, queue)) });
    let results = raft.stream_append(input);
    let answers = answers.clone();
    R::detach(stop.clone().run_until_cancelled_owned(async move {
        futures::pin_mut!(results);
        while let Some(Ok(result)) = results.next().await {
            let result: Result<_, StreamAppendError<RaftTypes<R>>> = result;
            if !reply(&answers, verb::APPEND, call, &result).await {
                return;
            }
        }
    }));
    requests
}

async fn reply<T: Serialize>(answers: &mpsc::Sender<LinkMessage>, verb: u8, call: u64, answer: &T) -> bool {
    match cbor4ii::serde::to_vec(Vec::with_capacity(MESSAGE_BYTES), answer) {
        Ok(body) => answers
            .send(LinkMessage {
                verb,
                call,
                body: body.into(),
            })
            .await
            .is_ok(),
        Err(error) => {
            tracing::error!(%error, verb, "a response cannot be encoded");
            false
        }
    }
}
