//! The blobs on this node's disk.
#![allow(unused, missing_docs)] // STUB

use std::path::Path;
use std::time::SystemTime;

use bytes::Bytes;

use crate::{BlobInfo, ContentAddress, ContentError, ImageDigest};

/// The blobs on this node's disk. Cloning it is cheap.
#[derive(Clone)]
pub struct BlobStore {}

/// A blob on this node's disk.
#[derive(Debug, Clone)]
pub struct StoredBlob {
    pub address: ContentAddress,
    pub size_bytes: u64,
    /// All of it is there, and synced.
    pub is_complete: bool,
    /// The time of its last write or read on this node.
    pub used: SystemTime,
}

/// Keeps a blob from being deleted on this node, until it is dropped.
pub struct BlobHold {}

/// A blob that is being written. Dropping it deletes its bytes.
pub struct BlobWriter {}

impl BlobStore {
    /// Opens a folder, which is created with the first blob, and deletes the rests of interrupted writers.
    pub async fn open(folder: &Path) -> Result<Self, ContentError> {
        Ok(Self {})
    }
    /// Begins a blob of at most `bytes_max`.
    pub async fn writer(&self, bytes_max: u64) -> Result<BlobWriter, ContentError> {
        todo!()
    }
    /// Returns true if all of a blob is here. Never blocks.
    pub fn has(&self, address: &ContentAddress) -> bool {
        todo!()
    }
    /// Returns all blobs, the incomplete ones too. Never blocks.
    pub fn list(&self) -> Vec<StoredBlob> {
        todo!()
    }
    /// Holds a blob, which need not be here yet.
    pub fn hold(&self, address: ContentAddress) -> BlobHold {
        todo!()
    }
    /// Deletes a blob unless it is held, being read or fetched, or was used after `unused_since`. Returns true if it did.
    pub async fn delete(&self, address: ContentAddress, unused_since: SystemTime) -> Result<bool, ContentError> {
        todo!()
    }
}

impl BlobWriter {
    /// Appends bytes. Cancel-safe: `size_bytes` counts exactly what was taken.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), ContentError> {
        todo!()
    }
    /// Returns the number of bytes so far.
    pub fn size_bytes(&self) -> u64 {
        todo!()
    }
    /// Stores the blob durably on this node, unless its digest differs from `expected`.
    pub(crate) async fn finish(self, expected: Option<ImageDigest>) -> Result<(BlobInfo, BlobHold), ContentError> {
        todo!()
    }
}
