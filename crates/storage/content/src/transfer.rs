//! Moves blobs between nodes.
//!
//! A download asks the blob's holders for chunks, and they refer it to other nodes that are fetching the same ones (`relays`), so
//! a crowd costs the holders one copy and the log nothing. Every chunk carries its proof, so no node has to be trusted. Rejected:
//! a tree of nodes that the leader lays out, which has to be mended whenever a node joins late, stalls or leaves.

mod download;
mod driver;
mod limits;
mod links;
mod pace;
mod plan;
mod reader;
mod relays;
mod routes;
mod session;
#[cfg(test)]
mod tests;
mod wire;

use std::ops::Range;
use std::sync::Arc;

use futures::StreamExt as _;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_mesh::transport::FramedStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::store::{BlobStore, ChunkLookup, OpenBlob, VerifiedChunk};
use crate::{BlobStream, ContentAddress, ContentError, ContentPeers};

use download::{ChunkClaim, DownloadTable};
use driver::DownloadDriver;
use links::BlobLinks;
use reader::BlobReader;
use relays::RelayTable;
use wire::{BlobReply, BlobRequest};

/// A blob, and the nodes at which the search for it begins.
#[derive(Debug, Clone)]
pub struct BlobSource {
    /// Its BLAKE3 hash.
    pub address: ContentAddress,
    /// Its size.
    pub size_bytes: u64,
    /// The nodes that are recorded to have it.
    pub holders: Vec<NodeId>,
}

/// The transfers of one node. Cloning it is cheap.
#[derive(Clone)]
pub struct BlobExchange(Arc<ExchangeParts>);

struct ExchangeParts {
    store: BlobStore,
    peers: Arc<dyn ContentPeers>,
    links: BlobLinks,
    downloads: DownloadTable,
    relays: Mutex<RelayTable>,
    started: Instant,
    stopped: CancellationToken,
}

impl BlobExchange {
    /// Makes an exchange. It has no task and no connection until it is used.
    pub fn new(store: BlobStore, peers: Arc<dyn ContentPeers>) -> Self {
        let stopped = CancellationToken::new();
        Self(Arc::new(ExchangeParts {
            store,
            links: BlobLinks::new(peers.clone(), stopped.clone()),
            peers,
            downloads: DownloadTable::default(),
            relays: Mutex::default(),
            started: Instant::now(),
            stopped,
        }))
    }

    /// Serves a connection of another node until it ends.
    pub async fn serve(&self, peer: NodeId, frames: Box<dyn FramedStream>) {
        let serving = Box::pin(session::serve(self, peer, frames));
        if let Some(Err(error)) = self.stopped().run_until_cancelled(serving).await {
            tracing::debug!(peer = %peer.short(), error = %ErrorChain(&error), "a blob transfer connection failed");
        }
    }

    /// Streams a part of a blob while the missing or damaged chunks arrive. Fails at once if no node has its first chunk.
    pub async fn read(&self, source: BlobSource, range: Range<u64>) -> Result<BlobStream, ContentError> {
        let (address, size_bytes) = (source.address, source.size_bytes);
        if range.start > range.end || range.end > size_bytes {
            let message = format!("the range {range:?} is not within the {size_bytes} bytes of the blob {address}");
            return Err(ContentError::new(ErrorKind::Invalid, message));
        }
        if range.is_empty() {
            return Ok(futures::stream::empty().boxed());
        }
        let blob = self.store().open_blob(address, size_bytes)?;
        BlobReader::open(self.clone(), blob, source.holders, range).await
    }

    /// Returns when this node has all of a blob durably.
    pub async fn fetch(&self, source: BlobSource) -> Result<(), ContentError> {
        let blob = self.store().open_blob(source.address, source.size_bytes)?;
        // The caller counts on this copy from now on, even if it is one that the sweeper has just chosen.
        blob.mark_used();
        self.complete(&blob, &source.holders).await
    }

    /// Makes another node fetch a blob, and returns when it has all of it durably. Fails within seconds if that node hangs.
    pub async fn copy_to(&self, node: NodeId, mut source: BlobSource) -> Result<(), ContentError> {
        let (address, me) = (source.address, self.0.peers.me());
        if node == me {
            return self.fetch(source).await;
        }
        if self.store().has(&address) && !source.holders.contains(&me) {
            source.holders.insert(0, me);
        }
        source.holders.truncate(limits::HOLDERS_MAX);
        let request = BlobRequest::Copy {
            address,
            size_bytes: source.size_bytes,
            holders: source.holders,
        };
        match self.links().ask(node, &request).await {
            Ok(BlobReply::Copied) => Ok(()),
            other => Err(self.failure(&format!("copy the blob {address} to"), &node, other.err())),
        }
    }

