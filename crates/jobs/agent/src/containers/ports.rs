//! The ports of the node that a container publishes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use revoada_scheduler::{AllocatedPort, PortProtocol};

use super::recoverable;
use crate::driver::TaskSetupError;

/// Returns the first of these ports that another program has, for one of its protocols.
pub(super) fn taken_port(ports: &[AllocatedPort]) -> Option<TaskSetupError> {
    ports.iter().find_map(|port| {
        let ip = port.host_ip.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let address = SocketAddr::new(ip, port.value);
        let attempts = [
            ("TCP", port.has_protocol(PortProtocol::Tcp).then(|| std::net::TcpListener::bind(address).err()).flatten()),
            ("UDP", port.has_protocol(PortProtocol::Udp).then(|| std::net::UdpSocket::bind(address).err()).flatten()),
        ];
        let is_taken = |error: &Option<io::Error>| error.as_ref().is_some_and(|it| it.kind() == io::ErrorKind::AddrInUse);
        let (protocol, _) = attempts.iter().find(|(_, error)| is_taken(error))?;
        Some(recoverable(format!(
            "Failed to publish port {:?}: address already in use. Another program on this node has {protocol} {address}; stop \
             it, or choose another port",
            port.label
        )))
    })
}
