//! The addresses and names of a cluster, as the API and the commands show them.

use core::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::{ContainerRange, EndpointPhase, NetworkEndpoint, NetworkService, NetworkView, PodServicePort};
use crate::{Allocation, NamespacedName, WorkId, WorkNode, WorkNodeStatus, WorkState};

/// The network between containers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkSummary {
    /// The range of all addresses.
    pub range: ContainerRange,
    /// The number of addresses that it has.
    pub capacity: u32,
    /// The number of those that are in use, in all namespaces.
    pub used: usize,
    /// The services.
    pub services: Vec<ServiceSummary>,
    /// The allocations.
    pub allocations: Vec<EndpointSummary>,
    /// The problems of the range, each as a sentence.
    pub problems: Vec<String>,
}

/// A group with names, or a Service of Kubernetes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceSummary {
    /// Its namespace.
    pub namespace: String,
    /// Its job; empty for a Service of Kubernetes.
    pub job: String,
    /// The name of the group or the Service.
    pub name: String,
    /// The address to which its names lead; none if they lead to its replicas.
    pub address: Option<Ipv4Addr>,
    /// Its networks.
    pub networks: Vec<String>,
    /// The ports of a Service.
    pub ports: Vec<PodServicePort>,
    /// The number of its replicas that should run.
    pub replicas: usize,
    /// The number of those that are ready.
    pub ready: usize,
}

/// An allocation in the network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EndpointSummary {
    /// Its id.
    pub id: WorkId,
    /// Its namespace.
    pub namespace: String,
    /// Its name, `JOB.GROUP[INDEX]`.
    pub name: String,
    /// The name of its node.
    pub node: String,
    /// Its address; none if it uses the TCP proxy.
    pub address: Option<Ipv4Addr>,
    /// Its networks.
    pub networks: Vec<String>,
    /// Its ability to answer.
    pub phase: EndpointPhase,
}

impl ContainerRange {
    /// Describes the problem of a node whose machine has a route into this range.
    pub fn conflict_with(self, name: &str, machine: &crate::NodeFingerprint) -> Option<String> {
        let route = machine.route_overlapping(self).filter(|_| machine.has_tun())?;
        Some(format!(
            "the containers' range {self} overlaps the route to {route} on {name}, so new containers there get no \
             address; set another range with `revoada network range`"
        ))
    }
}

impl WorkState {
    /// Describes the nodes whose routes overlap the range.
    pub fn range_conflicts(&self) -> Vec<String> {
        let nodes = self
            .all::<WorkNode>()
            .filter(|node| node.status != WorkNodeStatus::Down);
        let conflicts = nodes.filter_map(|node| self.network_range()?.conflict_with(&node.name, &node.fingerprint));
        conflicts.collect()
    }

    /// Summarizes the network, with the namespaces for which `is_shown` holds; none if the cluster has no range.
    pub fn network_summary(&self, is_shown: &dyn Fn(&str) -> bool) -> Option<NetworkSummary> {
        let (range, view) = (self.network_range()?, NetworkView::of_cluster(self));
        let services = view.services().filter(|service| is_shown(&service.key.namespace));
        let endpoints = view.endpoints().filter(|endpoint| is_shown(&endpoint.job.namespace));
        let mut allocations: Vec<_> = endpoints.filter_map(|one| self.endpoint_summary(one)).collect();
        allocations.sort_by_cached_key(|one| (NamespacedName::new(&one.namespace, &one.name), one.node.clone()));
        Some(NetworkSummary {
            range,
            capacity: range.capacity(),
            used: self.addresses_in_use(),
            services: services.map(|service| service_summary(&view, service)).collect(),
            allocations,
            problems: self.range_conflicts(),
        })
    }

    fn endpoint_summary(&self, endpoint: &NetworkEndpoint) -> Option<EndpointSummary> {
        let allocation = self.get::<Allocation>(&endpoint.allocation)?;
        Some(EndpointSummary {
            id: allocation.id,
            namespace: allocation.job.namespace.clone(),
            name: allocation.name(),
            node: allocation.node_name.clone(),
            address: endpoint.address,
            networks: endpoint.networks.clone(),
            phase: endpoint.phase,
        })
    }
}

fn service_summary(view: &NetworkView, service: &NetworkService) -> ServiceSummary {
    let count_up_to = |worst| view.replicas_of(&service.key).filter(|one| one.phase <= worst).count();
    ServiceSummary {
        namespace: service.key.namespace.clone(),
        job: service.key.job.clone(),
        name: service.key.name.clone(),
        address: service.address.filter(|_| !service.is_headless),
        networks: service.networks.iter().map(|network| network.name.clone()).collect(),
        ports: service.ports.clone(),
        replicas: count_up_to(EndpointPhase::Pending),
        ready: count_up_to(EndpointPhase::Ready),
    }
}
