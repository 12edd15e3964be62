//! The parts of the process that the subsystems in this crate start with.

use std::sync::Arc;

use revoada_node::hooks::SupervisedComponents;
use revoada_store::StoreBackend;
use revoada_store::versions::ResourceVersions;

use crate::https::NodeCertificates;
use crate::listen::EtcdRequestHandler;
use crate::options::NodeOptions;
use crate::rpc::MemberRoster;

/// Complements the `SubsystemContext`, which the subsystems in other crates get too. It is complete before the first
/// subsystem starts. What one subsystem needs from another is an argument of its start.
#[allow(dead_code, reason = "each of the optional subsystems reads only some fields")]
pub(crate) struct HostContext<'a> {
    pub options: &'a NodeOptions,
    pub roster: Arc<MemberRoster>,
    /// The resources of the declared backend.
    pub resources: Arc<dyn StoreBackend>,
    /// The same with their versions.
    pub versions: Arc<dyn ResourceVersions>,
    /// The metrics of the process and its member, with the end marker.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// The certificates of the HTTPS API, if the node serves it.
    pub certificates: Option<Arc<NodeCertificates>>,
    /// Components that run here, as reported to the other nodes.
    pub components: SupervisedComponents,
    /// The etcd API, if the node serves it.
    pub etcd: Option<EtcdRequestHandler>,
}
