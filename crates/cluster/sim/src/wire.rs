//! The network between simulated nodes: a faulty one, as TCP presents it.
//!
//! Links use connections, so the faults are those that a connection passes on. A lost segment is a pause, and
//! everything behind it waits. A cut in either direction stalls the connections over it, and breaks them after the
//! kernel's timeout. A reset loses all messages in flight, and the sender sends them again or does not know their
//! outcome. So Raft's messages are delayed, lost with their connection, repeated, and overtaken by those of a newer
//! one: if a device in between resets only one side, the other side continues to read the old messages while the same
//! ones are sent again. Rejected: losing or duplicating single frames of a connection. No network does that to TCP, and
//! the links may rely on it.

mod frames;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_mesh::runtime::Runtime;
use revoada_mesh::transport::{ConnectionHandler, NodeProtocol, NodeTransport, NodeWire, SecuredConnection};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::frames::SimFrames;
use crate::entropy::SeededRng;
use crate::executor::{SimInstant, SimRuntime, wake_at};
use crate::runtime::{SimNodeRuntime, SimProcess};

/// A place in the cluster, counted from 0.
pub type MachineIndex = usize;

/// Shortest and longest time until a lost segment is sent again, in milliseconds.
const RESEND_MS: (u64, u64) = (200, 400);
/// Shortest and longest time between a cut and the end of the connections over it, in milliseconds
/// (`limits::LINK_UNACKNOWLEDGED_MS_MAX` and the probes of an idle one).
const CUT_BORNE_MS: (u64, u64) = (3_000, 4_000);
/// Time after which a connection is no attempt any more that the other side is about to refuse.
const ESTABLISHED: Duration = Duration::from_secs(10);

/// Returns the address of a place that has got another one so many times.
fn address_of(place: MachineIndex, moves: u8) -> SocketAddr {
    let [high, low] = (place as u16 + 1).to_be_bytes();
    SocketAddr::from(([10, high, moves, low], 7_000))
}

/// Returns the place that has, or had, this address.
pub(crate) fn place_of(address: SocketAddr) -> Option<MachineIndex> {
    match address.ip() {
        std::net::IpAddr::V4(ip) => {
            let [_, high, _, low] = ip.octets();
            usize::from(u16::from_be_bytes([high, low])).checked_sub(1)
        }
        std::net::IpAddr::V6(_) => None,
    }
}

/// Delays and losses on the way from one place to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkQuality {
    /// The shortest time of a message, in microseconds.
    pub delay_us: u64,
    /// The most additional time, in microseconds.
    pub jitter_us: u64,
    /// Messages per thousand whose first transmission is lost.
    pub loss_permille: u64,
}

impl Default for LinkQuality {
    fn default() -> Self {
        Self {
            delay_us: 150,
            jitter_us: 250,
            loss_permille: 0,
        }
    }
}

/// A process that accepts connections.
struct SimListener {
    process: Arc<SimProcess>,
    transport: Arc<NodeTransport<SimNodeRuntime>>,
    handlers: Arc<BTreeMap<NodeProtocol, ConnectionHandler<SimNodeRuntime>>>,
}

struct SimNetworkState {
    chance: SeededRng,
    powered: BTreeSet<MachineIndex>,
    listeners: BTreeMap<MachineIndex, SimListener>,
    /// Number of faults that cut each way at the moment.
    cut: BTreeMap<(MachineIndex, MachineIndex), usize>,
    quality: BTreeMap<(MachineIndex, MachineIndex), LinkQuality>,
    connections: Vec<Weak<SimConnection>>,
    /// Number of connections that were opened.
    opened: u64,
    /// Number of times that a place has got another address.
    moves: BTreeMap<MachineIndex, u8>,
    messages: u64,
}

/// The network.
pub struct SimNetwork(Mutex<SimNetworkState>);

impl SimNetwork {
    /// Creates a network without faults between machines that are on.
    pub fn new(places: usize, chance: SeededRng) -> Arc<Self> {
        Arc::new(Self(Mutex::new(SimNetworkState {
            chance,
            powered: (0..places).collect(),
            listeners: BTreeMap::new(),
            cut: BTreeMap::new(),
            quality: BTreeMap::new(),
            connections: Vec::new(),
            opened: 0,
            moves: BTreeMap::new(),
            messages: 0,
        })))
    }

