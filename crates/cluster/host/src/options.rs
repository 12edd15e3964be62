//! The settings and services that a program gives to its node.

use std::sync::Arc;

use revoada_core::topology::TopologyStrategy;
use revoada_mesh::keyspace::{EntropySource, WallClock};
use revoada_mesh::log::RaftLogOptions;
use revoada_store::StoreBackend;

use crate::backends::{BackendPlace, Backends};
use crate::config::NodeConfig;
use crate::faces::NodeApis;
use crate::listen::ListenerOrigins;
use crate::roster::EtcdMemberSettings;

/// Settings and services of a node.
pub struct NodeOptions {
    /// Its configuration.
    pub config: NodeConfig,
    /// Implementation of the APIs.
    pub faces: Arc<dyn NodeApis>,
    /// Opens backends that are external systems.
    pub backends: Arc<dyn Backends>,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
    /// Random bytes.
    pub entropy: EntropySource,
    /// Settings of the Raft log, including injected faults.
    pub log: RaftLogOptions,
    /// Custom topologies.
    pub topologies: Vec<Arc<dyn TopologyStrategy>>,
    /// An open backend that several nodes share; by default each node opens the declared one.
    pub store: Option<Arc<dyn StoreBackend>>,
    /// Settings of a node that is a member in the sense of etcd.
    pub as_member: Option<EtcdMemberSettings>,
}

impl NodeOptions {
    /// Describes this node to a backend that is opened for it.
    pub(crate) fn backend_place(&self) -> BackendPlace {
        BackendPlace {
            node: self.config.name.clone(),
            folder: self.config.folder.clone(),
            clock_ms: self.clock_ms.clone(),
        }
    }

    /// Returns the origins that the node's Unix sockets serve.
    pub(crate) fn listener_origins(&self) -> ListenerOrigins {
        let client_urls = self.as_member.as_ref().map_or(&[][..], |member| &member.client_urls);
        ListenerOrigins::of(&self.config, client_urls)
    }
}
