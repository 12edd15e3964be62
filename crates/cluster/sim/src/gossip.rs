//! Gossip of simulated nodes: heartbeats spread from node to node, and production's own failure detector evaluates
//! them.
//!
//! It uses production's sender over the nodes' authenticated links, so a node receives nothing through a gate that
//! refuses it. The facts of a node are read from a shared board instead of the messages: chitchat's encoding is not
//! under test.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::StreamExt;
use openraft_rt::Instant as _;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::consensus::peers::AddressBook;
use revoada_mesh::membership::{
    AnnounceFacts, DetectorThresholds, FailureDetector, GossipPeer, GossipSender, GossipView, NodeFacts,
};
use revoada_mesh::runtime::{PeriodicTimer, Runtime};
use revoada_mesh::transport::{ConnectionHandler, NodeTransport};
use tokio::sync::watch;

use crate::entropy::SeededRng;
use crate::runtime::{ProcessInstant, SimNodeRuntime};
use crate::wire::{MachineIndex, SimNetwork};

/// Number of peers that a node sends to in each round (the same as chitchat's).
const TOLD_PER_ROUND: usize = 3;

/// The author of some facts, and the facts.
type PublishedFacts = (NodeId, Arc<NodeFacts>);

/// All facts that the nodes ever published about themselves, by place.
#[derive(Debug, Default)]
pub struct FactsBoard {
    published: Mutex<BTreeMap<MachineIndex, Vec<PublishedFacts>>>,
    /// Pairs of a node and an observer that ignores gossip about it.
    hidden: Mutex<BTreeSet<(MachineIndex, MachineIndex)>>,
}

impl FactsBoard {
    /// Makes `observer` ignore all further gossip about `node`, also after a restart. Other messages still arrive.
    pub fn hide(&self, node: MachineIndex, observer: MachineIndex) {
        self.hidden.lock().insert((node, observer));
    }

    fn put(&self, place: MachineIndex, id: NodeId, facts: &NodeFacts) -> u64 {
        let mut board = self.published.lock();
        let told = board.entry(place).or_default();
        if told.last().is_none_or(|(by, last)| *by != id || **last != *facts) {
            told.push((id, Arc::new(facts.clone())));
        }
        told.len() as u64 - 1
    }

    fn get(&self, place: MachineIndex, version: u64) -> Option<PublishedFacts> {
        self.published.lock().get(&place)?.get(version as usize).cloned()
    }
}

/// Identity of a gossiping process.
#[derive(Debug, Clone, Copy)]
pub struct GossipIdentity {
    /// Its place.
    pub place: MachineIndex,
    /// The id of its key.
    pub id: NodeId,
    /// The number of its start, as production counts it.
    pub generation: u64,
}

/// The parts through which a gossiping process reaches its peers.
pub struct GossipNetwork {
    /// The node's authenticated links.
    pub transport: Arc<NodeTransport<SimNodeRuntime>>,
    /// The addresses of its peers.
    pub book: Arc<AddressBook>,
    /// The simulated network.
    pub net: Arc<SimNetwork>,
}

/// The newest gossip state of one process.
#[derive(Debug, Clone, Copy)]
struct GossipEntry {
    generation: u64,
    heartbeat: u64,
    version: u64,
}

#[derive(Debug)]
struct SimGossipState {
    me: MachineIndex,
    id: NodeId,
    known: BTreeMap<MachineIndex, GossipEntry>,
}

/// Gossip of one process.
pub struct SimGossip {
    state: Arc<Mutex<SimGossipState>>,
    board: Arc<FactsBoard>,
    view: watch::Receiver<GossipView<SimNodeRuntime>>,
    handler: ConnectionHandler<SimNodeRuntime>,
}

impl SimGossip {
    /// Starts to gossip as `speaker`, in the calling process. It knows the `first` places without gossip.
    pub fn start(
        speaker: GossipIdentity,
        first: Vec<MachineIndex>,
        board: Arc<FactsBoard>,
        facts: &NodeFacts,
        GossipNetwork { transport, book, net }: GossipNetwork,
        judgement: DetectorThresholds,
        chance: SeededRng,
    ) -> Arc<Self> {
        let me = speaker.place;
        let newest = GossipEntry {
            generation: speaker.generation,
            heartbeat: 1,
            version: board.put(me, speaker.id, facts),
        };
        let state = Arc::new(Mutex::new(SimGossipState {
            me,
            id: speaker.id,
            known: BTreeMap::from([(me, newest)]),
        }));
        let shared = (state.clone(), board.clone());
        let handler: ConnectionHandler<SimNodeRuntime> = Arc::new(move |mut connection| {
            let (heard, board) = shared.clone();
            Box::pin(async move {
                while let Some(Ok(frame)) = connection.frames.next().await {
                    heard.lock().hear(frame, &board);
                }
            })
        });
        let (sender, view) = watch::channel(GossipView::<SimNodeRuntime>::new());
        let places = KnownPlaces {
            board: board.clone(),
            book: book.clone(),
            net,
            first,
        };
        SimNodeRuntime::detach(spread(state.clone(), transport, places, judgement, chance));
        SimNodeRuntime::detach(look(state.clone(), (board.clone(), book), judgement, sender));
        Arc::new(Self {
            state,
            board,
            view,
            handler,
        })
    }

    /// Returns the membership view, which follows the gossip.
    pub fn view(&self) -> watch::Receiver<GossipView<SimNodeRuntime>> {
        self.view.clone()
    }

    /// Returns the listener's handler for gossip connections.
    pub fn handler(&self) -> ConnectionHandler<SimNodeRuntime> {
        self.handler.clone()
    }
}

