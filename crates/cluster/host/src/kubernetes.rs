//! Starts the Kubernetes of a node, and the fencing of its machine.

use std::net::IpAddr;
use std::sync::Arc;

use revoada_core::cluster_file::ClusterFile;
use revoada_core::fencing::FenceTiming;
use revoada_kubernetes::volume_store::VolumeStore;
use revoada_kubernetes::{
    EtcdSocket, Kubernetes, KubernetesContext, KubernetesPlace, KubernetesSettings, KubernetesSettingsError,
    KubernetesSubsystem, ReleaseStore,
};
use revoada_node::SubsystemContext;
use revoada_node::fencing::{Fencing, FencingOptions, FencingSubsystem};

use crate::boot::BootError;
use crate::config::{EtcdBounds, NodeConfig};
use crate::folder_entries::FENCE_FILE;
use crate::host_context::HostContext;
use crate::https::KubernetesGateway;
use crate::listen;

impl From<KubernetesSettingsError> for BootError {
    fn from(error: KubernetesSettingsError) -> Self {
        match error {
            KubernetesSettingsError::Unsupported { what } => Self::Unsupported { what },
            KubernetesSettingsError::Folder { path, source } => Self::Folder {
                verb: "find",
                path,
                source,
            },
        }
    }
}

/// Reads the settings; none for a cluster that declares another API.
fn settings(
    config: &NodeConfig,
    cluster_file: &ClusterFile,
    address: IpAddr,
) -> Result<Option<KubernetesSettings>, BootError> {
    let place = KubernetesPlace {
        name: config.name.clone(),
        folder: config.folder.clone(),
        address,
        https: config.http.as_ref().map(|http| http.listen),
        watchdog: config.watchdog.clone(),
        config: config.kubernetes.clone(),
    };
    Ok(KubernetesSettings::of(&place, cluster_file)?)
}

/// Checks the settings, and returns the bounds of the etcd API that the API servers use; none for a cluster that declares
/// another API.
pub(crate) fn etcd_bounds(
    config: &NodeConfig,
    cluster_file: &ClusterFile,
    address: IpAddr,
) -> Result<Option<EtcdBounds>, BootError> {
    // The API servers compact by themselves, and the leader keeps the history within its limits.
    Ok(settings(config, cluster_file, address)?.map(|settings| EtcdBounds {
        quota: settings.quota(),
        auto_compaction: None,
        recovers: true,
    }))
}

/// Opens the fencing of a node. The file with its session is in the node's folder.
pub(crate) fn fencing(node: &SubsystemContext<'_>, host: &HostContext<'_>) -> Result<FencingSubsystem, BootError> {
    let path = node.folder.join(FENCE_FILE);
    let options = FencingOptions {
        me: node.member.key().id(),
        consensus: node.member.consensus().clone(),
        files: host.options.log.files.clone(),
        note: path.clone(),
        timing: FenceTiming::of(node.cluster_file.declaration().strategy().consensus.election_timeout),
        clock_ms: node.clock_ms.clone(),
    };
    let unreadable = |source| BootError::Folder {
        verb: "read",
        path,
        source,
    };
    Fencing::open(options).map(FencingSubsystem).map_err(unreadable)
}

/// What Kubernetes needs from other subsystems.
pub(crate) struct KubernetesParts {
    pub fencing: Arc<Fencing>,
    /// The volumes for PersistentVolumes; none in a build without jobs.
    pub volumes: Option<Arc<dyn VolumeStore>>,
    /// The store of its programs; none on a node without content.
    pub release: Option<Arc<dyn ReleaseStore>>,
}

/// The subsystem, and the way of users' connections to it.
pub(crate) struct StartedKubernetes {
    pub subsystem: KubernetesSubsystem,
    pub gateway: KubernetesGateway,
}

/// Creates the subsystem, and starts Kubernetes if the cluster declares it.
pub(crate) fn start(
    node: &SubsystemContext<'_>,
    host: &HostContext<'_>,
    parts: KubernetesParts,
) -> Result<StartedKubernetes, BootError> {
    let (key, consensus) = (node.member.key(), node.member.consensus());
    let settings = settings(
        &host.options.config,
        node.cluster_file,
        node.member.address().get().ip(),
    )?;
    let is_managed = node.cluster_file.declaration().face().spec.has_managed_programs();
    if is_managed && parts.release.is_none() {
        let what = "the cluster declares managedPrograms: enable the feature `content` of the crate revoada".to_owned();
        return Err(BootError::Unsupported { what });
    }
    let running = settings.zip(host.etcd.clone()).map(|(settings, etcd)| {
        let context = KubernetesContext {
            key: key.clone(),
            cluster_file: node.cluster_file.clone(),
            consensus: consensus.clone(),
            leadership: node.leadership.clone(),
            view: node.view.clone(),
            reported: host.components.clone(),
            fencing: parts.fencing,
            clock_ms: node.clock_ms.clone(),
            etcd: EtcdSocket {
                bind: |path| listen::bind_control(path).map_err(Into::into),
                serve: Box::new(|socket, stop| Box::pin(listen::serve_etcd_socket(socket, etcd, stop))),
            },
            serve_webhook: listen::serve_webhook,
            access: node.access.clone(),
            audit: node.audit.clone(),
            proxies: node.proxies.clone(),
            volumes: parts.volumes,
            release: parts.release.filter(|_| is_managed),
        };
        Kubernetes::start(settings, context)
    });
    Ok(StartedKubernetes {
        gateway: KubernetesGateway(running.as_ref().map(|running| running.user_proxy.clone())),
        subsystem: KubernetesSubsystem::new(key.clone(), consensus.clone(), running),
    })
}
