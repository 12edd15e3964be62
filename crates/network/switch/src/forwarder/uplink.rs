//! The two ways out of the switch: its UDP socket, and its node, which has TLS links to the other nodes.
//!
//! Consecutive datagrams of equal length for one peer leave in one system call. When the socket's buffer is full, batches
//! wait in a backlog, and the loop stops reading the devices that they came from.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Instant;

use rustix::event::epoll::EventFlags;
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery};
use serde::Serialize;

use super::{Source, Watched};
use crate::channel;
use crate::limits::{
    BACKLOG_BYTES_MAX, BACKLOG_TIME_MAX, BATCH_BYTES_MAX, BATCH_DATAGRAMS_MAX, RECEIVE_BUFFER_BYTES, SEND_BUFFER_BYTES,
};
use crate::peer_id::PeerId;
use crate::protocol::{DATAGRAMS_TAG, RelayedDatagrams};
use crate::system::{self, ReceivedDatagrams};

/// The receiver of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    Udp(SocketAddr),
    Tls(PeerId),
}

/// A batch that waits for room in the socket's buffer.
struct DeferredBatch {
    to: SocketAddr,
    datagram_bytes: usize,
    bytes: Vec<u8>,
}

struct UdpPort {
    socket: Watched<UdpSocket>,
    can_segment: bool,
}

impl UdpPort {
    fn bind(epoll: &Rc<OwnedFd>, address: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        channel::set_send_buffer(&socket, SEND_BUFFER_BYTES);
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER_BYTES)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_BYTES));
        // A router with a small MTU may fragment the datagrams, because its ICMP messages are often filtered.
        let _ = sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DONT);
        Ok(Self {
            can_segment: system::enable_udp_offloads(&socket),
            socket: Watched::new(epoll, socket, Source::Udp)?,
        })
    }

    /// Sends a batch, and returns the part for which the socket has no room. Other errors lose datagrams, as a network does.
    fn send<'a>(&self, to: SocketAddr, mut bytes: &'a [u8], datagram_bytes: usize) -> &'a [u8] {
        if self.can_segment && bytes.len() > datagram_bytes {
            match system::send_segmented(&self.socket.file, to, bytes, datagram_bytes as u16) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return bytes,
                // The kernel does not fragment segments for a small MTU, and some devices cannot take them at all.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EMSGSIZE | libc::EIO)) => {}
                _ => return &[],
            }
        }
        while !bytes.is_empty() {
            let (datagram, rest) = bytes.split_at(datagram_bytes.min(bytes.len()));
            match self.socket.file.send_to(datagram, to) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                _ => bytes = rest,
            }
        }
        bytes
    }
}

pub(super) struct Uplink {
    epoll: Rc<OwnedFd>,
    listen: SocketAddr,
    udp: Result<UdpPort, String>,
    node: Option<Watched<OwnedFd>>,
    /// The receiver of the open batch, and the length of its first datagram.
    batch: Option<(Destination, usize)>,
    buffer: Vec<u8>,
    used: usize,
    backlog: VecDeque<DeferredBatch>,
    backlog_bytes: usize,
    /// The last time at which the backlog was empty or got shorter.
    progress_at: Instant,
    has_deferred: bool,
    dropped: u64,
}

impl Uplink {
    pub fn new(epoll: &Rc<OwnedFd>, listen: SocketAddr, now: Instant) -> Self {
        Self {
            epoll: Rc::clone(epoll),
            listen,
            udp: UdpPort::bind(epoll, listen).map_err(|error| error.to_string()),
            node: None,
            batch: None,
            buffer: vec![0; BATCH_BYTES_MAX],
            used: 0,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            progress_at: now,
            has_deferred: false,
            dropped: 0,
        }
    }

    /// Tries again to bind a port that was taken, and gives up a backlog that does not move.
    pub fn tick(&mut self, now: Instant) {
        if self.udp.is_err() {
            self.udp = UdpPort::bind(&self.epoll, self.listen).map_err(|error| error.to_string());
        }
        self.flush();
        self.send_backlog(now);
    }

    pub fn udp_error(&self) -> Option<&String> {
        self.udp.as_ref().err()
    }

