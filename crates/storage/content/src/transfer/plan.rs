//! Decides which chunk a download asks of which node. It reads no clock and sends nothing.
//!
//! Chunks are asked for in order, each from its own holder, on which all fetchers agree: that holder can then refer them to each
//! other (`relays`), once for each segment (`routes`). A node with a late chunk gets no new requests, and the chunk is asked for
//! elsewhere, but the first request stays open. A node that fails or lies is dropped. When no known node is left for a chunk, the
//! other members are probed.
//! Rejected: dropping a node after a timeout, which cannot tell a hanging node from a slow link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use revoada_attest::NodeId;

use super::limits;
use super::pace::FetchPace;
use super::routes::{self, SegmentRoute, SegmentRoutes};
use super::wire::ChunkRequestMode;

/// The state of one download. Times count from its start.
pub(super) struct FetchPlan {
    /// The nodes that are recorded to have the blob, sorted.
    holders: Vec<NodeId>,
    /// The other nodes that have offered a part of it.
    spares: Vec<NodeId>,
    /// The members that have not been probed; none before the search begins.
    unprobed: Option<VecDeque<NodeId>>,
    probed: usize,
    failed: BTreeSet<NodeId>,
    attempts: BTreeMap<u32, ChunkAttempt>,
    routes: SegmentRoutes,
    asks: BTreeMap<u64, OpenChunkRequest>,
    tickets: u64,
    /// The turn among the wanted ranges.
    turn: usize,
    pace: FetchPace,
    /// A chunk was stored since the failed nodes last got another chance.
    has_progress: bool,
    was_retried: bool,
}

/// The state of the node that a plan needs.
pub(super) struct FetchNeeds<'a> {
    /// The chunks that somebody waits for.
    pub wanted: &'a [Range<u32>],
    /// Returns the first missing chunk from a given one on.
    pub first_missing: &'a dyn Fn(u32) -> Option<u32>,
    /// Returns the other nodes in the order in which to probe them.
    pub members: &'a dyn Fn() -> Vec<NodeId>,
    /// The download's share of the node's window.
    pub window_max: usize,
}

impl FetchNeeds<'_> {
    /// Returns true if somebody waits for one of these chunks.
    fn lacks_any(&self, chunks: Range<u32>) -> bool {
        self.wanted.iter().any(|range| {
            let missing = (self.first_missing)(range.start.max(chunks.start));
            missing.is_some_and(|chunk| chunk < range.end.min(chunks.end))
        })
    }
}

/// A decision. Its ticket names the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchStep {
    Ask {
        ticket: u64,
        node: NodeId,
        chunk: u32,
        mode: ChunkRequestMode,
    },
    Probe {
        ticket: u64,
        node: NodeId,
    },
    /// No node delivers this chunk.
    GiveUp {
        chunk: u32,
    },
}

/// An answer other than the chunk itself, or the verdict on a chunk that has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkRequestOutcome {
    Parked,
    /// The node has named another; none if that one is not alive.
    Redirected(Option<NodeId>),
    Lacking,
    Offering,
    Stored,
    Failed,
}

#[derive(Default)]
struct ChunkAttempt {
    /// The node that a holder has just named.
    relay: Option<NodeId>,
    lacking: Vec<NodeId>,
    /// Others may already wait for this node's chunk, so a second referral could close a cycle.
    is_direct: bool,
}

struct OpenChunkRequest {
    node: NodeId,
    /// None for a probe.
    chunk: Option<u32>,
    mode: ChunkRequestMode,
    sent: Duration,
    is_parked: bool,
    stage: ChunkRequestStage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ChunkRequestStage {
    Sent,
    Late,
    Arrived,
}

impl FetchPlan {
    pub fn new() -> Self {
        Self {
            holders: Vec::new(),
            spares: Vec::new(),
            unprobed: None,
            probed: 0,
            failed: BTreeSet::new(),
            attempts: BTreeMap::new(),
            routes: SegmentRoutes::default(),
            asks: BTreeMap::new(),
            tickets: 0,
            turn: 0,
            pace: FetchPace::new(),
            has_progress: false,
            was_retried: false,
        }
    }

