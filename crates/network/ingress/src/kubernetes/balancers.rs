//! The addresses of LoadBalancer Services.
//!
//! All Services share the same addresses, so each port belongs to one of them. A status lists the ports that its Service was
//! given, which is how the first one keeps a port across leaders. kube-proxy forwards all ports of a Service that has an
//! address, so a Service with one refused port gets no address.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use super::entrances::{EntranceNode, IngressEntrances, addresses_of, in_service};
use super::objects::{
    KubernetesObjects, KubernetesTrafficOptions, ObjectKind, has_foreign_status, is_ready, items, name_of,
    namespace_of, port_number, status_of, text,
};
use crate::status::{RouteProblem, RouteStatus};

/// The `loadBalancerClass` by which a Service asks for us where another controller is the default.
pub(super) const OWN_CLASS: &str = "revoada.dev/load-balancer";
/// The label of a Node that should get no traffic from load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The first port that every user of a machine may listen on.
pub(super) const UNPRIVILEGED_PORT_MIN: u16 = 1_024;

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServicePort {
    number: u16,
    /// `TCP`, `UDP` or `SCTP`.
    protocol: String,
}

impl ServicePort {
    /// Reads the ports of a list whose items have their number in `field`.
    fn all_in<'a>(list: &'a Value, field: &'a str) -> impl Iterator<Item = Self> + 'a {
        items(list).iter().filter_map(move |port| {
            Some(Self {
                number: port_number(&port[field])?,
                protocol: text(&port["protocol"]).to_owned(),
            })
        })
    }
}

impl fmt::Display for ServicePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// The reason why a Service has no address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum BalancerRefusal {
    #[error("the ingress is disabled; an administrator has to run `revoada ingress enable`")]
    Disabled,
    #[error("no node runs kube-proxy and accepts the traffic of load balancers")]
    NoNode,
    #[error("the cluster cannot give it the address {0}; remove loadBalancerIP")]
    OtherAddress(String),
    #[error("the port {0} belongs to the nodes or to a component of Kubernetes; choose another port")]
    NodesPort(ServicePort),
    #[error(
        "the port {0} belongs to the ingress; write an Ingress instead, choose another port, or move the ingress with \
         --http-port and --https-port of `revoada ingress enable`"
    )]
    IngressPort(ServicePort),
    #[error(
        "the port {0} is below 1024; choose another port, or have an administrator add it to face.services.privilegedPorts \
         in the declaration"
    )]
    LowPort(ServicePort),
    #[error("the port {port} is in use by the Service {holder}; choose another port")]
    TakenPort { port: ServicePort, holder: String },
    #[error("the port {port} is a nodePort of the Service {holder}; choose another port")]
    NodePort { port: ServicePort, holder: String },
}

impl BalancerRefusal {
    /// Returns the reason of its Event.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Disabled => "IngressDisabled",
            Self::NoNode | Self::OtherAddress(_) => "NoAddress",
            Self::NodesPort(_) | Self::IngressPort(_) | Self::LowPort(_) => "PortRefused",
            Self::TakenPort { .. } | Self::NodePort { .. } => "PortInUse",
        }
    }
}

/// A LoadBalancer Service of ours.
#[derive(Debug)]
pub(super) struct BalancedService {
    pub object: Arc<Value>,
    pub addresses: Result<Vec<IpAddr>, BalancerRefusal>,
    /// Numbers of its endpoints that are ready, and of all.
    ready: u32,
    replicas: u32,
}

impl BalancedService {
    fn ports(&self) -> impl Iterator<Item = ServicePort> {
        ServicePort::all_in(&self.object["spec"]["ports"], "port")
    }

    /// Returns the list that its status should have.
    pub fn status(&self) -> Vec<Value> {
        let ports = self
            .ports()
            .map(|port| json!({"port": port.number, "protocol": port.protocol}));
        let ports: Vec<Value> = ports.collect();
        let addresses = self.addresses.iter().flatten();
        addresses
            .map(|ip| json!({"ip": ip, "ipMode": "VIP", "ports": ports}))
            .collect()
    }
}

/// The decision between all LoadBalancer Services.
#[derive(Debug, Default)]
pub(crate) struct BalancerPlan {
    pub(super) services: Vec<BalancedService>,
    /// The names of the nodes on which the floating address reaches all Services that have it. Empty if none has it.
    pub holders: BTreeSet<String>,
}

