//! Kubernetes, from revoada-kubernetes.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use revoada_core::cluster_file::ClusterFile;
use revoada_kubernetes::{
    BootstrapCredentialsCache, EtcdSocket, ForwardedCallRoutes, KubernetesContext, KubernetesFeature, KubernetesPlace,
    KubernetesSettingsError,
};
use revoada_node::features::NodeFeatures;
use revoada_node::fencing::{Fencing, FencingFeature};
use revoada_node::member::ClusterMember;

use super::KubernetesDependencies;
use crate::boot::BootError;
use crate::config::NodeConfig;
use crate::listen;

pub(crate) use revoada_kubernetes::{Kubernetes, KubernetesSettings};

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
pub(crate) fn settings(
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

/// Returns the features that the member gets. Each node has them, whatever API its cluster declares.
pub(crate) fn features(
    member: &ClusterMember,
    fencing: &Arc<Fencing>,
    passed_on: &ForwardedCallRoutes,
    is_declared: bool,
) -> NodeFeatures {
    let kubernetes = KubernetesFeature {
        admissions: BootstrapCredentialsCache::default(),
        key: member.key().clone(),
        consensus: member.consensus().clone(),
        passed_on: passed_on.clone(),
        is_declared,
    };
    Arc::new([Arc::new(kubernetes), Arc::new(FencingFeature(fencing.clone()))])
}

/// Starts Kubernetes on this node.
pub(crate) fn start(settings: KubernetesSettings, node: KubernetesDependencies<'_>) -> Kubernetes {
    let etcd = node.etcd;
    let started = Kubernetes::start(
        settings,
        KubernetesContext {
            key: node.member.key().clone(),
            cluster_file: node.cluster_file,
            consensus: node.member.consensus().clone(),
            view: node.view,
            reported: node.programs,
            fencing: node.fencing,
            clock_ms: node.clock_ms,
            etcd: EtcdSocket {
                bind: |path| listen::bind_control(path).map_err(Into::into),
                serve: Box::new(|socket, stop| Box::pin(listen::serve_etcd_socket(socket, etcd, stop))),
            },
            serve_webhook: listen::serve_webhook,
            passed_on: node.passed_on,
            access: node.access,
            audit: node.audit,
        },
    );
    // Nobody else sets it.
    drop(node.gateway.0.set(started.user_proxy.clone()));
    started
}

/// Returns the Kubernetes routes for operators.
pub(crate) fn routes(started: &Kubernetes) -> Router {
    started.routes.clone()
}
