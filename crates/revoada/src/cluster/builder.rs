//! Builds a cluster, part by part or from a declaration.

use std::path::{Path, PathBuf};
use std::sync::Arc;

#[cfg(feature = "containers")]
use revoada_bridges::containers::SupervisedSystemdBackend;
#[cfg(feature = "kubernetes")]
use revoada_bridges::kube::KubeApiServerBackend;
#[cfg(feature = "systemd")]
use revoada_bridges::systemd::SystemdDbusBackend;
use revoada_core::declaration::{
    BackendConfig, BackendSpec, ClusterDeclaration, DeclarationFormat, DraftDeclaration, FabricFace, FabricStrategy,
    FaceKind, check_existing,
};
use revoada_core::topology::TopologyStrategy;
use revoada_store::{FolderBackend, MemoryBackend, StoreBackend};

use super::{Cluster, ClusterRuntimeError};

/// The backend that stores the resources of an embedded cluster.
#[derive(Clone)]
pub enum ClusterBackend {
    /// A declared backend, which the nodes open.
    Declared(BackendSpec),
    /// A backend that the program has opened: all nodes of the cluster share it.
    Opened(BackendSpec, Arc<dyn StoreBackend>),
}

impl From<BackendSpec> for ClusterBackend {
    fn from(spec: BackendSpec) -> Self {
        Self::Declared(spec)
    }
}

impl From<MemoryBackend> for ClusterBackend {
    fn from(backend: MemoryBackend) -> Self {
        Self::Opened(BackendSpec::new(BackendConfig::Memory), Arc::new(backend))
    }
}

impl From<(FolderBackend, String)> for ClusterBackend {
    fn from((backend, path): (FolderBackend, String)) -> Self {
        Self::Opened(BackendSpec::new(BackendConfig::Folder { path }), Arc::new(backend))
    }
}

/// Any backend that the program has opened, with its declaration.
impl<B: StoreBackend + 'static> From<(B, BackendConfig)> for ClusterBackend {
    fn from((backend, config): (B, BackendConfig)) -> Self {
        Self::Opened(BackendSpec::new(config), Arc::new(backend))
    }
}

/// A bridge whose system the program found by its own means, so that the declaration names only its kind.
#[cfg(feature = "kubernetes")]
impl From<KubeApiServerBackend> for ClusterBackend {
    fn from(backend: KubeApiServerBackend) -> Self {
        let config = BackendConfig::KubeApiserver {
            endpoint: None,
            kubeconfig: None,
            context: None,
            bearer_token_file: None,
            ca: None,
            api_version: None,
        };
        (backend, config).into()
    }
}

#[cfg(feature = "systemd")]
impl From<SystemdDbusBackend> for ClusterBackend {
    fn from(backend: SystemdDbusBackend) -> Self {
        let config = BackendConfig::SystemdDbus {
            user_units: None,
            auto_reload: true,
            address: None,
        };
        (backend, config).into()
    }
}

#[cfg(feature = "containers")]
impl From<SupervisedSystemdBackend> for ClusterBackend {
    fn from(backend: SupervisedSystemdBackend) -> Self {
        let config = BackendConfig::SupervisedSystemd {
            hostname: None,
            runtime: None,
            user_units: None,
            address: None,
        };
        (backend, config).into()
    }
}

/// Builds a [`Cluster`]. It needs a strategy, an API and a topology, or a declaration; everything else has a default.
#[derive(Clone, Default)]
pub struct ClusterBuilder {
    name: Option<String>,
    strategy: Option<FabricStrategy>,
    face: Option<FabricFace>,
    topology: Option<Arc<dyn TopologyStrategy>>,
    backend: Option<ClusterBackend>,
    declaration: Option<ClusterDeclaration>,
    file: Option<PathBuf>,
    folder: Option<PathBuf>,
    nodes: Option<usize>,
}

impl ClusterBuilder {
    /// Sets the cluster's name; `embedded` by default.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the strategy: consensus, membership and reconciliation.
    #[must_use]
    pub fn strategy(mut self, strategy: FabricStrategy) -> Self {
        self.strategy = Some(strategy);
        self
    }

    /// Sets the API that clients use.
    #[must_use]
    pub fn face(mut self, face: FabricFace) -> Self {
        self.face = Some(face);
        self
    }

    /// Serves the native API alone, declared under this name.
    #[must_use]
    pub fn face_pure_raft(self, name: impl Into<String>) -> Self {
        self.face(FabricFace::pure_raft(name))
    }