    /// Passes connections to `place` to a process from now on.
    pub fn listen(
        &self,
        place: MachineIndex,
        process: Arc<SimProcess>,
        transport: Arc<NodeTransport<SimNodeRuntime>>,
        handlers: BTreeMap<NodeProtocol, ConnectionHandler<SimNodeRuntime>>,
    ) {
        self.0.lock().listeners.insert(
            place,
            SimListener {
                process,
                transport,
                handlers: Arc::new(handlers),
            },
        );
    }

    /// Returns true if a process accepts connections to `place`.
    pub fn is_listening(&self, place: MachineIndex) -> bool {
        self.0.lock().listeners.contains_key(&place)
    }

    /// Returns true if a connection between two places can be opened.
    pub fn is_whole(&self, a: MachineIndex, b: MachineIndex) -> bool {
        self.0.lock().whole(a, b)
    }

    /// Waits for as long as one message on an open connection takes. Returns false if the kernel gives up on it, because the
    /// way is cut or a machine is off.
    pub async fn carry(&self, from: MachineIndex, to: MachineIndex) -> bool {
        let gives_up = SimInstant::now() + Duration::from_millis(CUT_BORNE_MS.0);
        while SimInstant::now() < gives_up {
            let (arrives, pause) = {
                let mut ways = self.0.lock();
                let are_on = ways.powered.contains(&from) && ways.powered.contains(&to);
                match are_on && !ways.cut.contains_key(&(from, to)) {
                    true => (true, ways.delay(from, to)),
                    false => (false, ways.chance.ms(RESEND_MS.0, RESEND_MS.1)),
                }
            };
            SimRuntime::sleep(pause).await;
            if arrives {
                return true;
            }
        }
        false
    }

    /// Removes the listener at `place`.
    pub fn deafen(&self, place: MachineIndex) {
        let listener = self.0.lock().listeners.remove(&place);
        // Dropping it can end connections, which lock the network.
        drop(listener);
    }

    /// Turns a machine off, which loses the messages to it without notice; or on, after which it does not know its old
    /// connections.
    pub fn power(&self, place: MachineIndex, on: bool) {
        let (changed, ends) = {
            let mut ways = self.0.lock();
            let changed = if on {
                ways.powered.insert(place)
            } else {
                ways.powered.remove(&place)
            };
            (changed, ways.live(|ends| ends.contains(&place)))
        };
        if !changed {
            return;
        }
        for connection in ends {
            if on {
                connection.break_now();
            } else {
                self.doom(&connection);
            }
        }
    }

    /// Returns the present address of a place.
    pub fn address_of(&self, place: MachineIndex) -> SocketAddr {
        self.0.lock().address_of(place)
    }

    /// Gives a place another address. Its connections end on its side; the others notice when they write, or by their
    /// probes.
    pub fn relocate(&self, place: MachineIndex) {
        let ends = {
            let mut ways = self.0.lock();
            let moves = ways.moves.entry(place).or_default();
            *moves = moves.wrapping_add(1);
            ways.live(|ends| ends.contains(&place))
        };
        for connection in ends {
            {
                let side = usize::from(connection.ends[0] != place);
                let mut state = connection.state.lock();
                state.half_broken[side] = true;
                state.wake();
            }
            self.doom(&connection);
            connection.accepted.notify_waiters();
        }
    }

    /// Cuts or repairs the way from one place to another; the other direction is another way.
    pub fn cut(&self, from: MachineIndex, to: MachineIndex, is_cut: bool) {
        let ends = {
            let mut ways = self.0.lock();
            if !ways.count_cut((from, to), is_cut) {
                return;
            }
            ways.live(|ends| *ends == [from, to] || *ends == [to, from])
        };
        for connection in ends {
            if is_cut {
                self.doom(&connection);
            } else {
                self.mend(&connection);
            }
        }
    }

