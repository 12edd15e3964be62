//! The network as a node knows it: allocations, services and gateways, with indexes by network.
//!
//! The maps are persistent. So a clone is cheap, and applying or finding a change costs as much as the change is large.

use core::net::Ipv4Addr;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{ContainerRange, NetworkAttachment, PodServicePort, ServiceKey};
use crate::state::link;
use crate::{JobSpec, NamespacedName, TaskGroup, WorkId};

/// The ability of a replica to answer, from the best to the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EndpointPhase {
    /// It runs, and its checks pass.
    Ready,
    /// It runs.
    Unready,
    /// No task runs yet.
    #[default]
    Pending,
    /// It should stop. It keeps its address and its connections, and has no names.
    Stopping,
}

/// An allocation that takes part in the network and has not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkEndpoint {
    /// Its id.
    pub allocation: WorkId,
    /// Its node, which alone may send packets from its address.
    pub node: WorkId,
    /// Its job.
    pub job: NamespacedName,
    /// Its address; none if version 0.7.0 has placed it, or its machine takes no addresses.
    pub address: Option<Ipv4Addr>,
    /// The names of its networks, in its job's namespace.
    pub networks: Vec<String>,
    /// The names that lead to it alone.
    pub names: Vec<String>,
    /// The services of which it is a replica.
    pub services: Vec<ServiceMembership>,
    /// Its ability to answer.
    pub phase: EndpointPhase,
    /// The TCP ports on which it listens. Only Compose services report them.
    pub listening: Vec<u16>,
}

impl NetworkEndpoint {
    /// Returns its networks, each with its namespace.
    pub fn network_keys(&self) -> impl Iterator<Item = NamespacedName> {
        let names = self.networks.iter();
        names.map(|name| NamespacedName::new(&self.job.namespace, name))
    }

    /// Returns true if the two may exchange packets.
    pub fn shares_network_with(&self, other: &Self) -> bool {
        self.job.namespace == other.job.namespace && self.networks.iter().any(|name| other.networks.contains(name))
    }
}

/// The part of a replica in a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceMembership {
    /// The service.
    pub service: ServiceKey,
    /// The replica's port for each of the service's ports; none where it lacks the named port.
    pub targets: Vec<Option<u16>>,
    /// The replica's label below the service's name; empty for none.
    pub hostname: String,
}

/// A set of replicas with names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkService {
    /// Its key.
    pub key: ServiceKey,
    /// Its address; none for a headless Service, or while the range is exhausted.
    pub address: Option<Ipv4Addr>,
    /// Its networks, with its names in each.
    pub networks: Vec<NetworkAttachment>,
    /// Its names lead to the addresses of its replicas.
    pub is_headless: bool,
    /// Its replicas count before they are ready.
    pub includes_unready: bool,
    /// Its replicas report the ports on which they listen.
    pub reports_ports: bool,
    /// The ports of a Service of Kubernetes. The address of a group leads to all ports of its replicas.
    pub ports: Vec<PodServicePort>,
    /// Identifies its last failover, if all its replicas were lost or moved. It stays while their replacements run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover: Option<WorkId>,
}

impl NetworkService {
    pub(super) fn network_keys(&self) -> impl Iterator<Item = NamespacedName> {
        let networks = self.networks.iter();
        networks.map(|network| NamespacedName::new(&self.key.namespace, &network.name))
    }
}

/// The difference between two views. Nodes send and store it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkChange {
    /// It describes a whole view: everything that it does not list is removed.
    pub is_whole: bool,
    /// The range, if it is new.
    pub range: Option<ContainerRange>,
    /// The new and changed endpoints.
    pub endpoints: Vec<Arc<NetworkEndpoint>>,
    /// The removed endpoints.
    pub removed_endpoints: Vec<WorkId>,
    /// The new and changed services.
    pub services: Vec<Arc<NetworkService>>,
    /// The removed services.
    pub removed_services: Vec<ServiceKey>,
    /// The nodes whose gateway address has changed, with the new one if they have any.
    pub gateways: Vec<(WorkId, Option<Ipv4Addr>)>,
}

