//! Blobs that the nodes of a cluster share, and the records of its images and files.
//!
//! A blob is named by its BLAKE3 hash, so each chunk of it can be verified on its own and may come from any node. The
//! replicated keyspace holds only names: tags, pins, and the two nodes that keep each blob. Rejected: blobs in the Raft log,
//! which every replica would have to store, and which would hold up all other writes.

#![warn(clippy::unwrap_used)]

mod address;
mod error;
mod model;
mod peers;
mod service;
mod store;
mod transfer;

pub use address::{ContentAddress, ImageDigest};
pub use error::ContentError;
pub use model::{BlobInfo, BlobStream, ContentLosses, ImageReference, ManifestRecord, SharedRecord};
pub use peers::{ContentNeeds, ContentPeers, NeededImage};
pub use service::{
    ContentItem, ContentItemKind, ContentService, ContentSettings, KUBERNETES_RELEASE_RECORD, LastCopiesCount,
    answer_record_read,
};
pub use store::BlobWriter;
