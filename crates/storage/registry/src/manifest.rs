//! Reads manifests and indexes, of OCI and of Docker's schema 2.
//!
//! The registry stores the bytes as they came, and reads only the references in them, which keep blobs from being deleted.
//! Rejected: accepting any media type, whose references nobody knows, and which a browser might render.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use bytes::Bytes;
use revoada_content::{ContentService, ImageDigest, ManifestRecord};
use serde::Deserialize;

use crate::limits::{INLINE_MANIFEST_BYTES_MAX, MANIFEST_PARTS_MAX, REFERRER_BYTES_MAX};
use crate::{RegistryCode, RegistryError};

/// The largest manifest.
pub const MANIFEST_BYTES_MAX: usize = 4 << 20;

pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
pub const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
/// The media types that the registry stores.
pub const MEDIA_TYPES: [&str; 4] = [OCI_MANIFEST, OCI_INDEX, DOCKER_MANIFEST, DOCKER_INDEX];

/// The fields of a manifest or an index that the registry reads. Go writes an empty list as `null`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestDocument {
    schema_version: u32,
    media_type: Option<String>,
    artifact_type: Option<String>,
    config: Option<OciDescriptor>,
    layers: Option<Vec<OciDescriptor>>,
    manifests: Option<Vec<OciDescriptor>>,
    subject: Option<OciDescriptor>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OciDescriptor {
    #[serde(default)]
    media_type: String,
    digest: ImageDigest,
    size: u64,
    urls: Option<Vec<String>>,
}

/// A blob or a manifest that a manifest names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManifestPart {
    pub digest: ImageDigest,
    pub size_bytes: u64,
    /// It is a layer that clients may fetch elsewhere, so a push need not bring it.
    pub is_foreign: bool,
}

/// A valid manifest whose bytes are not stored yet.
pub struct ParsedManifest {
    bytes: Bytes,
    pub media_type: &'static str,
    /// Its configuration and its layers.
    pub blobs: Vec<ManifestPart>,
    /// The manifests of an index.
    pub manifests: Vec<ManifestPart>,
    subject: Option<ImageDigest>,
    artifact_type: Option<String>,
    annotations: BTreeMap<String, String>,
}

/// Validates a manifest, commits its bytes, and returns its record, which is not put into a repository yet.
pub async fn store(
    content: &ContentService,
    bytes: Bytes,
    content_type: Option<&str>,
    expected: Option<ImageDigest>,
) -> Result<ManifestRecord, RegistryError> {
    let parsed = ParsedManifest::parse(bytes, content_type).await?;
    parsed.commit(content, expected).await
}

/// Makes the error for a manifest above [`MANIFEST_BYTES_MAX`].
pub fn too_large() -> RegistryError {
    invalid(format!("it is larger than {} MiB", MANIFEST_BYTES_MAX >> 20)).with_status(StatusCode::PAYLOAD_TOO_LARGE)
}

fn invalid(why: impl std::fmt::Display) -> RegistryError {
    RegistryError::new(RegistryCode::ManifestInvalid, format!("invalid manifest: {why}"))
}

