//! The tunnel to one other switch: its sessions, its path, and the packets that wait for a handshake.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use super::uplink::{Destination, Uplink};
use crate::limits::WAITING_BYTES_MAX;
use crate::packet::Frame;
use crate::packet::probe::ProbePacket;
use crate::path::{Path, PathChoice};
use crate::peer_id::PeerId;
use crate::protocol::PeerProbe;
use crate::table::{DropReason, PeerRecord};
use crate::wireguard::{OVERHEAD_BYTES, Received, Sessions};

/// The time for which packets wait for a handshake, and for which a handshake of the peer may take.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// The time for which a check's probes are repeated, and their results reported.
const EXAMINATION_TIME: Duration = Duration::from_secs(6);
/// The interval of those probes.
const EXAMINATION_INTERVAL: Duration = Duration::from_millis(200);

/// The way by which a datagram has arrived.
#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    Udp(SocketAddr),
    Tls,
}

impl Origin {
    const fn path(self) -> Path {
        match self {
            Self::Udp(_) => Path::Udp,
            Self::Tls => Path::Tls,
        }
    }

    /// Returns the address for which WireGuard makes cookies.
    pub const fn address(self) -> IpAddr {
        match self {
            Self::Udp(from) => from.ip(),
            Self::Tls => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        }
    }

    /// Returns the way back to the sender.
    pub const fn reverse(self, peer: PeerId) -> Destination {
        match self {
            Self::Udp(from) => Destination::Udp(from),
            Self::Tls => Destination::Tls(peer),
        }
    }
}

/// The part of a tunnel that needs the peer's key.
pub(super) struct TunnelKeys {
    pub record: PeerRecord,
    /// The number by which the peer's datagrams name this tunnel.
    pub index: u32,
    pub sessions: Sessions,
    /// The source of the last authentic datagram. Behind NAT it differs from the record's address.
    pub address: SocketAddr,
}

/// The probes for `revoada network check`.
struct Examination {
    ends_at: Instant,
    next_at: Instant,
    result: PeerProbe,
}

pub(super) struct Tunnel {
    peer: PeerId,
    pub keys: Option<TunnelKeys>,
    pub choice: PathChoice,
    is_established: bool,
    /// The packets that wait for a handshake, with their total length and the time of the first.
    waiting: Vec<Vec<u8>>,
    waiting_bytes: usize,
    waiting_since: Instant,
    /// The last time at which the peer has begun a handshake.
    greeted_at: Option<Instant>,
    examination: Option<Examination>,
    /// The zero of the clock in probes.
    created_at: Instant,
}

impl Tunnel {
    pub const fn new(peer: PeerId, now: Instant) -> Self {
        Self {
            peer,
            keys: None,
            choice: PathChoice::new(),
            is_established: false,
            waiting: Vec::new(),
            waiting_bytes: 0,
            waiting_since: now,
            greeted_at: None,
            examination: None,
            created_at: now,
        }
    }

    /// Starts again with other keys, and returns the old ones.
    pub const fn replace_keys(&mut self, keys: Option<TunnelKeys>) -> Option<TunnelKeys> {
        (self.choice, self.is_established) = (PathChoice::new(), false);
        std::mem::replace(&mut self.keys, keys)
    }

    pub const fn is_established(&self) -> bool {
        self.is_established
    }

    /// Returns true if nothing is lost when the tunnel is dropped. Sessions expire at the same time on both sides.
    pub fn is_unused(&self, now: Instant) -> bool {
        !self.is_established && !self.choice.is_watched(now) && !self.was_greeted(now)
    }

    fn was_greeted(&self, now: Instant) -> bool {
        self.greeted_at.is_some_and(|at| now < at + HANDSHAKE_TIME_MAX)
    }

    pub fn examine(&mut self, now: Instant) {
        self.examination = Some(Examination {
            ends_at: now + EXAMINATION_TIME,
            next_at: now,
            result: PeerProbe::default(),
        });
    }

    pub fn examination_result(&self) -> Option<PeerProbe> {
        self.examination.as_ref().map(|examination| examination.result)
    }

    /// Encrypts a frame, or keeps it until there is a session. Returns the number of its packets.
    pub fn send(&mut self, frame: Frame<'_>, uplink: &mut Uplink, now: Instant) -> Result<usize, DropReason> {
        if !self.is_established && self.waiting_bytes >= WAITING_BYTES_MAX {
            return Err(DropReason::Congested);
        }
        let (mut count, path) = (0, self.choice.path());
        frame.into_packets(|packet| {
            count += 1;
            if self.is_established {
                return self.encrypt(packet, path, uplink);
            }
            if self.waiting.is_empty() {
                self.waiting_since = now;
            }
            self.waiting_bytes += packet.len();
            self.waiting.push(packet.to_vec());
        });
        Ok(count)
    }

    fn encrypt(&mut self, packet: &[u8], path: Path, uplink: &mut Uplink) {
        if let Some(keys) = self.keys.as_mut().filter(|_| self.is_established) {
            let place = uplink.reserve(destination(self.peer, keys, path), packet.len() + OVERHEAD_BYTES);
            keys.sessions.encrypt(packet, place);
        }
    }

    /// Sends a probe in a batch of its own, because a batch can pass where a single datagram does not.
    fn send_probe(&mut self, probe: ProbePacket, path: Path, uplink: &mut Uplink) {
        uplink.flush();
        self.encrypt(&probe.to_bytes(), path, uplink);
        uplink.flush();
    }