    /// Sets the topology, a built-in one or your own.
    #[must_use]
    pub fn topology(mut self, topology: impl TopologyStrategy) -> Self {
        self.topology = Some(Arc::new(topology));
        self
    }

    /// Sets the backend that stores resources; the cluster's own Raft by default.
    #[must_use]
    pub fn backend(mut self, backend: impl Into<ClusterBackend>) -> Self {
        self.backend = Some(backend.into());
        self
    }

    /// Sets all of the above by a validated declaration, which takes precedence over them.
    #[must_use]
    pub fn declaration(mut self, declaration: ClusterDeclaration) -> Self {
        self.declaration = Some(declaration);
        self
    }

    /// Reads the declaration from a file, in YAML, JSON or HCL by its name.
    #[must_use]
    pub fn declaration_file(mut self, path: impl AsRef<Path>) -> Self {
        self.file = Some(path.as_ref().to_owned());
        self
    }

    /// Sets the folder for the nodes' data. The default is a temporary folder, which is deleted with the cluster.
    #[must_use]
    pub fn folder(mut self, folder: impl AsRef<Path>) -> Self {
        self.folder = Some(folder.as_ref().to_owned());
        self
    }

    /// Sets the number of nodes; as many as the declaration needs by default. A cluster that exists keeps its nodes.
    #[must_use]
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = Some(nodes);
        self
    }

    /// Validates the parts. Nothing runs yet; see [`Cluster::start`].
    pub fn build(self) -> Result<Cluster, ClusterRuntimeError> {
        let missing = |part| ClusterRuntimeError::MissingPart { part };
        let own = self.topology.clone();
        let (spec, opened) = match self.backend {
            None => (None, None),
            Some(ClusterBackend::Declared(spec)) => (Some(spec), None),
            Some(ClusterBackend::Opened(spec, backend)) => (Some(spec), Some(backend)),
        };
        let declaration = match (self.declaration, self.file) {
            (Some(declaration), _) => declaration,
            (None, Some(path)) => read(&path)?,
            (None, None) => {
                let draft = DraftDeclaration {
                    name: self.name.unwrap_or_else(|| "embedded".to_owned()),
                    strategy: self.strategy.ok_or(missing("strategy"))?,
                    face: self.face.ok_or(missing("face"))?,
                    topology: self.topology.ok_or(missing("topology"))?,
                    backend: spec.clone().unwrap_or_else(BackendSpec::openraft),
                };
                ClusterDeclaration::validate(draft).map_err(ClusterRuntimeError::Incoherent)?
            }
        };
        // A declaration names its backend; one that was given beside it is that one, or a mistake.
        if let Some(given) = spec.map(|spec| spec.kind())
            && given != declaration.backend().kind()
        {
            let declared = declaration.backend().kind();
            return Err(ClusterRuntimeError::OtherBackend { given, declared });
        }
        match declaration.face().kind() {
            // The units and Pods of the last two are reached by the same verbs.
            FaceKind::PureRaft | FaceKind::Systemd | FaceKind::BareMetalSupervisor => {}
            kind @ (FaceKind::Kubernetes | FaceKind::Nomad | FaceKind::Etcd) => {
                return Err(ClusterRuntimeError::FaceNotServed { kind });
            }
        }
        let least = declaration
            .topology()
            .nodes_min()
            .max(declaration.strategy().consensus.size as usize);
        let nodes = self.nodes.unwrap_or(least);
        if nodes < least {
            let id = declaration.id();
            return Err(ClusterRuntimeError::TooFewNodes { id, nodes, least });
        }
        if let (None, Some(what)) = (&opened, revoada_host::unserved(&declaration, nodes)) {
            return Err(ClusterRuntimeError::NotServed { what });
        }
        Ok(Cluster::new(declaration, own, opened, self.folder, nodes))
    }

    /// Validates the parts and starts the cluster. Returns when it accepts writes.
    pub async fn start(self) -> Result<Cluster, ClusterRuntimeError> {
        let cluster = self.build()?;
        cluster.start().await?;
        Ok(cluster)
    }
}

fn read(path: &Path) -> Result<ClusterDeclaration, ClusterRuntimeError> {
    let bytes = std::fs::read(path).map_err(|source| ClusterRuntimeError::Folder {
        path: path.to_owned(),
        source,
    })?;
    let format = path.to_str().and_then(DeclarationFormat::from_file_name);
    check_existing(&bytes, format)
        .map_err(|source| ClusterRuntimeError::Syntax {
            path: path.to_owned(),
            source,
        })?
        .into_result()
        .map_err(ClusterRuntimeError::Incoherent)
}