fn key_of(service: &Value) -> String {
    format!("{}/{}", namespace_of(service), name_of(service))
}

fn is_own(service: &Value) -> bool {
    let class = service["spec"]["loadBalancerClass"].as_str();
    service["spec"]["type"] == "LoadBalancer"
        && class.is_none_or(|class| class == OWN_CLASS)
        && !has_foreign_status(service)
}

/// The ports that Services have.
struct PortHolders<'a> {
    entrances: &'a IngressEntrances,
    options: &'a KubernetesTrafficOptions,
    published: BTreeMap<ServicePort, String>,
    node_ports: BTreeMap<ServicePort, String>,
}

impl<'a> PortHolders<'a> {
    /// Reads the ports that the `own` Services were given and still ask for, and the nodePorts of all.
    fn of(
        objects: &KubernetesObjects,
        own: &[&Arc<Value>],
        entrances: &'a IngressEntrances,
        options: &'a KubernetesTrafficOptions,
    ) -> Self {
        let (mut published, mut node_ports) = (BTreeMap::new(), BTreeMap::new());
        for service in own {
            let asked = BTreeSet::from_iter(ServicePort::all_in(&service["spec"]["ports"], "port"));
            let given = (status_of(service).iter().take(1)).flat_map(|one| ServicePort::all_in(&one["ports"], "port"));
            for port in given.filter(|port| asked.contains(port)) {
                published.entry(port).or_insert_with(|| key_of(service));
            }
        }
        for service in objects.all(ObjectKind::Service) {
            let for_health = port_number(&service["spec"]["healthCheckNodePort"]).map(|number| ServicePort {
                number,
                protocol: "TCP".to_owned(),
            });
            let ports = ServicePort::all_in(&service["spec"]["ports"], "nodePort").chain(for_health);
            node_ports.extend(ports.map(|port| (port, key_of(service))));
        }
        Self {
            entrances,
            options,
            published,
            node_ports,
        }
    }

    fn refusal(&self, key: &str, port: ServicePort) -> Option<BalancerRefusal> {
        let other =
            |holders: &BTreeMap<ServicePort, String>| holders.get(&port).filter(|holder| *holder != key).cloned();
        let number = port.number;
        Some(
            if self.entrances.node_ports.contains(&number) || self.options.component_ports.contains(&number) {
                BalancerRefusal::NodesPort(port)
            } else if port.protocol == "TCP" && self.entrances.web_ports.contains(&number) {
                BalancerRefusal::IngressPort(port)
            } else if number < UNPRIVILEGED_PORT_MIN && !self.options.low_ports.contains(&number) {
                BalancerRefusal::LowPort(port)
            } else if let Some(holder) = other(&self.published) {
                BalancerRefusal::TakenPort { port, holder }
            } else {
                let holder = other(&self.node_ports)?;
                BalancerRefusal::NodePort { port, holder }
            },
        )
    }

    /// Gives a Service all its ports, or none.
    fn take(&mut self, service: &Value) -> Result<(), BalancerRefusal> {
        let (key, ports) = (key_of(service), || {
            ServicePort::all_in(&service["spec"]["ports"], "port")
        });
        if let Some(refusal) = ports().find_map(|port| self.refusal(&key, port)) {
            return Err(refusal);
        }
        self.published.extend(ports().map(|port| (port, key.clone())));
        Ok(())
    }
}

