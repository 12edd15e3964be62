//! Backend for an existing Nomad cluster: its jobs as resources.

mod api;
mod backend;
pub mod document;
mod follow;
mod http;
mod job;
mod peer;

pub use backend::{NomadConfig, NomadHttpBackend, OpenNomadError};
pub use peer::NomadPeer;
