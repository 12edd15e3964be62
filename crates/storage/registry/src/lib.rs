//! The image registry of a cluster: OCI's distribution protocol over [`revoada_content`], and a mirror of other registries.
//!
//! Every node answers for the whole cluster, and stores nothing of its own but uploads in progress. Rejected: running a
//! registry server as a job, which needs an image to start and a shared disk to move.

#![warn(clippy::unwrap_used)]

mod api_callers;
mod audience;
mod body;
mod engine_login;
mod error;
mod limits;
mod lists;
mod login;
mod manifest;
mod mirror;
mod other_accounts;
mod pull;
mod push;
mod registry;
mod reply;
mod route;
mod state;
#[cfg(test)]
mod tests;
mod uploads;
mod work;

pub use engine_login::{EngineLogins, IssuedEngineToken};
pub use error::{RegistryCode, RegistryError};
pub use registry::{ImageRegistry, RegistrySettings};
