//! The registry of one node.
#![allow(unused)] // STUB

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use revoada_content::{ContentService, NeededImage};
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;

/// The time, in milliseconds since 1970.
pub type RegistryClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The parts of a node that its registry uses.
pub struct RegistrySettings {
    /// The blobs and records.
    pub content: ContentService,
    /// The users; also the node's clock and its random numbers.
    pub access: AccessControl,
    /// The audit log.
    pub audit: AuditTrail,
}

/// The registry of one node. Cloning it is cheap.
#[derive(Clone)]
pub struct ImageRegistry {}

impl ImageRegistry {
    /// Makes the registry.
    pub fn new(settings: RegistrySettings) -> Self {
        Self {}
    }
    /// Ends abandoned uploads, until it is dropped.
    pub async fn run(&self) {
        std::future::pending().await
    }
    /// Answers a client on loopback, at the address `client`.
    pub async fn answer(&self, client: Arc<str>, request: Request) -> Response {
        todo!()
    }
    /// Answers a request that the untrusted node `node` has passed on from its own loopback: pulls of `images` and of their
    /// parts, and nothing else. No token of the cluster counts.
    pub async fn answer_for_work(&self, node: &str, images: &[NeededImage], request: Request) -> Response {
        todo!()
    }
}