    /// Repairs the whole network.
    pub fn heal(&self) {
        let cut: Vec<_> = {
            let mut ways = self.0.lock();
            ways.quality.clear();
            ways.cut.values_mut().for_each(|count| *count = 1);
            ways.cut.keys().copied().collect()
        };
        for (from, to) in cut {
            self.cut(from, to, false);
        }
    }

    /// Sets the quality of all ways.
    pub fn spoil(&self, places: usize, quality: LinkQuality) {
        let mut ways = self.0.lock();
        for from in 0..places {
            for to in (0..places).filter(|to| *to != from) {
                ways.quality.insert((from, to), quality);
            }
        }
    }

    /// Resets the connections between two places.
    pub fn reset(&self, a: MachineIndex, b: MachineIndex) {
        let ends = self.0.lock().live(|ends| ends.contains(&a) && ends.contains(&b));
        for connection in ends {
            connection.break_now();
        }
    }

    /// Resets the connections between two places, only on the side of `a`. Messages under way from `a` still arrive,
    /// `later` than planned, behind those that may have been sent again; `b` notices the reset when it writes, or by
    /// its probes.
    pub fn reset_side(&self, a: MachineIndex, b: MachineIndex, later: Duration) {
        let ends = self.0.lock().live(|ends| ends.contains(&a) && ends.contains(&b));
        for connection in ends {
            let side = usize::from(connection.ends[0] != a);
            {
                let mut state = connection.state.lock();
                state.half_broken[side] = true;
                let pipe = &mut state.pipes[side];
                pipe.last += later;
                for (at, _) in &mut pipe.queue {
                    *at += later;
                }
                pipe.closed = pipe.closed.map(|closed| closed.max(pipe.last));
                state.wake();
            }
            self.doom(&connection);
            connection.accepted.notify_waiters();
        }
    }

    /// Returns true if a node has been connected with a member for a while, and still is. A machine that was turned off
    /// has no connections, whatever the others believe.
    pub fn has_old_connection(&self, key: &NodeId, is_member: impl Fn(&NodeId) -> bool) -> bool {
        let now = SimInstant::now();
        let (connections, powered) = {
            let mut network = self.0.lock();
            (network.live(|_| true), network.powered.clone())
        };
        connections.iter().any(|connection| {
            let state = connection.state.lock();
            let is_over = state.is_over(0, now) || state.is_over(1, now);
            let is_open = state.accepted && !is_over && state.pipes.iter().all(|pipe| pipe.closed.is_none());
            let is_with_member = match connection.keys {
                [caller, called] if caller == *key => is_member(&called),
                [caller, called] if called == *key => is_member(&caller),
                _ => false,
            };
            let are_on = connection.ends.iter().all(|end| powered.contains(end));
            is_open && is_with_member && are_on && now - connection.opened >= ESTABLISHED
        })
    }

    /// Returns the number of messages sent so far.
    pub fn messages(&self) -> u64 {
        self.0.lock().messages
    }

    fn doom(&self, connection: &SimConnection) {
        let patience = self.0.lock().chance.ms(CUT_BORNE_MS.0, CUT_BORNE_MS.1);
        let mut state = connection.state.lock();
        let doom = SimInstant::now() + patience;
        state.doomed = Some(state.doomed.map_or(doom, |before| before.min(doom)));
        state.wake();
    }

    fn mend(&self, connection: &SimConnection) {
        let mut ways = self.0.lock();
        let [a, b] = connection.ends;
        if !ways.whole(a, b) {
            return;
        }
        let resend = ways.chance.ms(RESEND_MS.0, RESEND_MS.1);
        let mut state = connection.state.lock();
        if state.half_broken == [false; 2] {
            state.doomed = None;
        }
        for pipe in &mut state.pipes {
            let at = (SimInstant::now() + resend).max(pipe.last);
            while let Some(message) = pipe.stalled.pop_front() {
                pipe.queue.push_back((at, message));
                pipe.last = at;
            }
        }
        state.wake();
    }
}

impl SimNetworkState {
    fn address_of(&self, place: MachineIndex) -> SocketAddr {
        address_of(place, self.moves.get(&place).copied().unwrap_or_default())
    }

