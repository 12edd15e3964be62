//! Binds the TCP ports of a node.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use revoada_core::limits;
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::Instant;

/// The most connections that wait to be accepted, which is Linux's default limit (`net.core.somaxconn`). The queue of a frozen
/// node has to have room for the leader's first probe, or its machine looks as if it were off.
const BACKLOG: u32 = 4_096;

/// Binds an address; `[::]` includes IPv4. Waits a while if the port is in use: the kernel frees the ports of a killed process only when it
/// is done with that process, which a sync in progress delays.
pub(crate) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    bind_when_free(address, address.ip() == Ipv6Addr::UNSPECIFIED).await
}

/// As [`bind`], for the ports of etcd: an unspecified address, IPv4 or IPv6, stands for all addresses of the machine.
pub(crate) async fn bind_etcd(address: SocketAddr) -> io::Result<TcpListener> {
    bind_when_free(address, address.ip().is_unspecified()).await
}

async fn bind_when_free(address: SocketAddr, all: bool) -> io::Result<TcpListener> {
    let deadline = Instant::now() + Duration::from_millis(limits::BIND_MS_MAX);
    loop {
        let bound = match all.then(|| bind_all(address.port())) {
            // A machine without IPv6 has its IPv4 addresses left.
            Some(Err(error)) if error.kind() != io::ErrorKind::AddrInUse => bind_one(address),
            Some(bound) => bound,
            None => bind_one(address),
        };
        match bound {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(limits::BOOTSTRAP_PAUSE_MS)).await;
            }
            other => return other,
        }
    }
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    Ok(socket)
}

fn bind_one(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket_for(address)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds an address that the machine may get only later.
pub(crate) fn bind_absent(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket_for(address)?;
    // This option applies to sockets of IPv6 too.
    rustix::net::sockopt::set_ip_freebind(&socket, true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds a port for IPv4 and IPv6, whatever the system's default is (`net.ipv6.bindv6only`).
fn bind_all(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    socket.set_reuseaddr(true)?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    socket.bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn an_unspecified_address_of_etcd_is_every_address_of_the_machine() {
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        for (address, reached) in [
            ("0.0.0.0:0", ["127.0.0.1", "::1"].as_slice()),
            ("[::]:0", &["127.0.0.1", "::1"]),
            ("127.0.0.1:0", &["127.0.0.1"]),
        ] {
            if address.starts_with('[') && !has_ipv6 {
                continue;
            }
            let listener = bind_etcd(address.parse().unwrap()).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            for client in ["127.0.0.1", "::1"] {
                let client: IpAddr = client.parse().unwrap();
                let wanted = reached.contains(&client.to_string().as_str()) && (client.is_ipv4() || has_ipv6);
                let connected = TcpStream::connect((client, port)).await.is_ok();
                assert_eq!(connected, wanted, "{client} to {address}");
            }
        }
    }
}
