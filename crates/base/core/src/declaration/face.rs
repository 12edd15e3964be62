//! The APIs that a cluster can serve.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::Serialize;

use super::kubernetes::{self, AddressRange};
use super::kubernetes_options::KubernetesOptions;

/// The API that the cluster serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
pub struct FabricFace {
    /// Its name, the first part of the cluster's id. A file may omit it: see [`FaceSpec::default_name`].
    #[schemars(
        description = "Its name; default: `native` for pure-raft, `k8s-vVERSION` for kubernetes, else the kind.",
        default,
        skip_serializing_if = "String::is_empty"
    )]
    pub name: String,
    /// The kind of the API, with its settings.
    #[serde(flatten)]
    pub spec: FaceSpec,
    /// The API guarantees that an operator signed every attested change. Only the default is served.
    #[serde(default)]
    pub requires_operator_signature: bool,
}

/// The kind of an API, with its settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum FaceSpec {
    /// The Kubernetes API.
    Kubernetes {
        /// The version of the API, e.g. `"1.36"`.
        #[serde(default = "kubernetes_version")]
        #[schemars(regex(pattern = r"^1\.[0-9]{1,3}$"))]
        version: String,
        /// The folder with the Kubernetes binaries on every node; default: the search path.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        programs: Option<String>,
        /// Another program provides the Pod network, as Cilium and Flannel do. By default, the nodes set routes to each
        /// other's Pods, which requires that they share one network.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        own_pod_network: bool,
        /// The address at which external clients reach the API, as `HOST:PORT`: a name or an address that leads to port
        /// 6444 of the servers, by DNS or a load balancer.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        outside: Option<String>,
        /// The IP range of the Pods, 256 addresses for each node; default: `10.244.0.0/16`. No server may have an
        /// address in it.
        #[serde(default, rename = "podCIDR", skip_serializing_if = "Option::is_none")]
        pod_cidr: Option<String>,
        /// The IP range of the Services; default: `10.96.0.0/16`. No server may have an address in it.
        #[serde(default, rename = "serviceCIDR", skip_serializing_if = "Option::is_none")]
        service_cidr: Option<String>,
        /// Additional flags for the Kubernetes components, by component, without the leading dashes.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        #[schemars(with = "BTreeMap<String, BTreeMap<String, FlagValue>>")]
        flags: BTreeMap<String, BTreeMap<String, String>>,
        /// The services and the settings of components.
        #[serde(flatten)]
        options: Box<KubernetesOptions>,
    },
    /// The HTTP API of Nomad.
    Nomad {
        /// The region of the cluster.
        #[serde(default = "nomad_region")]
        region: String,
    },
    /// Units of systemd.
    #[serde(rename_all = "camelCase")]
    Systemd {
        /// Use the units of a user's service manager instead of the system's.
        #[serde(default)]
        user_units: bool,
    },
    /// The native HTTP API alone.
    PureRaft,
    /// Programs and containers on bare metal.
    BareMetalSupervisor {
        /// The container runtime.
        #[serde(default)]
        runtime: ContainerRuntime,
    },
    /// The etcd v3 API.
    Etcd,
}

/// The value of a flag; the component gets it as a string.
#[derive(JsonSchema)]
#[schemars(untagged)]
#[expect(dead_code, reason = "it is there for its schema")]
enum FlagValue {
    Text(String),
    Number(f64),
    Switch(bool),
}

/// The kind of an API, without its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "the names are those of FaceSpec")]
pub enum FaceKind {
    Kubernetes,
    Nomad,
    Systemd,
    PureRaft,
    BareMetalSupervisor,
    Etcd,
}

/// The program that runs containers on bare metal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerRuntime {
    /// Podman.
    #[default]
    Podman,
    /// Docker.
    Docker,
}

impl ContainerRuntime {
    /// Every runtime with its name in declarations.
    pub const NAMES: [(&str, Self); 2] = [("podman", Self::Podman), ("docker", Self::Docker)];

    /// Returns its name in declarations, which is also the name of its program.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Podman => "podman",
            Self::Docker => "docker",
        }
    }
}

pub(super) fn kubernetes_version() -> String {
    "1.36".to_owned()
}

pub(super) fn nomad_region() -> String {
    "global".to_owned()
}

impl FaceKind {
    /// Every kind, in the order of the documentation.
    pub const ALL: [Self; 6] = [
        Self::Kubernetes,
        Self::Nomad,
        Self::Systemd,
        Self::PureRaft,
        Self::BareMetalSupervisor,
        Self::Etcd,
    ];

