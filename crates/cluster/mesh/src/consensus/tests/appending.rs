use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt as _;
use openraft::errors::RPCError;
use openraft::network::RPCOption;
use openraft::{EntryPayload, RaftNetworkFactory as _, RaftNetworkV2 as _};

use super::super::appending::AppendBytesInFlight;
use super::super::network::{RaftPeerClient, RaftPeerNetwork};
use super::super::types::{AppendEntriesRequest, CommandBatch, Entry, StreamAppendResult};
use super::*;
use crate::transport::NodeConnection;
use crate::transport::link::LinkMessage;

/// A scripted follower, node 2.
struct Follower {
    peers: PeerLinks,
    serving: JoinHandle<()>,
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Follower {
    async fn serve<F>(does: impl Fn(NodeConnection) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let gate = || Arc::new(OpenGate(Mutex::default(), cluster_file().digest(), address));
        let follower = Arc::new(NodeTransport::new(&key(2), gate()).unwrap());
        let leader = Arc::new(NodeTransport::new(&key(1), gate()).unwrap());
        let peers = PeerLinks::new(leader, Arc::default());
        peers.book().learn(id(2), address);
        let handler: ConnectionHandler = Arc::new(move |connection| Box::pin(does(connection)));
        let handlers = BTreeMap::from([(NodeProtocol::Raft, handler)]);
        let serving = tokio::spawn(follower.serve(listener, handlers));
        Self { peers, serving }
    }

    async fn client(&self) -> RaftPeerClient<Tokio> {
        self.counting_client(AppendBytesInFlight::default()).await
    }

    async fn counting_client(&self, bytes_in_flight: AppendBytesInFlight) -> RaftPeerClient<Tokio> {
        // The client would allow the handshake less time than a busy machine may need.
        self.peers.link(id(2), LinkLane::Replication, SOON).await.unwrap();
        let mut network = RaftPeerNetwork::new(id(1), self.peers.clone(), bytes_in_flight, nobodys_seats());
        network.new_client(id(2), &RaftMember::default()).await
    }
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_millis(50))
}

fn request(index: u64, bytes: usize) -> AppendEntriesRequest<Tokio> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, id(1)),
        prev_log_id: None,
        entries: vec![Entry {
            log_id: log_id(1, index),
            payload: EntryPayload::Normal(CommandBatch(vec![7; bytes].into())),
        }],
        leader_commit: None,
    }
}

const PIECE: usize = limits::APPEND_BYTES_MAX as usize;

#[tokio::test]
async fn a_large_append_gets_a_longer_timeout() {
    // Longer than the timeout for a small request.
    let takes = Duration::from_millis(limits::APPEND_SILENCE_MS_MAX * 3 / 2);
    let follower = Follower::serve(move |mut connection| async move {
        while let Some(Ok(frame)) = connection.frames.next().await {
            let asked = LinkMessage::decode(frame).unwrap();
            tokio::time::sleep(takes).await;
            let answer: StreamAppendResult<Tokio> = Ok(Some(log_id(1, 1)));
            let body = cbor4ii::serde::to_vec(Vec::new(), &answer).unwrap().into();
            let answer = LinkMessage { body, ..asked };
            futures::SinkExt::send(&mut connection.frames, answer.encode())
                .await
                .unwrap();
        }
    })
    .await;
    let mut client = follower.client().await;
    let input = futures::stream::iter([request(1, PIECE)]);
    let mut answers = client.stream_append(input, option()).await.unwrap();
    let answer = timeout(SOON, answers.next()).await.unwrap().unwrap();
    assert!(matches!(answer, Ok(Ok(Some(_)))), "{answer:?}");
}

