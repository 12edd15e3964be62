//! The records of the ingress, which exist from feature level 7.
//!
//! Routes are not stored. They are derived from the newest version of each job and from the stored Ingresses, so a
//! [`RouteRecord`] holds only what cannot be derived: who asked first, and what a user with host access has asked for.

mod sources;

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_core::go_syntax::SECOND_NS;
use revoada_core::host_port::HostAndPort;
use revoada_routes::{OwnerKind, RouteClaims, RouteOwner};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::sources::routes_of_job;
use crate::{
    Allocation, DesiredStatus, NamespacedName, RecordIndexes, StringMap, WorkId, WorkNode, WorkNodeStatus, WorkState,
};

/// The longest time for which a stop waits for the ingress. The leader's ingress ends the wait earlier.
pub const WITHDRAWAL_NS_MAX: u64 = 40 * SECOND_NS;

/// The settings of the ingress. A cluster has one such record, from its first `ingress enable`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressRecord {
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// The nodes serve the routes.
    pub is_enabled: bool,
    /// The port for plain HTTP.
    pub http_port: u16,
    /// The port for HTTPS.
    pub https_port: u16,
    /// The end of the host names of services that name none.
    pub domain: String,
    /// All nodes are on one machine, and listen on its loopback address.
    pub is_local: bool,
    /// The settings that the scheduler does not act on, such as those of certificates.
    pub options: Value,
}

/// A job or an Ingress that asks for routes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteRecord {
    /// The job or the Ingress.
    pub owner: RouteOwner,
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// Its claims, whose times are indexes.
    pub claims: RouteClaims,
    /// The resource, if it is an Ingress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<AppliedIngress>,
}

/// A Kubernetes Ingress, for Pods that run as jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedIngress {
    /// The API group under which the resource is stored.
    pub group: String,
    /// The namespace under which it is stored, which may be empty.
    pub stored_namespace: String,
    /// Its revision.
    pub revision: u64,
    /// Its annotations and its `spec`, in the form of the resource.
    pub document: Arc<Value>,
}

/// What a Compose service asks of the ingress. Nomad does not have this block.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GroupIngress {
    /// Its `x-ports`, and its `ports` that are open on every node, in the syntax of the former.
    pub ports: Vec<String>,
    /// Traefik's labels among its `deploy.labels`. Those of its containers are in their tasks.
    pub labels: StringMap,
    /// The TCP ports that its file declares for its container.
    pub exposed: Vec<String>,
    /// Its TCP ports get the client's address by the PROXY protocol.
    pub proxy_protocol: bool,
}

/// The part of an allocation in the ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AllocationIngress {
    /// The TCP ports on which it has to listen before it is healthy; 0 for any port.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited_ports: Vec<u16>,
    /// The time of the decision to stop it, for as long as an ingress may still use it. Its tasks run on until then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withdrawn_ns: Option<u64>,
}

impl AllocationIngress {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns an awaited port that is not among those that listen.
    pub fn missing_port(&self, listening: &[u16]) -> Option<u16> {
        let is_missing = |port: &u16| !listening.contains(port) && (*port != 0 || listening.is_empty());
        self.awaited_ports.iter().copied().find(is_missing)
    }
}

impl Allocation {
    /// Returns true if its node should stop its tasks now.
    pub fn is_due_to_stop(&self) -> bool {
        self.desired == DesiredStatus::Stop && self.ingress.withdrawn_ns.is_none()
    }
}

/// A change of the records of the ingress.
#[derive(Debug, Clone)]
pub enum IngressCommand {
    /// Enables or disables the ingress, or changes its settings.
    Configure(IngressRecord),
    /// Creates or changes an Ingress. An older revision than the recorded one changes nothing.
    PutIngress(NamespacedName, AppliedIngress),
    /// Deletes an Ingress, if the recorded one has this revision.
    DeleteIngress(NamespacedName, u64),
    /// Lets allocations stop, because no ingress uses them any more.
    Release(Vec<WorkId>),
}

/// Returns the key of the [`RouteRecord`] of a job or an Ingress.
pub fn route_owner(kind: OwnerKind, key: &NamespacedName) -> RouteOwner {
    RouteOwner {
        namespace: key.namespace.clone(),
        kind,
        name: key.name.clone(),
    }
}

impl WorkState {
    /// Returns the settings of the ingress, if it is enabled.
    pub fn ingress(&self) -> Option<&Arc<IngressRecord>> {
        self.get::<IngressRecord>(&()).filter(|settings| settings.is_enabled)
    }

    /// Returns true if the ingress is enabled.
    pub fn has_ingress(&self) -> bool {
        self.ingress().is_some()
    }

    /// Returns the addresses at which a group asks to be served by the ingress, as `HOST:PORT`. Any trusted node would do as
    /// the host of a TCP or UDP port.
    pub fn ingress_addresses(&self, job: &NamespacedName, group: &str) -> Vec<String> {
        let Some((settings, routes)) = self
            .ingress()
            .zip(self.routes_asked_by(&route_owner(OwnerKind::Job, job)))
        else {
            return Vec::new();
        };
        let served = routes
            .http
            .iter()
            .filter(|route| route.service == group && route.blocked().is_none());
        let of_routes = served.filter_map(|route| {
            let port = if route.https {
                settings.https_port
            } else {
                settings.http_port
            };
            Some((route.host.complete(&settings.domain, settings.is_local)?, port))
        });
        let mut servers = self.all::<WorkNode>().filter(|node| node.trusted && !node.witness);
        let server = servers.find(|node| node.status == WorkNodeStatus::Ready);
        let ports = routes.ports.iter().filter(|port| port.service == group);
        let of_ports = ports.filter_map(|port| Some((server?.fingerprint.address.clone(), port.published.number)));
        let addresses = of_routes
            .chain(of_ports)
            .map(|(host, port)| HostAndPort { host: &host, port }.to_string());
        let mut seen = BTreeSet::new();
        addresses.filter(|address| seen.insert(address.clone())).collect()
    }
}
