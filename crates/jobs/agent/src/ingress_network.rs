//! The way from the node's ingress to the allocations.

use std::path::Path;
use std::sync::Arc;

use crate::NodeAgent;

impl NodeAgent {
    /// Lets the ingress reach all allocations, by [`INGRESS_LENDER_SOCKET`](crate::INGRESS_LENDER_SOCKET) and
    /// [`INGRESS_RELAY_SOCKET`](crate::INGRESS_RELAY_SOCKET) in a folder that exists. Every user who reaches that folder may use
    /// them. Dropping the future ends only the relay.
    pub async fn keep_ingress_network(&self, folder: &Path) -> ! {
        Arc::clone(&self.shared().gateway).serve_ingress(folder).await
    }

    /// Takes the way of [`Self::keep_ingress_network`] away, also if an earlier agent has opened it. It is idempotent.
    pub async fn end_ingress_network(&self) {
        self.shared().gateway.dismiss_ingress().await;
    }
}
