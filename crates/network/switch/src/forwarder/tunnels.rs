//! The tunnels of a switch. A peer has one only from its first packet until its session expires, three minutes after the last.

use std::collections::BTreeMap;
use std::time::Instant;

use revoada_net::random::insecure_random_u64;

use super::tunnel::{Origin, Tunnel, TunnelKeys};
use super::uplink::{Destination, Uplink};
use crate::limits::TURN_HANDSHAKES_MAX;
use crate::packet::Frame;
use crate::path::Path;
use crate::peer_id::PeerId;
use crate::protocol::SwitchReport;
use crate::table::{DropReason, SwitchTable};
use crate::wireguard::{DatagramKind, HandshakeGate, Initiator, SwitchKey};

/// The most tunnels over TLS that keep probing without packets, so that the report about them stays true.
const IDLE_RELAYED_MAX: usize = 64;

pub(super) struct Tunnels {
    gate: HandshakeGate,
    tunnels: BTreeMap<PeerId, Tunnel>,
    /// The peers by the indexes of their tunnels.
    indexes: BTreeMap<u32, PeerId>,
    handshakes_left: usize,
    /// A tunnel cannot wait for the next tick.
    is_urgent: bool,
}

impl Tunnels {
    pub fn new(key: SwitchKey) -> Self {
        Self {
            gate: HandshakeGate::new(key),
            tunnels: BTreeMap::new(),
            indexes: BTreeMap::new(),
            handshakes_left: 0,
            is_urgent: false,
        }
    }

    /// Returns the tunnel to a peer, which it creates if necessary.
    fn open(&mut self, table: &SwitchTable, peer: PeerId, now: Instant) -> &mut Tunnel {
        self.tunnels.entry(peer).or_insert_with(|| {
            let mut tunnel = Tunnel::new(peer, now);
            tunnel.replace_keys(new_keys(&self.gate, &mut self.indexes, table, peer));
            tunnel
        })
    }

    /// Returns the tunnel to a peer, and watches its path.
    fn use_tunnel(&mut self, table: &SwitchTable, peer: PeerId, now: Instant) -> &mut Tunnel {
        self.is_urgent |= self.tunnels.get(&peer).is_none_or(|old| !old.choice.is_watched(now));
        let tunnel = self.open(table, peer, now);
        tunnel.choice.used(now);
        tunnel
    }

    /// Makes a handshake with a peer that has endpoints, and tests the path.
    pub fn wake(&mut self, table: &SwitchTable, peer: PeerId, now: Instant) {
        if table.has_endpoints_on(peer) {
            self.use_tunnel(table, peer, now);
        }
    }

    /// Follows a change of a peer's record.
    pub fn follow_record(&mut self, table: &SwitchTable, peer: PeerId, now: Instant) {
        let record = table.peers().get(&peer);
        if let Some(tunnel) = self.tunnels.get_mut(&peer) {
            match (&mut tunnel.keys, record) {
                (Some(keys), Some(record)) if keys.record.key == record.key => {
                    (keys.record, keys.address) = (*record, record.address);
                }
                _ => {
                    let keys = new_keys(&self.gate, &mut self.indexes, table, peer);
                    if let Some(old) = tunnel.replace_keys(keys) {
                        self.indexes.remove(&old.index);
                    }
                }
            }
        }
        if record.is_some() {
            self.wake(table, peer, now);
        }
    }

    pub fn examine(&mut self, table: &SwitchTable, peer: PeerId, now: Instant) {
        self.use_tunnel(table, peer, now).examine(now);
        self.is_urgent = true;
    }

    /// Returns true if [`Self::tick`] is due at once.
    pub fn take_urgency(&mut self) -> bool {
        std::mem::take(&mut self.is_urgent)
    }

    pub const fn begin_turn(&mut self) {
        self.handshakes_left = TURN_HANDSHAKES_MAX;
    }

