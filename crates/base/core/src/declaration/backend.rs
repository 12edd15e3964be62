//! The backends that store resources, and the APIs that each of them can serve.
//!
//! An API needs capabilities, a backend has capabilities, and a pair is valid when none is missing. Rejected: a table
//! of allowed pairs. It shows that a pair is invalid, but not which capability is missing.

use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;

use super::face::{ContainerRuntime, FaceKind};

/// The backend that stores the resources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
pub struct BackendSpec {
    /// The kind of the backend, with its settings.
    #[serde(flatten)]
    pub config: BackendConfig,
    /// Records reads and changes in a hash-chained audit log, which is synced before a resource change is acknowledged.
    /// Requests to the etcd API are not audited; Kubernetes API requests are audited only for revoada's users.
    #[serde(default)]
    pub audit: bool,
    /// A node starts although the backend's system is unreachable, and keeps trying to connect. If false, it waits
    /// outside the cluster. Only for a backend that is another system.
    // The default is omitted: the digest of its declaration identifies a cluster, and older ones do not have the field.
    #[serde(default = "patient", skip_serializing_if = "is_patient")]
    #[schemars(extend("default" = true))]
    pub patient: bool,
}

/// The kind of a backend, with its settings. Paths and addresses are those that each node uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum BackendConfig {
    /// The cluster's own replicated keyspace.
    Openraft,
    /// The memory of one process; its data is lost when the process exits.
    Memory,
    /// Files in a folder.
    Folder {
        /// The path of the folder.
        path: String,
    },
    /// A Kubernetes API server.
    KubeApiserver {
        /// Its URL; default: the one in the kubeconfig.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        endpoint: Option<String>,
        /// A kubeconfig file.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kubeconfig: Option<String>,
        /// The context of the kubeconfig.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        context: Option<String>,
        /// A file that holds a bearer token.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bearer_token_file: Option<String>,
        /// A file with the CA certificate of the server; default: the kubeconfig's, or the machine's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ca: Option<String>,
        /// The minimum version of Kubernetes that the server must have; `1.30` by default and at least.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        api_version: Option<String>,
    },
    /// A Nomad agent.
    NomadHttp {
        /// Its URL.
        #[serde(default = "nomad_address")]
        address: String,
        /// A file that holds an ACL token.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token_file: Option<String>,
        /// The region; default: the agent's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        region: Option<String>,
        /// The namespace; default: `default`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        namespace: Option<String>,
        /// Only jobs whose names begin with this prefix are served; default: all jobs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        prefix: Option<String>,
        /// A file with the CA certificate of the agent, for an address with `https`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ca: Option<String>,
    },
    /// systemd over D-Bus.
    SystemdDbus {
        /// Use the units of a user's service manager instead of the system's; default: the value of the API.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user_units: Option<bool>,
        /// systemd reloads its units after each change.
        #[serde(default = "auto_reload")]
        auto_reload: bool,
        /// The address of the bus, which overrides `userUnits`; default: the standard one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        address: Option<String>,
    },
    /// Containers as units of systemd.
    SupervisedSystemd {
        /// The host name for which units are created; default: the server's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hostname: Option<String>,
        /// The container runtime; default: the value of the API, or podman.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        runtime: Option<ContainerRuntime>,
        /// Absent or `false`: Pods are units of the system's service manager. Older clusters have the field, and the
        /// digest of its declaration identifies a cluster.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schemars(skip)]
        user_units: Option<bool>,
        /// The address of the bus; default: the standard one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        address: Option<String>,
    },
    /// An etcd cluster.
    Etcd {
        /// The URLs of its members, at least one.
        #[schemars(length(min = 1))]
        endpoints: Vec<String>,
        /// A file with the CA certificate of the servers.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ca: Option<String>,
        /// A file with the client's certificate.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cert: Option<String>,
        /// A file with the client's key.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// The user name, if the cluster requires authentication.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<String>,
        /// A file that holds the user's password.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        password_file: Option<String>,
        /// The prefix of every key; default: `/revoada/`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        prefix: Option<String>,
    },
}

pub(super) fn nomad_address() -> String {
    "http://127.0.0.1:4646".to_owned()
}

pub(super) const fn auto_reload() -> bool {
    true
}

