//! The fields of the Kubernetes API that need feature level 7: the services that the nodes provide, and the settings of
//! upstream's components.
//!
//! No default is written, so the digest of a declaration without these fields stays the same.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use super::component_config::ComponentConfig;
use super::duration::{self, DurationText};
use super::reader::{DeclarationReader, ObjectReader};

/// The services and component settings of the Kubernetes API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KubernetesOptions {
    /// The nodes get the Kubernetes binaries from the cluster, and run their own containerd. `revoada init` sets it with
    /// `--download` or `--from`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub managed_programs: bool,
    /// The services that the nodes provide to Kubernetes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub services: KubernetesServices,
    /// The time after which a silent controller manager or scheduler is replaced, from 2 s to 10 min; default: 8 s, or 20
    /// election timeouts if that is longer.
    #[serde(default, serialize_with = "some_duration", skip_serializing_if = "is_default")]
    #[schemars(with = "Option<DurationText>")]
    pub controller_lease: Option<Duration>,
    /// The issuer of new service account tokens, an `https` URL. Tokens of former issuers stay valid.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_account_issuer: Option<String>,
    /// The addresses on which the components serve their metrics.
    #[serde(default, skip_serializing_if = "is_default")]
    pub metrics: MetricsAddresses,
    /// Fields of upstream's `KubeSchedulerConfiguration`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheduler: ComponentConfig,
    /// Fields of upstream's `KubeletConfiguration`, for every node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kubelet: ComponentConfig,
    /// Fields of upstream's `KubeProxyConfiguration`, for every node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kube_proxy: ComponentConfig,
    /// Your own zones and names in the DNS of the Pods.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns: DeclaredDns,
}

/// The services that the nodes provide to Kubernetes. `init` and `up` switch on those that a new cluster omits, and
/// `apply` keeps an omitted switch as it is. Switching one off deletes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
pub struct KubernetesServices {
    /// PersistentVolumeClaims get volumes of the classes `local` and `mirrored`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub volumes: Option<bool>,
    /// Services of the type LoadBalancer get an address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub load_balancer: Option<bool>,
    /// Ingress objects become routes of the cluster's ingress.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ingress: Option<bool>,
    /// The ports below 1024 that Services of the type LoadBalancer may use.
    #[serde(default, skip_serializing_if = "is_default")]
    pub privileged_ports: Vec<u16>,
}

/// The addresses on which the components serve their metrics: `loopback`, the address of the `node`, or `all` addresses
/// of its machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
pub struct MetricsAddresses {
    /// For kube-controller-manager, at port 10257; default: `loopback`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub controller_manager: Option<MetricsAddress>,
    /// For kube-scheduler, at port 10259; default: `loopback`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheduler: Option<MetricsAddress>,
    /// For kube-proxy, at port 10249; default: `loopback`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kube_proxy: Option<MetricsAddress>,
    /// For CoreDNS, at port 9153; default: no metrics.
    #[serde(default, rename = "coreDNS", skip_serializing_if = "is_default")]
    pub core_dns: Option<MetricsAddress>,
}

/// An address that every machine has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "MetricsAddresses explains them once for all its fields")]
pub enum MetricsAddress {
    Loopback,
    Node,
    All,
}

/// Your own zones and names in the DNS of the Pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct DeclaredDns {
    /// The DNS servers of each zone, as `IP` or `IP:PORT`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forward: BTreeMap<String, Vec<String>>,
    /// The IP addresses of each name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hosts: BTreeMap<String, Vec<String>>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[allow(clippy::ref_option, reason = "serde passes a reference to the field")]
fn some_duration<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    value.map(duration::text).serialize(serializer)
}

impl KubernetesServices {
    /// All services are switched on.
    pub const ALL: Self = Self {
        volumes: Some(true),
        load_balancer: Some(true),
        ingress: Some(true),
        privileged_ports: Vec::new(),
    };

    /// Returns true if claims get volumes.
    pub fn has_volumes(&self) -> bool {
        self.volumes == Some(true)
    }