    fn ask(&mut self, path: Path, is_full_size: bool, uplink: &mut Uplink, now: Instant) {
        let probe = ProbePacket {
            is_answer: false,
            is_full_size,
            sent_us: self.clock_us(now),
        };
        self.send_probe(probe, path, uplink);
    }

    fn clock_us(&self, now: Instant) -> u32 {
        (now - self.created_at).as_micros() as u32
    }

    fn initiate(&mut self, path: Path, uplink: &mut Uplink) {
        if let Some(keys) = &mut self.keys
            && let Some(initiation) = keys.sessions.initiate()
        {
            uplink.send(destination(self.peer, keys, path), &initiation);
        }
    }

    /// Handles a datagram. Returns the length of the container's packet that it has put into `into`, if any.
    pub fn receive(
        &mut self,
        origin: Origin,
        datagram: &[u8],
        into: &mut [u8],
        uplink: &mut Uplink,
        now: Instant,
    ) -> Result<Option<usize>, DropReason> {
        let keys = self.keys.as_mut().ok_or(DropReason::Malformed)?;
        match keys.sessions.receive(origin.address(), datagram, into) {
            Received::Packet(length) => {
                self.heard(origin, uplink, now);
                match ProbePacket::parse(&into[..length]) {
                    Some(probe) => self.receive_probe(probe, origin.path(), uplink, now),
                    None => return Ok((length > 0).then_some(length)),
                }
            }
            Received::Established(length) => {
                uplink.send(origin.reverse(self.peer), &into[..length]);
                self.choice.answered(origin.path(), false, now);
                self.heard(origin, uplink, now);
            }
            Received::Answer(length) => {
                uplink.send(origin.reverse(self.peer), &into[..length]);
                self.greeted_at = Some(now);
            }
            // A handshake in the other direction does not depend on the peer's clock.
            Received::OldInitiation if !self.was_greeted(now) => {
                self.initiate(origin.path(), uplink);
                self.greeted_at = Some(now);
            }
            Received::OldInitiation | Received::Cookie => {}
            Received::Invalid => return Err(DropReason::Malformed),
        }
        Ok(None)
    }

    /// Notes a message that is authentic and not replayed. It has confirmed a session.
    fn heard(&mut self, origin: Origin, uplink: &mut Uplink, now: Instant) {
        self.choice.heard(origin.path(), now);
        let Some(keys) = &mut self.keys else {
            return;
        };
        if let Origin::Udp(from) = origin {
            keys.address = from;
        }
        self.is_established = self.is_established || keys.sessions.is_established();
        if self.is_established && !self.waiting.is_empty() {
            self.waiting_bytes = 0;
            for packet in std::mem::take(&mut self.waiting) {
                self.encrypt(&packet, self.choice.path(), uplink);
            }
        }
    }

    fn receive_probe(&mut self, mut probe: ProbePacket, path: Path, uplink: &mut Uplink, now: Instant) {
        if !probe.is_answer {
            probe.is_answer = true;
            return self.send_probe(probe, path, uplink);
        }
        self.choice.answered(path, probe.is_full_size, now);
        let round_trip_us = self.clock_us(now).wrapping_sub(probe.sent_us);
        if let Some(Examination { result, .. }) = &mut self.examination {
            let shortest = match (path, probe.is_full_size) {
                (Path::Udp, false) => &mut result.small_udp_us,
                (Path::Udp, true) => &mut result.udp_us,
                (Path::Tls, _) => &mut result.tls_us,
            };
            *shortest = Some(shortest.map_or(round_trip_us, |old| old.min(round_trip_us)));
        }
    }

    /// Sends the keepalives, probes and handshakes that are due.
    pub fn tick(&mut self, uplink: &mut Uplink, now: Instant) {
        if now >= self.waiting_since + HANDSHAKE_TIME_MAX {
            (self.waiting, self.waiting_bytes) = (Vec::new(), 0);
        }
        self.continue_examination(uplink, now);
        let Some(keys) = &mut self.keys else {
            return;
        };
        let message = keys.sessions.tick();
        self.is_established = keys.sessions.is_established();
        if self.choice.is_silent(now) {
            keys.address = keys.record.address;
        }
        // Without a session, the choice of the path decides about handshakes.
        if let Some(message) = message.filter(|_| self.is_established) {
            uplink.send(destination(self.peer, keys, self.choice.path()), &message);
        }
        let due = self.choice.due(self.is_established, now);
        due.probes.iter().for_each(|path| self.ask(*path, true, uplink, now));
        due.handshakes.iter().for_each(|path| self.initiate(*path, uplink));
    }

    fn continue_examination(&mut self, uplink: &mut Uplink, now: Instant) {
        self.examination.take_if(|examination| now >= examination.ends_at);
        let Some(examination) = self.examination.as_mut().filter(|one| !one.result.is_complete()) else {
            return;
        };
        self.choice.used(now);
        if self.is_established && now >= examination.next_at {
            examination.next_at = now + EXAMINATION_INTERVAL;
            for (path, is_full_size) in [(Path::Udp, false), (Path::Udp, true), (Path::Tls, true)] {
                self.ask(path, is_full_size, uplink, now);
            }
        }
    }
}

const fn destination(peer: PeerId, keys: &TunnelKeys, path: Path) -> Destination {
    match path {
        Path::Udp => Destination::Udp(keys.address),
        Path::Tls => Destination::Tls(peer),
    }
}
