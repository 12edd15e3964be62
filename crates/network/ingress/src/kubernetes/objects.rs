//! The objects of Kubernetes that the decisions read, each trimmed to the fields that they need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

/// The name under which Kubernetes records who has written a status.
pub(super) const FIELD_MANAGER: &str = "revoada";
/// kubectl's copy of a whole object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The objects of one kind, by `NAMESPACE/NAME`, or by `NAME` if the kind has no namespaces.
pub type KubernetesObjectMap = BTreeMap<String, Arc<Value>>;

/// What the declaration and the components of Kubernetes mean for Ingresses and LoadBalancer Services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubernetesTrafficOptions {
    /// Ingresses become routes.
    pub serves_ingresses: bool,
    /// LoadBalancer Services get addresses.
    pub serves_load_balancers: bool,
    /// They may have got some earlier. Such a Service still loses its addresses if it asks for a refused port.
    pub guards_load_balancers: bool,
    /// The ports below 1024 that such a Service may have.
    pub low_ports: BTreeSet<u16>,
    /// The ports on which the components of Kubernetes listen.
    pub component_ports: BTreeSet<u16>,
}

/// A kind of objects that the leader follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectKind {
    Ingress,
    IngressClass,
    Service,
    EndpointSlice,
    Pod,
    Node,
    TlsSecret,
}

impl ObjectKind {
    /// Returns the kinds that the decisions need. The large lists wait until the ingress is enabled.
    pub fn needed(options: &KubernetesTrafficOptions, is_enabled: bool) -> Vec<Self> {
        let ingresses = options.serves_ingresses;
        let balancers = options.serves_load_balancers || options.guards_load_balancers;
        let kinds = [
            (Self::Ingress, ingresses),
            (Self::IngressClass, ingresses),
            (Self::Service, ingresses || balancers),
            (Self::EndpointSlice, (ingresses || balancers) && is_enabled),
            (Self::Pod, ingresses && is_enabled),
            (Self::Node, balancers),
            (Self::TlsSecret, ingresses && is_enabled),
        ];
        let needed = kinds.into_iter().filter(|(_, is_needed)| *is_needed);
        needed.map(|(kind, _)| kind).collect()
    }

    /// Returns the path of its list in all namespaces.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Ingress => "/apis/networking.k8s.io/v1/ingresses",
            Self::IngressClass => "/apis/networking.k8s.io/v1/ingressclasses",
            Self::Service => "/api/v1/services",
            Self::EndpointSlice => "/apis/discovery.k8s.io/v1/endpointslices",
            Self::Pod => "/api/v1/pods?fieldSelector=status.phase%3DRunning",
            Self::Node => "/api/v1/nodes",
            Self::TlsSecret => "/api/v1/secrets?fieldSelector=type%3Dkubernetes.io%2Ftls",
        }
    }

    /// Returns the function that drops what no decision reads.
    pub const fn trim(self) -> fn(Value) -> Value {
        match self {
            Self::Pod => trim_pod,
            Self::Node => trim_node,
            _ => trim_metadata,
        }
    }
}

/// Keeps only our own claim to the status among the managed fields.
fn trim_metadata(mut object: Value) -> Value {
    let Some(metadata) = object.get_mut("metadata") else {
        return object;
    };
    if let Some(Value::Array(managers)) = metadata.get_mut("managedFields") {
        managers.retain(is_own_status);
    }
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.remove(LAST_APPLIED);
    }
    object
}

fn trim_pod(pod: Value) -> Value {
    let (metadata, spec, status) = (&pod["metadata"], &pod["spec"], &pod["status"]);
    let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
    let ports: Vec<&Value> = containers.flat_map(|container| items(&container["ports"])).collect();
    json!({
        "metadata": {"namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"]},
        "spec": {"nodeName": spec["nodeName"], "hostNetwork": spec["hostNetwork"], "containers": [{"ports": ports}]},
        "status": {"phase": status["phase"], "podIP": status["podIP"]},
    })
}

fn trim_node(node: Value) -> Value {
    json!({"metadata": {"name": node["metadata"]["name"], "labels": node["metadata"]["labels"]}})
}

/// The last known objects of the kinds that are followed. Cloning it is cheap.
#[derive(Debug, Clone, Default)]
pub(crate) struct KubernetesObjects(pub BTreeMap<ObjectKind, Arc<KubernetesObjectMap>>);

impl KubernetesObjects {
    pub fn all(&self, kind: ObjectKind) -> impl Iterator<Item = &Arc<Value>> {
        self.0.get(&kind).into_iter().flat_map(|objects| objects.values())
    }

    /// Returns the objects of a kind in the order of their creation.
    pub(super) fn oldest_first(&self, kind: ObjectKind) -> Vec<&Arc<Value>> {
        let mut objects: Vec<_> = self.all(kind).collect();
        objects.sort_by_cached_key(|object| text(&object["metadata"]["creationTimestamp"]));
        objects
    }

    pub(super) fn get(&self, kind: ObjectKind, key: &str) -> Option<&Arc<Value>> {
        self.0.get(&kind)?.get(key)
    }

    /// Returns the EndpointSlices with IPv4 addresses, by the namespace and the name of their Service.
    pub(super) fn slices_by_service(&self) -> BTreeMap<(&str, &str), Vec<&Value>> {
        let mut slices = BTreeMap::<_, Vec<&Value>>::new();
        for slice in self.all(ObjectKind::EndpointSlice) {
            if slice["addressType"] == "IPv4" {
                let service = text(&slice["metadata"]["labels"]["kubernetes.io/service-name"]);
                slices.entry((namespace_of(slice), service)).or_default().push(slice);
            }
        }
        slices
    }
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn port_number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}

pub(super) fn namespace_of(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

pub(super) fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns true if an item of an EndpointSlice is ready, which it is by default.
pub(super) fn is_ready(endpoint: &Value) -> bool {
    endpoint["conditions"]["ready"] != false
}

/// Returns the addresses in the status of an Ingress or a Service.
pub(super) fn status_of(object: &Value) -> &[Value] {
    items(&object["status"]["loadBalancer"]["ingress"])
}

fn is_own_status(entry: &Value) -> bool {
    entry["manager"] == FIELD_MANAGER && !entry["fieldsV1"]["f:status"]["f:loadBalancer"]["f:ingress"].is_null()
}

/// Returns true if another controller has written those addresses. The list is atomic, so its last writer manages it alone.
pub(super) fn has_foreign_status(object: &Value) -> bool {
    !status_of(object).is_empty() && !items(&object["metadata"]["managedFields"]).iter().any(is_own_status)
}