    /// Returns the number of datagrams for which there was no room.
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    pub fn is_congested(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Returns true if a batch has gone into the backlog since the last call.
    pub fn take_deferral(&mut self) -> bool {
        std::mem::take(&mut self.has_deferred)
    }

    /// Adds a datagram of this length to the open batch, and returns its place for the caller to fill.
    pub fn reserve(&mut self, to: Destination, length: usize) -> &mut [u8] {
        let fits = self.batch.is_some_and(|(receiver, each)| {
            let has_room = self.used + length <= BATCH_BYTES_MAX && self.used < each * BATCH_DATAGRAMS_MAX;
            receiver == to && length <= each && self.used.is_multiple_of(each) && has_room
        });
        if !fits {
            self.flush();
            self.batch = Some((to, length));
        }
        self.used += length;
        &mut self.buffer[self.used - length..self.used]
    }

    /// Sends a datagram in a batch of its own.
    pub fn send(&mut self, to: Destination, datagram: &[u8]) {
        self.flush();
        self.reserve(to, datagram.len()).copy_from_slice(datagram);
        self.flush();
    }

    /// Sends the open batch.
    pub fn flush(&mut self) {
        let Some((to, datagram_bytes)) = self.batch.take() else {
            return;
        };
        let bytes = &self.buffer[..std::mem::take(&mut self.used)];
        match (to, &self.udp, &self.node) {
            (Destination::Udp(to), Ok(udp), _) => {
                let rest = match self.backlog.is_empty() {
                    true => udp.send(to, bytes, datagram_bytes),
                    false => bytes,
                };
                if rest.is_empty() {
                    return;
                }
                self.has_deferred = true;
                if self.backlog_bytes + rest.len() > BACKLOG_BYTES_MAX {
                    self.dropped += rest.len().div_ceil(datagram_bytes) as u64;
                    return;
                }
                if self.backlog.is_empty() {
                    udp.socket.wait_for(EventFlags::IN | EventFlags::OUT);
                    self.progress_at = Instant::now();
                }
                self.backlog_bytes += rest.len();
                self.backlog.push_back(DeferredBatch {
                    to,
                    datagram_bytes,
                    bytes: rest.to_vec(),
                });
            }
            (Destination::Tls(peer), _, Some(node)) => {
                let header = RelayedDatagrams::header(peer, datagram_bytes, bytes.len());
                let parts = [&[DATAGRAMS_TAG][..], &header, bytes].map(IoSlice::new);
                if channel::send(&node.file, &parts, None).is_err() {
                    self.dropped += bytes.len().div_ceil(datagram_bytes) as u64;
                }
            }
            _ => {}
        }
    }

    /// Sends as much of the backlog as the socket takes.
    pub fn send_backlog(&mut self, now: Instant) {
        let Some(udp) = self.udp.as_ref().ok().filter(|_| !self.backlog.is_empty()) else {
            return;
        };
        while let Some(batch) = self.backlog.front_mut() {
            let left = udp.send(batch.to, &batch.bytes, batch.datagram_bytes).len();
            if left < batch.bytes.len() {
                self.progress_at = now;
            }
            if left > 0 && now < self.progress_at + BACKLOG_TIME_MAX {
                self.backlog_bytes -= batch.bytes.drain(..batch.bytes.len() - left).len();
                return;
            }
            self.dropped += left.div_ceil(batch.datagram_bytes) as u64;
            self.backlog_bytes -= batch.bytes.len();
            self.backlog.pop_front();
        }
        self.has_deferred = false;
        udp.socket.wait_for(EventFlags::IN);
    }

    pub fn receive(&self, buffer: &mut [u8]) -> Option<ReceivedDatagrams> {
        system::receive_joined(&self.udp.as_ref().ok()?.socket.file, buffer).ok()
    }

    pub const fn has_node(&self) -> bool {
        self.node.is_some()
    }

    pub fn set_node(&mut self, node: Option<Watched<OwnedFd>>) {
        if let Some(node) = &node {
            channel::set_send_buffer(&node.file, RECEIVE_BUFFER_BYTES);
        }
        self.node = node;
    }

    pub fn receive_from_node(&self, buffer: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
        channel::receive(&self.node.as_ref().ok_or(ErrorKind::NotConnected)?.file, buffer)
    }

    /// Sends a message to the node. Returns false if the socket has no room.
    pub fn tell_node(&self, message: &impl Serialize) -> bool {
        let (Some(node), Ok(json)) = (&self.node, serde_json::to_vec(message)) else {
            return false;
        };
        channel::send(&node.file, &[IoSlice::new(&json)], None).is_ok()
    }
}
