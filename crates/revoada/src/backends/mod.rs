//! Opens the backends that are other systems, as a declaration names them.
//!
//! A bridge has its own configuration, which a program may fill in itself. Here it is derived from the declaration,
//! once, for nodes and for everything else that opens a declared backend. Rejected: bridges that read declarations.
//! They would have to know which settings of the API concern them.

#[cfg(feature = "containers")]
mod containers;
#[cfg(feature = "systemd")]
mod machine;
#[cfg(feature = "containers")]
mod pod_routes;
#[cfg(feature = "systemd")]
mod systemd;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
#[cfg(feature = "etcd")]
use revoada_bridges::etcd::{EtcdBackend, EtcdConfig};
#[cfg(feature = "kubernetes")]
use revoada_bridges::kube::{KubeApiServerBackend, KubeConfig};
#[cfg(feature = "nomad")]
use revoada_bridges::nomad::{NomadConfig, NomadHttpBackend};
use revoada_core::declaration::{BackendConfig, BackendSpec, ClusterDeclaration, FaceSpec};
use revoada_host::{BackendFailure, BackendPlace, Backends, OpenedBackend};
use revoada_store::{FolderBackend, FolderConfig};
use tokio::sync::Mutex;

/// Opens the bridges of this build. The nodes of one program share it, and with it the backends that their machine has
/// only once.
#[derive(Clone, Default)]
pub struct Bridges {
    of_machine: Arc<Mutex<HashMap<String, SharedMachineBackend>>>,
}

/// A backend that several nodes share, with their folders; it is closed with the last of them.
struct SharedMachineBackend {
    opened: OpenedBackend,
    nodes: BTreeSet<PathBuf>,
}

#[async_trait]
impl Backends for Bridges {
    async fn open(
        &self,
        declaration: &ClusterDeclaration,
        place: &BackendPlace,
    ) -> Result<OpenedBackend, BackendFailure> {
        let (spec, face) = (declaration.backend(), &declaration.face().spec);
        if !spec.kind().is_of_a_machine() {
            return open(spec, face, place, true).await;
        }
        let mut of_machine = self.of_machine.lock().await;
        let key = format!("{:?}", spec.config);
        if let Some(shared) = of_machine.get_mut(&key) {
            shared.nodes.insert(place.folder.clone());
            return Ok(shared.opened.clone());
        }
        let opened = open(spec, face, place, true).await?;
        let shared = SharedMachineBackend {
            opened: opened.clone(),
            nodes: BTreeSet::from([place.folder.clone()]),
        };
        of_machine.insert(key, shared);
        Ok(opened)
    }

    async fn close(&self, folder: &Path) {
        self.of_machine.lock().await.retain(|_, shared| {
            shared.nodes.remove(folder);
            !shared.nodes.is_empty()
        });
    }
}

/// Opens a backend that exists without a cluster: a folder, or another system.
///
/// # Errors
/// The error of the backend. A backend that exists only in its cluster is refused, and so are the units of a machine
/// that a node serves, with the name of that node.
pub async fn open_declared(
    spec: &BackendSpec,
    face: &FaceSpec,
    place: &BackendPlace,
) -> Result<OpenedBackend, BackendFailure> {
    open_boxed(spec, face, place).await
}

/// Boxes the future, or else each crate that awaits it would compile the opening of all backends again.
fn open_boxed<'a>(
    spec: &'a BackendSpec,
    face: &'a FaceSpec,
    place: &'a BackendPlace,
) -> BoxFuture<'a, Result<OpenedBackend, BackendFailure>> {
    Box::pin(open(spec, face, place, false))
}

