//! The services and endpoints of the process, which last from one table to the next.
//!
//! That is why a new table closes no connection of a replica that it still has.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use super::endpoint::{Endpoint, EndpointKey};
use super::service::Service;
use crate::limits::WITHDRAWN_TIME;
use crate::table::Backend;

pub struct UpstreamRegistry {
    workers: usize,
    services: HashMap<String, Arc<Service>>,
    endpoints: HashMap<EndpointKey, RegisteredEndpoint>,
}

struct RegisteredEndpoint {
    endpoint: Arc<Endpoint>,
    withdrawn_at: Option<Instant>,
}

/// The change to a new table.
pub struct RegistryUpdate<'a> {
    registry: &'a mut UpstreamRegistry,
    lost: &'a BTreeSet<String>,
    services: HashMap<String, Arc<Service>>,
    listed: HashSet<EndpointKey>,
}

impl UpstreamRegistry {
    pub fn new(workers: usize) -> Self {
        Self {
            workers,
            services: HashMap::new(),
            endpoints: HashMap::new(),
        }
    }

    pub fn update<'a>(&'a mut self, lost: &'a BTreeSet<String>) -> RegistryUpdate<'a> {
        RegistryUpdate {
            registry: self,
            lost,
            services: HashMap::new(),
            listed: HashSet::new(),
        }
    }

    /// Closes unused connections, and ends those of replicas that were withdrawn long ago.
    pub fn sweep(&mut self, now: Instant) {
        self.endpoints.retain(|_, registered| {
            let endpoint = &registered.endpoint;
            endpoint.close_unused(now);
            let is_over = |since| !endpoint.is_in_use() || now.duration_since(since) >= WITHDRAWN_TIME;
            let is_over = registered.withdrawn_at.is_some_and(is_over);
            if is_over {
                endpoint.abort.cancel();
            }
            !is_over
        });
    }

    /// Returns true if any request or connection runs.
    pub fn is_in_use(&self) -> bool {
        self.endpoints
            .values()
            .any(|registered| registered.endpoint.is_in_use())
    }

    /// Returns the ids of the replicas with a withdrawn port that is still in use.
    pub fn withdrawn_in_use(&self) -> BTreeSet<String> {
        let endpoints = self.endpoints.values().map(|registered| &registered.endpoint);
        let in_use = endpoints.filter(|endpoint| endpoint.is_withdrawn() && endpoint.is_in_use());
        in_use.map(|endpoint| endpoint.key.replica.id.clone()).collect()
    }
}

impl RegistryUpdate<'_> {
    /// Returns the service of this name, with the replicas of `backend` from now on.
    pub fn service(&mut self, mut name: String, backend: &Backend, is_udp: bool) -> Arc<Service> {
        while self.services.contains_key(&name) {
            name.push('+');
        }
        let replicas = backend
            .replicas
            .iter()
            .filter(|replica| !self.lost.contains(&replica.id));
        let endpoints = replicas.map(|replica| {
            let key = EndpointKey {
                replica: replica.clone(),
                protocol: backend.protocol.clone(),
                proxy_protocol: backend.proxy_protocol,
                is_udp,
            };
            self.listed.insert(key.clone());
            let workers = self.registry.workers;
            let entry = self.registry.endpoints.entry(key);
            let registered = entry.or_insert_with_key(|key| RegisteredEndpoint {
                endpoint: Arc::new(Endpoint::new(key.clone(), workers)),
                withdrawn_at: None,
            });
            registered.withdrawn_at = None;
            registered.endpoint.set_withdrawn(false);
            registered.endpoint.clone()
        });
        let endpoints = endpoints.collect();
        let service = self.registry.services.remove(&name).unwrap_or_default();
        service.set_endpoints(endpoints);
        self.services.insert(name, service.clone());
        service
    }

    /// Withdraws what the new table does not have. Call it once that table is in force.
    pub fn finish(self, now: Instant) {
        for removed in std::mem::replace(&mut self.registry.services, self.services).values() {
            removed.remove();
        }
        self.registry.endpoints.retain(|key, registered| {
            if !self.listed.contains(key) {
                registered.withdrawn_at.get_or_insert(now);
                registered.endpoint.set_withdrawn(true);
            }
            let is_lost = self.lost.contains(&key.replica.id);
            if is_lost {
                registered.endpoint.abort.cancel();
            }
            !is_lost
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Replica, ReplicaAddress};

    #[test]
    fn a_withdrawn_replica_keeps_its_connections_for_a_limited_time() {
        let (mut registry, lost, start) = (UpstreamRegistry::new(1), BTreeSet::new(), Instant::now());
        let replica = Replica {
            id: "a".into(),
            address: ReplicaAddress::Relayed(80),
        };
        let backend = Backend {
            replicas: vec![replica],
            ..Backend::default()
        };
        let mut update = registry.update(&lost);
        let service = update.service("web".into(), &backend, false);
        update.finish(start);
        let lease = service.pick(None).unwrap();
        registry.update(&lost).finish(start);
        assert!(service.pick(None).is_none());
        registry.sweep(start + WITHDRAWN_TIME / 2);
        assert_eq!(registry.withdrawn_in_use(), ["a".to_owned()].into());
        assert!(!lease.abort.is_cancelled());
        registry.sweep(start + WITHDRAWN_TIME);
        assert!(registry.withdrawn_in_use().is_empty() && lease.abort.is_cancelled());
    }
}
