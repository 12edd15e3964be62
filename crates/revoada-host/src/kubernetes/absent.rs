//! No Kubernetes: a cluster that declares it is refused.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use axum::Router;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::FaceKind;
use revoada_node::features::NodeFeatures;
use revoada_node::fencing::Fencing;
use revoada_node::member::ClusterMember;
use revoada_store::Quota;
use tokio::task::JoinError;

use super::KubernetesDependencies;
use crate::boot::BootError;
use crate::config::NodeConfig;

/// The Kubernetes of a node in a build without one. It has no values, which only this module can see.
pub(crate) struct NoKubernetes(Infallible);

impl NoKubernetes {
    pub(crate) const fn quota(&self) -> Option<Quota> {
        match self.0 {}
    }

    pub(crate) async fn panicked(&mut self) -> JoinError {
        match self.0 {}
    }

    pub(crate) async fn stop(self) {
        match self.0 {}
    }
}

/// Refuses a cluster or a configuration with Kubernetes.
pub(crate) fn settings(
    config: &NodeConfig,
    cluster_file: &ClusterFile,
    _: IpAddr,
) -> Result<Option<NoKubernetes>, BootError> {
    if config.kubernetes.is_none() && cluster_file.declaration().face().kind() != FaceKind::Kubernetes {
        return Ok(None);
    }
    let what = "this program was compiled without Kubernetes: enable the feature `kubernetes` of the crate revoada";
    Err(BootError::Unsupported { what: what.to_owned() })
}

pub(crate) fn features(_: &ClusterMember, _: &Arc<Fencing>, _: &Arc<OnceLock<Router>>, _: bool) -> NodeFeatures {
    Arc::default()
}

pub(crate) fn start(settings: NoKubernetes, _: KubernetesDependencies<'_>) -> NoKubernetes {
    match settings.0 {}
}

pub(crate) fn routes(started: &NoKubernetes) -> Router {
    match started.0 {}
}