#[async_trait]
impl AnnounceFacts for SimGossip {
    async fn announce(&self, facts: &NodeFacts) {
        let mut state = self.state.lock();
        let me = state.me;
        let version = self.board.put(me, state.id, facts);
        if let Some(known) = state.known.get_mut(&me) {
            known.version = version;
        }
    }
}

impl SimGossipState {
    fn speak(&self) -> Bytes {
        let mut frame = BytesMut::with_capacity(self.known.len() * 26);
        for (place, known) in &self.known {
            frame.put_u16_le(*place as u16);
            frame.put_u64_le(known.generation);
            frame.put_u64_le(known.heartbeat);
            frame.put_u64_le(known.version);
        }
        frame.freeze()
    }

    fn hear(&mut self, mut frame: BytesMut, board: &FactsBoard) {
        let hidden = board.hidden.lock();
        while frame.remaining() >= 26 {
            let place = MachineIndex::from(frame.get_u16_le());
            let told = GossipEntry {
                generation: frame.get_u64_le(),
                heartbeat: frame.get_u64_le(),
                version: frame.get_u64_le(),
            };
            let newer = self
                .known
                .get(&place)
                .is_none_or(|known| (told.generation, told.heartbeat) > (known.generation, known.heartbeat));
            if place != self.me && newer && !hidden.contains(&(place, self.me)) {
                self.known.insert(place, told);
            }
        }
    }
}

/// Finds the addresses of other nodes.
struct KnownPlaces {
    board: Arc<FactsBoard>,
    book: Arc<AddressBook>,
    net: Arc<SimNetwork>,
    first: Vec<MachineIndex>,
}

impl KnownPlaces {
    /// Returns the address that this node knows of a place whose facts it has; otherwise that of its host name.
    fn address(&self, place: MachineIndex, known: Option<&GossipEntry>) -> SocketAddr {
        let facts = known.and_then(|known| self.board.get(place, known.version));
        let known = facts.and_then(|(id, _)| self.book.address(&id));
        known.unwrap_or_else(|| self.net.address_of(place))
    }
}

/// Sends the gossip state to some peers in each round.
async fn spread(
    state: Arc<Mutex<SimGossipState>>,
    transport: Arc<NodeTransport<SimNodeRuntime>>,
    places: KnownPlaces,
    judgement: DetectorThresholds,
    mut chance: SeededRng,
) {
    let mut gossip_sender = GossipSender::new(transport);
    let mut ticks = PeriodicTimer::<SimNodeRuntime>::every(judgement.interval);
    loop {
        ticks.tick().await;
        let (mut others, message) = {
            let mut state = state.lock();
            let me = state.me;
            if let Some(known) = state.known.get_mut(&me) {
                known.heartbeat += 1;
            }
            let known: BTreeSet<MachineIndex> = places.first.iter().chain(state.known.keys()).copied().collect();
            let others: Vec<MachineIndex> = known.into_iter().filter(|place| *place != me).collect();
            (others, state.speak())
        };
        for _ in 0..TOLD_PER_ROUND.min(others.len()) {
            let told = others.swap_remove(chance.below(others.len() as u64) as usize);
            let known = state.lock().known.get(&told).copied();
            gossip_sender.send(places.address(told, known.as_ref()), message.clone());
        }
    }
}

/// Updates the membership view like production's gossip.
async fn look(
    state: Arc<Mutex<SimGossipState>>,
    (board, book): (Arc<FactsBoard>, Arc<AddressBook>),
    judgement: DetectorThresholds,
    view: watch::Sender<GossipView<SimNodeRuntime>>,
) {
    let mut detector = FailureDetector::new(judgement);
    // Cache of the board: with many nodes, most facts are unchanged.
    let mut read: BTreeMap<MachineIndex, (u64, PublishedFacts)> = BTreeMap::new();
    let mut ticks = PeriodicTimer::<SimNodeRuntime>::every(judgement.interval / 2);
    loop {
        ticks.tick().await;
        let now = ProcessInstant::now();
        let state = state.lock();
        view.send_if_modified(|view| {
            let mut changed = false;
            for (place, known) in &state.known {
                let is_new = read.get(place).is_none_or(|(version, _)| *version != known.version);
                if is_new && let Some(told) = board.get(*place, known.version) {
                    read.insert(*place, (known.version, told));
                }
                let Some((_, (id, facts))) = read.get(place) else {
                    continue;
                };
                let id = *id;
                let mut peer = view.get_mut(&id);
                if id == state.id {
                    continue;
                }
                let generation = book.store_from_gossip(id, facts, known.generation);
                if peer.as_ref().is_some_and(|peer| peer.generation > generation) {
                    continue;
                }
                detector.record(id, generation, known.heartbeat, now);
                let membership = detector.judge(&id, now);
                let Some(address) = book.address(&id) else { continue };
                book.update_leader(id, facts, membership != MemberLiveness::Dead);
                let since = match &peer {
                    Some(peer) if peer.membership == membership => peer.since,
                    _ => now,
                };
                let is_same = peer.as_ref().is_some_and(|peer| {
                    (peer.since, peer.address, peer.generation) == (since, address, generation)
                        && peer.membership == membership
                        && peer.facts == *facts
                });
                if is_same {
                    continue;
                }
                changed = true;
                let newest = GossipPeer {
                    membership,
                    since,
                    address,
                    facts: facts.clone(),
                    generation,
                };
                match &mut peer {
                    Some(peer) => **peer = newest,
                    None => drop(view.insert(id, newest)),
                }
            }
            changed
        });
    }
}
