//! The records of Kubernetes' Services, with their addresses and node ports.

use std::collections::BTreeSet;

use crate::{
    AddressOwner, JobRecord, NamespacedName, PodIdentity, PodService, PodServicePort, ServiceKey, WorkNode,
    WorkRefused, WorkState, limits,
};

impl WorkState {
    pub(crate) fn put_pod_service(&mut self, mut service: PodService) -> Result<(), WorkRefused> {
        let range = self.require_network()?;
        let old = self.get::<PodService>(&service.key).cloned();
        if old.as_ref().is_some_and(|old| old.revision > service.revision) {
            return Ok(());
        }
        if let Some(old) = &old {
            self.memory.sums.ports.account_service(old, false);
        }
        self.assign_node_ports(&mut service, old.as_deref())?;
        let owner = AddressOwner::Service(ServiceKey::of_pods(&service.key));
        if service.is_headless {
            self.release_address(owner);
        } else if self.acquire_address(owner).is_none() {
            return Err(WorkRefused::Conflict(format!(
                "all {} addresses of the range {range} are taken; stop some jobs, or set a larger range with `revoada \
                 network range`",
                range.capacity()
            )));
        }
        self.memory.sums.ports.account_service(&service, true);
        if self.put(service) && old.is_some() {
            self.memory.mark_blocked();
        }
        Ok(())
    }

    pub(crate) fn delete_pod_service(&mut self, key: &NamespacedName) {
        if let Some(service) = self.remove::<PodService>(key) {
            self.memory.sums.ports.account_service(&service, false);
            self.release_address(AddressOwner::Service(ServiceKey::of_pods(key)));
            self.memory.mark_blocked();
        }
    }

    /// Checks the node ports that a Service names, and chooses the others. A port keeps the number that it has.
    fn assign_node_ports(&self, service: &mut PodService, old: Option<&PodService>) -> Result<(), WorkRefused> {
        let mut own: BTreeSet<u16> = service.ports.iter().filter_map(|port| port.node_port).collect();
        for port in &mut service.ports {
            let earlier = || old.into_iter().flat_map(|old| &old.ports);
            match port.node_port {
                None => {}
                Some(0) => {
                    let is_same = |other: &&PodServicePort| (other.port, other.protocol) == (port.port, port.protocol);
                    let kept = earlier().find(is_same).and_then(|other| other.node_port);
                    // The numbers above the dynamic ports of allocations come first.
                    let free = limits::NODE_PORTS
                        .rev()
                        .filter(|number| self.user_of_port(*number).is_none());
                    let number = kept.into_iter().chain(free).find(|number| !own.contains(number));
                    let exhausted = || WorkRefused::Conflict("no node port is free; delete another Service".to_owned());
                    own.insert(*port.node_port.insert(number.ok_or_else(exhausted)?));
                }
                Some(number) if earlier().any(|other| other.node_port == Some(number)) => {}
                Some(number) => {
                    if let Some(user) = self.user_of_port(number) {
                        return Err(WorkRefused::Conflict(format!(
                            "the nodePort {number} is taken by {user}; choose another, or leave it out"
                        )));
                    }
                }
            }
        }
        Ok(())
    }

    /// Describes the user of a port on any machine. It names nothing of other namespaces.
    fn user_of_port(&self, number: u16) -> Option<String> {
        let ports = &self.memory.sums.ports;
        if ports.is_node_port(number) {
            return Some("another Service".to_owned());
        } else if self.ports_of_ingress().contains(&number) {
            return Some("the ingress".to_owned());
        }
        self.all::<WorkNode>().find_map(|node| {
            let (name, machine) = (&node.name, &node.fingerprint);
            match machine.reserved_ports().any(|port| port == number) {
                true => Some(format!("the node {name} itself")),
                false => (ports.is_held(&machine.address, number)).then(|| format!("a job on the node {name}")),
            }
        })
    }

    pub(crate) fn identify_pods(&mut self, job: &NamespacedName, pod: PodIdentity) {
        let Some(mut record) = self.get::<JobRecord>(job).map(|record| (**record).clone()) else {
            return;
        };
        if let Some(resource) = &mut record.resource {
            resource.pod = Some(pod);
            self.put(record);
        }
    }
}
