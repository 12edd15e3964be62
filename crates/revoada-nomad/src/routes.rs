//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use std::sync::Arc;

/// The API of a leader, for one term. Cloning it is cheap.
#[derive(Clone)]
pub struct NomadApi {}

impl NomadApi {
    /// Starts to record events, until the cluster's channel of states closes.
    pub fn start(cluster: Arc<dyn crate::JobsCluster>, audit: revoada_store::audit::AuditTrail) -> Self {
        unimplemented!()
    }

    /// Answers a request whose path begins with `/v1/`.
    pub async fn answer(
        &self,
        caller: revoada_store::access::AuthenticatedCaller,
        request: axum::extract::Request,
    ) -> axum::response::Response {
        unimplemented!()
    }
}
