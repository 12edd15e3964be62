//! The bytes of gossip: a node's facts, and the messages that carry them.

use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable, FailureDetectorConfig, Serializable,
    spawn_chitchat,
};
use parking_lot::Mutex;
use revoada_attest::Digest;
use revoada_core::payloads::{ProgramSeen, ProgramState};
use tokio::sync::mpsc;

use super::*;
use crate::pinned_file::compare_pinned;

fn facts() -> NodeFacts {
    let states = [
        ProgramState::NotReady,
        ProgramState::Ready,
        ProgramState::Failing,
        ProgramState::Stopping,
        ProgramState::Missing,
        ProgramState::Unused,
    ];
    let full = |state| ProgramSeen {
        name: "kube-scheduler".to_owned(),
        state,
        since_ms: 5,
        address: "10.0.0.1:10259".to_owned(),
        version: "1.36.1".to_owned(),
        next: "1.36.2".to_owned(),
        detail: "why".to_owned(),
        last_exit: None,
    };
    let mut programs: Vec<_> = states.map(full).into();
    programs.push(ProgramSeen {
        address: String::new(),
        version: String::new(),
        next: String::new(),
        detail: String::new(),
        ..full(ProgramState::Ready)
    });
    NodeFacts {
        name: "node-1".to_owned(),
        version: "0.1.0".to_owned(),
        term: 1,
        applied: 2,
        kept_term: 3,
        kept: 4,
        blocks: 5,
        head: Digest::from_bytes([0xd1; 32]),
        pid: 6,
        started_ms: 7,
        clock_ms: 8,
        rss_bytes: 9,
        disk_free_bytes: Some(10),
        zone: "a".to_owned(),
        rack: "r1".to_owned(),
        by_operator: true,
        leads: true,
        etcd_url: "http://10.0.0.1:2379".to_owned(),
        programs,
        ..NodeFacts::default()
    }
}

/// The keys of 0.1.0. A later version may announce more.
const KEYS: [&str; 19] = [
    "name",
    "version",
    "term",
    "applied",
    "kept-term",
    "kept",
    "blocks",
    "head",
    "pid",
    "started",
    "clock",
    "rss",
    "free",
    "zone",
    "rack",
    "operator",
    "leads",
    "etcd",
    "programs",
];

#[test]
fn the_gossiped_facts_of_a_node_are_pinned() {
    compare_pinned("facts.txt", |file| {
        let pairs: BTreeMap<String, String> = facts().to_pairs().into_iter().collect();
        let stored = KEYS.map(|key| {
            (
                key,
                String::from_utf8(file.written(key, pairs[key].as_bytes())).unwrap(),
            )
        });
        let read = NodeFacts::from_pairs(stored.iter().map(|(key, value)| (*key, value.as_str())));
        assert_eq!(read, facts());
    });
}

type PinnedInbox = mpsc::UnboundedReceiver<ChitchatMessage>;

/// A transport between a chitchat and the test.
struct PinnedGossipWire {
    inbox: Mutex<Option<PinnedInbox>>,
    sent: mpsc::UnboundedSender<ChitchatMessage>,
}

struct PinnedGossipSocket {
    inbox: PinnedInbox,
    sent: mpsc::UnboundedSender<ChitchatMessage>,
}

#[async_trait]
impl Transport for PinnedGossipWire {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let inbox = self.inbox.lock().take().expect("it is opened once");
        let sent = self.sent.clone();
        Ok(Box::new(PinnedGossipSocket { inbox, sent }))
    }
}

#[async_trait]
impl Socket for PinnedGossipSocket {
    async fn send(&mut self, _: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        self.sent.send(message)?;
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        match self.inbox.recv().await {
            Some(message) => Ok((address(9), message)),
            None => std::future::pending().await,
        }
    }
}

fn address(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7400))
}

