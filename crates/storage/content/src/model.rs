//! The values that users of the content service see.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::stream::BoxStream;
use revoada_core::keyspace::Revision;
use serde::{Deserialize, Serialize};

use crate::{ContentAddress, ContentError, ImageDigest};

/// The names and the size of a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobInfo {
    /// Its BLAKE3 hash.
    pub address: ContentAddress,
    /// Its SHA-256 digest.
    pub digest: ImageDigest,
    /// Its size.
    pub size_bytes: u64,
}

/// Verified bytes of a blob, in order. An error is the last item.
pub type BlobStream = BoxStream<'static, Result<Bytes, ContentError>>;

/// The name of a manifest within its repository.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImageReference {
    /// A tag.
    Tag(String),
    /// Its digest.
    Digest(ImageDigest),
}

/// A manifest or an index in a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestRecord {
    /// Its bytes.
    pub blob: BlobInfo,
    /// Its media type.
    pub media_type: String,
    /// Its configuration and its layers, without those that are stored elsewhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blobs: Vec<ImageDigest>,
    /// The manifests of an index.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub manifests: Vec<ImageDigest>,
    /// The manifest that it describes, as a signature does. That one need not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<ImageDigest>,
    /// Its type in a list of referrers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact_type: Option<String>,
    /// Its annotations, if it has a subject.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// It is a copy from an upstream registry: its parts may be missing, and its tags expire when nothing uses them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_mirrored: bool,
}

/// A small record that a user of the content service keeps in the replicated keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedRecord {
    /// Its value.
    pub value: Bytes,
    /// The revision of its last change.
    pub revision: Revision,
}

/// The content of which a part has no copy on any reachable node. Mirrored images do not count: a pull fetches them again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContentLosses {
    /// The addresses of the files.
    pub files: Vec<ContentAddress>,
    /// The pushed images, as `REPOSITORY:TAG`.
    pub images: Vec<String>,
}

impl ContentLosses {
    /// Returns true if nothing is lost.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.images.is_empty()
    }
}