pub(super) const fn patient() -> bool {
    true
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
const fn is_patient(patient: &bool) -> bool {
    *patient
}

/// The kind of a backend, without its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "the names are those of BackendConfig")]
pub enum BackendKind {
    Openraft,
    Memory,
    Folder,
    KubeApiserver,
    NomadHttp,
    SystemdDbus,
    SupervisedSystemd,
    Etcd,
}

impl BackendKind {
    /// Every kind, in the order of the documentation.
    pub const ALL: [Self; 8] = [
        Self::Openraft,
        Self::Memory,
        Self::Folder,
        Self::KubeApiserver,
        Self::NomadHttp,
        Self::SystemdDbus,
        Self::SupervisedSystemd,
        Self::Etcd,
    ];

    /// Returns its name in declarations.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Openraft => "openraft",
            Self::Memory => "memory",
            Self::Folder => "folder",
            Self::KubeApiserver => "kube-apiserver",
            Self::NomadHttp => "nomad-http",
            Self::SystemdDbus => "systemd-dbus",
            Self::SupervisedSystemd => "supervised-systemd",
            Self::Etcd => "etcd",
        }
    }

    /// Returns true if it is another system, which runs independently of this cluster.
    pub const fn is_foreign(self) -> bool {
        match self {
            Self::Openraft | Self::Memory | Self::Folder => false,
            Self::KubeApiserver | Self::NomadHttp | Self::SystemdDbus | Self::SupervisedSystemd | Self::Etcd => true,
        }
    }

    /// Returns true if it is a part of a node's server, so that each node has its own.
    pub const fn is_of_a_machine(self) -> bool {
        matches!(self, Self::SystemdDbus | Self::SupervisedSystemd)
    }

    /// Returns its capabilities.
    pub const fn capabilities(self) -> &'static [FaceNeed] {
        use FaceNeed::{Containers, Leases, OrderedRevisions, Transactions, Units, WatchHistory};
        match self {
            Self::Openraft => &[Transactions, WatchHistory, Leases, OrderedRevisions],
            // etcd has transactions and leases, but the bridge to it does not support them.
            Self::Etcd => &[WatchHistory, OrderedRevisions],
            // One process writes them, so their revisions are ordered; none of them keeps old versions.
            Self::Memory | Self::Folder | Self::NomadHttp => &[OrderedRevisions],
            Self::SystemdDbus => &[Units],
            Self::SupervisedSystemd => &[Units, Containers],
            // The revisions of an API server are opaque to its clients, and it has no leases over entries.
            Self::KubeApiserver => &[],
        }
    }

    /// Returns true if it can serve an API of this kind.
    pub fn serves(self, face: FaceKind) -> bool {
        self.lacks(face).is_empty()
    }

    /// Returns the capabilities that an API of this kind needs and this backend lacks.
    pub fn lacks(self, face: FaceKind) -> Vec<FaceNeed> {
        face_needs(face)
            .iter()
            .copied()
            .filter(|need| !self.capabilities().contains(need))
            .collect()
    }
}

impl fmt::Display for BackendKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl BackendConfig {
    /// Returns its kind.
    pub const fn kind(&self) -> BackendKind {
        match self {
            Self::Openraft => BackendKind::Openraft,
            Self::Memory => BackendKind::Memory,
            Self::Folder { .. } => BackendKind::Folder,
            Self::KubeApiserver { .. } => BackendKind::KubeApiserver,
            Self::NomadHttp { .. } => BackendKind::NomadHttp,
            Self::SystemdDbus { .. } => BackendKind::SystemdDbus,
            Self::SupervisedSystemd { .. } => BackendKind::SupervisedSystemd,
            Self::Etcd { .. } => BackendKind::Etcd,
        }
    }

    /// Returns the paths of the files with credentials for another system and with its CA. The folder of a `folder` is
    /// not among them.
    pub fn credentials_mut(&mut self) -> Vec<&mut String> {
        let files = match self {
            Self::Openraft
            | Self::Memory
            | Self::Folder { .. }
            | Self::SystemdDbus { .. }
            | Self::SupervisedSystemd { .. } => Vec::new(),
            Self::KubeApiserver {
                kubeconfig,
                bearer_token_file,
                ca,
                ..
            } => vec![kubeconfig, bearer_token_file, ca],
            Self::NomadHttp { token_file, ca, .. } => vec![token_file, ca],
            Self::Etcd {
                ca,
                cert,
                key,
                password_file,
                ..
            } => vec![ca, cert, key, password_file],
        };
        files.into_iter().flatten().collect()
    }