impl NetworkChange {
    /// Returns true if it changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The network as a node knows it. A trusted node knows all of it, and an untrusted one the networks of its allocations.
#[derive(Debug, Clone, Default)]
pub struct NetworkView {
    range: Option<ContainerRange>,
    pub(super) endpoints: OrdMap<WorkId, Arc<NetworkEndpoint>>,
    pub(super) services: OrdMap<ServiceKey, Arc<NetworkService>>,
    gateways: OrdMap<WorkId, Ipv4Addr>,
    endpoints_by_node: OrdMap<WorkId, OrdSet<WorkId>>,
    endpoints_by_network: OrdMap<NamespacedName, OrdSet<WorkId>>,
    endpoints_by_service: OrdMap<ServiceKey, OrdSet<WorkId>>,
    services_by_network: OrdMap<NamespacedName, OrdSet<ServiceKey>>,
    /// The services that have node ports.
    pub(super) exposed: OrdSet<ServiceKey>,
    /// The number of changes so far.
    revision: u64,
    /// The revision of the last change in each network that has members.
    revisions: OrdMap<NamespacedName, u64>,
    /// The revision at which a network last lost all its members.
    emptied_revision: u64,
}

impl PartialEq for NetworkView {
    fn eq(&self, other: &Self) -> bool {
        self.range == other.range && self.changes_since(other).is_empty()
    }
}

/// Returns the keys whose values differ in two maps, each with its value in the newer one.
fn differences<'a, K: Ord, V: PartialEq>(
    older: &'a OrdMap<K, V>,
    newer: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    older.diff(newer).map(|difference| match difference {
        DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => (key, Some(value)),
        DiffItem::Remove(key, _) => (key, None),
    })
}

impl NetworkView {
    /// Returns the range of all addresses; none if the cluster has none, and then the view is empty.
    pub const fn range(&self) -> Option<ContainerRange> {
        self.range
    }

    /// Returns all endpoints.
    pub fn endpoints(&self) -> impl Iterator<Item = &Arc<NetworkEndpoint>> {
        self.endpoints.values()
    }

    /// Returns the endpoint of an allocation.
    pub fn endpoint(&self, allocation: WorkId) -> Option<&Arc<NetworkEndpoint>> {
        self.endpoints.get(&allocation)
    }

    /// Returns the endpoints on a node.
    pub fn endpoints_on(&self, node: WorkId) -> impl Iterator<Item = &Arc<NetworkEndpoint>> {
        self.with_ids(self.endpoints_by_node.get(&node))
    }

