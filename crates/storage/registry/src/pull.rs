//! Serves manifests and blobs.
//!
//! Bytes stream from the content service, which verifies each chunk first; after an error the connection ends short of its
//! `Content-Length`. Rejected: redirects to a node that has the blob, whose registry listens only on its own loopback.

use std::ops::Range;

use axum::body::Body;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::TryStreamExt as _;
use revoada_content::{BlobInfo, BlobStream, ImageDigest, ImageReference};

use crate::audience::RegistryAudience;
use crate::mirror::{MirroredBlob, MirroredRepository, UpstreamCredentials};
use crate::reply::{CONTENT_DIGEST, RegistryAnswer, reply, set_header};
use crate::route::{RegistryCall, RepositoryRoute, image_name};
use crate::state::RegistryState;
use crate::{RegistryCode, RegistryError};

/// The media type of every blob.
const BLOB_TYPE: &str = "application/octet-stream";

/// The repository of a pull.
pub enum PulledRepository<'a> {
    Own(&'a str),
    Mirrored {
        repository: MirroredRepository,
        credentials: Option<UpstreamCredentials>,
    },
}

impl PulledRepository<'_> {
    /// Returns its name in the records of the cluster.
    fn recorded_name(&self) -> String {
        match self {
            Self::Own(name) => (*name).to_owned(),
            Self::Mirrored { repository, .. } => repository.name(),
        }
    }
}

/// The part of a blob that a request asks for.
enum WantedBytes {
    All,
    Part(Range<u64>),
    Impossible,
}

impl WantedBytes {
    /// Reads the header `Range` (RFC 9110 §14). A server may ignore one that it does not understand, such as a list.
    fn parse(text: &str, size_bytes: u64) -> Option<Self> {
        let (first, last) = text.strip_prefix("bytes=")?.trim().split_once('-')?;
        let range: Range<u64> = match (first, last) {
            ("", count) => size_bytes.saturating_sub(count.parse().ok()?)..size_bytes,
            (first, "") => first.parse().ok()?..size_bytes,
            (first, last) => first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(size_bytes),
        };
        match (size_bytes, range.is_empty()) {
            (0, _) => None,
            (_, true) => Some(Self::Impossible),
            (_, false) => Some(Self::Part(range)),
        }
    }
}

impl RegistryState {
    /// Answers `GET` or `HEAD` of a manifest or a blob.
    pub async fn pull(
        &self,
        audience: RegistryAudience<'_>,
        call: &RegistryCall,
        repository: &PulledRepository<'_>,
        route: RepositoryRoute<'_>,
    ) -> RegistryAnswer {
        if let RegistryAudience::Work(work) = audience {
            self.require_needed(work, &repository.recorded_name(), &route).await?;
        }
        match route {
            RepositoryRoute::Blob(digest) => self.pull_blob(call, repository, digest).await,
            RepositoryRoute::Manifest(reference) => {
                let (digest, response) = self.pull_manifest(call, repository, &reference).await?;
                if let (RegistryAudience::Work(work), ImageReference::Tag(_)) = (audience, &reference) {
                    let name = repository.recorded_name();
                    self.served_tags.remember(work.node, name, reference, digest);
                }
                Ok(response)
            }
            _ => Err(call.wrong_method()),
        }
    }

    async fn pull_manifest(
        &self,
        call: &RegistryCall,
        repository: &PulledRepository<'_>,
        reference: &ImageReference,
    ) -> Result<(ImageDigest, Response), RegistryError> {
        match repository {
            PulledRepository::Own(name) => {
                let record = self.content.manifest(name, reference).await?;
                let own = record.filter(|record| !record.is_mirrored);
                let own = own.ok_or_else(|| unknown_manifest(name, reference))?;
                let response = self.send(call, &own.blob, &own.media_type, WantedBytes::All).await?;
                Ok((own.blob.digest, response))
            }
            PulledRepository::Mirrored {
                repository,
                credentials,
            } => {
                let found = Box::pin(self.mirror.manifest(repository, reference, credentials.as_ref())).await?;
                let mut response = bytes_reply(found.digest, &found.media_type, Some(found.bytes.len() as u64), None);
                if call.method() == Method::GET {
                    *response.body_mut() = found.bytes.into();
                }
                Ok((found.digest, response))
            }
        }
    }

