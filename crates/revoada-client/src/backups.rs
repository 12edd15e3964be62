//! The calls for backups in a repository. Their messages are those of the crate `revoada-backup`.

use serde_json::Value;

use super::content::FileDownload;
use super::error::ClientError;
use super::http::{Client, OutgoingRequest};

impl Client {
    /// Begins an operation of `/v1/backup`, such as `list`. The answer has a line of JSON for each report of progress, and one
    /// for the result.
    pub async fn backup_operation(&self, operation: &str, request: &Value) -> Result<FileDownload, ClientError> {
        let request = OutgoingRequest {
            timeout: self.options().long_answer_timeout,
            ..self.post_json(format!("/v1/backup/{operation}"), request)?
        };
        Ok(FileDownload {
            client: self.clone(),
            body: self.streamed(request).await?.into_body(),
        })
    }
}