impl ParsedManifest {
    /// Validates a manifest that came with this `Content-Type`.
    pub async fn parse(bytes: Bytes, content_type: Option<&str>) -> Result<Self, RegistryError> {
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(too_large());
        }
        let stated = content_type.and_then(|text| known_type(text.split(';').next()?.trim()));
        if bytes.len() <= INLINE_MANIFEST_BYTES_MAX {
            return Self::parse_here(bytes, stated);
        }
        let parsed = tokio::task::spawn_blocking(move || Self::parse_here(bytes, stated)).await;
        parsed.map_err(|_| RegistryError::new(RegistryCode::Unavailable, "the node is stopping: try again"))?
    }

    fn parse_here(bytes: Bytes, stated: Option<&'static str>) -> Result<Self, RegistryError> {
        // serde also reads a struct from a list.
        if !bytes.trim_ascii_start().starts_with(b"{") {
            return Err(invalid("it is not a JSON object"));
        }
        let document: ManifestDocument =
            serde_json::from_slice(&bytes).map_err(|error| invalid(format!("{:.300}", error.to_string())))?;
        let media_type = document.checked_type(stated)?;
        let layers = document.layers.iter().flatten().map(OciDescriptor::as_layer);
        let (cached, manifests): (Vec<_>, Vec<_>) = document.manifests.iter().flatten().partition(|one| one.is_blob());
        let others = document.config.iter().chain(cached).map(OciDescriptor::as_part);
        let blobs = distinct(others.chain(layers));
        let manifests = distinct(manifests.into_iter().map(OciDescriptor::as_part));
        if blobs.len() + manifests.len() > MANIFEST_PARTS_MAX {
            return Err(invalid(format!("it has more than {MANIFEST_PARTS_MAX} parts")));
        }
        let mut parsed = Self {
            bytes,
            media_type,
            blobs,
            manifests,
            subject: document.subject.as_ref().map(|subject| subject.digest),
            artifact_type: None,
            annotations: BTreeMap::new(),
        };
        if parsed.subject.is_some() {
            parsed.describe_referrer(document)?;
        }
        Ok(parsed)
    }

    /// Keeps the fields that a list of referrers shows.
    fn describe_referrer(&mut self, document: ManifestDocument) -> Result<(), RegistryError> {
        let types = [document.artifact_type, document.config.map(|config| config.media_type)];
        self.artifact_type = types.into_iter().flatten().find(|name| !name.is_empty());
        self.annotations = document.annotations.unwrap_or_default();
        let texts = self.annotations.iter().flat_map(|(key, value)| [key, value]);
        if texts.chain(&self.artifact_type).map(String::len).sum::<usize>() > REFERRER_BYTES_MAX {
            return Err(invalid(format!(
                "it has a subject, and more than {} KiB of annotations; move them into a layer",
                REFERRER_BYTES_MAX >> 10
            )));
        }
        Ok(())
    }

    /// Stores its bytes on two nodes, unless their digest differs from `expected`.
    pub async fn commit(
        self,
        content: &ContentService,
        expected: Option<ImageDigest>,
    ) -> Result<ManifestRecord, RegistryError> {
        let mut writer = content.writer().await?;
        writer.write(self.bytes).await?;
        let digests = |parts: &[ManifestPart]| {
            let own = parts.iter().filter(|part| !part.is_foreign);
            own.map(|part| part.digest).collect()
        };
        Ok(ManifestRecord {
            blob: content.commit(writer, expected).await?,
            media_type: self.media_type.to_owned(),
            blobs: digests(&self.blobs),
            manifests: digests(&self.manifests),
            subject: self.subject,
            artifact_type: self.artifact_type,
            annotations: self.annotations,
            is_mirrored: false,
        })
    }
}

impl ManifestDocument {
    /// Returns its media type. The header, the field and the content have to agree, or two clients could read one digest as
    /// two images (CVE-2021-41190).
    fn checked_type(&self, stated: Option<&'static str>) -> Result<&'static str, RegistryError> {
        if self.schema_version != 2 {
            return Err(invalid(format!(
                "its schemaVersion is {}, not 2; convert the image with `skopeo copy --format oci`",
                self.schema_version
            )));
        }
        let unknown = |name| invalid(format!("{name:.100?} is not an OCI or Docker manifest or index"));
        let own = self.media_type.as_deref().filter(|name| !name.is_empty());
        let own = own
            .map(|name| known_type(name).ok_or_else(|| unknown(name)))
            .transpose()?;
        let media_type = match (own, stated) {
            (Some(own), Some(stated)) if own != stated => {
                return Err(invalid(format!(
                    "its mediaType is {own}, and its Content-Type {stated}"
                )));
            }
            (Some(known), _) | (None, Some(known)) => known,
            (None, None) if self.manifests.is_some() => OCI_INDEX,
            (None, None) => OCI_MANIFEST,
        };
        match [OCI_INDEX, DOCKER_INDEX].contains(&media_type) {
            true if self.config.is_some() || self.layers.is_some() => Err(invalid("an index has no config or layers")),
            false if self.manifests.is_some() => Err(invalid("only an index has manifests")),
            false if self.config.is_none() => Err(invalid("it has no config")),
            _ => Ok(media_type),
        }
    }
}

impl OciDescriptor {
    /// Returns true for the entries of an index with which BuildKit lists the blobs of a build cache.
    fn is_blob(&self) -> bool {
        let kinds = [
            "application/vnd.buildkit.cacheconfig.",
            "application/vnd.oci.image.layer.",
            "application/vnd.docker.image.rootfs.",
        ];
        kinds.iter().any(|kind| self.media_type.starts_with(kind))
    }

    fn as_part(&self) -> ManifestPart {
        ManifestPart {
            digest: self.digest,
            size_bytes: self.size,
            is_foreign: false,
        }
    }

    fn as_layer(&self) -> ManifestPart {
        let has_urls = self.urls.as_ref().is_some_and(|urls| !urls.is_empty());
        ManifestPart {
            is_foreign: has_urls || self.media_type.contains(".nondistributable."),
            ..self.as_part()
        }
    }
}

fn known_type(name: &str) -> Option<&'static str> {
    MEDIA_TYPES.into_iter().find(|known| *known == name)
}

/// Returns each part once, in the order of the manifest.
fn distinct(parts: impl Iterator<Item = ManifestPart>) -> Vec<ManifestPart> {
    let mut seen = BTreeSet::new();
    parts.filter(|part| seen.insert(*part)).collect()
}