/// A chitchat on `host` that gossips `facts`, with the first message of `kind` that it sends. It is given `message`.
async fn gossip(
    host: u8,
    facts: Vec<(String, String)>,
    message: Option<&[u8]>,
    kind: fn(&ChitchatMessage) -> bool,
) -> (ChitchatHandle, Vec<u8>) {
    let interval = Duration::from_secs(1);
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(NodeId::from_bytes([host; 32]).to_string(), 5, address(host)),
        cluster_id: Digest::from_bytes([0xc1; 32]).to_string(),
        gossip_interval: interval,
        listen_addr: address(host),
        seed_nodes: vec![address(9).to_string()],
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: interval,
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let (inject, inbox) = mpsc::unbounded_channel();
    let (sent, mut outbox) = mpsc::unbounded_channel();
    let inbox = Mutex::new(Some(inbox));
    let handle = spawn_chitchat(config, facts, &PinnedGossipWire { inbox, sent })
        .await
        .unwrap();
    if let Some(mut message) = message {
        inject
            .send(ChitchatMessage::deserialize(&mut message).unwrap())
            .unwrap();
    }
    let answer = async {
        loop {
            let message = outbox.recv().await.expect("it gossips");
            if kind(&message) {
                return message.serialize_to_vec();
            }
        }
    };
    let answer = tokio::time::timeout(interval * 10, answer).await;
    (handle, answer.expect("it answers"))
}

/// The crate `chitchat` defines these bytes: an update that changes them would split a cluster's gossip during a
/// rolling upgrade.
#[tokio::test(start_paused = true)]
async fn gossip_of_a_released_version_is_read() {
    let (_asks, syn) = gossip(1, Vec::new(), None, |message| {
        matches!(message, ChitchatMessage::Syn { .. })
    })
    .await;
    let mut stored = Vec::new();
    compare_pinned("gossip-syn.txt", |file| stored = file.written("SYN", &syn));
    let is_syn_ack = |message: &ChitchatMessage| matches!(message, ChitchatMessage::SynAck { .. });
    let (_tells, syn_ack) = gossip(2, facts().to_pairs(), Some(&stored), is_syn_ack).await;
    // It is compressed, and another version of the compression may write it otherwise.
    compare_pinned("gossip-syn-ack.txt", |file| stored = file.stored("SYN-ACK", || syn_ack));
    let is_ack = |message: &ChitchatMessage| matches!(message, ChitchatMessage::Ack { .. });
    let (hears, _) = gossip(3, Vec::new(), Some(&stored), is_ack).await;
    let state_of_receiver = hears.chitchat();
    let state_of_receiver = state_of_receiver.lock().await;
    let sender = state_of_receiver
        .node_states()
        .iter()
        .find(|(id, _)| id.gossip_advertise_addr == address(2));
    let (id, state) = sender.expect("it has heard of node 2");
    assert_eq!(
        (&*id.node_id, id.generation_id),
        (&*NodeId::from_bytes([2; 32]).to_string(), 5)
    );
    assert_eq!(NodeFacts::from_pairs(state.key_values()), facts());
}

#[tokio::test(start_paused = true)]
async fn an_ack_is_sent_only_if_it_has_facts() {
    let is_syn = |message: &ChitchatMessage| matches!(message, ChitchatMessage::Syn { .. });
    let is_syn_ack = |message: &ChitchatMessage| matches!(message, ChitchatMessage::SynAck { .. });
    let is_ack = |message: &ChitchatMessage| matches!(message, ChitchatMessage::Ack { .. });
    let (_first, syn) = gossip(1, Vec::new(), None, is_syn).await;
    let (_second, syn_ack) = gossip(2, Vec::new(), Some(&syn), is_syn_ack).await;
    for (pairs, is_sent) in [(Vec::new(), false), (facts().to_pairs(), true)] {
        let (_third, ack) = gossip(3, pairs, Some(&syn_ack), is_ack).await;
        let message = ChitchatMessage::deserialize(&mut &ack[..]).unwrap();
        assert_eq!(exchange::bytes_to_send(&message), is_sent.then(|| ack.into()));
    }
}