    /// Asks a node which of these blobs it has completely.
    pub async fn holds(&self, node: NodeId, addresses: &[ContentAddress]) -> Result<Vec<bool>, ContentError> {
        if node == self.0.peers.me() {
            return Ok(addresses.iter().map(|address| self.store().has(address)).collect());
        }
        let mut answers = Vec::with_capacity(addresses.len());
        for batch in addresses.chunks(limits::HOLDS_BATCH_MAX) {
            let addresses = batch.to_vec();
            match self.links().ask(node, &BlobRequest::Holds { addresses }).await {
                Ok(BlobReply::Holds { complete }) if complete.len() == batch.len() => answers.extend(complete),
                other => return Err(self.failure("list the blobs of", &node, other.err())),
            }
        }
        Ok(answers)
    }

    /// Ends all transfers and closes all connections.
    pub fn stop(&self) {
        self.stopped().cancel();
    }
}

impl BlobExchange {
    fn store(&self) -> &BlobStore {
        &self.0.store
    }

    fn links(&self) -> &BlobLinks {
        &self.0.links
    }

    fn downloads(&self) -> &DownloadTable {
        &self.0.downloads
    }

    fn stopped(&self) -> &CancellationToken {
        &self.0.stopped
    }

    fn name(&self, node: &NodeId) -> String {
        self.0.peers.name(node)
    }

    fn is_other_living(&self, node: &NodeId) -> bool {
        *node != self.0.peers.me() && self.0.peers.is_alive(node)
    }

    /// Describes a failed call; one without an error got the wrong reply.
    fn failure(&self, action: &str, node: &NodeId, error: Option<ContentError>) -> ContentError {
        let error = error.unwrap_or_else(|| ContentError::new(ErrorKind::Unavailable, "its reply is invalid"));
        ContentError::new(error.kind, format!("cannot {action} {}: {error}", self.name(node)))
    }

    /// Returns the nodes to search for a blob: its holders even if gossip doubts them, then the living members. These begin
    /// behind this node, so that the searches of different nodes spread.
    fn search_order(&self, holders: &[NodeId]) -> Vec<NodeId> {
        let me = self.0.peers.me();
        let mut members = self.0.peers.members();
        members.retain(|node| self.is_other_living(node) && !holders.contains(node));
        members.sort_by_key(|node| (*node < me, *node));
        let holders = holders.iter().copied().filter(|holder| *holder != me);
        holders.chain(members).collect()
    }

    /// Returns the node that is to send a chunk instead of this one. A blob of one chunk is not worth the detour.
    fn relay_for(&self, blob: &OpenBlob, chunk: u32, taker: NodeId) -> Option<NodeId> {
        if blob.layout().chunks() == 1 || !blob.expects(chunk) {
            return None;
        }
        let now = self.0.started.elapsed();
        self.0.relays.lock().assign(blob.layout().address, chunk, taker, now)
    }

    fn withdraw_relay_of(&self, blob: &OpenBlob, chunk: u32, taker: NodeId) {
        let mut relays = self.0.relays.lock();
        relays.withdraw_relay_of(blob.layout().address, chunk, taker);
    }

    fn claim(&self, blob: &OpenBlob, chunks: Range<u32>, holders: &[NodeId]) -> Result<ChunkClaim, ContentError> {
        if self.stopped().is_cancelled() {
            return Err(stopping());
        }
        let start = |download| DownloadDriver::start(self.clone(), download, blob.clone());
        self.downloads().claim(blob.layout().address, chunks, holders, &start)
    }

    async fn complete(&self, blob: &OpenBlob, holders: &[NodeId]) -> Result<(), ContentError> {
        while !blob.is_complete() {
            let claim = self.claim(blob, 0..blob.layout().chunks(), holders)?;
            claim.until(&|| blob.is_complete()).await?;
        }
        Ok(())
    }

    /// Returns a chunk that this node has. If it is damaged, starts the repair of the blob, which begins at `holders`.
    async fn local_chunk(
        &self,
        blob: &OpenBlob,
        chunk: u32,
        holders: &[NodeId],
    ) -> Result<Option<VerifiedChunk>, ContentError> {
        let address = blob.layout().address;
        let recent = self
            .downloads()
            .find(&address)
            .and_then(|download| download.recent(chunk));
        if recent.is_some() || !blob.expects(chunk) {
            return Ok(recent);
        }
        match blob.read(chunk).await? {
            ChunkLookup::Found(found) => return Ok(Some(found)),
            ChunkLookup::Damaged => self.start_repair(blob.clone(), holders.to_vec()),
            ChunkLookup::Missing => {}
        }
        if let Some(download) = self.downloads().find(&address) {
            download.changed.notify_one();
        }
        Ok(None)
    }

    fn start_repair(&self, blob: OpenBlob, holders: Vec<NodeId>) {
        let exchange = self.clone();
        tokio::spawn(async move {
            let address = blob.layout().address;
            match exchange.complete(&blob, &holders).await {
                Ok(()) => tracing::info!(blob = %address, "repaired a damaged blob"),
                Err(error) => tracing::warn!(blob = %address, %error, "cannot repair a damaged blob"),
            }
        });
    }
}

fn stopping() -> ContentError {
    ContentError::new(ErrorKind::Unavailable, "the node is stopping; use another node")
}
