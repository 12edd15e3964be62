//! Connections from the node to the ports of tasks that use the machine's own network.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use revoada_net::byte_stream::ByteStream;
use tokio::net::TcpStream;

use crate::task::AllocationContext;

/// Time limit of one attempt to connect.
pub(crate) const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// The loopback addresses, in the order in which they are tried.
pub(crate) const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Connects to a port of the machine: at the address that the allocation has for it, at the node's, or on loopback.
pub(crate) async fn connect_on_machine(of: &AllocationContext, port: u16) -> io::Result<Box<dyn ByteStream>> {
    let allocated = of.allocation.ports.iter().filter(|one| one.value == port);
    let mut addresses: Vec<IpAddr> = allocated.filter_map(|one| one.host_ip.parse().ok()).collect();
    addresses.retain(|address| !address.is_unspecified());
    addresses.push(of.settings.address.get());
    addresses.extend(LOOPBACK);
    let mut failure = None;
    for address in addresses {
        let connected = tokio::time::timeout(CONNECT_TIME_MAX, TcpStream::connect((address, port))).await;
        match connected.unwrap_or_else(|late| Err(late.into())) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(Box::new(stream));
            }
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| io::ErrorKind::ConnectionRefused.into()))
}