    async fn pull_blob(&self, call: &RegistryCall, from: &PulledRepository<'_>, digest: ImageDigest) -> RegistryAnswer {
        let blob = match from {
            PulledRepository::Own(name) => {
                let blob = self.content.linked(name, digest).await?;
                let blob = blob.ok_or_else(|| unknown_blob(name, digest))?;
                // A push skips each layer that it finds, so it could never replace a lost one.
                if call.method() == Method::HEAD && !Box::pin(self.content.has_copy(&blob)).await? {
                    return Err(unknown_blob(name, digest));
                }
                blob
            }
            PulledRepository::Mirrored {
                repository,
                credentials,
            } => {
                let credentials = credentials.as_ref();
                if call.method() == Method::HEAD {
                    let size_bytes = Box::pin(self.mirror.blob_size(repository, digest, credentials)).await?;
                    return Ok(bytes_reply(digest, BLOB_TYPE, Some(size_bytes), None));
                }
                match Box::pin(self.mirror.blob(repository, digest, credentials)).await? {
                    MirroredBlob::Stored(blob) => blob,
                    MirroredBlob::Arriving { size_bytes, bytes } => {
                        return Ok(bytes_reply(digest, BLOB_TYPE, size_bytes, Some(bytes)));
                    }
                }
            }
        };
        let range = call.header(header::RANGE).filter(|_| call.method() == Method::GET);
        let wanted = range.and_then(|text| WantedBytes::parse(text, blob.size_bytes));
        let mut response = self
            .send(call, &blob, BLOB_TYPE, wanted.unwrap_or(WantedBytes::All))
            .await?;
        set_header(&mut response, header::ACCEPT_RANGES, "bytes");
        Ok(response)
    }

    async fn send(
        &self,
        call: &RegistryCall,
        blob: &BlobInfo,
        media_type: &str,
        wanted: WantedBytes,
    ) -> RegistryAnswer {
        let size_bytes = blob.size_bytes;
        let range = match &wanted {
            WantedBytes::All => 0..size_bytes,
            WantedBytes::Part(range) => range.clone(),
            WantedBytes::Impossible => {
                let why = format!("the range is outside the blob's {size_bytes} bytes");
                let error = RegistryError::new(RegistryCode::SizeInvalid, why);
                let mut response = error.with_status(StatusCode::RANGE_NOT_SATISFIABLE).into_response();
                set_header(&mut response, header::CONTENT_RANGE, &format!("bytes */{size_bytes}"));
                return Ok(response);
            }
        };
        let bytes = match call.method() == Method::HEAD || range.is_empty() {
            true => None,
            false => Some(self.content.read(blob, range.clone()).await?),
        };
        let mut response = bytes_reply(blob.digest, media_type, Some(range.end - range.start), bytes);
        if let WantedBytes::Part(_) = wanted {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            let part = format!("bytes {}-{}/{size_bytes}", range.start, range.end - 1);
            set_header(&mut response, header::CONTENT_RANGE, &part);
        }
        Ok(response)
    }
}

fn bytes_reply(digest: ImageDigest, media_type: &str, size_bytes: Option<u64>, bytes: Option<BlobStream>) -> Response {
    let body = bytes.map_or_else(Body::empty, |bytes| {
        // The client sees only that the connection ends.
        Body::from_stream(bytes.inspect_err(move |error| tracing::warn!(%error, %digest, "a pull was interrupted")))
    });
    let (name, tag) = (digest.to_string(), format!("\"{digest}\""));
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (CONTENT_DIGEST, &name),
        (header::ETAG, &tag),
    ];
    let mut response = reply(StatusCode::OK, &headers, body);
    if let Some(size_bytes) = size_bytes {
        set_header(&mut response, header::CONTENT_LENGTH, &size_bytes.to_string());
    }
    response
}

pub fn unknown_manifest(repository: &str, reference: &ImageReference) -> RegistryError {
    let why = format!("the cluster has no image {}", image_name(repository, reference));
    RegistryError::new(RegistryCode::ManifestUnknown, why)
}

pub fn unknown_blob(repository: &str, digest: ImageDigest) -> RegistryError {
    RegistryError::new(RegistryCode::BlobUnknown, format!("{repository} has no blob {digest}"))
}