impl BalancerPlan {
    /// Decides about all Services. There are no `entrances` while the ingress is disabled.
    pub fn of(
        objects: &KubernetesObjects,
        entrances: Option<&IngressEntrances>,
        options: &KubernetesTrafficOptions,
    ) -> Self {
        let (mut plan, mut own) = (Self::default(), objects.oldest_first(ObjectKind::Service));
        let is_guarded = |service: &Value| options.guards_load_balancers && !status_of(service).is_empty();
        own.retain(|service| is_own(service) && (options.serves_load_balancers || is_guarded(service)));
        let forwards = |node: &&EntranceNode| {
            let object = objects.get(ObjectKind::Node, &node.name);
            object.is_some_and(|object| object["metadata"]["labels"][EXCLUDED].is_null())
        };
        let nodes = entrances.iter().flat_map(|entrances| &entrances.nodes);
        let nodes: Vec<&EntranceNode> = nodes.filter(forwards).collect();
        let mut ports = entrances.map(|entrances| PortHolders::of(objects, &own, entrances, options));
        // Services have no IPv6.
        let floating = entrances.and_then(|entrances| entrances.floating.filter(IpAddr::is_ipv4));
        let slices = objects.slices_by_service();
        for service in own {
            let slices = slices.get(&(namespace_of(service), name_of(service)));
            let endpoints = slices
                .into_iter()
                .flatten()
                .flat_map(|slice| items(&slice["endpoints"]));
            let ready: Vec<&Value> = endpoints.clone().filter(|endpoint| is_ready(endpoint)).collect();
            let asked = service["spec"]["loadBalancerIP"].as_str();
            let admitted = match (&mut ports, asked) {
                (None, _) => Err(BalancerRefusal::Disabled),
                _ if nodes.is_empty() => Err(BalancerRefusal::NoNode),
                (_, Some(asked)) if floating.is_none() || asked.parse().ok() != floating => {
                    Err(BalancerRefusal::OtherAddress(asked.to_owned()))
                }
                (Some(ports), _) => ports.take(service),
            };
            let mut reaching = nodes.clone();
            if service["spec"]["externalTrafficPolicy"] == "Local" {
                let with_pods = BTreeSet::from_iter(ready.iter().map(|endpoint| text(&endpoint["nodeName"])));
                // A Service without a ready Pod keeps an address, because tools wait for one.
                if nodes.iter().any(|node| with_pods.contains(&*node.name)) {
                    reaching.retain(|node| with_pods.contains(&*node.name));
                }
            }
            let addresses = admitted.map(|()| match floating.filter(|_| plan.narrow_holders(&nodes, &reaching)) {
                Some(floating) => vec![floating],
                None => addresses_of(reaching.into_iter()),
            });
            plan.services.push(BalancedService {
                object: service.clone(),
                addresses,
                ready: ready.len().try_into().unwrap_or(u32::MAX),
                replicas: endpoints.count().try_into().unwrap_or(u32::MAX),
            });
        }
        plan
    }

    /// Keeps the holders that are among the nodes `reaching` a Service. Returns false, and changes nothing, if there are none.
    fn narrow_holders(&mut self, nodes: &[&EntranceNode], reaching: &[&EntranceNode]) -> bool {
        let reaching = BTreeSet::from_iter(reaching.iter().map(|node| &node.name));
        let names = in_service(nodes.iter().copied()).into_iter().map(|node| &node.name);
        let is_left =
            |name: &&String| reaching.contains(name) && (self.holders.is_empty() || self.holders.contains(*name));
        let holders: BTreeSet<String> = names.filter(is_left).cloned().collect();
        let has_holder = !holders.is_empty();
        if has_holder {
            self.holders = holders;
        }
        has_holder
    }

    /// Returns a row for each open port.
    pub fn rows(&self) -> Vec<RouteStatus> {
        let served = self.services.iter().filter(|service| service.addresses.is_ok());
        let rows = served.flat_map(|service| {
            service.ports().map(|port| {
                let (protocol, name) = (port.protocol.to_ascii_lowercase(), name_of(&service.object));
                RouteStatus {
                    url: format!("{protocol}://*:{}", port.number),
                    protocol,
                    host: "*".to_owned(),
                    port: port.number,
                    namespace: namespace_of(&service.object).to_owned(),
                    service: name.to_owned(),
                    ready: service.ready,
                    replicas: service.replicas,
                    problem: (service.ready == 0).then(|| format!("the Service {name:?} has no ready Pod")),
                    ..RouteStatus::default()
                }
            })
        });
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_key(|row| row.port);
        rows
    }

    /// Returns the Services without an address.
    pub fn problems(&self) -> impl Iterator<Item = RouteProblem> {
        self.services.iter().filter_map(|service| {
            Some(RouteProblem {
                namespace: namespace_of(&service.object).to_owned(),
                name: name_of(&service.object).to_owned(),
                message: format!("the Service has no address: {}", service.addresses.as_ref().err()?),
            })
        })
    }
}
