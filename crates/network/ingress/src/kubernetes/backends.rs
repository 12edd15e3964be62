//! The Pods to which a route of an Ingress leads.
//!
//! A user who may write Services or EndpointSlices can enter any address, and the ingress connects from the machine's own network.
//! So an address counts only if a running Pod of the Ingress's namespace has it, which only a kubelet can report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use revoada_proxy::{Replica, ReplicaAddress};
use revoada_routes::BackendPort;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::objects::{KubernetesObjects, ObjectKind, is_ready, items, namespace_of, port_number, text};
use crate::endpoints::ServiceEndpoints;

/// The controller that makes EndpointSlices from a Service's selector.
const SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";

/// One port of a Pod that gets requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PodEndpoint {
    pub uid: String,
    pub address: SocketAddr,
    pub node: String,
}

/// The Pods behind one port of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ServiceBackend {
    pub pods: Vec<PodEndpoint>,
    /// Number of the Pods that should get requests.
    pub wanted: u32,
    /// The reason why waiting for a Pod would not help.
    pub refusal: Option<String>,
}

impl ServiceBackend {
    fn refused(reason: String) -> Self {
        Self {
            refusal: Some(reason),
            ..Self::default()
        }
    }

    /// Returns its replicas. Kubernetes takes most of a minute to notice a dead machine, so Pods on the nodes that are `down`
    /// are left out, unless there are no others: perhaps only the process of their node is down.
    pub fn endpoints(&self, service: &str, down: &BTreeSet<&str>) -> ServiceEndpoints {
        let has_others = self.pods.iter().any(|pod| !down.contains(&*pod.node));
        let pods = self.pods.iter().filter(|pod| !has_others || !down.contains(&*pod.node));
        let replica = |pod: &PodEndpoint| Replica {
            id: pod.uid.clone(),
            address: ReplicaAddress::Host(pod.address),
        };
        let no_pod = || format!("the Service {service:?} has no ready Pod");
        ServiceEndpoints {
            ready: pods.map(replica).collect(),
            wanted: self.wanted,
            obstacle: Some(self.refusal.clone().unwrap_or_else(no_pod)),
            is_hopeless: self.refusal.is_some(),
        }
    }
}

/// Finds Pods in one state of Kubernetes.
pub(super) struct BackendFinder<'a> {
    objects: &'a KubernetesObjects,
    slices: BTreeMap<(&'a str, &'a str), Vec<&'a Value>>,
    /// The running Pods by namespace and address. Those in the network of one machine share an address.
    pods: BTreeMap<(&'a str, &'a str), Vec<&'a Value>>,
    /// The ports of the nodes, of their components and of the ingress.
    reserved_ports: &'a BTreeSet<u16>,
}

impl<'a> BackendFinder<'a> {
    pub fn new(objects: &'a KubernetesObjects, reserved_ports: &'a BTreeSet<u16>) -> Self {
        let mut pods = BTreeMap::<_, Vec<&Value>>::new();
        // A Pod that has ended keeps an address which another one may have by now.
        for pod in objects.all(ObjectKind::Pod) {
            if pod["status"]["phase"] == "Running" {
                let key = (namespace_of(pod), text(&pod["status"]["podIP"]));
                pods.entry(key).or_default().push(pod);
            }
        }
        Self {
            objects,
            slices: objects.slices_by_service(),
            pods,
            reserved_ports,
        }
    }

    /// Returns the Pod that has an address. In the network of its machine, a Pod has only the ports that it declares.
    fn pod_at(&self, namespace: &str, address: &str, port: u16) -> Option<PodEndpoint> {
        let owns_port = |pod: &&&Value| {
            let mut declared = (items(&pod["spec"]["containers"]).iter()).flat_map(|one| items(&one["ports"]));
            pod["spec"]["hostNetwork"] != true
                || !self.reserved_ports.contains(&port)
                    && declared.any(|one| one["containerPort"] == port && one["protocol"] == "TCP")
        };
        let pod = self.pods.get(&(namespace, address))?.iter().find(owns_port)?;
        Some(PodEndpoint {
            uid: text(&pod["metadata"]["uid"]).to_owned(),
            address: SocketAddr::new(address.parse().ok()?, port),
            node: text(&pod["spec"]["nodeName"]).to_owned(),
        })
    }

    /// Returns at most `pods_max` Pods behind a port of a Service.
    pub fn find(&self, namespace: &str, name: &str, port: &BackendPort, pods_max: usize) -> ServiceBackend {
        let Some(service) = self.objects.get(ObjectKind::Service, &format!("{namespace}/{name}")) else {
            return ServiceBackend::refused(format!("the Service {name:?} does not exist; apply it"));
        };
        if service["spec"]["type"] == "ExternalName" {
            return ServiceBackend::refused(format!(
                "the Service {name:?} is an ExternalName, and an Ingress leads only to Pods of its namespace"
            ));
        }
        let is_wanted = |one: &&Value| match port {
            BackendPort::Number(number) => one["port"] == *number,
            BackendPort::Name(name) => one["name"] == **name,
            BackendPort::Only => false,
        };
        let mut ports = items(&service["spec"]["ports"]).iter().filter(is_wanted);
        let Some(port) = ports.find(|one| one["protocol"] == "TCP") else {
            return ServiceBackend::refused(format!("the Service {name:?} does not have the route's TCP port"));
        };
        let (mut ready, mut ending, mut wanted) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let mut stray = None;
        for slice in self.slices.get(&(namespace, name)).into_iter().flatten() {
            let same = (items(&slice["ports"]).iter()).find(|one| text(&one["name"]) == text(&port["name"]));
            let Some(target) = same.and_then(|one| port_number(&one["port"])) else {
                continue;
            };
            let is_derived = slice["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"] == SLICE_CONTROLLER;
            for endpoint in items(&slice["endpoints"]) {
                let (address, conditions) = (text(&endpoint["addresses"][0]), &endpoint["conditions"]);
                let is_ending = conditions["terminating"] == true;
                wanted.extend((!is_ending).then_some(address));
                match self.pod_at(namespace, address, target) {
                    Some(pod) if is_ready(endpoint) => drop(ready.insert(pod)),
                    Some(pod) if is_ending && conditions["serving"] == true => drop(ending.insert(pod)),
                    Some(_) => {}
                    // The news of its Pod may be on the way.
                    None if is_derived && !self.pods.contains_key(&(namespace, address)) => {}
                    None => stray = stray.or(Some((address, target))),
                }
            }
        }
        // As with kube-proxy, a Pod that is shutting down is better than none.
        let pods = Vec::from_iter(if ready.is_empty() { ending } else { ready }.into_iter().take(pods_max));
        let refusal = stray.filter(|_| pods.is_empty()).map(|(address, port)| {
            format!(
                "the Service {name:?} leads to {address}:{port}, which is no port of a running Pod in its namespace; a Pod \
                 with hostNetwork has to declare the port"
            )
        });
        ServiceBackend {
            wanted: wanted.len().max(pods.len()).try_into().unwrap_or(u32::MAX),
            pods,
            refusal,
        }
    }
}
