//! revoada: a control plane that keeps a cluster in its declared topology.
//!
//! This crate is the composition root: it puts nodes, APIs and backends together, as a library ([`Cluster`]) and as the
//! program `revoada`. The decisions are made in [`core`]; see ARCHITECTURE.md for the map.
//!
//! # Example
//!
//! ```no_run
#![doc = include_str!("../examples/embedded.rs")]
//! ```

#![warn(clippy::unwrap_used)]

mod backends;
mod cluster;
mod faces;
pub mod pods;
pub mod simulation;
pub mod system;

/// The decisions of revoada, without I/O: declarations, topologies, roles, the keyspace, and the scheduler of jobs.
pub mod core {
    pub use revoada_core::*;
    pub use revoada_scheduler as jobs;
}

pub use revoada_attest as attest;
pub use revoada_client as client;
pub use revoada_host as node;
pub use revoada_store as store;

pub use backends::{Bridges, open_declared};
pub use cluster::{Cluster, ClusterBackend, ClusterBuilder, ClusterRuntimeError};
pub use faces::NativeFaces;
#[cfg(feature = "containers")]
pub use revoada_bridges::containers::{SupervisedSystemdBackend, SupervisedSystemdConfig};
#[cfg(feature = "etcd")]
pub use revoada_bridges::etcd::{EtcdBackend, EtcdConfig};
#[cfg(feature = "kubernetes")]
pub use revoada_bridges::kube::{KubeApiServerBackend, KubeConfig};
#[cfg(feature = "nomad")]
pub use revoada_bridges::nomad::{NomadConfig, NomadHttpBackend};
#[cfg(feature = "systemd")]
pub use revoada_bridges::systemd::{SystemdConfig, SystemdDbusBackend};
pub use revoada_core::declaration::{
    ClusterDeclaration, FabricFace, FabricStrategy, FaceKind, InvalidDeclaration, ReconciliationCadence,
};
pub use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};
pub use revoada_core::topology::{Cluster3MNW, MeshAllPeers, Pair, Phalanx, Quorum3M, Solo, TopologyStrategy};
pub use revoada_etcd_server::{AutoCompaction, EtcdOptions, SERVED_AS as ETCD_VERSION};
pub use revoada_mesh::keyspace::RaftBackend;
pub use revoada_store::admin::HealthReport as ClusterHealth;
pub use revoada_store::{FolderBackend, FolderConfig, MemoryBackend, StoreBackend};
pub use simulation::{simulate, simulate_topology};
