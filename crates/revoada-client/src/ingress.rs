//! The calls for the ingress. Their messages are those of the crate `revoada-ingress`.

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::error::ClientError;
use super::http::{Client, OutgoingRequest};

impl Client {
    /// Reads the state of the ingress, with the routes of the namespaces whose jobs the caller may list.
    pub async fn ingress_status<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        self.json(self.read("/v1/ingress")).await
    }

    /// As [`Self::ingress_status`], after the nodes have probed each other's ports. That takes seconds if one is closed.
    pub async fn probed_ingress_status<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        self.json(OutgoingRequest {
            timeout: self.options().long_answer_timeout,
            ..self.read("/v1/ingress?probe=true")
        })
        .await
    }

    /// Runs an operation of `/v1/ingress`, such as `enable`. Each may be repeated.
    pub async fn ingress_operation<T: DeserializeOwned>(
        &self,
        operation: &str,
        request: &Value,
    ) -> Result<T, ClientError> {
        let request = OutgoingRequest {
            timeout: self.options().long_answer_timeout,
            mutation: matches!(operation, "enable" | "disable" | "rotate-ca"),
            ..self.post_json(format!("/v1/ingress/{operation}"), request)?
        };
        self.json(request).await
    }
}
