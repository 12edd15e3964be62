//! The content of a cluster, as one node serves it.
#![allow(unused, missing_docs)] // STUB

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::declaration::ContentStrategy;
use revoada_core::keyspace::Revision;
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::transport::FramedStream;
use revoada_store::Keyspace;

use crate::*;

/// The settings of a node's content.
pub struct ContentSettings {
    /// The folder of its blobs.
    pub folder: PathBuf,
    /// The declared settings.
    pub strategy: ContentStrategy,
    /// The cluster's own keyspace.
    pub keyspace: Arc<dyn Keyspace>,
    /// The other nodes.
    pub peers: Arc<dyn ContentPeers>,
    /// The work that needs images.
    pub needs: Arc<dyn ContentNeeds>,
    /// The cluster's feature level as far as this node has applied the log. That of a node that does not replicate is old.
    pub feature_level: Arc<dyn Fn() -> FeatureLevel + Send + Sync>,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
}

/// The content of a cluster, as one node serves it. Cloning it is cheap. All reads are linearizable unless they say otherwise.
#[derive(Clone)]
pub struct ContentService {}

impl ContentService {
    /// Opens the node's blobs.
    pub async fn start(settings: ContentSettings) -> Result<Self, ContentError> {
        Ok(Self {})
    }
    /// Starts the content of a cluster of one node that runs no work, on any keyspace.
    pub async fn alone(
        folder: PathBuf,
        strategy: ContentStrategy,
        keyspace: Arc<dyn Keyspace>,
    ) -> Result<Self, ContentError> {
        todo!()
    }
    /// Repairs and deletes blobs, until it is dropped. That ends all transfers too.
    pub async fn run(&self) {
        std::future::pending().await
    }
    /// Serves a connection of another node until it ends.
    pub async fn serve(&self, peer: NodeId, frames: Box<dyn FramedStream>) {
        todo!()
    }
    /// Returns the routes below `/v1/content` of the native API. They check the caller's permissions.
    pub fn routes(&self) -> axum::Router {
        axum::Router::new()
    }
    /// Returns an error while the cluster's feature level is too low for content.
    pub async fn require_level(&self) -> Result<(), ContentError> {
        Ok(())
    }
    /// Returns the declared settings.
    pub fn strategy(&self) -> &ContentStrategy {
        todo!()
    }

    /// Begins a blob of at most the declared size.
    pub async fn writer(&self) -> Result<BlobWriter, ContentError> {
        todo!()
    }
    /// Ends a blob, and returns when two nodes have it and it is recorded. It stays for at least an hour without a reference.
    pub async fn commit(&self, writer: BlobWriter, expected: Option<ImageDigest>) -> Result<BlobInfo, ContentError> {
        todo!()
    }
    /// Streams a part of a recorded blob, from whichever nodes have it.
    pub async fn read(&self, blob: &BlobInfo, range: Range<u64>) -> Result<BlobStream, ContentError> {
        todo!()
    }
    /// Returns the blob of a file that `revoada content add` has added.
    pub async fn file(&self, address: ContentAddress) -> Result<Option<BlobInfo>, ContentError> {
        todo!()
    }

    /// Makes a recorded blob a part of a repository.
    pub async fn link(&self, repository: &str, blob: &BlobInfo) -> Result<(), ContentError> {
        todo!()
    }
    /// Returns a blob of a repository. One that was found stays for at least an hour, so that a push can refer to it.
    pub async fn linked(&self, repository: &str, digest: ImageDigest) -> Result<Option<BlobInfo>, ContentError> {
        todo!()
    }
    /// Takes a blob out of a repository. Returns false if it was not there.
    pub async fn unlink(&self, repository: &str, digest: ImageDigest) -> Result<bool, ContentError> {
        todo!()
    }
    /// Records a manifest whose bytes are committed, and points these tags at it, all at once.
    ///
    /// # Errors
    /// `NotFound` if it is not mirrored and the repository lacks one of its blobs or manifests.
    pub async fn put_manifest(
        &self,
        repository: &str,
        tags: &[String],
        manifest: &ManifestRecord,
    ) -> Result<(), ContentError> {
        todo!()
    }
    /// Returns a manifest.
    pub async fn manifest(
        &self,
        repository: &str,
        reference: &ImageReference,
    ) -> Result<Option<ManifestRecord>, ContentError> {
        todo!()
    }
    /// Deletes a tag, or a manifest with its tags. Returns false if there was none.
    pub async fn delete_manifest(&self, repository: &str, reference: &ImageReference) -> Result<bool, ContentError> {
        todo!()
    }
    /// Returns at most `limit` tags after `after`, in the order of their bytes; none if there is no such repository.
    pub async fn tags(&self, repository: &str, after: &str, limit: usize) -> Result<Option<Vec<String>>, ContentError> {
        todo!()
    }
    /// Returns at most `limit` repositories with a manifest after `after`, in the order of their bytes.
    pub async fn repositories(&self, after: &str, limit: usize) -> Result<Vec<String>, ContentError> {
        todo!()
    }
    /// Returns the manifests whose subject is `digest`.
    pub async fn referrers(&self, repository: &str, digest: ImageDigest) -> Result<Vec<ManifestRecord>, ContentError> {
        todo!()
    }

    /// Returns a record of a user of this service. Those named `repository/REPOSITORY\0…` are deleted with the last manifest of
    /// that repository.
    pub async fn record(&self, name: &str) -> Result<Option<SharedRecord>, ContentError> {
        todo!()
    }
    /// Replaces or deletes such a record if its revision is `expected`, which is 0 for none. Returns false if it is another.
    pub async fn replace_record(
        &self,
        name: &str,
        expected: Revision,
        value: Option<Bytes>,
    ) -> Result<bool, ContentError> {
        todo!()
    }
}