    /// Returns true if Services of the type LoadBalancer get an address.
    pub fn has_load_balancer(&self) -> bool {
        self.load_balancer == Some(true)
    }

    /// Returns true if Ingress objects become routes.
    pub fn has_ingress(&self) -> bool {
        self.ingress == Some(true)
    }

    /// Sets each omitted switch as `other` has it.
    pub fn fill_from(&mut self, other: &Self) {
        self.volumes = self.volumes.or(other.volumes);
        self.load_balancer = self.load_balancer.or(other.load_balancer);
        self.ingress = self.ingress.or(other.ingress);
    }
}

impl KubernetesOptions {
    /// The lease of controller manager and scheduler where elections are fast.
    pub const USUAL_LEASE: Duration = Duration::from_secs(8);
    /// The names of its fields in a declaration.
    pub(super) const FIELDS: [&str; 9] = [
        "managedPrograms",
        "services",
        "controllerLease",
        "serviceAccountIssuer",
        "metrics",
        "scheduler",
        "kubelet",
        "kubeProxy",
        "dns",
    ];

    /// Returns the lease of controller manager and scheduler. The default outlasts several elections, so that a network
    /// that is declared to be slow does not end these components.
    pub fn lease(&self, election_timeout: Duration) -> Duration {
        let usual = Self::USUAL_LEASE.max(election_timeout.saturating_mul(20));
        self.controller_lease.unwrap_or(usual)
    }

    pub(super) fn read(reader: &mut DeclarationReader, face: &mut ObjectReader<'_>) -> Self {
        let has_lease = face.get("controllerLease").is_some();
        Self {
            managed_programs: reader.flag(face, "managedPrograms", false),
            services: read_services(reader, face),
            controller_lease: has_lease.then(|| reader.duration(face, "controllerLease", Self::USUAL_LEASE)),
            service_account_issuer: reader.optional_text(face, "serviceAccountIssuer"),
            metrics: read_metrics(reader, face),
            scheduler: ComponentConfig::read(reader, face, "scheduler"),
            kubelet: ComponentConfig::read(reader, face, "kubelet"),
            kube_proxy: ComponentConfig::read(reader, face, "kubeProxy"),
            dns: read_dns(reader, face),
        }
    }
}

fn read_services(reader: &mut DeclarationReader, face: &mut ObjectReader<'_>) -> KubernetesServices {
    let mut object = reader.optional_object(face, "services", "the services of Kubernetes");
    let services = KubernetesServices {
        volumes: reader.optional_flag(&mut object, "volumes"),
        load_balancer: reader.optional_flag(&mut object, "loadBalancer"),
        ingress: reader.optional_flag(&mut object, "ingress"),
        privileged_ports: reader.ports(&mut object, "privilegedPorts"),
    };
    reader.finish(object);
    services
}

fn read_metrics(reader: &mut DeclarationReader, face: &mut ObjectReader<'_>) -> MetricsAddresses {
    const NAMES: [(&str, Option<MetricsAddress>); 3] = [
        ("loopback", Some(MetricsAddress::Loopback)),
        ("node", Some(MetricsAddress::Node)),
        ("all", Some(MetricsAddress::All)),
    ];
    let mut object = reader.optional_object(face, "metrics", "the addresses of metrics");
    let mut address = |key| reader.choice(&mut object, key, "address for metrics", &NAMES, None);
    let metrics = MetricsAddresses {
        controller_manager: address("controllerManager"),
        scheduler: address("scheduler"),
        kube_proxy: address("kubeProxy"),
        core_dns: address("coreDNS"),
    };
    reader.finish(object);
    metrics
}

fn read_dns(reader: &mut DeclarationReader, face: &mut ObjectReader<'_>) -> DeclaredDns {
    let mut object = reader.optional_object(face, "dns", "the DNS of the Pods");
    let dns = DeclaredDns {
        forward: reader.texts_by_name(&mut object, "forward", "the servers of zones"),
        hosts: reader.texts_by_name(&mut object, "hosts", "the addresses of names"),
    };
    reader.finish(object);
    dns
}
