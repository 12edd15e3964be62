//! The loop of the switch process: one thread that serves the devices, the UDP socket and its node in turn.
//!
//! Each source that is ready gets a limited amount of work in each round, so a container that floods the switch loses its
//! own packets in its own device's queue, and delays the others by one turn.

mod inbound;
mod ports;
mod tunnel;
mod tunnels;
mod uplink;
mod withdrawn;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, IoSlice};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};

use self::inbound::InboundPackets;
use self::ports::Ports;
use self::tunnel::Origin;
use self::tunnels::Tunnels;
use self::uplink::Uplink;
use self::withdrawn::WithdrawnAddresses;
use crate::channel;
use crate::limits::{FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, MTU, PORT_TURN_PACKETS, UPLINK_TURN_PACKETS};
use crate::packet::{Addresses, Frame, VIRTIO_HEADER_BYTES};
use crate::protocol::{ControlMessage, DropCounts, SwitchLaunch, SwitchOrder, SwitchReport};
use crate::table::{DropReason, EntryKey, SwitchTable, TableChange};
use crate::wireguard::SwitchKey;

/// The interval of the timers while a path is watched or the UDP socket is congested.
const BUSY_TICK: Duration = Duration::from_millis(50);
/// Their interval otherwise.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The time without a node and without a device after which the switch exits.
const ORPHAN_TIME: Duration = Duration::from_secs(3);
/// The most sources in one round.
const EVENTS_MAX: usize = 256;

/// A descriptor that the loop waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Listener,
    Node,
    Udp,
    Holder(Ipv4Addr),
    Device(Ipv4Addr),
}

impl Source {
    fn data(self) -> EventData {
        let (kind, address) = match self {
            Self::Listener => (0, 0),
            Self::Node => (1, 0),
            Self::Udp => (2, 0),
            Self::Holder(address) => (3, address.to_bits()),
            Self::Device(address) => (4, address.to_bits()),
        };
        EventData::new_u64(kind << 32 | u64::from(address))
    }

    fn of(data: EventData) -> Self {
        let address = Ipv4Addr::from_bits(data.u64() as u32);
        match data.u64() >> 32 {
            0 => Self::Listener,
            1 => Self::Node,
            2 => Self::Udp,
            3 => Self::Holder(address),
            _ => Self::Device(address),
        }
    }
}

/// A descriptor in the loop's epoll set. Closing it would not remove it from the set while a holder has it open too.
struct Watched<T: AsFd> {
    file: T,
    source: Source,
    epoll: Rc<OwnedFd>,
}

impl<T: AsFd> Watched<T> {
    fn new(epoll: &Rc<OwnedFd>, file: T, source: Source) -> io::Result<Self> {
        epoll::add(epoll, &file, source.data(), EventFlags::IN)?;
        let epoll = Rc::clone(epoll);
        Ok(Self { file, source, epoll })
    }

    fn wait_for(&self, events: EventFlags) {
        let _ = epoll::modify(&self.epoll, &self.file, self.source.data(), events);
    }
}

impl<T: AsFd> Drop for Watched<T> {
    fn drop(&mut self) {
        let _ = epoll::delete(&self.epoll, &self.file);
    }
}

/// The state of the switch process.
pub(crate) struct Forwarder {
    launch: SwitchLaunch,
    epoll: Rc<OwnedFd>,
    listener: Watched<OwnedFd>,
    table: SwitchTable,
    /// The entries that the present connection of the node has not named yet.
    unconfirmed: BTreeSet<EntryKey>,
    withdrawn: WithdrawnAddresses,
    ports: Ports,
    tunnels: Tunnels,
    uplink: Uplink,
    inbound: InboundPackets,
    drops: DropCounts,
    acknowledged: u64,
    /// The last report, without its counters; none if the node waits for one.
    reported: Option<SwitchReport>,
    now: Instant,
}

impl Forwarder {
    /// Does everything that may need privileges: it binds the UDP port, and connects to the holders.
    pub fn start(launch: SwitchLaunch, key: SwitchKey, table: SwitchTable, listener: OwnedFd) -> io::Result<Self> {
        let (epoll, now) = (Rc::new(epoll::create(epoll::CreateFlags::CLOEXEC)?), Instant::now());
        let mut forwarder = Self {
            listener: Watched::new(&epoll, listener, Source::Listener)?,
            ports: Ports::new(&epoll),
            tunnels: Tunnels::new(key),
            uplink: Uplink::new(&epoll, launch.listen, now),
            inbound: InboundPackets::new(launch.node),
            unconfirmed: BTreeSet::new(),
            withdrawn: WithdrawnAddresses::default(),
            drops: DropCounts::default(),
            acknowledged: 0,
            reported: None,
            launch,
            epoll,
            table,
            now,
        };
        for (address, socket) in forwarder.table.ports() {
            forwarder.ports.connect(*address, channel::connect(socket).ok());
        }
        // The peers still encrypt for the sessions of the switch before this one.
        for peer in forwarder.table.peers().keys() {
            forwarder.tunnels.wake(&forwarder.table, *peer, now);
        }
        Ok(forwarder)
    }

