//! One process of a cluster: a member ([`revoada_node`]) with its configuration, its listeners, its APIs and its backend.
//!
//! Nothing here decides about roles, and nothing here is simulated.

#![warn(clippy::unwrap_used)]

mod access;
mod addresses;
mod backends;
mod bind;
mod boot;
pub mod config;
#[cfg(feature = "content")]
mod content;
pub mod engine_files;
mod etcd_port;
mod faces;
mod floating_address;
mod folder_entries;
mod group;
mod host_context;
mod https;
pub mod introduction;
#[cfg(feature = "jobs")]
mod jobs;
pub mod joining;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(all(feature = "content", feature = "kubernetes"))]
mod kubernetes_release;
#[cfg(all(feature = "jobs", feature = "kubernetes"))]
mod kubernetes_traffic;
mod listen;
mod login_secret;
#[cfg(feature = "jobs")]
mod network;
mod node;
mod options;
mod outdated_unit;
mod page;
#[cfg(test)]
mod pinned_file;
#[cfg(all(feature = "jobs", feature = "kubernetes"))]
mod pod_volumes;
mod process_metrics;
#[cfg(feature = "content")]
pub mod program_upgrade;
mod proxies;
mod reboots;
mod roster;
mod rpc;
mod served;
pub mod snapshot_folder;
mod subsystems;
mod versions;
mod web_origin;

pub use addresses::{JOINED_AT, has_only_ipv6};
pub use backends::{BackendFailure, BackendPlace, Backends, OpenedBackend};
pub use boot::BootError;
pub use faces::{ApiContext, EtcdApiContext, NodeApis, NodeRouters};
pub use listen::{
    ETCD_PATH, EtcdListen, EtcdListenAddress, EtcdRequestHandler, EtcdServes, ListenError, PeerCertificate,
};
pub use node::{
    BOOTSTRAPPED_FILE, ClusterNode, NodeOutcome, REMOVED_FILE, RunningNode, START_LOG_TARGET, has_lost_first_data,
    is_node_entry,
};
pub use options::NodeOptions;
pub use page::PageContext;
#[cfg(feature = "kubernetes")]
pub use revoada_kubernetes::{
    KUBECONFIG_EXTENSION, KubeconfigMade, MachineCleanupError, ProgramLookup, RELEASE_CONDITION, clean_up_machine,
    component_warning, kubernetes_version_found, look_for_programs, programs_with_logs,
};
pub use revoada_mesh::keyspace::EntropySource;
pub use revoada_mesh::log::{RaftLogOptions, ScriptedFaults};
pub use revoada_net::tls;
pub use revoada_store::admin::kubernetes::{
    AuthorityStatus, CERTS_PATH, CertsChange, CertsStatus, CertsWanted, KUBECONFIG_PATH, KUBERNETES_ASIDE_PATH,
    KUBERNETES_NODES_PATH, KubeconfigWanted, PodsLeft,
};
pub use revoada_supervise::guard;
pub use revoada_supervise::{LogPart, LogPosition, log_begin, log_part};
pub use revoada_system::unix_socket::connect as connect_control;
pub use roster::{ElectionTiming, EtcdMemberSettings};
pub use served::{unserved, unserved_content};
