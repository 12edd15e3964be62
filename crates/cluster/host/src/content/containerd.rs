//! Points the containerd of a node's kubelet at the registry and its mirrors.
//!
//! containerd reads these files at each pull, and a node starts its services again when the declaration changes, so one write
//! is enough. Rejected: leaving the mirrors to `revoada install`, which runs before the machine knows its cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_core::declaration::{FaceKind, UpstreamRegistry};
use revoada_node::SubsystemContext;
use revoada_system::task;

use crate::config::NodeConfig;
use crate::engine_files::{containerd_advice, keep_for_containerd};

/// The default socket of containerd.
const USUAL_SOCKET: &str = "/run/containerd/containerd.sock";
/// Interval at which a node looks for a containerd that does not run yet.
const SOCKET_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The containerd of a machine that runs Pods of Kubernetes.
#[derive(Clone)]
pub(super) struct KubeletRuntime {
    socket: PathBuf,
    /// The folder that stands for `/` in the settings of the node's own containerd; none for that of the machine.
    own_root: Option<PathBuf>,
    upstreams: Vec<UpstreamRegistry>,
}

impl KubeletRuntime {
    /// Returns none unless the node is one of Kubernetes, and alone on its machine.
    pub fn of(node: &SubsystemContext<'_>, config: &NodeConfig) -> Option<Self> {
        let declaration = node.cluster_file.declaration();
        let has_own_machine = !node.member.address().get().ip().is_loopback();
        let configured = config.kubernetes.as_ref().and_then(|own| own.runtime.clone());
        let is_own = declaration.face().spec.has_managed_programs() && configured.is_none();
        (declaration.face().kind() == FaceKind::Kubernetes && has_own_machine).then(|| Self {
            socket: configured.unwrap_or_else(|| USUAL_SOCKET.into()),
            own_root: is_own.then(|| node.folder.join("kubernetes")),
            upstreams: declaration.strategy().content.upstream_registries(),
        })
    }

    /// Writes its files as soon as it runs.
    pub async fn configure(self, port: u16) {
        if let Some(root) = self.own_root.clone() {
            let written = task::blocking(move || keep_for_containerd(&root, port, &self.upstreams)).await;
            if let Err(error) = written {
                tracing::warn!(%error, "cannot write the mirrors of the node's containerd, so Pods do not use them");
            }
            return;
        }
        while !tokio::fs::try_exists(&self.socket).await.unwrap_or(false) {
            tokio::time::sleep(SOCKET_POLL_INTERVAL).await;
        }
        drop(tokio::task::spawn_blocking(move || self.write(Path::new("/"), port)).await);
    }

    fn write(&self, root: &Path, port: u16) {
        match keep_for_containerd(root, port, &self.upstreams) {
            Ok(foreign) => {
                for path in foreign {
                    let path = path.display();
                    tracing::warn!(
                        "{path} is not managed by revoada, and was left unchanged: add the host \
                         http://localhost:{port} to it"
                    );
                }
            }
            Err(error) => tracing::warn!(%error, "cannot write /etc/containerd/certs.d, so Pods do not use the mirror"),
        }
        // Without any setting, containerd reaches a registry on loopback, and no mirror.
        if let Some(advice) = containerd_advice(root).filter(|_| !self.upstreams.is_empty()) {
            tracing::warn!("{advice}");
        }
    }
}
