//! The connections between engines. The writer dials, and each connection has a thread for each direction.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use parking_lot::MutexGuard;
use revoada_mirror::{CopyId, Input, LinkId, Message};
use rustix::net::sockopt;

use super::{DiskWork, Engine, State, spawn};
use crate::control::{EngineOrders, EnginePeer};
use crate::error::Doing as _;
use crate::isolation::set_urgent;
use crate::tls::{TlsIdentity, TlsLink, TlsWriter};
use crate::wire::{self, WireVersion};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// The most connections whose other side is not yet known.
const HANDSHAKES_MAX: usize = 32;
/// The pause after a failure to accept, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The kernel probes an idle connection, so that an idle engine need not wake up to notice a dead machine.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_PROBES: u32 = 5;

/// A connection. Dropping it ends both of its threads.
struct Link {
    /// The protocol's window bounds this queue.
    outbox: Sender<Message>,
    /// None until it is established.
    socket: Option<TcpStream>,
}

impl Drop for Link {
    fn drop(&mut self) {
        if let Some(socket) = &self.socket {
            drop(socket.shutdown(Shutdown::Both));
        }
    }
}

#[derive(Default)]
pub(super) struct Network {
    /// The node's key, as it was given and as TLS uses it.
    identity: Option<(Vec<u8>, TlsIdentity)>,
    listener: Option<(IpAddr, Arc<TcpListener>)>,
    peers: BTreeMap<CopyId, EnginePeer>,
    links: BTreeMap<LinkId, Link>,
    pub unreachable: BTreeMap<CopyId, String>,
}

impl Network {
    pub fn send(&self, link: LinkId, message: Message) {
        if let Some(link) = self.links.get(&link) {
            drop(link.outbox.send(message));
        }
    }

    pub fn hang_up(&mut self, link: LinkId) {
        self.links.remove(&link);
    }

    fn add(&mut self, link: LinkId, socket: Option<TcpStream>) -> Receiver<Message> {
        let (outbox, messages) = mpsc::channel();
        self.links.insert(link, Link { outbox, socket });
        messages
    }

    fn identity(&self) -> io::Result<TlsIdentity> {
        Ok(self.identity.as_ref().ok_or(io::ErrorKind::NotConnected)?.1.clone())
    }
}

