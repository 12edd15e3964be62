//! The ports on which the process accepts clients. The node binds them and passes their sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use revoada_net::listener::{ConnectionPlace, Connections, PlacedConnection};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::limits::CONNECTIONS_MAX;
use crate::proxy_protocol::{ConnectionAddresses, canonical};
use crate::routing::PortRole;
use crate::state::ProxyState;
use crate::table::ListenAddress;
use crate::udp::{self, UdpPort};
use crate::upstream::dialer::keep_alive;
use crate::upstream::exchange::Caller;
use crate::workers::Workers;
use crate::{http, tcp};

/// Time after which a silent client is probed, and the time between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

pub struct Listeners {
    state: Arc<ProxyState>,
    workers: Arc<Workers>,
    ports: BTreeMap<ListenAddress, OpenPort>,
}

struct OpenPort {
    /// None once the process takes no new clients.
    accepting: Option<Accepting>,
    _close: DropGuard,
}

struct Accepting {
    socket: OwnedFd,
    _stop: DropGuard,
}

impl Listeners {
    pub fn new(state: Arc<ProxyState>, workers: Workers) -> Self {
        Self {
            state,
            workers: Arc::new(workers),
            ports: BTreeMap::new(),
        }
    }

    /// Serves a port on this socket.
    pub fn open(&mut self, address: ListenAddress, socket: OwnedFd) -> io::Result<()> {
        rustix::io::ioctl_fionbio(&socket, true)?;
        let (closed, stop, state) = (CancellationToken::new(), CancellationToken::new(), self.state.clone());
        let tasks = &self.state.connections;
        match address {
            ListenAddress::Tcp(_) => {
                let listener = TcpListener::from_std(socket.try_clone()?.into())?;
                let connections = Connections::new(listener, CONNECTIONS_MAX, stop.clone());
                tasks.spawn(accept(connections, address, state, self.workers.clone()));
            }
            ListenAddress::Udp(_) => {
                let port = UdpPort {
                    address,
                    socket: UdpSocket::from_std(socket.try_clone()?.into())?,
                    state,
                    dialer: self.workers.first().dialer.clone(),
                    closed: closed.clone(),
                };
                udp::report_destinations(&port.socket)?;
                tasks.spawn(Arc::new(port).serve(stop.clone()));
            }
        }
        let port = OpenPort {
            accepting: Some(Accepting {
                socket,
                _stop: stop.drop_guard(),
            }),
            _close: closed.drop_guard(),
        };
        self.ports.insert(address, port);
        Ok(())
    }

    /// Returns another descriptor of a port's socket.
    pub fn share(&self, address: ListenAddress) -> io::Result<OwnedFd> {
        let accepting = self.ports.get(&address).and_then(|port| port.accepting.as_ref());
        accepting.ok_or(io::ErrorKind::NotFound)?.socket.try_clone()
    }

    pub fn accepting(&self) -> BTreeSet<ListenAddress> {
        let ports = self.ports.iter().filter(|(_, port)| port.accepting.is_some());
        ports.map(|(address, _)| *address).collect()
    }

    /// Closes the ports that the table in force does not have. Their TCP connections stay.
    pub fn close_unlisted(&mut self) {
        let routing = self.state.routing();
        self.ports.retain(|address, _| routing.ports.contains_key(address));
    }

    /// Takes no new clients. Those that wait in a socket's queue stay there for the other processes that have the socket.
    pub fn stop_accepting(&mut self) {
        self.ports.values_mut().for_each(|port| port.accepting = None);
    }
}

async fn accept(
    mut connections: Connections<TcpListener>,
    address: ListenAddress,
    state: Arc<ProxyState>,
    workers: Arc<Workers>,
) {
    while let Some(PlacedConnection { accepted, place }) = connections.next().await {
        let (stream, client) = accepted;
        let Some(role) = state.routing().ports.get(&address).cloned() else {
            continue;
        };
        // Each of these fails only for a client that has already left.
        let Ok((server, stream)) = prepare(stream) else {
            continue;
        };
        let worker = workers.next();
        let caller = Caller {
            worker: worker.number,
            dialer: worker.dialer.clone(),
            addresses: ConnectionAddresses { client, server },
            limits: state.limits,
        };
        let serving = serve(state.clone(), caller, stream, place, role);
        state.connections.spawn_on(serving, &worker.runtime);
    }
}

/// Sets a connection's options, and takes it out of this thread's runtime. Returns its local address too.
fn prepare(stream: TcpStream) -> io::Result<(SocketAddr, std::net::TcpStream)> {
    stream.set_nodelay(true)?;
    keep_alive(&stream, PROBE_INTERVAL, PROBE_INTERVAL)?;
    let local = stream.local_addr()?;
    Ok((canonical(local.ip(), local.port()), stream.into_std()?))
}

async fn serve(
    state: Arc<ProxyState>,
    caller: Caller,
    stream: std::net::TcpStream,
    place: ConnectionPlace,
    role: PortRole,
) {
    let Ok(stream) = TcpStream::from_std(stream) else {
        return;
    };
    match role {
        PortRole::Forward(port) => Box::pin(tcp::serve(&state, caller, stream, &port)).await,
        web => http::connection::serve(state, caller, stream, place, matches!(web, PortRole::Https)).await,
    }
}
