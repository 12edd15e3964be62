//! Forwards UDP to replicas.
//!
//! Each client gets a socket of its own towards one replica, so that the replica's answers can be told apart. An answer
//! leaves from the address that the client has sent to, which may be the floating one.

use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use nix::libc;
use nix::sys::socket::{self, ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, sockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;

use crate::limits::{UDP_FLOWS_MAX, UDP_IDLE_TIME};
use crate::routing::{ForwardedPort, PortRole};
use crate::state::ProxyState;
use crate::table::ListenAddress;
use crate::upstream::dialer::Dialer;

const DATAGRAM_BYTES_MAX: usize = 65_535;
/// The most datagrams of one client that wait. Further ones are dropped.
const QUEUE_MAX: usize = 256;

/// A UDP port of the machine.
pub struct UdpPort {
    pub address: ListenAddress,
    pub socket: UdpSocket,
    pub state: Arc<ProxyState>,
    pub dialer: Arc<Dialer>,
    /// Cancelled when the port is closed.
    pub closed: CancellationToken,
}

/// A client, and the address of this machine that it uses.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct FlowKey {
    client: SocketAddr,
    local: Option<IpAddr>,
}

type FlowQueue = mpsc::Sender<Vec<u8>>;

/// The clients of a port, in two generations. When the newer one is full, those that are only in the older one end.
#[derive(Default)]
struct FlowTable {
    newer: HashMap<FlowKey, FlowQueue>,
    older: HashMap<FlowKey, FlowQueue>,
}

/// Makes a socket report the destination of each datagram.
pub fn report_destinations(socket: &UdpSocket) -> io::Result<()> {
    Ok(match socket.local_addr()? {
        SocketAddr::V4(_) => socket::setsockopt(socket, sockopt::Ipv4PacketInfo, &true),
        SocketAddr::V6(_) => socket::setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true),
    }?)
}

