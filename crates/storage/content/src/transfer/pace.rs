//! Adapts a download to its links, from the times that its chunks take. It reads no clock.
//!
//! A chunk that takes longer than the fastest one of the same node has waited in a queue, where Raft's heartbeats wait too, so
//! the window grows only while that delay is short (as in LEDBAT, RFC 6817). Rejected: a fixed window, which is either too small
//! for a fast link or seconds of queue on a slow one.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_net::backoff::Backoff;

use super::limits;

/// The speed of one download.
pub(super) struct FetchPace {
    window: usize,
    usual: Option<Duration>,
    parked: Option<ParkedStreak>,
    overtake_attempts: u32,
    senders: BTreeMap<NodeId, SenderPace>,
}

/// The chunks in a row that their senders did not have when they were asked.
#[derive(Clone, Copy)]
struct ParkedStreak {
    chunks: usize,
    began: Duration,
    lasted: Duration,
}

struct SenderPace {
    fastest: Duration,
    usual: Duration,
    slow_until: Duration,
}

impl FetchPace {
    pub fn new() -> Self {
        Self {
            window: limits::WINDOW_CHUNKS_MIN,
            usual: None,
            parked: None,
            overtake_attempts: 0,
            senders: BTreeMap::new(),
        }
    }

    /// Returns the number of chunks to have on their way.
    pub fn window(&self) -> usize {
        self.window
    }

    /// Returns the time after which a chunk is late.
    pub fn chunk_timeout(&self) -> Duration {
        (3 * self.usual.unwrap_or_default()).clamp(limits::REQUEST_TIMEOUT, limits::LINK_SILENCE_MAX)
    }

    /// Returns true if a node has recently been much slower than its rivals.
    pub fn is_slow(&self, node: &NodeId, now: Duration) -> bool {
        self.senders.get(node).is_some_and(|sender| now < sender.slow_until)
    }

    /// Returns true if the download keeps waiting for the node before it in a chain, which may be slower.
    ///
    /// The nodes of a chain of equal links wait too, and each change of their order leaves links idle. So the attempts back off.
    pub fn is_held_back(&self) -> bool {
        let doublings = self.overtake_attempts.saturating_mul(limits::OVERTAKE_WAIT_DOUBLINGS);
        let wait = Backoff::new(limits::OVERTAKE_WAIT_MIN, limits::OVERTAKE_WAIT_MAX).pause_after(doublings);
        self.parked
            .is_some_and(|streak| streak.chunks >= limits::PARKED_STREAK_MAX && streak.lasted >= wait)
    }

    /// Takes a chunk that its sender had to wait for. The download falls back, because nodes that keep passing each other get
    /// each chunk from another one, and then their links take turns at being idle.
    pub fn record_parked(&mut self, now: Duration) {
        let (chunks, began) = self.parked.map_or((0, now), |streak| (streak.chunks, streak.began));
        self.parked = Some(ParkedStreak {
            chunks: chunks + 1,
            began,
            lasted: now - began,
        });
        if self.window > limits::PARKED_WINDOW_CHUNKS {
            self.window -= 1;
        }
    }

    /// Takes the time from a request to its chunk. `rivals` could have sent it too.
    pub fn record(&mut self, node: NodeId, took: Duration, rivals: &[NodeId], now: Duration) {
        if self.is_held_back() {
            self.overtake_attempts += 1;
        }
        self.parked = None;
        let others = rivals.iter().filter(|rival| **rival != node);
        let best = others.filter_map(|rival| Some(self.senders.get(rival)?.usual)).min();
        let sender = self.senders.entry(node).or_insert(SenderPace {
            fastest: took,
            usual: took,
            slow_until: Duration::ZERO,
        });
        sender.fastest = sender.fastest.min(took);
        sender.usual = smooth(sender.usual, took);
        if best.is_some_and(|best| sender.usual.min(took) > limits::SLOW_FACTOR * best + limits::SLOW_MARGIN) {
            sender.slow_until = now + limits::SLOW_PAUSE_FACTOR * sender.usual;
        }
        self.usual = Some(smooth(self.usual.unwrap_or(took), took));
        let queued = took - sender.fastest;
        if queued < limits::QUEUE_DELAY {
            self.window = (self.window + 1).min(limits::WINDOW_CHUNKS_MAX);
        } else if queued > 2 * limits::QUEUE_DELAY {
            self.window = (self.window - 1).max(limits::WINDOW_CHUNKS_MIN);
        }
    }
}

fn smooth(usual: Duration, newest: Duration) -> Duration {
    (3 * usual + newest) / 4
}
