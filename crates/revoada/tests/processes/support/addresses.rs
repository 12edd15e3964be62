//! Addresses that stay free for a test while its process is not yet started, or is down.
//!
//! A cluster has a loopback address of its own. On 127.0.0.1, which all tests share, a socket that is bound with
//! `SO_REUSEADDR` and does not listen reserves the port: Linux assigns it to no other socket, refuses connections to it, and
//! lets a server with the same option listen on it (socket(7)). Rejected: a listener that is dropped, whose port a parallel
//! test can get.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::net::TcpSocket;

/// An address of loopback that no other cluster of this machine's tests has, so that a node finds its port free again
/// after it was down: an outgoing connection has 127.0.0.1, whatever it calls on loopback.
pub fn own_loopback() -> IpAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [high, low] = (std::process::id() as u16).to_be_bytes();
    Ipv4Addr::new(127, 128 | high, low, NEXT.fetch_add(1, Ordering::SeqCst)).into()
}

/// A free port of a host which no other listener of these tests was given, running or not; none where the host is elsewhere.
pub fn free_address(host: IpAddr) -> Option<SocketAddr> {
    static GIVEN: Mutex<BTreeMap<SocketAddr, Option<TcpSocket>>> = Mutex::new(BTreeMap::new());
    loop {
        let socket = match host {
            IpAddr::V4(_) => TcpSocket::new_v4(),
            IpAddr::V6(_) => TcpSocket::new_v6(),
        };
        let socket = socket.ok()?;
        socket.set_reuseaddr(true).unwrap();
        socket.bind(SocketAddr::new(host, 0)).ok()?;
        let address = socket.local_addr().unwrap();
        if let Entry::Vacant(entry) = GIVEN.lock().unwrap().entry(address) {
            // Reservations on every host would exceed the usual limit of open files.
            entry.insert((host == Ipv4Addr::LOCALHOST).then_some(socket));
            return Some(address);
        }
    }
}

#[test]
fn a_reserved_port_is_taken_refuses_connections_and_lets_a_server_listen() {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, super::reserved_port()));
    assert!(TcpSocket::new_v4().unwrap().bind(address).is_err());
    assert!(std::net::TcpStream::connect(address).is_err());
    let _server = std::net::TcpListener::bind(address).unwrap();
    std::net::TcpStream::connect(address).unwrap();
}
