//! The calls for the release of a cluster's Kubernetes. Their messages are those of the crate `revoada-kubernetes-release`.

use serde_json::Value;

use super::error::ClientError;
use super::http::Client;

impl Client {
    /// Reads the release, with the revision of its record.
    pub async fn kubernetes_release(&self) -> Result<Value, ClientError> {
        self.json(self.read("/v1/kubernetes/release")).await
    }

    /// Replaces the release if its record still has this revision. The cluster must have its files.
    pub async fn replace_kubernetes_release(&self, revision: u64, release: &Value) -> Result<Value, ClientError> {
        self.json(self.post_json(format!("/v1/kubernetes/release/{revision}"), release)?)
            .await
    }
}
