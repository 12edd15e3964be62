//! The sizes and budgets of the switch.

use std::time::Duration;

/// The MTU of the containers' devices. With WireGuard, UDP and IPv6 around it, a packet takes 1,360 bytes, which fits
/// into PPPoE, the networks of clouds and most VPNs.
pub const MTU: usize = 1_280;
/// The longest read from a TUN device: a virtio header and the longest IPv4 packet.
pub(crate) const FRAME_BYTES_MAX: usize = 10 + 65_535;
/// The most segments into which one packet is cut. A real TCP sender needs fewer even with the smallest usual MSS.
pub(crate) const SEGMENTS_MAX: usize = 1_500;
/// The most bytes in one send with UDP segmentation: the longest payload of UDP over IPv4.
pub(crate) const BATCH_BYTES_MAX: usize = 65_507;
/// The most datagrams in one such send (`UDP_MAX_SEGMENTS` of older kernels).
pub(crate) const BATCH_DATAGRAMS_MAX: usize = 64;
/// The longest message on the control socket.
pub(crate) const MESSAGE_BYTES_MAX: usize = 192 << 10;

/// The work for one device before the next one gets its turn, in packets of the size of the MTU.
pub(crate) const PORT_TURN_PACKETS: usize = 128;
/// The same for the UDP socket and the control socket, which carry the packets of many containers.
pub(crate) const UPLINK_TURN_PACKETS: usize = 512;
/// The most handshakes that are started by peers and examined in one turn.
pub(crate) const TURN_HANDSHAKES_MAX: usize = 32;
/// The handshakes per second over UDP above which a sender has to prove its address with a cookie.
pub(crate) const HANDSHAKES_PER_SECOND: u64 = 500;

/// The send buffer of the UDP socket. It is smaller than a network card's queue, so that packets wait in the switch,
/// which serves the containers in turn.
pub(crate) const SEND_BUFFER_BYTES: usize = 512 << 10;
/// The receive buffer of the UDP socket, and the send buffers of the control socket.
pub(crate) const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
/// The most bytes that wait for room in the send buffer.
pub(crate) const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// The time without progress after which they are dropped.
pub(crate) const BACKLOG_TIME_MAX: Duration = Duration::from_millis(500);
/// The most bytes that wait for the handshake with one peer.
pub(crate) const WAITING_BYTES_MAX: usize = 128 << 10;
/// The most batches of datagrams from the TLS links that wait in the node for its switch.
pub(crate) const DELIVERIES_MAX: usize = 64;
