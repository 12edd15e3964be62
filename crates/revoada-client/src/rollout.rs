//! The calls for rollouts of signed programs. Their messages are those of `revoada::node::rollout`.

use hyper::Method;
use serde_json::Value;

use super::error::ClientError;
use super::http::Client;

impl Client {
    /// Reads the status of the last rollout; `null` if there never was one.
    pub async fn rollout(&self) -> Result<Value, ClientError> {
        self.json(self.read("/v1/rollout")).await
    }

    /// Starts a rollout, and returns its status.
    pub async fn start_rollout(&self, request: &Value) -> Result<Value, ClientError> {
        self.json(self.post_json("/v1/rollout".to_owned(), request)?).await
    }

    /// Sends the nodes back to the programs before the last rollout, and returns its status.
    pub async fn revert_rollout(&self) -> Result<Value, ClientError> {
        self.json(self.change(Method::POST, "/v1/rollout/revert")).await
    }
}