    /// Sends a frame to a peer, and returns the number of its packets.
    pub fn send(
        &mut self,
        table: &SwitchTable,
        peer: PeerId,
        frame: Frame<'_>,
        uplink: &mut Uplink,
        now: Instant,
    ) -> Result<usize, DropReason> {
        self.use_tunnel(table, peer, now).send(frame, uplink, now)
    }

    /// Handles a datagram. If it has a container's packet, returns the peer and the length of the packet in `into`.
    pub fn receive(
        &mut self,
        table: &SwitchTable,
        origin: Origin,
        datagram: &[u8],
        into: &mut [u8],
        uplink: &mut Uplink,
        now: Instant,
    ) -> Result<Option<(PeerId, usize)>, DropReason> {
        let peer = match DatagramKind::of(datagram).ok_or(DropReason::Malformed)? {
            DatagramKind::Indexed(index) => *self.indexes.get(&index).ok_or(DropReason::Malformed)?,
            DatagramKind::Initiation => {
                let left = self.handshakes_left.checked_sub(1).ok_or(DropReason::Congested)?;
                let initiator = self.gate.examine(origin.address(), datagram);
                if matches!(initiator, Initiator::Claims(_) | Initiator::Invalid) {
                    self.handshakes_left = left;
                }
                match (initiator, origin) {
                    (Initiator::Claims(key), _) => table.peer_with(key).ok_or(DropReason::Spoofed)?,
                    (Initiator::NeedsCookie(cookie), Origin::Udp(from)) => {
                        uplink.send(Destination::Udp(from), &cookie);
                        return Ok(None);
                    }
                    (Initiator::NeedsCookie(_), Origin::Tls) => return Err(DropReason::Congested),
                    (Initiator::Stranger | Initiator::Invalid, _) => return Err(DropReason::Malformed),
                }
            }
        };
        let length = self
            .open(table, peer, now)
            .receive(origin, datagram, into, uplink, now)?;
        Ok(length.map(|length| (peer, length)))
    }

    /// Runs the timers of all tunnels, and drops the unused ones. Returns true if any path is watched.
    pub fn tick(&mut self, table: &SwitchTable, uplink: &mut Uplink, now: Instant) -> bool {
        self.gate.tick();
        let (mut is_busy, mut relayed) = (false, 0);
        self.tunnels.retain(|peer, tunnel| {
            let is_relayed = tunnel.choice.path() == Path::Tls && tunnel.is_established();
            if is_relayed && relayed < IDLE_RELAYED_MAX && table.has_endpoints_on(*peer) {
                relayed += 1;
                tunnel.choice.used(now);
            }
            tunnel.tick(uplink, now);
            is_busy |= tunnel.choice.is_watched(now);
            let is_unused = tunnel.is_unused(now);
            if let Some(keys) = tunnel.keys.as_ref().filter(|_| is_unused) {
                self.indexes.remove(&keys.index);
            }
            !is_unused
        });
        is_busy
    }

    /// Adds the state of the tunnels to a report.
    pub fn describe(&self, report: &mut SwitchReport, now: Instant) {
        for (peer, tunnel) in &self.tunnels {
            if tunnel.keys.is_none() || tunnel.choice.is_silent(now) {
                report.unanswered.insert(*peer);
            }
            if tunnel.choice.is_relayed(now) {
                report.relayed.insert(*peer);
            }
            report
                .probes
                .extend(tunnel.examination_result().map(|result| (*peer, result)));
        }
    }
}

/// Makes the sessions with a peer whose key is known, and gives them an index. That is random, so that the datagrams for an
/// earlier switch find no tunnel.
fn new_keys(
    gate: &HandshakeGate,
    indexes: &mut BTreeMap<u32, PeerId>,
    table: &SwitchTable,
    peer: PeerId,
) -> Option<TunnelKeys> {
    let record = *table.peers().get(&peer)?;
    let mut candidates = std::iter::repeat_with(|| (insecure_random_u64() >> 40) as u32);
    let index = candidates.find(|index| !indexes.contains_key(index))?;
    indexes.insert(index, peer);
    Some(TunnelKeys {
        record,
        index,
        sessions: gate.sessions_with(record.key, index),
        address: record.address,
    })
}
