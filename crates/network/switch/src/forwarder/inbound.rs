//! Decrypted packets on their way to the devices: checks them against the table, and joins the segments of a connection.

use std::net::Ipv4Addr;

use super::ports::Ports;
use crate::limits::MTU;
use crate::packet::Addresses;
use crate::packet::coalesce::JoinedPacket;
use crate::peer_id::PeerId;
use crate::protocol::DropCounts;
use crate::table::{DropReason, SwitchTable};
use crate::wireguard::HANDSHAKE_BYTES_MAX;

/// Room for the segments of one joined packet with their headers, and for the longest datagram.
const BUFFER_BYTES: usize = 192 << 10;

pub(super) struct InboundPackets {
    me: PeerId,
    /// Packets are decrypted into it, one behind the other.
    buffer: Vec<u8>,
    used: usize,
    joined: JoinedPacket,
    /// The sender and the destination of the joined packet.
    route: Option<(PeerId, Ipv4Addr)>,
}

impl InboundPackets {
    pub fn new(me: PeerId) -> Self {
        Self {
            me,
            buffer: vec![0; BUFFER_BYTES],
            used: 0,
            joined: JoinedPacket::default(),
            route: None,
        }
    }

    /// Returns the place for the content of a datagram of this length, which is below 64 KiB.
    pub fn room_for(&mut self, length: usize, ports: &Ports, drops: &mut DropCounts) -> &mut [u8] {
        if self.used + length.max(HANDSHAKE_BYTES_MAX) > self.buffer.len() {
            self.flush(ports, drops);
        }
        &mut self.buffer[self.used..]
    }

    /// Takes the packet of `length` that a peer's datagram has put into that place.
    pub fn add(&mut self, peer: PeerId, length: usize, table: &SwitchTable, ports: &Ports, drops: &mut DropCounts) {
        let place = self.used..self.used + length;
        let addresses = Addresses::parse(&self.buffer[place.clone()]).filter(|_| length <= MTU);
        let Some(Addresses { source, destination }) = addresses else {
            return drops.count(DropReason::Malformed);
        };
        // A segment that is joined has the addresses of the first one, which the table has admitted.
        if self.route != Some((peer, destination)) || !self.joined.join(&self.buffer, place.clone()) {
            if let Err(reason) = table.admit(self.me, peer, source, destination) {
                return drops.count(reason);
            }
            self.flush(ports, drops);
            self.buffer.copy_within(place, 0);
            self.joined.start(&self.buffer, 0..length);
            self.route = Some((peer, destination));
        }
        self.used += length;
    }

    /// Writes the joined packet to its device.
    pub fn flush(&mut self, ports: &Ports, drops: &mut DropCounts) {
        self.used = 0;
        if let Some((_, destination)) = self.route.take() {
            self.joined.finish(&mut self.buffer, |pieces| {
                if let Err(reason) = ports.write(destination, pieces) {
                    drops.count(reason);
                }
            });
        }
    }
}
