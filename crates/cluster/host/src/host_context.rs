//! The parts of the process that the subsystems in this crate start with.

use std::sync::Arc;

use revoada_node::hooks::SupervisedComponents;
use revoada_store::StoreBackend;
use revoada_store::versions::ResourceVersions;

use crate::https::{KubernetesGateway, NodeCertificates};
use crate::listen::EtcdRequestHandler;
use crate::options::NodeOptions;
use crate::rpc::MemberRoster;

/// Complements the `SubsystemContext`, which the subsystems in other crates get too.
#[allow(dead_code, reason = "each of the optional subsystems reads only some fields")]
pub(crate) struct HostContext<'a> {
    pub options: &'a NodeOptions,
    pub roster: Arc<MemberRoster>,
    /// The resources of the declared backend.
    pub resources: Arc<dyn StoreBackend>,
    /// The same with their versions, as the APIs will use them. A subsystem may wrap them.
    pub versions: Arc<dyn ResourceVersions>,
    /// The text of the native API's `/metrics`. A subsystem may wrap it.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// The certificates of the HTTPS API, if the node serves it.
    pub certificates: Option<Arc<NodeCertificates>>,
    /// Components that run here, as reported to the other nodes.
    pub components: SupervisedComponents,
    /// The etcd API, if the node serves it.
    pub etcd: Option<EtcdRequestHandler>,
    pub gateway: KubernetesGateway,
    /// The volumes for PersistentVolumes, once the jobs have started.
    #[cfg(feature = "kubernetes")]
    pub volumes: Option<Arc<dyn revoada_kubernetes::volume_store::VolumeStore>>,
    /// The store of the programs of Kubernetes, once the content has started.
    #[cfg(feature = "kubernetes")]
    pub release: Option<Arc<dyn revoada_kubernetes::ReleaseStore>>,
    /// The tags of the cluster's registry, once the content has started.
    #[cfg(feature = "jobs")]
    pub tags: Option<Arc<dyn revoada_jobs::PushedTags>>,
    /// The node's switch, once the network has started.
    #[cfg(feature = "jobs")]
    pub switch: Option<revoada_switch_peers::SwitchHandle>,
    /// The hooks that subsystems add for the agent, in the order in which they prepare an allocation.
    #[cfg(feature = "jobs")]
    pub hooks: Vec<Arc<dyn revoada_jobs::AllocationHook>>,
}