/// The same; with `waits`, it waits for another node that serves the machine.
#[allow(unused_variables, reason = "some are only for backends that this build may lack")]
async fn open(
    spec: &BackendSpec,
    face: &FaceSpec,
    place: &BackendPlace,
    waits: bool,
) -> Result<OpenedBackend, BackendFailure> {
    let path = |given: &String| place.folder.join(given);
    let optional = |given: &Option<String>| given.as_ref().map(path);
    Ok(match &spec.config {
        BackendConfig::Openraft | BackendConfig::Memory => {
            let kind = spec.kind();
            return Err(format!("the backend {kind} exists only inside its cluster").into());
        }
        BackendConfig::Folder { path: given } => {
            let config = FolderConfig { path: path(given) };
            let opened = tokio::task::spawn_blocking(move || FolderBackend::open(&config)).await??;
            OpenedBackend::plain(Arc::new(opened))
        }
        #[cfg(feature = "kubernetes")]
        BackendConfig::KubeApiserver {
            endpoint,
            kubeconfig,
            context,
            bearer_token_file,
            ca,
            api_version,
        } => {
            let config = KubeConfig {
                endpoint: endpoint.clone(),
                kubeconfig: optional(kubeconfig),
                context: context.clone(),
                bearer_token_file: optional(bearer_token_file),
                ca: optional(ca),
                api_version: api_version.clone(),
                patient: spec.patient,
                ..KubeConfig::default()
            };
            OpenedBackend::plain(Arc::new(KubeApiServerBackend::open(config).await?))
        }
        #[cfg(feature = "nomad")]
        BackendConfig::NomadHttp {
            address,
            token_file,
            region,
            namespace,
            prefix,
            ca,
        } => {
            let defaults = NomadConfig::at(address);
            let config = NomadConfig {
                token_file: optional(token_file),
                region: region.clone(),
                namespace: namespace.clone().unwrap_or_else(|| defaults.namespace.clone()),
                prefix: prefix.clone().unwrap_or_default(),
                ca: optional(ca),
                patient: spec.patient,
                ..defaults
            };
            OpenedBackend::plain(Arc::new(NomadHttpBackend::open(config).await?))
        }
        #[cfg(feature = "etcd")]
        BackendConfig::Etcd {
            endpoints,
            ca,
            cert,
            key,
            user,
            password_file,
            prefix,
        } => {
            let defaults = EtcdConfig::at(endpoints);
            let config = EtcdConfig {
                ca: optional(ca),
                cert: optional(cert),
                key: optional(key),
                user: user.clone(),
                password_file: optional(password_file),
                prefix: prefix.clone().unwrap_or_else(|| defaults.prefix.clone()),
                patient: spec.patient,
                ..defaults
            };
            OpenedBackend::plain(Arc::new(EtcdBackend::open(config).await?))
        }
        #[cfg(feature = "systemd")]
        BackendConfig::SystemdDbus {
            user_units,
            auto_reload,
            address,
        } => {
            let user = systemd::of_user(*user_units, face);
            systemd::open(spec, user, *auto_reload, address.as_deref(), place, waits).await?
        }
        #[cfg(feature = "containers")]
        BackendConfig::SupervisedSystemd {
            hostname,
            runtime,
            user_units: _,
            address,
        } => {
            let runtime = containers::runtime_of(*runtime, face);
            containers::open(spec, runtime, hostname.clone(), address.as_deref(), place, waits).await?
        }
        #[cfg(not(feature = "kubernetes"))]
        BackendConfig::KubeApiserver { .. } => return Err(not_compiled(spec, "kubernetes")),
        #[cfg(not(feature = "nomad"))]
        BackendConfig::NomadHttp { .. } => return Err(not_compiled(spec, "nomad")),
        #[cfg(not(feature = "etcd"))]
        BackendConfig::Etcd { .. } => return Err(not_compiled(spec, "etcd")),
        #[cfg(not(feature = "systemd"))]
        BackendConfig::SystemdDbus { .. } => return Err(not_compiled(spec, "systemd")),
        #[cfg(not(feature = "containers"))]
        BackendConfig::SupervisedSystemd { .. } => return Err(not_compiled(spec, "containers")),
    })
}

/// The error of a backend that this build lacks, with the feature of this crate that adds it.
#[allow(dead_code, reason = "a build with all backends lacks none")]
fn not_compiled(spec: &BackendSpec, feature: &str) -> BackendFailure {
    let kind = spec.kind();
    format!("this program was compiled without the backend {kind}: enable the feature `{feature}` of the crate revoada")
        .into()
}

#[cfg(test)]
#[cfg(not(feature = "nomad"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_backend_that_was_not_compiled_is_refused_with_the_name_of_its_feature() {
        let spec = BackendSpec::new(BackendConfig::NomadHttp {
            address: "http://127.0.0.1:4646".to_owned(),
            token_file: None,
            region: None,
            namespace: None,
            prefix: None,
            ca: None,
        });
        let place = BackendPlace {
            node: "node-1".to_owned(),
            folder: PathBuf::new(),
            clock_ms: crate::system::clock(),
        };
        let refused = open_declared(&spec, &FaceSpec::PureRaft, &place).await.err().unwrap();
        assert!(refused.to_string().contains("the feature `nomad`"), "{refused}");
    }
}
