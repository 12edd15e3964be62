//! The mirror of the declared upstream registries.
#![allow(unused)] // STUB

use revoada_content::{BlobInfo, BlobStream, ContentService, ImageDigest, ImageReference, ManifestRecord};
use revoada_core::declaration::UpstreamRegistry;

use crate::RegistryError;

/// A repository of a declared upstream registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirroredRepository {
    /// Its registry.
    pub upstream: UpstreamRegistry,
    /// Its name there: `library/nginx`.
    pub path: String,
}

/// The credentials of a client for an upstream registry. They are never a token of this cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct UpstreamCredentials {
    pub user: String,
    pub password: String,
}

/// A blob of a mirrored repository.
pub enum MirroredBlob {
    /// The cluster has it.
    Stored(BlobInfo),
    /// It comes from upstream, whole. The stream holds back its end until the digest is verified.
    Arriving { size_bytes: Option<u64>, bytes: BlobStream },
}

/// The mirror of one node. Each method decides who may have what: `Unauthorized` asks for upstream's credentials.
pub struct RegistryMirror {}

impl RegistryMirror {
    pub fn new(content: ContentService, clock_ms: crate::registry::RegistryClock) -> Self {
        Self {}
    }
    /// Returns the mirrored repository that a valid name stands for, with containerd's parameter `ns` if the request has one.
    /// Returns none for one of the cluster's own, and an error for a registry that is not declared.
    pub fn resolve(&self, name: &str, namespace: Option<&str>) -> Result<Option<MirroredRepository>, RegistryError> {
        Ok(None)
    }
    pub async fn manifest(
        &self,
        repository: &MirroredRepository,
        reference: &ImageReference,
        credentials: Option<&UpstreamCredentials>,
    ) -> Result<ManifestRecord, RegistryError> {
        todo!()
    }
    pub async fn blob(
        &self,
        repository: &MirroredRepository,
        digest: ImageDigest,
        credentials: Option<&UpstreamCredentials>,
    ) -> Result<MirroredBlob, RegistryError> {
        todo!()
    }
    /// Returns the size of a blob without fetching it.
    pub async fn blob_size(
        &self,
        repository: &MirroredRepository,
        digest: ImageDigest,
        credentials: Option<&UpstreamCredentials>,
    ) -> Result<u64, RegistryError> {
        todo!()
    }
}