    /// Returns its name in declarations.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kubernetes => "kubernetes",
            Self::Nomad => "nomad",
            Self::Systemd => "systemd",
            Self::PureRaft => "pure-raft",
            Self::BareMetalSupervisor => "bare-metal-supervisor",
            Self::Etcd => "etcd",
        }
    }
}

impl fmt::Display for FaceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FaceSpec {
    /// Returns its kind.
    pub const fn kind(&self) -> FaceKind {
        match self {
            Self::Kubernetes { .. } => FaceKind::Kubernetes,
            Self::Nomad { .. } => FaceKind::Nomad,
            Self::Systemd { .. } => FaceKind::Systemd,
            Self::PureRaft => FaceKind::PureRaft,
            Self::BareMetalSupervisor { .. } => FaceKind::BareMetalSupervisor,
            Self::Etcd => FaceKind::Etcd,
        }
    }

    /// Returns the Kubernetes API of this version, with default settings.
    pub fn kubernetes(version: impl Into<String>) -> Self {
        Self::Kubernetes {
            version: version.into(),
            programs: None,
            own_pod_network: false,
            outside: None,
            pod_cidr: None,
            service_cidr: None,
            flags: BTreeMap::new(),
            options: Box::default(),
        }
    }

    /// Returns the Kubernetes API of this version, with the binaries in a folder.
    pub fn kubernetes_by(version: impl Into<String>, folder: impl Into<String>) -> Self {
        let mut spec = Self::kubernetes(version);
        if let Self::Kubernetes { programs, .. } = &mut spec {
            *programs = Some(folder.into());
        }
        spec
    }

    /// Returns the services and component settings of Kubernetes. Another API has none of them.
    pub fn kubernetes_options(&self) -> &KubernetesOptions {
        static NONE: LazyLock<KubernetesOptions> = LazyLock::new(KubernetesOptions::default);
        match self {
            Self::Kubernetes { options, .. } => options,
            _ => &NONE,
        }
    }

    /// Returns the services and component settings for a change; none for another API than Kubernetes.
    pub fn kubernetes_options_mut(&mut self) -> Option<&mut KubernetesOptions> {
        match self {
            Self::Kubernetes { options, .. } => Some(options),
            _ => None,
        }
    }

    /// Returns true if the nodes get the Kubernetes binaries from the cluster, and run their own containerd.
    pub fn has_managed_programs(&self) -> bool {
        self.kubernetes_options().managed_programs
    }

    /// Returns the IP ranges of Pods and of Services: the declared ones, or the defaults.
    pub fn addresses(&self) -> [AddressRange; 2] {
        let (pods, services) = match self {
            Self::Kubernetes {
                pod_cidr, service_cidr, ..
            } => (pod_cidr.as_deref(), service_cidr.as_deref()),
            _ => (None, None),
        };
        // The validation has refused invalid ranges.
        let declared = |text: Option<&str>| text.and_then(|text| text.parse().ok());
        [
            declared(pods).unwrap_or(kubernetes::PODS),
            declared(services).unwrap_or(kubernetes::SERVICES),
        ]
    }

    /// Returns the default name of the API.
    pub fn default_name(&self) -> String {
        match self {
            Self::PureRaft => "native".to_owned(),
            Self::Kubernetes { version, .. } => format!("k8s-v{version}"),
            other => other.kind().name().to_owned(),
        }
    }
}

impl FabricFace {
    /// Returns this API with its default name and without guarantees.
    pub fn new(spec: FaceSpec) -> Self {
        Self {
            name: spec.default_name(),
            spec,
            requires_operator_signature: false,
        }
    }

    /// Returns the default API: the native one, named `native`.
    pub fn prescribed_native() -> Self {
        Self::new(FaceSpec::PureRaft)
    }

    /// Returns the Kubernetes API as of 1.34, named `k8s-v1.34`.
    pub fn prescribed_kubernetes_v1_34() -> Self {
        Self::new(FaceSpec::kubernetes("1.34"))
    }

    /// Returns the Kubernetes API in its default version.
    pub fn kubernetes() -> Self {
        Self::new(FaceSpec::kubernetes(kubernetes_version()))
    }

    /// Returns the native API with this name.
    pub fn pure_raft(name: impl Into<String>) -> Self {
        Self::new(FaceSpec::PureRaft).named(name)
    }

    /// Returns the etcd v3 API.
    pub fn etcd() -> Self {
        Self::new(FaceSpec::Etcd)
    }

    /// Sets its name.
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Returns the kind of the API.
    pub const fn kind(&self) -> FaceKind {
        self.spec.kind()
    }
}
