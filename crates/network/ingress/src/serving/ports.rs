//! Binds the ports of the ingress. The node does that, because the process has no privilege.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use revoada_proxy::ListenAddress;
use revoada_proxy::control::ControlConnection;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::time::{sleep, timeout};

use super::state::ServingFolder;

/// The most connections that wait to be accepted. The kernel's `somaxconn` may allow fewer.
const BACKLOG: i32 = 4_096;
/// Time limit of a question to another node's process.
const SIBLING_TIME: Duration = Duration::from_secs(1);
/// The pause before other nodes are asked again.
const SIBLING_PAUSE: Duration = Duration::from_millis(50);

/// Binds a port for this node alone.
pub fn bind(address: ListenAddress) -> io::Result<OwnedFd> {
    listening(address, bound(address, false)?)
}

/// Binds a port that the nodes in the folders beside `node_folder` may have too.
///
/// `SO_REUSEPORT` alone would also share it with another cluster of the same user, and mix their requests. A node that has
/// just bound the port is not known to have it yet, so the question is asked up to `attempts` times.
pub async fn bind_shared(address: ListenAddress, node_folder: &Path, attempts: u32) -> io::Result<OwnedFd> {
    for attempt in 1.. {
        match bound(address, false).map(drop) {
            Err(Errno::ADDRINUSE) if is_served_by_sibling(address, node_folder).await => break,
            Err(Errno::ADDRINUSE) if attempt < attempts => sleep(SIBLING_PAUSE).await,
            probed => {
                probed?;
                break;
            }
        }
    }
    listening(address, bound(address, true)?)
}

async fn is_served_by_sibling(address: ListenAddress, node_folder: &Path) -> bool {
    let nodes = fs::read_dir(node_folder.join("..")).into_iter().flatten().flatten();
    let sockets: Vec<_> = nodes
        .flat_map(|node| ServingFolder::of_node(&node.path()).control_sockets())
        .collect();
    for socket in sockets {
        let hello = async { ControlConnection::connect(&socket).await?.hello().await };
        if let Ok(Ok(greeting)) = timeout(SIBLING_TIME, hello).await
            && greeting.listening.contains(&address)
        {
            return true;
        }
    }
    false
}

fn bound(address: ListenAddress, is_shared: bool) -> Result<OwnedFd, Errno> {
    let is_tcp = matches!(address, ListenAddress::Tcp(_));
    let bind = |address: SocketAddr| {
        let family = if address.is_ipv4() {
            AddressFamily::INET
        } else {
            AddressFamily::INET6
        };
        let kind = if is_tcp { SocketType::STREAM } else { SocketType::DGRAM };
        let socket = net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
        if address.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, false)?;
        }
        // For UDP this option would let any program bind the port too.
        sockopt::set_socket_reuseaddr(&socket, is_tcp)?;
        sockopt::set_socket_reuseport(&socket, is_shared)?;
        net::bind(&socket, &address)?;
        Ok(socket)
    };
    let address = address.socket_address();
    match bind(address) {
        Err(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL) if address.ip() == Ipv6Addr::UNSPECIFIED => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

fn listening(address: ListenAddress, socket: OwnedFd) -> io::Result<OwnedFd> {
    if let ListenAddress::Tcp(_) = address {
        net::listen(&socket, BACKLOG)?;
    }
    Ok(socket)
}

/// Returns the sentence for a port that cannot be bound.
pub fn explain(address: ListenAddress, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("{address} is taken by another program"),
        io::ErrorKind::PermissionDenied => {
            format!("{address} needs a node that runs as root or has CAP_NET_BIND_SERVICE")
        }
        _ => format!("{address} cannot be opened: {error}"),
    }
}
