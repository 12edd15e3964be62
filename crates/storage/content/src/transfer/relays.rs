//! Decides who passes a chunk on to whom. It reads no clock.
//!
//! A holder sends a chunk to the first node that asks, and refers each later one to the node before it. So the holder sends one
//! copy, nobody sends more than it receives, and the order of the requests rules out a cycle. A long chain would be slow, so one
//! taker in eight is named twice, a different one for each segment. Rejected: BitTorrent's rarest-first, which needs every node's
//! map of chunks, and delivers in an order that a streaming reader cannot use.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use revoada_attest::NodeId;

use super::{limits, routes};
use crate::ContentAddress;

/// The nodes that have recently asked this one for chunks.
#[derive(Default)]
pub(super) struct RelayTable {
    lines: HashMap<(ContentAddress, u32), RelayLine>,
    /// The keys of the lines, the oldest first.
    order: VecDeque<(ContentAddress, u32)>,
}

#[derive(Default)]
struct RelayLine {
    /// The takers that have not been named to another yet.
    relays: VecDeque<NodeId>,
    /// The newest takers, each with the relay that it was told.
    referrals: VecDeque<(NodeId, NodeId)>,
    takers: u32,
    asked: Duration,
}

impl RelayTable {
    /// Records a request, and returns the node that is to answer it; none for this one.
    pub fn assign(&mut self, address: ContentAddress, chunk: u32, taker: NodeId, now: Duration) -> Option<NodeId> {
        let key = (address, chunk);
        if !self.lines.contains_key(&key) {
            if self.order.len() >= limits::RELAY_LINES_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.lines.remove(&oldest);
            }
            self.order.push_back(key);
        }
        let line = self.lines.entry(key).or_default();
        if now > line.asked + limits::RELAY_AGE_MAX {
            *line = RelayLine::default();
        }
        line.asked = now;
        line.relays.retain(|relay| *relay != taker);
        let relay = line.relays.pop_front();
        line.relays.push_back(taker);
        line.takers = line.takers.saturating_add(1);
        let is_fork = line.takers > limits::RELAY_FORK_PERIOD
            && line.takers % limits::RELAY_FORK_PERIOD == routes::turn_of(chunk) % limits::RELAY_FORK_PERIOD;
        if is_fork && line.relays.len() < limits::RELAYS_PER_CHUNK_MAX {
            line.relays.push_back(taker);
        }
        line.referrals.retain(|(referred, _)| *referred != taker);
        if let Some(relay) = relay {
            line.referrals.truncate(limits::RELAYS_PER_CHUNK_MAX - 1);
            line.referrals.push_front((taker, relay));
        }
        relay
    }

    /// Takes the return of a taker whose relay has let it down. That relay is not named for the chunks that it has asked for so
    /// far, or each taker in turn would wait for it.
    pub fn withdraw_relay_of(&mut self, address: ContentAddress, chunk: u32, taker: NodeId) {
        let Some(relay) = self.lines.get_mut(&(address, chunk)).and_then(|line| {
            let place = line.referrals.iter().position(|(referred, _)| *referred == taker)?;
            line.referrals.remove(place).map(|(_, relay)| relay)
        }) else {
            return;
        };
        for (_, line) in self.lines.iter_mut().filter(|((of, _), _)| *of == address) {
            line.relays.retain(|named| *named != relay);
        }
    }
}