fn bind(address: IpAddr, ports: &RangeInclusive<u16>, former: u16) -> io::Result<TcpListener> {
    let is_allowed = |former: &u16| *former != 0 && (ports.contains(former) || *ports == (0..=0));
    for port in Some(former).filter(is_allowed).into_iter().chain(ports.clone()) {
        match TcpListener::bind((address, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    let message = format!("the ports {} to {} are all in use", ports.start(), ports.end());
    Err(io::Error::new(io::ErrorKind::AddrInUse, message))
}

fn tune(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    // A lost question for a promise is repeated at even intervals, so a short outage is not followed by a long pause.
    let _ = sockopt::set_tcp_thin_linear_timeouts(socket, true);
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    Ok(sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?)
}

/// Raises the priority of a connection's thread once a message shows that the connection is for promises.
fn prioritize(message: &Message, is_urgent: &mut bool) {
    if !*is_urgent && matches!(message, Message::Ask(_) | Message::Promise { .. }) {
        *is_urgent = true;
        set_urgent(true);
    }
}

/// Sends messages until the link is dropped. Those that are queued together share packets.
fn send_all(mut writer: TlsWriter, messages: &Receiver<Message>) -> io::Result<()> {
    let mut is_urgent = false;
    while let Ok(first) = messages.recv() {
        prioritize(&first, &mut is_urgent);
        for message in [first].into_iter().chain(messages.try_iter()) {
            let (head, data) = wire::encode(&message)?;
            writer.write(&head)?;
            writer.write(data)?;
        }
        writer.flush()?;
    }
    Ok(())
}

impl Engine {
    /// Applies the key, the address and the peers of new orders.
    pub(super) fn configure_network(
        self: &Arc<Self>,
        state: &mut MutexGuard<'_, State>,
        orders: &EngineOrders,
    ) -> io::Result<()> {
        if orders.ports.is_empty() {
            return Ok(());
        }
        if state
            .network
            .identity
            .as_ref()
            .is_none_or(|(key, _)| *key != orders.key_pkcs8)
        {
            let identity = TlsIdentity::parse(&orders.key_pkcs8).map_err(io::Error::other);
            state.network.identity = Some((orders.key_pkcs8.clone(), identity.doing("use the node's key")?));
        }
        if state.network.peers != orders.peers {
            state.network.peers.clone_from(&orders.peers);
            state
                .network
                .unreachable
                .retain(|copy, _| orders.peers.contains_key(copy));
            let without_address = orders.peers.iter().filter(|(_, peer)| peer.address.is_none());
            let without_address = without_address.map(|(copy, _)| *copy).collect();
            self.feed(state, Input::WithoutAddress(without_address), DiskWork::Background);
            self.feed(state, Input::Redial, DiskWork::Background);
        }
        if let Some((_, old)) = state.network.listener.take_if(|(address, _)| *address != orders.listen) {
            let _ = rustix::net::shutdown(&old, rustix::net::Shutdown::Read);
        }
        if state.network.listener.is_none() {
            let bound = bind(orders.listen, &orders.ports, state.notes.port);
            let listener = Arc::new(bound.doing(format_args!("listen on {}", orders.listen))?);
            state.notes.port = listener.local_addr()?.port();
            let _ = self.notes_changed.try_send(());
            let (engine, accepting) = (self.clone(), listener.clone());
            spawn("mirror-accept", move || engine.accept_all(&accepting))?;
            state.network.listener = Some((orders.listen, listener));
        }
        Ok(())
    }

    fn accept_all(self: Arc<Self>, listener: &TcpListener) {
        let handshakes = Arc::new(AtomicUsize::new(0));
        loop {
            let socket = match listener.accept() {
                Ok((socket, _)) if handshakes.load(Ordering::Relaxed) < HANDSHAKES_MAX => socket,
                Ok(_) => continue,
                // The listener was shut down.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                Err(_) => {
                    std::thread::sleep(ACCEPT_PAUSE);
                    continue;
                }
            };
            handshakes.fetch_add(1, Ordering::Relaxed);
            let (engine, count) = (self.clone(), handshakes.clone());
            let started = spawn("mirror-receive", move || {
                let accepted = engine.accept(&socket);
                count.fetch_sub(1, Ordering::Relaxed);
                if let Ok(tls) = accepted {
                    let mut state = engine.state.lock();
                    let link = state.machine.accept_link();
                    let messages = state.network.add(link, Some(socket));
                    drop(state);
                    engine.run_link(link, Ok(tls), messages);
                }
            });
            handshakes.fetch_sub(usize::from(started.is_err()), Ordering::Relaxed);
        }
    }

    /// Completes the handshake with the node of another copy.
    fn accept(&self, socket: &TcpStream) -> io::Result<TlsLink> {
        tune(socket)?;
        let identity = self.state.lock().network.identity()?;
        let tls = identity.accept(socket.try_clone()?)?;
        let is_peer = self
            .state
            .lock()
            .network
            .peers
            .values()
            .any(|peer| peer.public_key == tls.peer_key);
        is_peer.then_some(tls).ok_or(io::ErrorKind::PermissionDenied.into())
    }

    /// Starts to connect. If that fails, the state machine is told, or else its patience ends.
    pub(super) fn dial(self: &Arc<Self>, state: &mut State, link: LinkId, copy: CopyId) {
        let (engine, messages) = (self.clone(), state.network.add(link, None));
        drop(spawn("mirror-receive", move || {
            let connected = engine.connect(link, copy);
            let mut state = engine.state.lock();
            match &connected {
                Ok(_) => state.network.unreachable.remove(&copy),
                Err(error) => state.network.unreachable.insert(copy, error.to_string()),
            };
            drop(state);
            engine.status_changed.notify_all();
            engine.run_link(link, connected, messages);
        }));
    }

    fn connect(&self, link: LinkId, copy: CopyId) -> io::Result<TlsLink> {
        let (identity, peer, version) = {
            let State { network, machine, .. } = &*self.state.lock();
            let promise_ms = machine.record().promise_ms;
            let version = promise_ms.map_or(WireVersion::First, |_| WireVersion::WithPromises);
            (network.identity()?, network.peers.get(&copy).copied(), version)
        };
        let Some(EnginePeer {
            public_key,
            address: Some(address),
        }) = peer
        else {
            return Err(io::Error::other("its engine has not reported an address"));
        };
        let connect = |address: SocketAddr| {
            let socket = TcpStream::connect_timeout(&address, CONNECT_TIME_MAX)?;
            tune(&socket)?;
            let handle = socket.try_clone()?;
            self.state
                .lock()
                .network
                .links
                .get_mut(&link)
                .ok_or(io::ErrorKind::TimedOut)?
                .socket = Some(handle);
            let tls = identity.connect(socket, version)?;
            let is_expected = tls.peer_key == public_key;
            is_expected
                .then_some(tls)
                .ok_or_else(|| io::Error::other("another node answers there"))
        };
        connect(address).doing(format_args!("connect to {address}"))
    }

    /// Passes messages both ways until the connection ends.
    fn run_link(self: &Arc<Self>, link: LinkId, tls: io::Result<TlsLink>, messages: Receiver<Message>) {
        drop(tls.and_then(|tls| self.receive_all(link, tls, messages)));
        self.disconnect(link);
    }

    fn disconnect(self: &Arc<Self>, link: LinkId) {
        let mut state = self.state.lock();
        state.network.hang_up(link);
        self.feed(&mut state, Input::Disconnected(link), DiskWork::Background);
    }

    fn receive_all(self: &Arc<Self>, link: LinkId, tls: TlsLink, messages: Receiver<Message>) -> io::Result<()> {
        let TlsLink {
            peer_key,
            mut reader,
            writer,
        } = tls;
        let engine = self.clone();
        spawn("mirror-send", move || {
            drop(send_all(writer, &messages));
            engine.disconnect(link);
        })?;
        let mut is_urgent = false;
        loop {
            let message = wire::decode(&mut reader)?;
            prioritize(&message, &mut is_urgent);
            let mut state = self.state.lock();
            let is_sender = |copy| {
                state
                    .network
                    .peers
                    .get(copy)
                    .is_some_and(|peer| peer.public_key == peer_key)
            };
            let work = match &message {
                _ if !state.network.links.contains_key(&link) => return Ok(()),
                Message::Hello(hello) if !is_sender(&hello.writer) => return Ok(()),
                Message::Ask(request) if !is_sender(&request.writer) => return Ok(()),
                Message::Write { write, .. } => DiskWork::for_write(write.data.len()),
                Message::Flush => DiskWork::Inline,
                _ => DiskWork::Background,
            };
            self.feed(&mut state, Input::Received(link, message), work);
        }
    }
}
