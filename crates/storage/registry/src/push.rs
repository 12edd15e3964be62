//! Pushes and deletes: checks the permission, carries the request out, and records it in the audit log.
//!
//! A manifest enters a repository only after all of its parts, so whatever is listed can be pulled. Rejected: accepting manifests
//! with missing parts, which the specification allows, and which moves the error from the push to some later pull.

mod blobs;

use axum::body::Body;
use axum::http::{HeaderName, Method, StatusCode, header};
use bytes::Bytes;
use futures::future::try_join_all;
use revoada_content::{ImageDigest, ImageReference};
use revoada_core::access::AccessVerb;
use revoada_store::access::AuthenticatedCaller;
use tokio::time::timeout;

use crate::audience::RegistryAudience;
use crate::body::PacedBody;
use crate::limits::{LOOKUPS_AT_ONCE_MAX, MANIFEST_TURN_WAIT_MAX};
use crate::manifest::{self, MANIFEST_BYTES_MAX, ManifestPart, ParsedManifest};
use crate::pull::{unknown_blob, unknown_manifest};
use crate::reply::{CONTENT_DIGEST, RegistryAnswer, reply, set_header};
use crate::route::{RegistryCall, RepositoryRoute, image_name};
use crate::state::RegistryState;
use crate::{RegistryCode, RegistryError, login};

const OCI_SUBJECT: HeaderName = HeaderName::from_static("oci-subject");

/// A request of a user to change one of the cluster's own repositories.
struct RepositoryWrite<'a> {
    registry: &'a RegistryState,
    audience: RegistryAudience<'a>,
    caller: &'a AuthenticatedCaller,
    call: &'a RegistryCall,
    name: &'a str,
}

impl RegistryState {
    /// Answers a request that needs a login.
    pub async fn write(
        &self,
        audience: RegistryAudience<'_>,
        call: &RegistryCall,
        name: &str,
        route: RepositoryRoute<'_>,
        body: &mut PacedBody,
    ) -> RegistryAnswer {
        let caller = self.writer(audience, call).await?;
        let is_upload = matches!(route, RepositoryRoute::NewUpload | RepositoryRoute::Upload(_));
        let (permission, verb) = match call.method() == Method::DELETE && !is_upload {
            true => (AccessVerb::Delete, "delete"),
            false => (AccessVerb::Create, "push"),
        };
        // The steps of an upload before its last one change nothing that others see.
        let blob = call.parameter("digest").or_else(|| call.parameter("mount"));
        let is_recorded = self.audit.records_changes() && (!is_upload || blob.is_some());
        let reference = match (&route, blob.and_then(|text| text.parse::<ImageDigest>().ok())) {
            (RepositoryRoute::Manifest(reference), _) => format!("Image {}", image_name(name, reference)),
            (&RepositoryRoute::Blob(digest), _) | (_, Some(digest)) => format!("Blob {name}@{digest}"),
            (_, None) => format!("Image {name}"),
        };
        if let Err(refusal) = login::require(&caller, permission, name).await {
            self.audit
                .record(&caller, verb, Some(reference), refusal.kind().name())
                .await;
            return Err(refusal);
        }
        let write = RepositoryWrite {
            registry: self,
            audience,
            caller: &caller,
            call,
            name,
        };
        let begun = is_recorded.then(|| self.audit.begin(&caller, verb, &reference));
        let answer = write.carry_out(route, body).await;
        if let Some(begun) = begun {
            begun.end();
            let outcome = match &answer {
                // A mount that became an upload, or a chunk out of order.
                Ok(response) if is_upload && response.status() != StatusCode::CREATED => return answer,
                Ok(_) => "ok",
                Err(error) => error.kind().name(),
            };
            self.audit.record(&caller, verb, Some(reference.clone()), outcome).await;
        }
        answer
    }
}

