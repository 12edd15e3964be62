//! The changes that one node receives of the cluster's view.
//!
//! A trusted node receives everything, because its gateway may reach every allocation. An untrusted node receives only the
//! networks of its own allocations, and the gateways.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{NetworkChange, NetworkEndpoint, NetworkService, NetworkView, ServiceKey};
use crate::{NamespacedName, WorkId};

/// The sending end of one node's stream of changes.
#[derive(Debug)]
pub struct NetworkFeed {
    node: WorkId,
    is_trusted: bool,
    /// The cluster's view at the last call.
    seen: NetworkView,
    /// The node's view.
    sent: NetworkView,
    /// The networks of an untrusted node's allocations.
    networks: BTreeSet<NamespacedName>,
}

impl NetworkFeed {
    /// Makes the feed of a node that has received nothing yet.
    pub fn new(node: WorkId) -> Self {
        Self {
            node,
            is_trusted: false,
            seen: NetworkView::default(),
            sent: NetworkView::default(),
            networks: BTreeSet::new(),
        }
    }

    /// Returns the change that brings the node up to date; none if it is. The first change is a whole view.
    pub fn next(&mut self, cluster: &NetworkView, is_trusted: bool) -> Option<NetworkChange> {
        cluster.range()?;
        if is_trusted != self.is_trusted {
            *self = Self {
                is_trusted,
                ..Self::new(self.node)
            };
        }
        let before = self.sent.clone();
        match is_trusted {
            true => self.sent = cluster.clone(),
            false => self.filter(cluster),
        }
        self.seen = cluster.clone();
        let change = NetworkChange {
            is_whole: before.range().is_none(),
            ..self.sent.changes_since(&before)
        };
        (!change.is_empty()).then_some(change)
    }

    /// Looks again at what has changed in the cluster, and at the networks that the node has joined or left.
    fn filter(&mut self, cluster: &NetworkView) {
        let change = cluster.changes_since(&self.seen);
        let mut endpoints = change.removed_endpoints;
        endpoints.extend(change.endpoints.iter().map(|endpoint| endpoint.allocation));
        let mut services = change.removed_services;
        services.extend(change.services.iter().map(|service| service.key.clone()));
        let is_own = |id: &WorkId| {
            let endpoint = cluster.endpoint(*id).or(self.seen.endpoint(*id));
            endpoint.is_some_and(|endpoint| endpoint.node == self.node)
        };
        if endpoints.iter().any(is_own) {
            let own = cluster.endpoints_on(self.node);
            let networks: BTreeSet<_> = own.flat_map(|endpoint| endpoint.network_keys()).collect();
            for network in networks.symmetric_difference(&self.networks) {
                endpoints.extend(cluster.endpoints_in(network).map(|endpoint| endpoint.allocation));
                services.extend(cluster.services_in(network).map(|service| service.key.clone()));
            }
            self.networks = networks;
        }
        self.sent.apply(NetworkChange {
            range: change.range,
            gateways: change.gateways,
            ..NetworkChange::default()
        });
        for id in endpoints {
            let visible = cluster.endpoint(id).and_then(|one| self.visible_endpoint(one));
            self.sent.set_endpoint(id, visible);
        }
        for key in services {
            let visible = cluster.services.get(&key).and_then(|one| self.visible_service(one));
            self.sent.set_service(&key, visible);
        }
    }

    fn has_network(&self, namespace: &str, name: &str) -> bool {
        self.networks.contains(&NamespacedName::new(namespace, name))
    }

    fn visible_endpoint(&self, endpoint: &NetworkEndpoint) -> Option<Arc<NetworkEndpoint>> {
        let mut visible = endpoint.clone();
        (visible.networks).retain(|name| self.has_network(&endpoint.job.namespace, name));
        (endpoint.node == self.node || !visible.networks.is_empty()).then(|| Arc::new(visible))
    }

    fn visible_service(&self, service: &NetworkService) -> Option<Arc<NetworkService>> {
        let (mut visible, ServiceKey { namespace, .. }) = (service.clone(), &service.key);
        (visible.networks).retain(|network| self.has_network(namespace, &network.name));
        visible.ports.iter_mut().for_each(|port| port.node_port = None);
        (!visible.networks.is_empty()).then(|| Arc::new(visible))
    }
}
