//! The ports of this node that other machines have to reach.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use revoada_agent::{MIRROR_ENGINE_PORTS, NodeAgent};
use revoada_mesh::addresses::OwnAddress;
use revoada_proxy::ListenAddress;
use revoada_scheduler::{MIRROR_KEY_ATTRIBUTE, MIRROR_PROBLEM_ATTRIBUTE};
use revoada_system::{socket_table, task};

use super::findings::{NeededPort, PortPurpose, PortSet};
use super::probe::PORTS_MAX;
use crate::serving::IngressServing;

/// The most ports of copies, and the most forwarded ports, that are tested. The lowest ones are.
const OF_KIND_MAX: usize = PORTS_MAX / 2 - 4;

pub(super) struct OwnPorts {
    pub address: Arc<OwnAddress>,
    pub agent: NodeAgent,
    pub serving: IngressServing,
    pub is_witness: Box<dyn Fn() -> bool + Send + Sync>,
}

impl OwnPorts {
    /// Returns the address of its ingress and its copies; none if no other machine can reach it.
    fn work_address(&self) -> Option<IpAddr> {
        let address: IpAddr = self.agent.fingerprint().borrow().address.parse().ok()?;
        (!address.is_loopback() && !self.address.get().ip().is_loopback()).then_some(address)
    }

    /// Returns the ports on which the node, its ingress and its engines listen.
    pub fn in_use(&self) -> PortSet {
        let mut ports = PortSet::new();
        let (purpose, address) = (PortPurpose::Node, self.address.get());
        ports.extend((!address.ip().is_loopback()).then_some(NeededPort { purpose, address }));
        let Some(address) = self.work_address() else {
            return ports;
        };
        let mut add = |purpose, numbers: BTreeSet<u16>| {
            ports.extend(numbers.into_iter().take(OF_KIND_MAX).map(|number| NeededPort {
                purpose,
                address: SocketAddr::new(address, number),
            }));
        };
        let copies = self.agent.mirrors().borrow().clone().unwrap_or_default();
        let of_copies = copies.values().map(|copy| copy.port).filter(|port| *port != 0);
        add(PortPurpose::Mirror, of_copies.collect());
        if let Some(table) = self.serving.table() {
            let status = self.serving.status();
            let status = status.borrow();
            let served = |listen: ListenAddress| match listen {
                ListenAddress::Tcp(address) if status.is_running && !status.unbound.contains_key(&listen) => {
                    Some(address.port())
                }
                _ => None,
            };
            let web = table.http.into_iter().chain(table.https).map(ListenAddress::Tcp);
            add(PortPurpose::Web, web.filter_map(served).collect());
            let forwarded = table.ports.iter().map(|port| port.listen);
            add(PortPurpose::Forwarded, forwarded.filter_map(served).collect());
        }
        ports
    }

    /// Listens on the port that the next copy would take, and on the last free one, if the node may get copies. Without a
    /// listener, a firewall that rejects connections could not be told from a port that is open and unused.
    pub fn listen_on_spare_ports(&self) -> Vec<(NeededPort, TcpListener)> {
        let fingerprint = self.agent.fingerprint();
        let has = |attribute: &str| fingerprint.borrow().attributes.contains_key(attribute);
        let may_get_copies = has(MIRROR_KEY_ATTRIBUTE) && !has(MIRROR_PROBLEM_ATTRIBUTE) && !(self.is_witness)();
        let Some(address) = self.work_address().filter(|_| may_get_copies) else {
            return Vec::new();
        };
        let everywhere: IpAddr = match address {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let listen = |number| {
            let (purpose, address) = (PortPurpose::Mirror, SocketAddr::new(address, number));
            Some((
                NeededPort { purpose, address },
                TcpListener::bind((everywhere, number)).ok()?,
            ))
        };
        let mut free = MIRROR_ENGINE_PORTS.filter_map(listen);
        [free.next(), free.next_back()].into_iter().flatten().collect()
    }
}

/// Leaves out the ports without a listener: their process starts or has ended, which is no fault of a firewall.
pub(super) async fn still_listening(mut ports: PortSet) -> PortSet {
    if !ports.is_empty() {
        let sockets = task::blocking(socket_table::listening_sockets).await;
        let public = sockets.iter().filter(|socket| !socket.address.ip().is_loopback());
        let numbers: BTreeSet<u16> = public.map(|socket| socket.address.port()).collect();
        // A router may translate the number of the node's own port.
        ports.retain(|port| port.purpose == PortPurpose::Node || numbers.contains(&port.address.port()));
    }
    ports
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::super::findings::tests::web;
    use super::*;

    #[tokio::test]
    async fn a_port_without_a_listener_is_not_closed() {
        let [unused, used] = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
        let numbers = [&unused, &used].map(|socket| {
            socket.bind((Ipv4Addr::UNSPECIFIED, 0).into()).unwrap();
            socket.local_addr().unwrap().port()
        });
        let _listener = used.listen(1).unwrap();
        assert_eq!(still_listening(web(&numbers)).await, web(&numbers[1..]));
    }
}
