//! The jobs of a node: what the node's lifecycle needs of them.
//!
//! A build without the feature `jobs` has the same functions, and compiles neither the agent nor Nomad's API.

#[cfg(not(feature = "jobs"))]
mod absent;
#[cfg(feature = "jobs")]
mod listener;
#[cfg(feature = "jobs")]
mod present;
#[cfg(feature = "jobs")]
mod roster;

use std::sync::Arc;

use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::UpstreamRegistry;
use revoada_mesh::membership::GossipView;
use revoada_node::directory::StoredDirectory;
use revoada_node::member::ClusterMember;
use revoada_store::Keyspace;
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;
use tokio::sync::watch;

#[cfg(not(feature = "jobs"))]
pub(crate) use absent::NoJobs as NodeJobs;
#[cfg(feature = "jobs")]
pub(crate) use present::NodeJobs;

use crate::https::NodeCertificates;
use crate::options::NodeOptions;

/// Returns the registries that the cluster mirrors. It may block.
pub(crate) type MirroredRegistries = Arc<dyn Fn() -> Vec<UpstreamRegistry> + Send + Sync>;

/// Parts of a trusted node that its jobs use.
#[cfg_attr(not(feature = "jobs"), expect(dead_code, reason = "nothing uses them"))]
pub(crate) struct JobsDependencies<'a> {
    pub options: &'a NodeOptions,
    pub cluster_file: &'a ClusterFile,
    pub member: &'a ClusterMember,
    pub directory: Arc<StoredDirectory>,
    pub view: watch::Receiver<GossipView>,
    pub keyspace: Arc<dyn Keyspace>,
    pub access: AccessControl,
    pub audit: AuditTrail,
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// The certificates of its HTTPS API, if it has one.
    pub certificates: Option<Arc<NodeCertificates>>,
}