    /// Counts a cut or a repair of a way. Returns true if that changed its state.
    fn count_cut(&mut self, way: (MachineIndex, MachineIndex), is_cut: bool) -> bool {
        if is_cut {
            let count = self.cut.entry(way).or_default();
            *count += 1;
            return *count == 1;
        }
        let Some(count) = self.cut.get_mut(&way) else {
            return false;
        };
        *count -= 1;
        let mended = *count == 0;
        if mended {
            self.cut.remove(&way);
        }
        mended
    }

    fn live(&mut self, which: impl Fn(&[MachineIndex; 2]) -> bool) -> Vec<Arc<SimConnection>> {
        self.connections.retain(|connection| connection.strong_count() > 0);
        let connections = self.connections.iter().filter_map(Weak::upgrade);
        connections.filter(|connection| which(&connection.ends)).collect()
    }

    /// Returns true if messages and their acknowledgements get through.
    fn whole(&self, a: MachineIndex, b: MachineIndex) -> bool {
        !self.cut.contains_key(&(a, b))
            && !self.cut.contains_key(&(b, a))
            && self.powered.contains(&a)
            && self.powered.contains(&b)
    }

    fn delay(&mut self, from: MachineIndex, to: MachineIndex) -> Duration {
        let quality = self.quality.get(&(from, to)).copied().unwrap_or_default();
        let jitter = self.chance.below(quality.jitter_us + 1);
        let mut delay = Duration::from_micros(quality.delay_us + jitter);
        if quality.loss_permille > 0 && self.chance.permille(quality.loss_permille) {
            delay += self.chance.ms(RESEND_MS.0, RESEND_MS.1);
        }
        delay
    }
}

struct Pipe {
    queue: VecDeque<(SimInstant, Bytes)>,
    stalled: VecDeque<Bytes>,
    bytes: usize,
    /// Arrival of the newest message: none overtakes another.
    last: SimInstant,
    closed: Option<SimInstant>,
    reader: Option<Waker>,
    /// The next time at which the reader is woken, whatever arrives until then.
    alarm: Option<SimInstant>,
    writer: Option<Waker>,
}

impl Pipe {
    fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            stalled: VecDeque::new(),
            bytes: 0,
            last: SimInstant::now(),
            closed: None,
            reader: None,
            alarm: None,
            writer: None,
        }
    }

    /// Wakes the reader at the given time, and not before: it could do nothing.
    fn wake_reader_at(&mut self, at: SimInstant) {
        let Some(reader) = &self.reader else { return };
        let now = SimInstant::now();
        if at <= now {
            if let Some(reader) = self.reader.take() {
                reader.wake();
            }
        } else if self.alarm.is_none_or(|alarm| alarm <= now || at < alarm) {
            wake_at(at, reader.clone());
            self.alarm = Some(at);
        }
    }
}

struct ConnectionState {
    /// From the calling side to the called one, and back.
    pipes: [Pipe; 2],
    broken: bool,
    /// By side: that side has seen the connection break, and the other has not.
    half_broken: [bool; 2],
    /// The time at which the kernels give up the connection, unless the network is repaired before.
    doomed: Option<SimInstant>,
    accepted: bool,
}

impl ConnectionState {
    fn wake(&mut self) {
        for pipe in &mut self.pipes {
            for waker in [pipe.reader.take(), pipe.writer.take()].into_iter().flatten() {
                waker.wake();
            }
        }
    }

    fn is_over(&self, side: usize, now: SimInstant) -> bool {
        self.broken || self.half_broken[side] || self.doomed.is_some_and(|doomed| doomed <= now)
    }
}

struct SimConnection {
    number: u64,
    /// The calling and the called place.
    ends: [MachineIndex; 2],
    keys: [NodeId; 2],
    opened: SimInstant,
    protocol: NodeProtocol,
    state: Mutex<ConnectionState>,
    accepted: Notify,
}

