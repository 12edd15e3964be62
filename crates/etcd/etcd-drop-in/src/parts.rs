//! What a member gets from the program that runs it.

use std::io;
use std::sync::Arc;

use revoada_etcd_server::EtcdOptions;
use revoada_host::{Backends, EntropySource, NodeApis};
use revoada_mesh::keyspace::WallClock;
use tokio::runtime::Runtime;

/// The APIs, backends and system services of a member.
pub struct MemberParts {
    /// Returns the node's APIs, with these options for etcd's.
    pub apis: fn(EtcdOptions) -> Arc<dyn NodeApis>,
    /// Opens backends that are external systems.
    pub backends: Arc<dyn Backends>,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
    /// Random bytes.
    pub entropy: EntropySource,
    /// Builds the runtime on which the member runs.
    pub runtime: fn() -> io::Result<Runtime>,
}
