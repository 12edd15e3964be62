//! Streams a part of a blob in order, from this node's disk, while its download fills the gaps.
//!
//! Rejected: passing chunks from the network straight to the reader. A slow reader would then slow down every other one, and
//! every node that gets its chunks through this one.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;

use super::download::ChunkClaim;
use super::{BlobExchange, limits};
use crate::store::OpenBlob;
use crate::{BlobStream, ContentError};

pub(super) struct BlobReader {
    exchange: BlobExchange,
    blob: OpenBlob,
    holders: Vec<NodeId>,
    range: Range<u64>,
    claim: Mutex<Option<Arc<ChunkClaim>>>,
}

impl BlobReader {
    /// Returns the stream of a range that is not empty, once its first chunk is here.
    pub async fn open(
        exchange: BlobExchange,
        blob: OpenBlob,
        holders: Vec<NodeId>,
        range: Range<u64>,
    ) -> Result<BlobStream, ContentError> {
        let reader = Arc::new(Self {
            exchange,
            blob,
            holders,
            range,
            claim: Mutex::default(),
        });
        let mut chunks = reader.chunks();
        if !reader.blob.is_complete() {
            reader.claim()?;
        }
        let first = reader.clone().part(chunks.start).await?;
        chunks.start += 1;
        let parts = stream::iter(chunks).map(move |chunk| reader.clone().part(chunk));
        let parts = Some(parts.buffered(limits::READ_AHEAD_CHUNKS));
        // The reader is dropped with its last part or its error, not only with the stream.
        let rest = stream::unfold(parts, |parts| async move {
            let mut parts = parts?;
            let part = parts.next().await?;
            let parts = part.is_ok().then_some(parts);
            Some((part, parts))
        });
        Ok(stream::iter([Ok(first)]).chain(rest).fuse().boxed())
    }

    fn chunks(&self) -> Range<u32> {
        let layout = self.blob.layout();
        (self.range.start / layout.chunk_bytes()) as u32..layout.chunks_below(self.range.end)
    }

    fn claim(&self) -> Result<Arc<ChunkClaim>, ContentError> {
        let mut slot = self.claim.lock();
        if let Some(claim) = slot.as_ref().filter(|claim| !claim.has_lapsed()) {
            return Ok(claim.clone());
        }
        let claim = self.exchange.claim(&self.blob, self.chunks(), &self.holders)?;
        Ok(slot.insert(Arc::new(claim)).clone())
    }

    /// Returns the bytes of a chunk that are within the range.
    async fn part(self: Arc<Self>, chunk: u32) -> Result<Bytes, ContentError> {
        for _ in 0..limits::READ_ATTEMPTS_MAX {
            if !self.blob.expects(chunk) {
                self.claim()?.until(&|| self.blob.expects(chunk)).await?;
            }
            if let Some(found) = self.exchange.local_chunk(&self.blob, chunk, &self.holders).await? {
                let (data, offset) = (found.data(), self.blob.layout().offset_of(chunk));
                let end = (self.range.end - offset).min(data.len() as u64);
                return Ok(data.slice(self.range.start.saturating_sub(offset) as usize..end as usize));
            }
        }
        let address = self.blob.layout().address;
        let message = format!("the node's disk keeps damaging the blob {address}; check the disk, or use another node");
        Err(ContentError::new(ErrorKind::Unavailable, message))
    }
}