impl SimConnection {
    fn break_now(&self) {
        let mut state = self.state.lock();
        state.broken = true;
        state.wake();
        drop(state);
        self.accepted.notify_waiters();
    }
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

/// One node's access to the network.
pub struct SimWire {
    /// The network.
    pub net: Arc<SimNetwork>,
    /// The node's place.
    pub place: MachineIndex,
    /// The id of its key.
    pub key: NodeId,
    /// The calling process. Once it was killed it opens no connection, even if a client still holds one of its futures,
    /// such as a watch.
    pub process: Arc<SimProcess>,
}

/// A connection before the exchange of keys.
pub struct SimSocket {
    net: Arc<SimNetwork>,
    called: MachineIndex,
    connection: Option<Arc<SimConnection>>,
}

impl NodeWire for SimWire {
    type Socket = SimSocket;
    type Frames = SimFrames;

    async fn call(&self, address: SocketAddr) -> io::Result<SimSocket> {
        if self.process.is_dead() {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let called = place_of(address).ok_or(io::ErrorKind::AddrNotAvailable)?;
        let there_and_back = {
            let mut ways = self.net.0.lock();
            if ways.whole(self.place, called) && ways.address_of(called) == address {
                Some(ways.delay(self.place, called) + ways.delay(called, self.place))
            } else {
                None
            }
        };
        match there_and_back {
            Some(time) => SimRuntime::sleep(time).await,
            // An unreachable machine does not answer.
            None => std::future::pending().await,
        }
        if !self.net.0.lock().listeners.contains_key(&called) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(SimSocket {
            net: self.net.clone(),
            called,
            connection: None,
        })
    }

    async fn secure(
        &self,
        socket: SimSocket,
        _: SocketAddr,
        protocol: NodeProtocol,
    ) -> io::Result<SecuredConnection<SimFrames>> {
        if self.process.is_dead() {
            return Err(reset());
        }
        let (connection, there_and_back) = {
            let mut ways = self.net.0.lock();
            let Some(listener) = ways.listeners.get(&socket.called) else {
                return Err(reset());
            };
            let (process, transport, handlers) = (
                listener.process.clone(),
                listener.transport.clone(),
                listener.handlers.clone(),
            );
            ways.opened += 1;
            let connection = Arc::new(SimConnection {
                number: ways.opened,
                ends: [self.place, socket.called],
                keys: [self.key, transport.id()],
                opened: SimInstant::now(),
                protocol,
                state: Mutex::new(ConnectionState {
                    pipes: [Pipe::new(), Pipe::new()],
                    broken: false,
                    half_broken: [false; 2],
                    doomed: None,
                    accepted: false,
                }),
                accepted: Notify::new(),
            });
            ways.connections.push(Arc::downgrade(&connection));
            let there_and_back = ways.delay(self.place, socket.called) + ways.delay(socket.called, self.place);
            let theirs = SimSocket {
                net: self.net.clone(),
                called: socket.called,
                connection: Some(connection.clone()),
            };
            let address = ways.address_of(self.place);
            process.enter(|| {
                SimNodeRuntime::detach(transport.serve_incoming(
                    theirs,
                    address,
                    handlers,
                    (),
                    CancellationToken::new(),
                ))
            });
            (connection, there_and_back)
        };
        let frames = SimFrames::new(self.net.clone(), connection.clone(), 0);
        SimRuntime::sleep(there_and_back).await;
        loop {
            let accepted = connection.accepted.notified();
            {
                let state = connection.state.lock();
                if state.is_over(0, SimInstant::now()) {
                    return Err(reset());
                }
                if state.accepted {
                    break;
                }
            }
            accepted.await;
        }
        let peer = connection.keys[1];
        Ok(SecuredConnection { peer, protocol, frames })
    }

    async fn accept(&self, socket: SimSocket) -> io::Result<SecuredConnection<SimFrames>> {
        let connection = socket.connection.ok_or(io::ErrorKind::InvalidInput)?;
        connection.state.lock().accepted = true;
        connection.accepted.notify_waiters();
        let frames = SimFrames::new(socket.net, connection.clone(), 1);
        Ok(SecuredConnection {
            peer: connection.keys[0],
            protocol: connection.protocol,
            frames,
        })
    }
}