    /// Returns the fields that hold a string and are set.
    pub(super) fn string_fields(&self) -> Vec<BackendStringField<'_>> {
        let fields: Vec<(&str, Option<&String>)> = match self {
            Self::Openraft | Self::Memory => Vec::new(),
            Self::Folder { path } => vec![("path", Some(path))],
            Self::KubeApiserver {
                endpoint,
                kubeconfig,
                context,
                bearer_token_file,
                ca,
                api_version,
            } => vec![
                ("endpoint", endpoint.as_ref()),
                ("kubeconfig", kubeconfig.as_ref()),
                ("context", context.as_ref()),
                ("bearerTokenFile", bearer_token_file.as_ref()),
                ("ca", ca.as_ref()),
                ("apiVersion", api_version.as_ref()),
            ],
            Self::NomadHttp {
                address,
                token_file,
                region,
                namespace,
                prefix,
                ca,
            } => vec![
                ("address", Some(address)),
                ("tokenFile", token_file.as_ref()),
                ("region", region.as_ref()),
                ("namespace", namespace.as_ref()),
                ("prefix", prefix.as_ref()),
                ("ca", ca.as_ref()),
            ],
            Self::SystemdDbus { address, .. } => vec![("address", address.as_ref())],
            Self::SupervisedSystemd { hostname, address, .. } => {
                vec![("hostname", hostname.as_ref()), ("address", address.as_ref())]
            }
            Self::Etcd {
                endpoints: _,
                ca,
                cert,
                key,
                user,
                password_file,
                prefix,
            } => vec![
                ("ca", ca.as_ref()),
                ("cert", cert.as_ref()),
                ("key", key.as_ref()),
                ("user", user.as_ref()),
                ("passwordFile", password_file.as_ref()),
                ("prefix", prefix.as_ref()),
            ],
        };
        fields
            .into_iter()
            .filter_map(|(key, value)| value.map(|value| BackendStringField { key, value }))
            .collect()
    }
}

/// A field of a backend that holds a string.
pub(super) struct BackendStringField<'a> {
    /// The field's name in a declaration.
    pub key: &'static str,
    pub value: &'a str,
}

impl BackendSpec {
    /// Returns a backend without an audit log, for which nodes wait.
    pub const fn new(config: BackendConfig) -> Self {
        Self {
            config,
            audit: false,
            patient: patient(),
        }
    }

    /// Returns the cluster's own replicated keyspace, without an audit log.
    pub const fn openraft() -> Self {
        Self::new(BackendConfig::Openraft)
    }

    /// Returns the kind of the backend.
    pub const fn kind(&self) -> BackendKind {
        self.config.kind()
    }

    /// Enables or disables the audit log.
    pub const fn with_audit(mut self, audit: bool) -> Self {
        self.audit = audit;
        self
    }

    /// Sets whether a node starts although the backend is unreachable, or waits outside the cluster.
    pub const fn with_patience(mut self, patient: bool) -> Self {
        self.patient = patient;
        self
    }
}

impl Default for BackendSpec {
    fn default() -> Self {
        Self::openraft()
    }
}

/// The capabilities that an API may need from a backend, beyond storing documents by their address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaceNeed {
    /// Atomic transactions over several keys: compare, then, else.
    Transactions,
    /// Watches that resume from an earlier revision.
    WatchHistory,
    /// Entries that are deleted when their lease expires.
    Leases,
    /// One revision that grows with each change, for blocking queries.
    OrderedRevisions,
    /// Units that a service manager runs.
    Units,
    /// Supervised containers.
    Containers,
}

impl FaceNeed {
    /// Its name in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Transactions => "transactions",
            Self::WatchHistory => "watches with history",
            Self::Leases => "leases",
            Self::OrderedRevisions => "ordered revisions",
            Self::Units => "units of a service manager",
            Self::Containers => "supervised containers",
        }
    }
}

impl fmt::Display for FaceNeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Returns the capabilities that an API of this kind needs from its backend.
pub const fn face_needs(kind: FaceKind) -> &'static [FaceNeed] {
    match kind {
        FaceKind::Kubernetes | FaceKind::Etcd => &[FaceNeed::Transactions, FaceNeed::WatchHistory, FaceNeed::Leases],
        FaceKind::Nomad => &[FaceNeed::OrderedRevisions],
        FaceKind::Systemd => &[FaceNeed::Units],
        FaceKind::BareMetalSupervisor => &[FaceNeed::Containers],
        FaceKind::PureRaft => &[],
    }
}
