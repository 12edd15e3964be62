//! The requests that bring a blob: in one piece, in chunks, or by a mount from another repository.
//!
//! A mount takes its blob from one of the cluster's own repositories. Rejected: finding a blob by its digest alone, which would
//! hand out the layers of mirrored images without their credentials.

use axum::body::Body;
use axum::http::{HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use revoada_content::{BlobInfo, BlobWriter, ContentError, ImageDigest};
use revoada_core::access::{AccessVerb, OPERATOR};

use super::RepositoryWrite;
use crate::audience::RegistryAudience;
use crate::body::PacedBody;
use crate::reply::{RegistryAnswer, reply, set_header};
use crate::route::is_repository_name;
use crate::uploads::BlobUpload;
use crate::{RegistryCode, RegistryError, login};

const UPLOAD_UUID: HeaderName = HeaderName::from_static("docker-upload-uuid");

impl RepositoryWrite<'_> {
    /// Answers the `POST` that begins an upload, or is all of it.
    pub(super) async fn begin_upload(&self, body: &mut PacedBody) -> RegistryAnswer {
        let registry = self.registry;
        if self
            .call
            .parameter("digest-algorithm")
            .is_some_and(|name| name != "sha256")
        {
            let why = "this registry supports only sha256 digests";
            return Err(RegistryError::new(RegistryCode::DigestInvalid, why));
        }
        if let Some(blob) = self.mountable().await?
            && Box::pin(registry.content.has_copy(&blob)).await?
        {
            registry.content.link(self.name, &blob).await?;
            return Ok(self.created("blobs", blob.digest));
        }
        let digest = self.call.parameter("digest").map(str::parse).transpose()?;
        self.check_size(0)?;
        let mut random = [0; 16];
        let drawn = registry.access.node().draw(&mut random);
        drawn.map_err(|error| ContentError::of_disk("generate an upload id", &error))?;
        let (id, writer) = (
            format!("{:032x}", u128::from_be_bytes(random)),
            registry.content.writer().await?,
        );
        let access = registry.access.recent().await;
        let exists = |user: &str| user == OPERATOR || user == &**self.caller.user() || access.policy().has_user(user);
        registry.uploads.end_those_of_removed_users(exists);
        let upload = registry.uploads.begin(id, self.caller.user(), self.name, writer)?;
        let Some(digest) = digest else {
            return Ok(progress(&upload, reply(StatusCode::ACCEPTED, &[], Body::empty())));
        };
        let mut turn = upload.turn().await?;
        let appended = turn.append(body).await;
        // The client has no address at which it could resume.
        let writer = turn.end();
        appended?;
        self.commit(writer?, digest).await
    }

    /// Returns the blob that the request mounts. On loopback, root and the node's user may pull the cluster's own repositories.
    async fn mountable(&self) -> Result<Option<BlobInfo>, RegistryError> {
        let digest = self.call.parameter("mount").and_then(|text| text.parse().ok());
        let source = self.call.parameter("from");
        if let (RegistryAudience::Caller(caller), Some(digest)) = (self.audience, digest) {
            let source = source.filter(|name| is_repository_name(name));
            return Box::pin(self.registry.find_readable(caller, source, digest)).await;
        }
        match (
            digest,
            source.filter(|name| is_repository_name(name) && self.registry.is_own(name)),
        ) {
            (Some(digest), Some(source)) => Ok(self.registry.content.linked(source, digest).await?),
            _ => Ok(None),
        }
    }

    /// Answers a request at the address of an upload.
    pub(super) async fn continue_upload(&self, id: &str, body: &mut PacedBody) -> RegistryAnswer {
        let upload = self.registry.uploads.find(id, self.caller.user(), self.name)?;
        match *self.call.method() {
            Method::GET | Method::HEAD => {
                upload.settle().await;
                Ok(progress(&upload, reply(StatusCode::NO_CONTENT, &[], Body::empty())))
            }
            Method::DELETE => {
                upload.turn().await?.end()?;
                Ok(reply(StatusCode::NO_CONTENT, &[], Body::empty()))
            }
            Method::PATCH => self.append(&upload, None, body).await,
            Method::PUT => {
                let digest = self.call.parameter("digest").unwrap_or_default().parse()?;
                self.append(&upload, Some(digest), body).await
            }
            _ => Err(self.call.wrong_method()),
        }
    }

    /// Appends a chunk. The last one comes with the digest of the blob.
    async fn append(&self, upload: &BlobUpload, digest: Option<ImageDigest>, body: &mut PacedBody) -> RegistryAnswer {
        // A chunk out of order must not interrupt the one before it, which may add bytes until it has ended.
        if !self.continues(upload) {
            return Ok(out_of_order(upload));
        }
        let mut turn = upload.turn().await?;
        if !self.continues(upload) {
            return Ok(out_of_order(upload));
        }
        if let Err(error) = self.check_size(upload.size_bytes()) {
            turn.end()?;
            return Err(error);
        }
        turn.append(body).await?;
        match digest {
            Some(digest) => self.commit(turn.end()?, digest).await,
            None => Ok(progress(upload, reply(StatusCode::ACCEPTED, &[], Body::empty()))),
        }
    }

    /// Returns false if the request has a `Content-Range` that does not begin at the end of the upload, or is not its body's.
    fn continues(&self, upload: &BlobUpload) -> bool {
        let fits = |text: &str| {
            let (first, last) = text.trim_start_matches("bytes ").split('/').next()?.split_once('-')?;
            let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
            let length = last.checked_add(1)?.checked_sub(first)?;
            Some(first == upload.size_bytes() && self.call.announced_bytes().is_none_or(|bytes| bytes == length))
        };
        let range = self.call.header(header::CONTENT_RANGE);
        range.is_none_or(|text| fits(text) == Some(true))
    }

    /// Refuses a body whose announced size takes a blob with `present_bytes` above the limit.
    fn check_size(&self, present_bytes: u64) -> Result<(), RegistryError> {
        let strategy = self.registry.content.strategy();
        let size_bytes = present_bytes.saturating_add(self.call.announced_bytes().unwrap_or(0));
        if size_bytes <= strategy.blob_bytes_max() {
            return Ok(());
        }
        let why = format!(
            "a blob of {size_bytes} bytes is above the cluster's limit of {} MiB: make the layer smaller, or raise \
             strategy.content.maxBlobMiB in the declaration",
            strategy.blob_mib_max
        );
        Err(RegistryError::new(RegistryCode::SizeInvalid, why).with_status(StatusCode::PAYLOAD_TOO_LARGE))
    }

    async fn commit(&self, writer: BlobWriter, digest: ImageDigest) -> RegistryAnswer {
        // The client decides how long a body takes, and may have lost the permission meanwhile.
        login::require(self.caller, AccessVerb::Create, self.name).await?;
        let content = &self.registry.content;
        let blob = content.commit(writer, Some(digest)).await?;
        content.link(self.name, &blob).await?;
        Ok(self.created("blobs", digest))
    }
}

/// Adds the address and the size of an upload to an answer. The protocol writes both no byte and one byte as `0-0`.
fn progress(upload: &BlobUpload, mut response: Response) -> Response {
    let location = format!("/v2/{}/blobs/uploads/{}", upload.repository, upload.id);
    let range = format!("0-{}", upload.size_bytes().saturating_sub(1));
    set_header(&mut response, header::LOCATION, &location);
    set_header(&mut response, header::RANGE, &range);
    set_header(&mut response, UPLOAD_UUID, &upload.id);
    response
}

fn out_of_order(upload: &BlobUpload) -> Response {
    let why = format!(
        "the next chunk must begin at byte {}, and its Content-Range must give its first and its last byte",
        upload.size_bytes()
    );
    let error = RegistryError::new(RegistryCode::BlobUploadInvalid, why).with_status(StatusCode::RANGE_NOT_SATISFIABLE);
    progress(upload, error.into_response())
}
