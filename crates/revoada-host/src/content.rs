//! The images and files of a node: what the node's lifecycle needs of them.
//!
//! A build without the feature `content` has the same functions, and compiles neither the transfers nor the registry.

#[cfg(not(feature = "content"))]
mod absent;
#[cfg(feature = "content")]
mod containerd;
#[cfg(feature = "content")]
mod health;
#[cfg(feature = "content")]
mod image_names;
#[cfg(feature = "content")]
mod listener;
#[cfg(feature = "content")]
mod login;
#[cfg(feature = "content")]
mod needs;
#[cfg(feature = "content")]
mod peers;
#[cfg(feature = "content")]
mod present;
#[cfg(feature = "content")]
mod reads;
#[cfg(all(feature = "content", feature = "jobs"))]
mod untrusted;

use std::sync::Arc;

use revoada_core::cluster_file::ClusterFile;
use revoada_mesh::membership::GossipView;
use revoada_node::member::ClusterMember;
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;
use revoada_store::{Keyspace, StoreBackend};
use tokio::sync::watch;

#[cfg(not(feature = "content"))]
pub(crate) use absent::{NoContent as NodeContent, NoContentHealth as ContentHealth, with_record_reads};
#[cfg(feature = "content")]
pub(crate) use health::ContentHealth;
#[cfg(feature = "content")]
pub(crate) use present::NodeContent;
#[cfg(feature = "content")]
pub(crate) use reads::with_record_reads;
#[cfg(all(feature = "content", feature = "jobs"))]
pub(crate) use untrusted::forward_registry;

use crate::options::NodeOptions;

/// The folder of the blobs, in a node's folder.
pub(crate) const CONTENT_FOLDER: &str = "content";

/// Parts of a trusted node that its content uses.
#[cfg_attr(not(feature = "content"), expect(dead_code, reason = "nothing uses them"))]
pub(crate) struct ContentDependencies<'a> {
    pub options: &'a NodeOptions,
    pub cluster_file: &'a ClusterFile,
    pub member: &'a ClusterMember,
    pub view: watch::Receiver<GossipView>,
    pub keyspace: Arc<dyn Keyspace>,
    /// The resources of the declared backend.
    pub resources: Arc<dyn StoreBackend>,
    pub access: AccessControl,
    pub audit: AuditTrail,
}
