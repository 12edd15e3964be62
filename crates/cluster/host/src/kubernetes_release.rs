//! Stores the release of a cluster's Kubernetes in its content: the files as files, and the release as a record that keeps them.

use std::path::Path;

use async_trait::async_trait;
use futures::TryStreamExt as _;
use revoada_content::{BlobInfo, ContentAddress, ContentError, ContentService, KUBERNETES_RELEASE_RECORD};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::Revision;
use revoada_kubernetes::{KubernetesRelease, RecordedRelease, ReleaseFile, ReleaseStore, ReleaseStoreError};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;

/// The release in the content of a node.
pub(crate) struct ContentReleaseStore(pub ContentService);

#[derive(Serialize, Deserialize)]
struct ReleaseRecord {
    /// The files that the content service neither collects nor lets anybody remove.
    keeps: Vec<ContentAddress>,
    release: KubernetesRelease,
}

fn store_error(ContentError { kind, message }: ContentError) -> ReleaseStoreError {
    ReleaseStoreError { kind, message }
}

fn blob_of(file: &ReleaseFile) -> Result<BlobInfo, ContentError> {
    Ok(BlobInfo {
        address: file.address.parse()?,
        digest: format!("sha256:{}", file.sha256).parse()?,
        size_bytes: file.size_bytes,
    })
}

impl ContentReleaseStore {
    async fn write_record(&self, revision: Revision, release: &KubernetesRelease) -> Result<(), ContentError> {
        let mut keeps = Vec::new();
        for file in release.files() {
            let blob = blob_of(file)?;
            if self.0.file(blob.address).await? != Some(blob) {
                let message = format!("the cluster has no file {} with the SHA-256 {}", file.name, file.sha256);
                return Err(ContentError::new(ErrorKind::NotFound, message));
            }
            keeps.push(blob.address);
        }
        let release = release.clone();
        let record = serde_json::to_vec(&ReleaseRecord { keeps, release }).expect("a record has string keys only");
        let replaced = self
            .0
            .replace_record(KUBERNETES_RELEASE_RECORD, revision, Some(record.into()));
        let raced = "somebody else has just changed the release: see `revoada kubernetes status`";
        let is_replaced = replaced.await?.then_some(());
        is_replaced.ok_or_else(|| ContentError::new(ErrorKind::Conflict, raced))
    }

    async fn write_file(&self, file: &ReleaseFile, path: &Path) -> Result<(), ContentError> {
        let (blob, action) = (blob_of(file)?, format!("write {}", path.display()));
        let unwritten = |error| ContentError::of_disk(&action, &error);
        let mut chunks = self.0.read(&blob, 0..blob.size_bytes).await?;
        let mut output = tokio::fs::File::create(path).await.map_err(unwritten)?;
        while let Some(chunk) = chunks.try_next().await? {
            output.write_all(&chunk).await.map_err(unwritten)?;
        }
        output.flush().await.map_err(unwritten)
    }
}

#[async_trait]
impl ReleaseStore for ContentReleaseStore {
    async fn read(&self) -> Result<RecordedRelease, ReleaseStoreError> {
        let Some(stored) = self.0.record(KUBERNETES_RELEASE_RECORD).await.map_err(store_error)? else {
            return Ok(RecordedRelease::default());
        };
        let record: ReleaseRecord = serde_json::from_slice(&stored.value).map_err(|error| ReleaseStoreError {
            kind: ErrorKind::Unsupported,
            message: format!("this version cannot read the record of the release: {error}"),
        })?;
        Ok(RecordedRelease {
            release: Some(record.release),
            revision: stored.revision,
        })
    }

    async fn replace(&self, revision: Revision, release: &KubernetesRelease) -> Result<(), ReleaseStoreError> {
        self.write_record(revision, release).await.map_err(store_error)
    }

    async fn fetch(&self, file: &ReleaseFile, path: &Path) -> Result<(), ReleaseStoreError> {
        self.write_file(file, path).await.map_err(store_error)
    }
}