    pub fn add_holder(&mut self, node: NodeId) {
        if let Err(place) = self.holders.binary_search(&node) {
            self.holders.insert(place, node);
        }
    }

    /// Returns true if no chunk is on its way.
    pub fn is_idle(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Returns the node of a request that is still open.
    pub fn asked(&self, ticket: u64) -> Option<NodeId> {
        self.asks.get(&ticket).map(|ask| ask.node)
    }

    /// Returns the time at which [`Self::steps`] has to be called if nothing else happens.
    pub fn deadline(&self) -> Option<Duration> {
        let timeout = self.pace.chunk_timeout();
        self.asks.values().filter_map(|ask| ask.deadline(timeout)).min()
    }

    /// Returns everything that is to be done now.
    pub fn steps(&mut self, needs: &FetchNeeds<'_>, now: Duration) -> Vec<FetchStep> {
        self.expire(now);
        self.attempts.retain(|chunk, _| {
            needs.wanted.iter().any(|range| range.contains(chunk)) && (needs.first_missing)(*chunk) == Some(*chunk)
        });
        self.routes.retain(|segment| needs.lacks_any(segment));
        self.begin(needs);
        let timely = self.asks.values().filter(|ask| ask.stage != ChunkRequestStage::Late);
        let underway: Vec<u32> = timely.filter_map(|ask| ask.chunk).collect();
        let waiting = self.attempts.keys().filter(|chunk| !underway.contains(chunk));
        let mut steps = Vec::new();
        for chunk in waiting.copied().collect::<Vec<u32>>() {
            if !self.awaits_route(chunk) {
                self.request_next(chunk, needs, now, &mut steps);
            }
        }
        steps
    }

    /// Takes the arrival of a chunk. Returns its index if it is still needed; then a verdict has to follow.
    pub fn arrived(&mut self, ticket: u64, now: Duration) -> Option<u32> {
        let ask = self.asks.get_mut(&ticket)?;
        ask.stage = ChunkRequestStage::Arrived;
        match ask.is_parked {
            true => self.pace.record_parked(now),
            false => self.pace.record(ask.node, now - ask.sent, &self.holders, now),
        }
        let chunk = ask.chunk.filter(|chunk| self.attempts.contains_key(chunk));
        match chunk {
            Some(chunk) => self.routes.learn(chunk, SegmentRoute::Holders),
            None => drop(self.asks.remove(&ticket)),
        }
        chunk
    }

    pub fn answered(&mut self, ticket: u64, outcome: ChunkRequestOutcome) {
        let Some(mut ask) = self.asks.remove(&ticket) else {
            return;
        };
        match (outcome, ask.chunk) {
            (ChunkRequestOutcome::Parked, Some(_)) => {
                ask.is_parked = true;
                self.asks.insert(ticket, ask);
            }
            (ChunkRequestOutcome::Redirected(relay), Some(chunk)) if ask.mode == ChunkRequestMode::Shared => {
                if let Some(attempt) = self.attempts.get_mut(&chunk) {
                    attempt.relay = relay;
                    attempt.is_direct = true;
                    // A holder that has just fetched its own copy is still named as a relay.
                    let relay = relay.filter(|relay| !self.holders.contains(relay));
                    self.routes
                        .learn(chunk, relay.map_or(SegmentRoute::Holders, SegmentRoute::Relay));
                }
            }
            (ChunkRequestOutcome::Lacking, Some(chunk)) => {
                if let Some(attempt) = self.attempts.get_mut(&chunk) {
                    attempt.lacking.push(ask.node);
                }
            }
            (ChunkRequestOutcome::Stored, Some(chunk)) => {
                self.attempts.remove(&chunk);
                self.has_progress = true;
            }
            (ChunkRequestOutcome::Lacking, None) => {}
            (ChunkRequestOutcome::Offering, None) => self.spares.push(ask.node),
            _ => self.drop_node(ask.node),
        }
    }

    fn drop_node(&mut self, node: NodeId) {
        self.failed.insert(node);
        self.asks
            .retain(|_, ask| ask.node != node || ask.stage == ChunkRequestStage::Arrived);
    }

    fn expire(&mut self, now: Duration) {
        let timeout = self.pace.chunk_timeout();
        let mut silent = Vec::new();
        let is_due = |ask: &&mut OpenChunkRequest| ask.deadline(timeout).is_some_and(|deadline| deadline <= now);
        for ask in self.asks.values_mut().filter(is_due) {
            if ask.stage == ChunkRequestStage::Late {
                silent.push(ask.node);
            }
            ask.stage = ChunkRequestStage::Late;
            if let Some(attempt) = ask.chunk.and_then(|chunk| self.attempts.get_mut(&chunk)) {
                attempt.is_direct = true;
            }
        }
        for node in silent {
            self.drop_node(node);
        }
    }

    /// Fills the window with the next chunks of each wanted range in turn.
    ///
    /// A parked request takes no room on any link, so a download that is held back asks past it, and overtakes its relay.
    fn begin(&mut self, needs: &FetchNeeds<'_>) {
        let is_parked =
            |ask: &&OpenChunkRequest| self.pace.is_held_back() && ask.is_parked && ask.stage == ChunkRequestStage::Sent;
        let parked = self.asks.values().filter(is_parked).count();
        let room = self.pace.window().min(needs.window_max) + parked.min(limits::PARKED_CHUNKS_MAX);
        let mut exhausted = 0;
        while self.attempts.len() < room && exhausted < needs.wanted.len() {
            self.turn = (self.turn + 1) % needs.wanted.len();
            let range = &needs.wanted[self.turn];
            let first = (needs.first_missing)(range.start);
            let mut missing = std::iter::successors(first, |chunk| (needs.first_missing)(chunk + 1));
            match missing.find(|chunk| !self.attempts.contains_key(chunk)) {
                Some(chunk) if chunk < range.end => {
                    self.attempts.insert(chunk, ChunkAttempt::default());
                    // The route of the next segment is then known when its turn comes.
                    let head = routes::segment_of(chunk).end;
                    if head < range.end && (needs.first_missing)(head) == Some(head) {
                        self.attempts.entry(head).or_default();
                    }
                    exhausted = 0;
                }
                _ => exhausted += 1,
            }
        }
    }

    /// Returns true if the first chunk of this one's segment is asked for, and no holder has answered yet.
    fn awaits_route(&self, chunk: u32) -> bool {
        let head = routes::segment_of(chunk).start;
        chunk != head && self.attempts.contains_key(&head) && self.routes.of(chunk).is_none()
    }

    /// Finds the next node to ask for a chunk that is not on its way.
    fn request_next(&mut self, chunk: u32, needs: &FetchNeeds<'_>, now: Duration, steps: &mut Vec<FetchStep>) {
        if let Some((node, mode)) = self.choose(chunk, now) {
            let ticket = self.open(node, Some(chunk), mode, now);
            return steps.push(FetchStep::Ask {
                ticket,
                node,
                chunk,
                mode,
            });
        }
        let has_hope =
            self.sources_of(chunk).next().is_some() || self.asks.values().any(|ask| ask.chunk == Some(chunk));
        self.search(has_hope, needs, now, steps);
        if has_hope || self.asks.values().any(|ask| ask.chunk.is_none()) {
            return;
        }
        if self.is_worth_retrying(now) {
            self.forget_failures();
            return self.request_next(chunk, needs, now, steps);
        }
        self.attempts.remove(&chunk);
        steps.push(FetchStep::GiveUp { chunk });
    }

    fn choose(&mut self, chunk: u32, now: Duration) -> Option<(NodeId, ChunkRequestMode)> {
        let attempt = self.attempts.get_mut(&chunk)?;
        let route = self.routes.of(chunk).filter(|route| *route != SegmentRoute::EachChunk);
        if let Some(route) = route.filter(|_| !attempt.is_direct) {
            attempt.relay = route.relay();
            attempt.is_direct = true;
        }
        let (relay, is_direct) = (attempt.relay.take(), attempt.is_direct);
        if let Some(relay) = relay.filter(|relay| !self.failed.contains(relay) && !self.is_late(relay)) {
            return Some((relay, ChunkRequestMode::Relayed));
        }
        let timely = self.sources_of(chunk).filter(|node| !self.is_late(node));
        let node = timely.min_by_key(|node| self.pace.is_slow(node, now))?;
        if !is_direct {
            return Some((node, ChunkRequestMode::Shared));
        }
        self.routes.abandon(chunk);
        Some((node, ChunkRequestMode::Direct))
    }

    /// Returns the nodes that may have a chunk, its own holder first.
    fn sources_of(&self, chunk: u32) -> impl Iterator<Item = NodeId> {
        let lacking = self.attempts.get(&chunk).map_or(&[][..], |attempt| &attempt.lacking);
        let sources = rotated(&self.holders, chunk).chain(rotated(&self.spares, chunk));
        sources.filter(move |node| !self.failed.contains(node) && !lacking.contains(node))
    }

    fn is_late(&self, node: &NodeId) -> bool {
        let mut asks = self.asks.values();
        asks.any(|ask| ask.stage == ChunkRequestStage::Late && ask.node == *node)
    }

    /// Probes further members. With hope of a late chunk it stops early, so that a slow link does not call the whole cluster.
    fn search(&mut self, has_hope: bool, needs: &FetchNeeds<'_>, now: Duration, steps: &mut Vec<FetchStep>) {
        let is_probe = |ask: &&OpenChunkRequest| ask.chunk.is_none() && ask.stage == ChunkRequestStage::Sent;
        let mut probes = self.asks.values().filter(is_probe).count();
        while probes < limits::PROBES_MAX && !(has_hope && self.probed >= limits::SPECULATIVE_PROBES_MAX) {
            let unprobed = self.unprobed.get_or_insert_with(|| (needs.members)().into());
            let Some(node) = unprobed.pop_front() else {
                return;
            };
            if !self.holders.contains(&node) && !self.spares.contains(&node) && !self.failed.contains(&node) {
                let ticket = self.open(node, None, ChunkRequestMode::Direct, now);
                steps.push(FetchStep::Probe { ticket, node });
                probes += 1;
                self.probed += 1;
            }
        }
    }

    /// Returns true if the failures may be over: the download has advanced since, or a holder failed at once, as on a connection
    /// from before its restart.
    fn is_worth_retrying(&self, now: Duration) -> bool {
        let has_failed_holder = self.holders.iter().any(|holder| self.failed.contains(holder));
        self.has_progress || (!self.was_retried && has_failed_holder && now < limits::REQUEST_TIMEOUT)
    }

    fn forget_failures(&mut self) {
        self.failed.clear();
        for attempt in self.attempts.values_mut() {
            attempt.lacking.clear();
            attempt.is_direct = true;
        }
        self.unprobed = None;
        self.has_progress = false;
        self.was_retried = true;
    }

    fn open(&mut self, node: NodeId, chunk: Option<u32>, mode: ChunkRequestMode, now: Duration) -> u64 {
        let ask = OpenChunkRequest {
            node,
            chunk,
            mode,
            sent: now,
            is_parked: false,
            stage: ChunkRequestStage::Sent,
        };
        self.tickets += 1;
        self.asks.insert(self.tickets, ask);
        self.tickets
    }
}

impl OpenChunkRequest {
    /// Returns the time at which it becomes late, or at which its node counts as failed if it is late already.
    fn deadline(&self, timeout: Duration) -> Option<Duration> {
        let wait = match (self.stage, self.chunk) {
            (ChunkRequestStage::Arrived, _) => return None,
            (ChunkRequestStage::Sent, Some(_)) if self.is_parked => timeout + limits::PARKED_GRACE,
            (ChunkRequestStage::Sent, Some(_)) => timeout,
            (ChunkRequestStage::Sent, None) => limits::REQUEST_TIMEOUT,
            (ChunkRequestStage::Late, Some(_)) => limits::REPLY_WAIT_MAX,
            (ChunkRequestStage::Late, None) => limits::PROBE_WAIT_MAX,
        };
        Some(self.sent + wait)
    }
}

fn rotated(nodes: &[NodeId], chunk: u32) -> impl Iterator<Item = NodeId> {
    let (before, after) = nodes.split_at(routes::turn_of(chunk) as usize % nodes.len().max(1));
    after.iter().chain(before).copied()
}