#[tokio::test]
async fn bytes_in_flight_to_a_stalled_follower_are_bounded() {
    let follower = Follower::serve(|connection| async move {
        let _held = connection;
        std::future::pending::<()>().await;
    })
    .await;
    let bytes_in_flight = AppendBytesInFlight::default();
    let mut client = follower.counting_client(bytes_in_flight.clone()).await;
    let taken = Arc::new(AtomicUsize::new(0));
    let counted = taken.clone();
    let input = futures::stream::iter(1..).map(move |index| {
        counted.fetch_add(1, Ordering::SeqCst);
        request(index, PIECE)
    });
    let mut answers = client.stream_append(input, option()).await.unwrap();
    let limit = Duration::from_millis(500);
    assert!(timeout(limit, answers.next()).await.is_err(), "nobody has answered");
    let bytes = taken.load(Ordering::SeqCst) * PIECE;
    assert!(
        (PIECE..=limits::APPENDS_IN_FLIGHT_BYTES_MAX + PIECE).contains(&bytes),
        "{bytes}"
    );
    let counted = bytes_in_flight.bytes()[&id(2)];
    assert!((bytes..bytes + PIECE).contains(&counted), "{counted} of {bytes}");
    drop(answers);
    assert_eq!(
        bytes_in_flight.bytes(),
        BTreeMap::new(),
        "nothing waits for it any more"
    );
}

#[tokio::test]
async fn an_unanswered_append_times_out_and_closes_its_link() {
    let follower =
        Follower::serve(|mut connection| async move { while connection.frames.next().await.is_some() {} }).await;
    let link = follower.peers.link(id(2), LinkLane::Replication, SOON).await.unwrap();
    let mut client = follower.client().await;
    let input = futures::stream::iter([request(1, 10)]).chain(futures::stream::pending());
    let mut answers = client.stream_append(input, option()).await.unwrap();
    let answer = timeout(SOON, answers.next()).await.unwrap().unwrap();
    assert!(matches!(answer, Err(RPCError::Timeout(_))), "{answer:?}");
    let closed = async {
        while link.is_open() {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, closed).await.expect("it is closed");
    follower.peers.link(id(2), LinkLane::Replication, SOON).await.unwrap();
}

/// A request that carries only a commit index.
fn commit(index: u64) -> AppendEntriesRequest<Tokio> {
    AppendEntriesRequest {
        entries: Vec::new(),
        leader_commit: Some(log_id(1, index)),
        ..request(index, 0)
    }
}

#[tokio::test]
async fn the_commit_index_is_sent_with_the_next_entries_or_alone_if_none_follow() {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let follower = Follower::serve(move |mut connection| {
        let sender = sender.clone();
        async move {
            while let Some(Ok(frame)) = connection.frames.next().await {
                let asked = LinkMessage::decode(frame).unwrap();
                let request: AppendEntriesRequest<Tokio> = cbor4ii::serde::from_slice(&asked.body).unwrap();
                sender.send((request.entries.len(), request.leader_commit)).unwrap();
                let answer: StreamAppendResult<Tokio> = Ok(Some(log_id(1, 1)));
                let body = cbor4ii::serde::to_vec(Vec::new(), &answer).unwrap().into();
                let answer = LinkMessage { body, ..asked };
                futures::SinkExt::send(&mut connection.frames, answer.encode())
                    .await
                    .unwrap();
            }
        }
    })
    .await;
    let mut client = follower.client().await;
    let with = |index, committed| AppendEntriesRequest {
        leader_commit: Some(log_id(1, committed)),
        ..request(index, 10)
    };
    let written = (2..=100).flat_map(move |index| [with(index, index - 1), commit(index)]);
    let input = futures::stream::iter(written).chain(futures::stream::pending());
    let mut answers = client.stream_append(input, option()).await.unwrap();
    let mut reported = Vec::new();
    while reported
        .last()
        .is_none_or(|(_, committed)| *committed != Some(log_id(1, 100)))
    {
        tokio::select! {
            answer = answers.next() => assert!(matches!(answer, Some(Ok(Ok(_)))), "{answer:?}"),
            received = timeout(SOON, receiver.recv()) => reported.extend(received.unwrap()),
        }
    }
    // The first entries follow none, and none follow the last.
    assert_eq!(reported[..2], [(1, Some(log_id(1, 1))), (0, Some(log_id(1, 2)))]);
    assert_eq!(reported.last(), Some(&(0, Some(log_id(1, 100)))));
    assert!(reported.is_sorted_by_key(|(_, committed)| *committed), "{reported:?}");
    assert_eq!(reported.iter().filter(|(entries, _)| *entries == 1).count(), 99);
    // On a busy machine some of the others may not have followed closely.
    let alone = reported.iter().filter(|(entries, _)| *entries == 0).count();
    assert!(alone < 50, "{reported:?}");
}
