//! The Kubernetes of a node: what the node's lifecycle needs of it.
//!
//! A build without the feature `kubernetes` has the same functions, and does not compile revoada-kubernetes. Rejected:
//! conditions at each use, which would leave a lifecycle for each build.

#[cfg(not(feature = "kubernetes"))]
mod absent;
#[cfg(feature = "kubernetes")]
mod present;

use std::sync::{Arc, OnceLock};

use axum::Router;
use futures::future::BoxFuture;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::fencing::FenceTiming;
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::log::RaftLogOptions;
use revoada_mesh::membership::GossipView;
use revoada_node::fencing::{Fencing, FencingOptions};
use revoada_node::hooks::SupervisedComponents;
use revoada_node::member::ClusterMember;
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;
use tokio::net::TcpStream;
use tokio::sync::watch;

#[cfg(not(feature = "kubernetes"))]
pub(crate) use absent::{
    NoKubernetes as Kubernetes, NoKubernetes as KubernetesSettings, features, routes, settings, start,
};
#[cfg(feature = "kubernetes")]
pub(crate) use present::{Kubernetes, KubernetesSettings, features, routes, settings, start};

use crate::boot::BootError;
use crate::config::NodeConfig;
use crate::listen::EtcdRequestHandler;

/// The file in a node's folder that exists while the node is fenced.
pub(crate) const FENCE_FILE: &str = "fence.json";

/// Serves a connection to its end if it is for Kubernetes, and returns any other one unread.
type ConnectionDiversion = Arc<dyn Fn(TcpStream) -> BoxFuture<'static, Option<TcpStream>> + Send + Sync>;

/// The way from the port of the HTTPS API to Kubernetes, for its users. It is empty on a node without Kubernetes.
#[derive(Clone, Default)]
pub(crate) struct KubernetesGateway(Arc<OnceLock<ConnectionDiversion>>);

impl KubernetesGateway {
    /// Forwards a user's connection to Kubernetes until it ends. Returns any other connection unread.
    pub async fn divert(&self, stream: TcpStream) -> Option<TcpStream> {
        match self.0.get() {
            Some(proxy) => proxy(stream).await,
            None => Some(stream),
        }
    }
}

/// Opens the fencing of a node. The file with its session is in the node's folder.
pub(crate) fn fencing(
    member: &ClusterMember,
    config: &NodeConfig,
    log: &RaftLogOptions,
    cluster_file: &ClusterFile,
    clock_ms: WallClock,
) -> Result<Arc<Fencing>, BootError> {
    let path = config.folder.join(FENCE_FILE);
    let options = FencingOptions {
        me: member.key().id(),
        consensus: member.consensus().clone(),
        files: log.files.clone(),
        note: path.clone(),
        timing: FenceTiming::of(cluster_file.declaration().strategy().consensus.election_timeout),
        clock_ms,
    };
    Fencing::open(options).map_err(|source| BootError::Folder {
        verb: "read",
        path,
        source,
    })
}

/// Parts of a node that its Kubernetes uses.
#[cfg_attr(not(feature = "kubernetes"), expect(dead_code, reason = "nothing uses them"))]
pub(crate) struct KubernetesDependencies<'a> {
    pub member: &'a ClusterMember,
    pub cluster_file: Arc<ClusterFile>,
    pub view: watch::Receiver<GossipView>,
    /// Components that run here, as reported to the other nodes.
    pub programs: SupervisedComponents,
    pub clock_ms: WallClock,
    pub fencing: Arc<Fencing>,
    /// The etcd API of the node.
    pub etcd: EtcdRequestHandler,
    /// Receives the routes for calls that other nodes forward to this one.
    pub passed_on: Arc<OnceLock<Router>>,
    /// The users and their permissions.
    pub access: AccessControl,
    pub audit: AuditTrail,
    /// Receives the proxy for users.
    pub gateway: KubernetesGateway,
}
