//! Reads manifests and indexes.
#![allow(unused)] // STUB

use revoada_content::{BlobInfo, BlobWriter, ContentService, ImageDigest, ManifestRecord};

use crate::RegistryError;

/// The largest manifest.
pub const MANIFEST_BYTES_MAX: usize = 4 << 20;

/// Validates a manifest, commits its bytes, and returns its record, which is not put into a repository yet.
pub async fn store(
    content: &ContentService,
    bytes: bytes::Bytes,
    content_type: Option<&str>,
    expected: Option<ImageDigest>,
) -> Result<ManifestRecord, RegistryError> {
    todo!()
}