    /// Forwards packets until the switch has no work left, or should be replaced because it has lost its monitor.
    pub fn run(mut self, has_monitor: impl Fn() -> bool) -> io::Result<()> {
        let (mut events, mut buffer) = (Vec::with_capacity(EVENTS_MAX), vec![0; MESSAGE_BYTES_MAX]);
        let (mut next_tick, mut needed_at) = (self.now, self.now);
        loop {
            let limit = next_tick.saturating_duration_since(self.now).try_into().ok();
            match epoll::wait(&self.epoll, spare_capacity(&mut events), limit.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => self.now = Instant::now(),
                Err(error) => return Err(error.into()),
            }
            for event in events.drain(..) {
                match Source::of(event.data) {
                    Source::Listener => self.accept_node(),
                    Source::Node => self.serve_node(&mut buffer),
                    Source::Udp => self.serve_udp(&mut buffer),
                    Source::Holder(address) => self.ports.serve_holder(address),
                    Source::Device(address) => self.serve_device(address, &mut buffer[..FRAME_BYTES_MAX]),
                }
                self.uplink.flush();
            }
            if self.tunnels.take_urgency() || self.now >= next_tick {
                let is_busy = self.tunnels.tick(&self.table, &mut self.uplink, self.now);
                self.uplink.tick(self.now);
                next_tick = self.now + if is_busy { BUSY_TICK } else { IDLE_TICK };
                if self.uplink.has_node() || !self.ports.is_empty() {
                    needed_at = self.now;
                }
                if self.now > needed_at + ORPHAN_TIME || (self.uplink.has_node() && !has_monitor()) {
                    return Ok(());
                }
                self.report();
            } else if self.reported.is_none() {
                self.report();
            }
            match self.uplink.is_congested() {
                true => next_tick = next_tick.min(self.now + BUSY_TICK),
                false => self.ports.resume_all(),
            }
        }
    }

    /// Forwards the packets of one container, for one turn.
    fn serve_device(&mut self, port: Ipv4Addr, buffer: &mut [u8]) {
        let mut work = 0;
        while work < PORT_TURN_PACKETS {
            let Some(length) = self.ports.read(port, buffer) else {
                return;
            };
            match self.forward(port, &mut buffer[..length]) {
                Ok(packets) => work += packets,
                Err(reason) => {
                    self.drops.count(reason);
                    work += 1;
                }
            }
            if self.uplink.take_deferral() {
                // The link is full. Every container may add to the backlog once, and then waits until that is sent.
                self.uplink.flush();
                self.uplink.take_deferral();
                return self.ports.pause(port);
            }
        }
        self.uplink.flush();
        if self.uplink.take_deferral() {
            self.ports.pause(port);
        }
    }

    /// Forwards one frame from a device. Returns the work that this took, in packets.
    fn forward(&mut self, port: Ipv4Addr, bytes: &mut [u8]) -> Result<usize, DropReason> {
        // The kernel of each container asks for IPv6 routers.
        if bytes.get(VIRTIO_HEADER_BYTES).is_some_and(|first| first >> 4 == 6) {
            return Ok(1);
        }
        let frame = Frame::parse(bytes).ok_or(DropReason::Malformed)?;
        let Addresses { source, destination } = frame.addresses;
        let route = self.table.route(self.launch.node, port, source, destination);
        if route == Err(DropReason::Unreachable)
            && self.withdrawn.is_gone(destination, self.now)
            && let Some(reset) = frame.reset()
        {
            self.ports.write(port, &[IoSlice::new(&reset)])?;
        }
        let node = route?;
        if node != self.launch.node {
            return self.tunnels.send(&self.table, node, frame, &mut self.uplink, self.now);
        }
        self.ports.write(destination, &[IoSlice::new(frame.as_bytes())])?;
        Ok(frame.as_bytes().len().div_ceil(MTU))
    }

