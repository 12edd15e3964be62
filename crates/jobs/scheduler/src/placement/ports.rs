//! The ports that allocations hold.
//!
//! Ports belong to a machine, which its address stands for. Rejected: ports by node, as in Nomad. The nodes of `revoada up`
//! share one machine, and would all bind the same port.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};

use crate::{
    AllocatedPort, Allocation, DesiredStatus, PodService, PortProtocol, PortRequest, TaskGroup, WorkId, WorkNode,
    WorkState, limits,
};

const ALL_ADDRESSES: &str = "0.0.0.0";

impl AllocatedPort {
    /// Returns true if it is open for a protocol.
    pub fn has_protocol(&self, protocol: PortProtocol) -> bool {
        self.protocol.is_none_or(|own| own == protocol)
    }

    /// Returns true if one machine cannot open both ports.
    pub fn collides_with(&self, other: &Self) -> bool {
        self.value == other.value
            && other.protocol.is_none_or(|protocol| self.has_protocol(protocol))
            && (self.has_address(&other.host_ip) || other.has_address(&self.host_ip))
    }

    fn has_address(&self, address: &str) -> bool {
        match self.host_ip.as_str() {
            ALL_ADDRESSES => !(self.ipv4_only && address.contains(':')),
            "::" => address.contains(':'),
            own => own == address,
        }
    }
}