    /// Returns the endpoints in a network.
    pub fn endpoints_in(&self, network: &NamespacedName) -> impl Iterator<Item = &Arc<NetworkEndpoint>> + use<'_> {
        self.with_ids(self.endpoints_by_network.get(network))
    }

    /// Returns the replicas of a service, in any phase.
    pub fn replicas_of(&self, service: &ServiceKey) -> impl Iterator<Item = &Arc<NetworkEndpoint>> + use<'_> {
        self.with_ids(self.endpoints_by_service.get(service))
    }

    /// Returns all services.
    pub fn services(&self) -> impl Iterator<Item = &Arc<NetworkService>> {
        self.services.values()
    }

    pub(super) fn services_in(&self, network: &NamespacedName) -> impl Iterator<Item = &Arc<NetworkService>> + use<'_> {
        let keys = self.services_by_network.get(network).into_iter().flatten();
        keys.filter_map(|key| self.services.get(key))
    }

    /// Returns the trusted nodes with their gateway addresses. A gateway may exchange packets with every endpoint.
    pub fn gateways(&self) -> impl Iterator<Item = (WorkId, Ipv4Addr)> {
        self.gateways.iter().map(|(node, address)| (*node, *address))
    }

    /// Returns the gateway address of a node.
    pub fn gateway_of(&self, node: WorkId) -> Option<Ipv4Addr> {
        self.gateways.get(&node).copied()
    }

    /// Returns true if an allocation on a node shares a network with `target`.
    pub fn is_reached_from(&self, node: WorkId, target: WorkId) -> bool {
        let target = self.endpoint(target);
        target.is_some_and(|target| self.endpoints_on(node).any(|own| own.shares_network_with(target)))
    }

    /// Returns a number that grows whenever [`Self::allocation_network`] may change for an allocation of a group. Numbers are
    /// comparable between the views of one agent.
    pub fn revision_for(&self, job: &JobSpec, group: &TaskGroup) -> u64 {
        let revision_of = |network: NetworkAttachment| {
            let known = self.revisions.get(&NamespacedName::new(&job.namespace, network.name));
            known.copied().unwrap_or(self.emptied_revision)
        };
        job.networks_of(group).into_iter().map(revision_of).max().unwrap_or(0)
    }

    fn with_ids<'a>(&'a self, ids: Option<&'a OrdSet<WorkId>>) -> impl Iterator<Item = &'a Arc<NetworkEndpoint>> {
        ids.into_iter().flatten().filter_map(|id| self.endpoints.get(id))
    }

    /// Returns the change that leads from an older view to this one. It skips what both share.
    pub fn changes_since(&self, older: &Self) -> NetworkChange {
        let gateways = differences(&older.gateways, &self.gateways);
        let mut change = NetworkChange {
            range: self.range.filter(|_| self.range != older.range),
            gateways: gateways.map(|(node, address)| (*node, address.copied())).collect(),
            ..NetworkChange::default()
        };
        for (id, endpoint) in differences(&older.endpoints, &self.endpoints) {
            match endpoint {
                Some(endpoint) => change.endpoints.push(endpoint.clone()),
                None => change.removed_endpoints.push(*id),
            }
        }
        for (key, service) in differences(&older.services, &self.services) {
            match service {
                Some(service) => change.services.push(service.clone()),
                None => change.removed_services.push(key.clone()),
            }
        }
        change
    }

    /// Returns the change that leads from any view to this one.
    pub fn as_whole(&self) -> NetworkChange {
        NetworkChange {
            is_whole: true,
            ..self.changes_since(&Self::default())
        }
    }

    /// Applies a change.
    pub fn apply(&mut self, mut change: NetworkChange) {
        if std::mem::take(&mut change.is_whole) {
            let mut whole = Self::default();
            whole.apply(change);
            change = whole.changes_since(self);
        }
        if let Some(range) = change.range {
            self.set_range(range);
        }
        for (node, address) in change.gateways {
            self.set_gateway(node, address);
        }
        for id in change.removed_endpoints {
            self.set_endpoint(id, None);
        }
        for endpoint in change.endpoints {
            self.set_endpoint(endpoint.allocation, Some(endpoint));
        }
        for key in change.removed_services {
            self.set_service(&key, None);
        }
        for service in change.services {
            self.set_service(&service.key.clone(), Some(service));
        }
    }

    pub(super) fn set_range(&mut self, range: ContainerRange) {
        if self.range.replace(range) != Some(range) {
            self.revision += 1;
            self.emptied_revision = self.revision;
            self.revisions.clear();
        }
    }

    pub(super) fn set_gateway(&mut self, node: WorkId, address: Option<Ipv4Addr>) {
        if self.gateway_of(node) == address {
            return;
        }
        match address {
            Some(address) => self.gateways.insert(node, address),
            None => self.gateways.remove(&node),
        };
    }

    pub(super) fn set_endpoint(&mut self, id: WorkId, new: Option<Arc<NetworkEndpoint>>) {
        if self.endpoints.get(&id) == new.as_ref() {
            return;
        }
        let old = match &new {
            Some(new) => self.endpoints.insert(id, new.clone()),
            None => self.endpoints.remove(&id),
        };
        for (endpoint, is_present) in [(old, false), (new, true)] {
            let Some(endpoint) = endpoint else { continue };
            link(&mut self.endpoints_by_node, &endpoint.node, id, is_present);
            for membership in &endpoint.services {
                link(&mut self.endpoints_by_service, &membership.service, id, is_present);
            }
            for network in endpoint.network_keys() {
                link(&mut self.endpoints_by_network, &network, id, is_present);
                self.touch(network);
            }
        }
    }

    pub(super) fn set_service(&mut self, key: &ServiceKey, new: Option<Arc<NetworkService>>) {
        if self.services.get(key) == new.as_ref() {
            return;
        }
        self.exposed.remove(key);
        let old = match &new {
            Some(new) => {
                if new.ports.iter().any(|port| port.node_port.is_some()) {
                    self.exposed.insert(key.clone());
                }
                self.services.insert(key.clone(), new.clone())
            }
            None => self.services.remove(key),
        };
        for (service, is_present) in [(old, false), (new, true)] {
            for network in service.iter().flat_map(|service| service.network_keys()) {
                link(&mut self.services_by_network, &network, key.clone(), is_present);
                self.touch(network);
            }
        }
    }

    fn touch(&mut self, network: NamespacedName) {
        self.revision += 1;
        if self.endpoints_by_network.contains_key(&network) || self.services_by_network.contains_key(&network) {
            self.revisions.insert(network, self.revision);
        } else {
            self.revisions.remove(&network);
            self.emptied_revision = self.revision;
        }
    }
}