    fn serve_udp(&mut self, buffer: &mut [u8]) {
        self.uplink.send_backlog(self.now);
        self.tunnels.begin_turn();
        let mut work = 0;
        while work < UPLINK_TURN_PACKETS {
            let Some(received) = self.uplink.receive(buffer) else {
                break;
            };
            let datagrams = buffer[..received.total_bytes].chunks(received.datagram_bytes);
            work += self.receive(Origin::Udp(received.from), datagrams).max(1);
        }
        self.inbound.flush(&self.ports, &mut self.drops);
    }

    /// Handles datagrams of other switches, and returns their number.
    fn receive<'a>(&mut self, origin: Origin, datagrams: impl Iterator<Item = &'a [u8]>) -> usize {
        let mut count = 0;
        for datagram in datagrams {
            count += 1;
            let into = self.inbound.room_for(datagram.len(), &self.ports, &mut self.drops);
            match self
                .tunnels
                .receive(&self.table, origin, datagram, into, &mut self.uplink, self.now)
            {
                Ok(Some((peer, length))) => self
                    .inbound
                    .add(peer, length, &self.table, &self.ports, &mut self.drops),
                Ok(None) => {}
                Err(reason) => self.drops.count(reason),
            }
        }
        count
    }

    /// A new connection replaces the old one, because a node has one at a time.
    fn accept_node(&mut self) {
        let accepted = channel::accept(&self.listener.file);
        if let Ok(node) = accepted.and_then(|node| Watched::new(&self.epoll, node, Source::Node)) {
            self.uplink.set_node(Some(node));
            self.uplink.tell_node(&self.launch);
            self.unconfirmed = self.table.entry_keys().collect();
            (self.acknowledged, self.reported) = (0, None);
        }
    }

    fn serve_node(&mut self, buffer: &mut [u8]) {
        self.tunnels.begin_turn();
        let mut work = 0;
        while work < UPLINK_TURN_PACKETS {
            let (length, descriptor) = match self.uplink.receive_from_node(buffer) {
                Ok(received) => received,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => {
                    self.uplink.set_node(None);
                    break;
                }
            };
            work += 1;
            match ControlMessage::parse(&buffer[..length]) {
                Some(ControlMessage::Json(order)) => self.obey(order, descriptor),
                Some(ControlMessage::Datagrams(record)) => work += self.receive(Origin::Tls, record.datagrams()),
                None => self.drops.count(DropReason::Malformed),
            }
        }
        self.inbound.flush(&self.ports, &mut self.drops);
    }

    fn obey(&mut self, order: SwitchOrder, descriptor: Option<OwnedFd>) {
        match order {
            SwitchOrder::Change(change) => self.apply(change, descriptor),
            SwitchOrder::DeleteOthers => {
                for key in std::mem::take(&mut self.unconfirmed) {
                    self.apply(TableChange::deletion(key), None);
                }
            }
            SwitchOrder::Probe(peer) => self.tunnels.examine(&self.table, peer, self.now),
            SwitchOrder::Ping(number) => (self.acknowledged, self.reported) = (number, None),
        }
    }

    fn apply(&mut self, change: TableChange, holder: Option<OwnedFd>) {
        let key = change.key();
        self.unconfirmed.remove(&key);
        match &change {
            TableChange::Port(address, Some(_)) => self.ports.connect(*address, holder),
            TableChange::Port(address, None) => self.ports.remove(*address),
            _ if self.table.entry(key) == change => return,
            TableChange::Endpoint(address, endpoint) => self.withdrawn.note(*address, endpoint.is_none(), self.now),
            TableChange::Peer(..) => {}
        }
        self.table.apply(change);
        if let EntryKey::Peer(peer) = key {
            self.tunnels.follow_record(&self.table, peer, self.now);
        }
    }

    /// Sends a report if the node waits for one, or if more than the counters has changed.
    fn report(&mut self) {
        if !self.uplink.has_node() {
            return;
        }
        let mut report = SwitchReport {
            acknowledged: self.acknowledged,
            closed_ports: self.ports.closed().clone(),
            udp_error: self.uplink.udp_error().cloned(),
            ..SwitchReport::default()
        };
        self.tunnels.describe(&mut report, self.now);
        if self.reported.as_ref() != Some(&report) {
            let mut drops = self.drops;
            drops.congested += self.uplink.dropped();
            let is_sent = self.uplink.tell_node(&SwitchReport {
                drops,
                ..report.clone()
            });
            self.reported = is_sent.then_some(report);
        }
    }
}