impl UdpPort {
    /// Forwards datagrams until `stop`. The answers to earlier ones still pass after that, until the port is closed.
    pub async fn serve(self: Arc<Self>, stop: CancellationToken) {
        let (mut flows, mut sweeps) = (FlowTable::default(), interval(UDP_IDLE_TIME));
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let readable = Interest::READABLE;
            let received = tokio::select! {
                received = self.socket.async_io(readable, || self.receive(&mut buffer)) => received,
                _ = sweeps.tick() => {
                    flows.newer.retain(|_, queue| !queue.is_closed());
                    flows.older.retain(|_, queue| !queue.is_closed());
                    continue;
                }
                () = stop.cancelled() => break,
            };
            if let Ok((length, key)) = received
                && let Some(queue) = flows.queue(key, || self.start_flow(key))
            {
                drop(queue.try_send(buffer[..length].to_vec()));
            }
        }
        for queue in flows.newer.values().chain(flows.older.values()) {
            queue.closed().await;
        }
    }

    fn start_flow(self: &Arc<Self>, key: FlowKey) -> Option<FlowQueue> {
        let PortRole::Forward(target) = self.state.routing().ports.get(&self.address)?.clone() else {
            return None;
        };
        target.counters.count_request();
        let (port, (queue, datagrams)) = (self.clone(), mpsc::channel(QUEUE_MAX));
        tokio::spawn(async move {
            let closed = port.closed.child_token();
            if let Some(Err(_)) = closed.run_until_cancelled(port.relay(key, &target, datagrams)).await {
                target.counters.count_failure();
            }
        });
        Some(queue)
    }

    /// Passes the datagrams of one client and their answers. The client moves on when its replica is withdrawn.
    async fn relay(&self, key: FlowKey, target: &ForwardedPort, mut queue: mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
        let mut waiting = queue.recv().await;
        while let Some(first) = waiting.take() {
            // UDP has no end to wait for, so a client does not count as a use of the replica.
            let endpoint = Arc::clone(&*target.service.pick(None).ok_or(io::ErrorKind::NotConnected)?);
            let exchange = async {
                let replica = self.dialer.connect_udp(&endpoint.key.replica).await?;
                replica.send(&first).await?;
                loop {
                    tokio::select! {
                        datagram = queue.recv() => match datagram {
                            Some(datagram) if !endpoint.is_withdrawn() => drop(replica.send(&datagram).await?),
                            other => return Ok(other),
                        },
                        answer = receive_answer(&replica) => {
                            let answer = answer?;
                            endpoint.note_reached();
                            drop(self.socket.async_io(Interest::WRITABLE, || self.send(key, &answer)).await);
                        }
                        () = sleep(UDP_IDLE_TIME) => return Ok(None),
                    }
                }
            };
            waiting = exchange.await.inspect_err(|error| endpoint.note_unreachable(error))?;
        }
        Ok(())
    }

    fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, FlowKey)> {
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(libc::in6_pktinfo));
        let descriptor = self.socket.as_raw_fd();
        let message =
            socket::recvmsg::<SockaddrStorage>(descriptor, &mut parts, Some(&mut control), MsgFlags::empty())?;
        let local = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(info.ipi_spec_dst.s_addr.to_ne_bytes().into()),
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(info.ipi6_addr.s6_addr.into()),
            _ => None,
        });
        let client = message.address.and_then(|address| {
            let ipv4 = address.as_sockaddr_in().map(|address| SocketAddr::from(*address));
            ipv4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::from(*address)))
        });
        let client = client.ok_or(io::ErrorKind::InvalidData)?;
        Ok((message.bytes, FlowKey { client, local }))
    }

    fn send(&self, key: FlowKey, datagram: &[u8]) -> io::Result<usize> {
        let send = |control: &[ControlMessage<'_>]| {
            let (parts, client) = ([IoSlice::new(datagram)], SockaddrStorage::from(key.client));
            socket::sendmsg(
                self.socket.as_raw_fd(),
                &parts,
                control,
                MsgFlags::empty(),
                Some(&client),
            )
        };
        let in_addr = |address: Ipv4Addr| libc::in_addr {
            s_addr: u32::from_ne_bytes(address.octets()),
        };
        Ok(match key.local {
            Some(IpAddr::V4(local)) => send(&[ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr(local),
                ipi_addr: in_addr(Ipv4Addr::UNSPECIFIED),
            })]),
            Some(IpAddr::V6(local)) => send(&[ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo {
                ipi6_addr: libc::in6_addr {
                    s6_addr: local.octets(),
                },
                ipi6_ifindex: 0,
            })]),
            None => send(&[]),
        }?)
    }
}

/// Receives a datagram without holding a buffer while it waits. Cancel-safe.
async fn receive_answer(replica: &UdpSocket) -> io::Result<Vec<u8>> {
    let receive = || {
        let mut answer = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        let spare = rustix::buffer::spare_capacity(&mut answer);
        rustix::net::recv(replica, spare, rustix::net::RecvFlags::empty())?;
        Ok(answer)
    };
    replica.async_io(Interest::READABLE | Interest::ERROR, receive).await
}

impl FlowTable {
    /// Returns the queue of a client. `start` makes one if it has none.
    fn queue(&mut self, key: FlowKey, start: impl FnOnce() -> Option<FlowQueue>) -> Option<&FlowQueue> {
        if self.newer.get(&key).is_none_or(FlowQueue::is_closed) {
            let known = self.older.remove(&key).filter(|queue| !queue.is_closed());
            if self.newer.len() >= UDP_FLOWS_MAX / 2 {
                self.older = std::mem::take(&mut self.newer);
            }
            self.newer.insert(key, known.or_else(start)?);
        }
        self.newer.get(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_clients_ends_the_silent_ones_and_keeps_an_active_one() {
        let (mut flows, mut started) = (FlowTable::default(), Vec::new());
        for port in (2..20_000).flat_map(|port| [1, port]) {
            let client = SocketAddr::from(([192, 0, 2, 1], port));
            flows.queue(FlowKey { client, local: None }, || {
                let (queue, datagrams) = mpsc::channel(1);
                started.push(datagrams);
                Some(queue)
            });
        }
        assert_eq!(started.len(), 19_999);
        assert!(!started[0].is_closed() && started[1].is_closed());
        assert!(started.iter().filter(|flow| !flow.is_closed()).count() <= UDP_FLOWS_MAX);
    }
}
