//! Pushes of images: OCI's distribution protocol, which the native API serves below `/v2/`.
//!
//! A blob is named by its digest, so every request here may be repeated, also at another node.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;
use hyper::header::LOCATION;
use hyper::{Method, StatusCode};
use revoada_core::error::ErrorKind;
use revoada_net::http_client::SentBody;
use serde_json::Value;

use super::error::ClientError;
use super::failure::{Failure, FailureBody};
use super::http::{BufferedAnswer, Client, OutgoingRequest};
use super::path::PathBuilder;

/// Returns the path of an item of a repository, such as `blobs` and a digest.
fn path_of(repository: &str, kind: &str, item: &str) -> PathBuilder {
    let segments = repository.split('/').chain([kind, item]);
    segments.fold(PathBuilder::new("/v2"), PathBuilder::segment)
}

/// Returns an answer, or its error in the registry's JSON or in that of the native API.
fn accepted(answer: BufferedAnswer) -> Result<BufferedAnswer, ClientError> {
    if answer.status.is_success() {
        return Ok(answer);
    }
    if let Ok(FailureBody { error }) = serde_json::from_slice(&answer.bytes) {
        return Err(ClientError::Refused(error));
    }
    let kind = match answer.status.as_u16() {
        401 => ErrorKind::Unauthenticated,
        403 => ErrorKind::Denied,
        404 => ErrorKind::NotFound,
        405 => ErrorKind::Unsupported,
        413 | 429 => ErrorKind::Exhausted,
        408 | 500.. => ErrorKind::Unavailable,
        _ => ErrorKind::Invalid,
    };
    let body: Value = serde_json::from_slice(&answer.bytes).unwrap_or_default();
    let message = body["errors"][0]["message"].as_str().map(str::to_owned);
    let message = message.unwrap_or_else(|| format!("the registry answered {}", answer.status));
    Err(ClientError::Refused(Failure::new(kind, message)))
}

impl Client {
    async fn ask_registry(&self, request: OutgoingRequest) -> Result<BufferedAnswer, ClientError> {
        let timeout = request.timeout;
        self.whole(self.send(request).await?, false, timeout).await
    }

    /// Reads a manifest by its tag or its digest.
    pub async fn image_manifest(&self, repository: &str, reference: &str) -> Result<Bytes, ClientError> {
        let request = self.read(path_of(repository, "manifests", reference).build());
        Ok(accepted(self.ask_registry(request).await?)?.bytes)
    }

    /// Reads a small blob, such as the configuration of an image.
    pub async fn image_blob(&self, repository: &str, digest: &str) -> Result<Bytes, ClientError> {
        let request = self.read(path_of(repository, "blobs", digest).build());
        Ok(accepted(self.ask_registry(request).await?)?.bytes)
    }

    /// Returns true if a repository has a blob. The answer to `HEAD` has no reason, so a refusal shows at the push.
    pub async fn has_image_blob(&self, repository: &str, digest: &str) -> Result<bool, ClientError> {
        let request = OutgoingRequest {
            method: Method::HEAD,
            ..self.read(path_of(repository, "blobs", digest).build())
        };
        Ok(self.ask_registry(request).await?.status.is_success())
    }

    /// Adds a blob to a repository. It reads `chunks` and returns true only if no repository that the caller may read has it.
    pub async fn push_image_blob(
        &self,
        repository: &str,
        digest: &str,
        chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<bool, ClientError> {
        let path = path_of(repository, "blobs", "uploads").segment("");
        let request = OutgoingRequest {
            method: Method::POST,
            ..self.read(path.parameter("mount", Some(digest)).build())
        };
        let begun = accepted(self.ask_registry(request).await?)?;
        if begun.status == StatusCode::CREATED {
            return Ok(false);
        }
        let location = begun.headers.get(LOCATION).and_then(|location| location.to_str().ok());
        let id = location.and_then(|location| location.rsplit('/').next());
        let id = id.ok_or_else(|| self.bad_answer(false, "the upload has no address".to_owned()))?;
        let path = path_of(repository, "blobs", "uploads").segment(id);
        let path = path.parameter("digest", Some(digest)).build();
        accepted(self.upload_blob(Method::PUT, path, chunks).await?).map(|_| true)
    }

    /// Stores a manifest under a tag. Its repository has to have all of its parts.
    pub async fn push_image_manifest(&self, repository: &str, tag: &str, manifest: Bytes) -> Result<(), ClientError> {
        let request = OutgoingRequest {
            method: Method::PUT,
            body: SentBody::whole(manifest),
            ..self.read(path_of(repository, "manifests", tag).build())
        };
        accepted(self.ask_registry(request).await?).map(drop)
    }
}