impl PortRequest {
    /// Returns the port that it asks for on the machine with this address. A dynamic one still has the number 0.
    pub(crate) fn on(&self, address: &str) -> AllocatedPort {
        let host_ip = match (self.host_ip, self.host_network.as_str()) {
            (Some(exact), _) => exact.to_string(),
            (None, "loopback") => "127.0.0.1".to_owned(),
            (None, "all") => ALL_ADDRESSES.to_owned(),
            (None, _) => address.to_owned(),
        };
        AllocatedPort {
            label: self.label.clone(),
            value: self.value,
            to: u16::try_from(self.to).unwrap_or(0),
            ipv4_only: self.host_ip.is_some() && host_ip == ALL_ADDRESSES,
            host_ip,
            protocol: self.protocol,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PortHolder {
    allocation: WorkId,
    port: AllocatedPort,
    is_leaving: bool,
}

/// The holders of ports.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PortTable {
    /// The allocations, by a machine's address and the port's number.
    held: OrdMap<String, OrdMap<u16, Vec<PortHolder>>>,
    /// The ports of the dynamic range on which nodes themselves listen, by a machine's address.
    of_nodes: OrdSet<(String, u16, WorkId)>,
    /// The ports that Services open on every machine.
    of_services: OrdSet<u16>,
}

impl PortTable {
    /// Adds the ports on which a node listens, or takes them out.
    pub fn account_node(&mut self, node: &WorkNode, is_added: bool) {
        let machine = &node.fingerprint;
        for port in machine
            .reserved_ports()
            .filter(|port| limits::DYNAMIC_PORTS.contains(port))
        {
            let entry = (machine.address.clone(), port, node.id);
            if is_added {
                self.of_nodes.insert(entry);
            } else {
                self.of_nodes.remove(&entry);
            }
        }
    }

    /// Adds the node ports of a Service, or takes them out.
    pub fn account_service(&mut self, service: &PodService, is_added: bool) {
        for port in service.ports.iter().filter_map(|port| port.node_port) {
            if is_added {
                self.of_services.insert(port);
            } else {
                self.of_services.remove(&port);
            }
        }
    }

    pub fn is_node_port(&self, number: u16) -> bool {
        self.of_services.contains(&number)
    }

    /// Returns true if an allocation on a machine has a port with this number.
    pub fn is_held(&self, address: &str, number: u16) -> bool {
        self.held
            .get(address)
            .is_some_and(|machine| machine.contains_key(&number))
    }

    /// Returns the ports of the dynamic range that Services and the nodes of a machine have reserved.
    fn reserved_on(&self, address: &str) -> BTreeSet<u16> {
        if self.of_nodes.is_empty() && self.of_services.is_empty() {
            return BTreeSet::new();
        }
        let entries = self.of_nodes.range((address.to_owned(), 0, WorkId(0))..);
        let entries = entries.take_while(|(machine, ..)| machine == address);
        let of_services = self.of_services.range(limits::DYNAMIC_PORTS);
        entries.map(|(_, port, _)| port).chain(of_services).copied().collect()
    }

    pub fn account(&mut self, address: &str, allocation: &Allocation, is_added: bool) {
        if allocation.ports.is_empty() {
            return;
        }
        let machine = self.held.entry(address.to_owned()).or_default();
        for port in &allocation.ports {
            let holders = machine.entry(port.value).or_default();
            if is_added {
                holders.push(PortHolder {
                    allocation: allocation.id,
                    port: port.clone(),
                    is_leaving: allocation.desired == DesiredStatus::Stop,
                });
                holders.sort();
            } else {
                holders.retain(|holder| holder.allocation != allocation.id);
            }
            if holders.is_empty() {
                machine.remove(&port.value);
            }
        }
        if machine.is_empty() {
            self.held.remove(address);
        }
    }

    /// Returns true if a static port is taken. `counts` gets each holder, and true if it was asked to stop.
    pub fn is_taken(&self, address: &str, port: &PortRequest, counts: &dyn Fn(WorkId, bool) -> bool) -> bool {
        let holders = self.held.get(address).and_then(|machine| machine.get(&port.value));
        let mut holders = holders.into_iter().flatten();
        self.is_node_port(port.value)
            || holders.any(|holder| {
                holder.port.collides_with(&port.on(address)) && counts(holder.allocation, holder.is_leaving)
            })
    }

    /// Returns true if the dynamic range has room for all of `ports`.
    pub fn has_dynamic_room(&self, address: &str, ports: &[PortRequest]) -> bool {
        let fits = |taken: usize| taken + self.reserved_on(address).len() + ports.len() <= limits::DYNAMIC_PORTS.len();
        let fits_machine =
            |machine: &OrdMap<u16, _>| fits(machine.len()) || fits(machine.range(limits::DYNAMIC_PORTS).count());
        ports.iter().all(|port| port.value != 0) || self.held.get(address).map_or(fits(0), fits_machine)
    }
}

/// Returns true if a port of a group has to be bound again when its node's address changes from `former` to `address`.
pub(crate) fn binds_address(group: &TaskGroup, former: &str, address: &str) -> bool {
    let ports = ports_of(group);
    ports
        .iter()
        .any(|port| port.on(former).host_ip != port.on(address).host_ip)
}

/// Returns the ports of a group and of its tasks, static ones first.
pub(crate) fn ports_of(group: &TaskGroup) -> Vec<PortRequest> {
    let of_tasks = group.tasks.iter().flat_map(|task| &task.resources.networks);
    let networks = group.networks.iter().chain(of_tasks);
    let fixed = networks
        .clone()
        .flat_map(|network| network.reserved_ports.iter().cloned());
    let dynamic = networks.flat_map(|network| &network.dynamic_ports);
    let dynamic = dynamic.map(|port| PortRequest {
        value: 0,
        ..port.clone()
    });
    fixed.chain(dynamic).collect()
}

impl WorkState {
    /// Gives each port its number. The machine has to have room for them.
    pub(crate) fn assign_ports(&mut self, address: &str, requests: &[PortRequest]) -> Vec<AllocatedPort> {
        let mut ports: Vec<AllocatedPort> = Vec::with_capacity(requests.len());
        let mut taken = self.memory.sums.ports.reserved_on(address);
        if requests.iter().any(|request| request.value == 0) {
            taken.extend(self.ports_of_ingress());
        }
        for request in requests {
            let value = match request.value {
                0 => self.draw_port(address, &taken),
                value => value,
            };
            taken.insert(value);
            ports.push(AllocatedPort {
                value,
                ..request.on(address)
            });
        }
        ports
    }

    fn draw_port(&mut self, address: &str, taken: &BTreeSet<u16>) -> u16 {
        let (first, last) = (*limits::DYNAMIC_PORTS.start(), *limits::DYNAMIC_PORTS.end());
        let start = first + (self.draw().0 % limits::DYNAMIC_PORTS.len() as u128) as u16;
        let machine = self.memory.sums.ports.held.get(address);
        let is_free =
            |value: &u16| machine.is_none_or(|machine| !machine.contains_key(value)) && !taken.contains(value);
        (start..=last).chain(first..start).find(is_free).unwrap_or(start)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn ports_collide_only_on_a_common_protocol_and_address() {
        let port = |mut request: Value| {
            request["Value"] = 53.into();
            serde_json::from_value::<PortRequest>(request).unwrap().on("10.0.0.1")
        };
        let all = |protocol: &str| json!({"HostNetwork": "all", "Protocol": protocol});
        for (one, other, collide) in [
            (all("tcp"), all("udp"), false),
            (all("udp"), json!({}), true),
            (all("tcp"), json!({"HostIP": "::1"}), true),
            (
                json!({"HostNetwork": "loopback"}),
                json!({"HostIP": "127.0.0.2"}),
                false,
            ),
            (json!({}), json!({"HostIP": "10.0.0.1"}), true),
            (json!({"HostIP": "0.0.0.0"}), json!({"HostIP": "::"}), false),
        ] {
            let (one, other) = (port(one), port(other));
            assert_eq!(
                [one.collides_with(&other), other.collides_with(&one)],
                [collide; 2],
                "{one:?} {other:?}"
            );
        }
    }
}
