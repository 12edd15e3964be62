//! Backend for an existing Kubernetes API server.
//!
//! Resources are the server's own objects, of all kinds that it has at the moment. They are written by server-side
//! apply with one field manager, so that the server records the owner of each field; and read from a mirror that one
//! watch for each kind updates. A kind is followed from the first request for it. Rejected: following everything from
//! the start. It costs a cluster's whole memory, and needs permissions that few accounts have.

mod access;
mod applied;
mod backend;
mod call;
mod document;
mod follow;
mod kinds;
mod mirroring;
mod peer;
mod rate_limit;
mod reachability;
mod refusal;
mod revisions;
mod server;

pub use backend::{DeletionPropagation, KubeApiServerBackend, KubeConfig, OpenKubeError};
pub use document::{FIELD_MANAGER, OURS_LABEL};
pub use peer::KubePeer;