impl RepositoryWrite<'_> {
    async fn carry_out(&self, route: RepositoryRoute<'_>, body: &mut PacedBody) -> RegistryAnswer {
        let (content, name) = (&self.registry.content, self.name);
        let accepted = || reply(StatusCode::ACCEPTED, &[], Body::empty());
        match (self.call.method(), route) {
            (&Method::PUT, RepositoryRoute::Manifest(reference)) => Box::pin(self.put_manifest(reference, body)).await,
            (&Method::DELETE, RepositoryRoute::Manifest(reference)) => {
                let existed = content.delete_manifest(name, &reference).await?;
                existed.then(accepted).ok_or_else(|| unknown_manifest(name, &reference))
            }
            (&Method::DELETE, RepositoryRoute::Blob(digest)) => {
                let existed = content.unlink(name, digest).await?;
                existed.then(accepted).ok_or_else(|| unknown_blob(name, digest))
            }
            (&Method::POST, RepositoryRoute::NewUpload) => Box::pin(self.begin_upload(body)).await,
            (_, RepositoryRoute::Upload(id)) => Box::pin(self.continue_upload(id, body)).await,
            _ => Err(self.call.wrong_method()),
        }
    }

    async fn put_manifest(&self, reference: ImageReference, body: &mut PacedBody) -> RegistryAnswer {
        let content = &self.registry.content;
        if self.call.announced_bytes() > Some(MANIFEST_BYTES_MAX as u64) {
            return Err(manifest::too_large());
        }
        let Ok(Ok(_turn)) = timeout(MANIFEST_TURN_WAIT_MAX, self.registry.manifest_turns.acquire()).await else {
            let why = "this node is receiving too many manifests at once: try again";
            return Err(RegistryError::new(RegistryCode::Toomanyrequests, why));
        };
        let bytes = read_manifest(body).await?;
        let mut parsed = ParsedManifest::parse(bytes, self.call.header(header::CONTENT_TYPE)).await?;
        self.check_parts(&mut parsed.blobs, false).await?;
        self.check_parts(&mut parsed.manifests, true).await?;
        let (tags, expected) = match reference {
            ImageReference::Tag(tag) => (vec![tag], None),
            ImageReference::Digest(digest) => (Vec::new(), Some(digest)),
        };
        let record = parsed.commit(content, expected).await?;
        // The client decides how long a body takes, and may have lost the permission meanwhile.
        login::require(self.caller, AccessVerb::Create, self.name).await?;
        let put = content.put_manifest(self.name, &tags, &record).await;
        put.map_err(|error| match RegistryError::from(error) {
            error if error.code == RegistryCode::BlobUnknown => {
                RegistryError::new(RegistryCode::ManifestBlobUnknown, error.message)
            }
            error => error,
        })?;
        let mut response = self.created("manifests", record.blob.digest);
        if let Some(subject) = record.subject {
            set_header(&mut response, OCI_SUBJECT, &subject.to_string());
        }
        Ok(response)
    }

    async fn check_parts(&self, parts: &mut [ManifestPart], are_manifests: bool) -> Result<(), RegistryError> {
        for some in parts.chunks_mut(LOOKUPS_AT_ONCE_MAX) {
            let checks: Vec<_> = some
                .iter_mut()
                .map(|part| self.check_part(part, are_manifests))
                .collect();
            try_join_all(checks).await?;
        }
        Ok(())
    }

    /// Compares a part with the repository. A foreign layer that was pushed all the same becomes an ordinary one.
    async fn check_part(&self, part: &mut ManifestPart, is_manifest: bool) -> Result<(), RegistryError> {
        let (content, name, digest) = (&self.registry.content, self.name, part.digest);
        let blob = match is_manifest {
            true => (content.manifest(name, &ImageReference::Digest(digest)).await?).map(|record| record.blob),
            false => content.linked(name, digest).await?,
        };
        match blob {
            None if part.is_foreign => Ok(()),
            None => Err(RegistryError::new(
                RegistryCode::ManifestBlobUnknown,
                format!("the manifest references {digest}, which {name} does not have: push that first"),
            )),
            Some(blob) if blob.size_bytes != part.size_bytes => Err(RegistryError::new(
                RegistryCode::ManifestInvalid,
                format!(
                    "the manifest gives {digest} {} bytes, but it has {}: build the image again",
                    part.size_bytes, blob.size_bytes
                ),
            )),
            Some(_) => {
                part.is_foreign = false;
                Ok(())
            }
        }
    }

    /// Makes the answer for a new one of the repository's `blobs` or `manifests`.
    fn created(&self, kind: &str, digest: ImageDigest) -> axum::response::Response {
        let (location, digest) = (format!("/v2/{}/{kind}/{digest}", self.name), digest.to_string());
        let headers = [(header::LOCATION, location.as_str()), (CONTENT_DIGEST, &digest)];
        reply(StatusCode::CREATED, &headers, Body::empty())
    }
}

async fn read_manifest(body: &mut PacedBody) -> Result<Bytes, RegistryError> {
    let mut bytes = Vec::new();
    while let Some(piece) = body.next().await? {
        if bytes.len() + piece.len() > MANIFEST_BYTES_MAX {
            return Err(manifest::too_large());
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.into())
}
