//! Moves blobs between nodes.
#![allow(unused, missing_docs)] // STUB

use std::ops::Range;
use std::sync::Arc;

use revoada_attest::NodeId;
use revoada_mesh::transport::FramedStream;

use crate::store::BlobStore;
use crate::{BlobStream, ContentAddress, ContentError, ContentPeers};

/// A blob, and the nodes at which the search for it begins.
#[derive(Debug, Clone)]
pub struct BlobSource {
    pub address: ContentAddress,
    pub size_bytes: u64,
    pub holders: Vec<NodeId>,
}

/// The transfers of one node. Cloning it is cheap.
#[derive(Clone)]
pub struct BlobExchange {}

impl BlobExchange {
    pub fn new(store: BlobStore, peers: Arc<dyn ContentPeers>) -> Self {
        Self {}
    }
    /// Serves a connection of another node until it ends.
    pub async fn serve(&self, peer: NodeId, frames: Box<dyn FramedStream>) {
        todo!()
    }
    /// Streams a part of a blob while the missing or damaged chunks arrive. Fails at once if no node has its first chunk.
    pub async fn read(&self, source: BlobSource, range: Range<u64>) -> Result<BlobStream, ContentError> {
        todo!()
    }
    /// Returns when this node has all of a blob durably.
    pub async fn fetch(&self, source: BlobSource) -> Result<(), ContentError> {
        todo!()
    }
    /// Makes another node fetch a blob, and returns when it has all of it durably. Fails within seconds if that node hangs.
    pub async fn copy_to(&self, node: NodeId, source: BlobSource) -> Result<(), ContentError> {
        todo!()
    }
    /// Asks a node which of these blobs it has completely.
    pub async fn holds(&self, node: NodeId, addresses: &[ContentAddress]) -> Result<Vec<bool>, ContentError> {
        todo!()
    }
    /// Ends all transfers and closes all connections.
    pub fn stop(&self) {}
}
