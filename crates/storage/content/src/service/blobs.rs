//! Stores a blob on two nodes, and reads it from any.
//!
//! A blob is recorded before it is copied, so a node never receives one that its sweeper would take for garbage. Nothing lists
//! a blob until a file or a repository refers to it. Rejected: a single write after the copy, which needs a grace on every disk
//! as long as the slowest copy.

use std::ops::Range;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, RangeQuery};

use super::limits::{CHANGE_ATTEMPTS_MAX, COPIES, COPY_ATTEMPTS_MAX};
use super::placement::next_holder;
use super::reader::read_view;
use super::record::{BlobRecord, ContentChange, RecordBody, RecordLife, RecordSlot};
use super::{ContentService, contended, keys};
use crate::store::CommittedBlob;
use crate::transfer::BlobSource;
use crate::{BlobInfo, BlobStream, BlobWriter, ContentAddress, ContentError, ImageDigest};

impl ContentService {
    /// Begins a blob of at most the declared size.
    pub fn writer(&self) -> BoxFuture<'_, Result<BlobWriter, ContentError>> {
        Box::pin(self.0.store.writer(self.strategy().blob_bytes_max()))
    }

    /// Ends a blob, and returns when two nodes have it and it is recorded. It stays for at least an hour without a reference.
    pub fn commit(
        &self,
        writer: BlobWriter,
        expected: Option<ImageDigest>,
    ) -> BoxFuture<'_, Result<BlobInfo, ContentError>> {
        Box::pin(async move {
            let CommittedBlob { blob, hold: _hold } = writer.finish(expected).await?;
            let former = self.record_blob(blob, None).await?;
            self.0.orphans.lock().remove(&blob.address);
            self.peers().wait_for_liveness().await;
            let me = self.peers().me();
            let recorded = former.clone().unwrap_or_else(|| vec![me]);
            // The holders come first, because they need no transfer.
            let mut preferred: Vec<NodeId> = recorded.iter().copied().chain([me]).collect();
            preferred.retain(|node| self.peers().is_alive(node));
            let mut holders = Vec::new();
            let copied = Box::pin(self.add_copies(blob, &mut holders, &[me], &preferred)).await;
            if let Err(error) = copied {
                if former.is_none() {
                    self.forget_new_blob(blob.address).await;
                }
                return Err(error);
            }
            if holders != recorded {
                self.record_blob(blob, Some(&holders)).await?;
            }
            Ok(blob)
        })
    }

    /// Streams a part of a recorded blob, from whichever nodes have it.
    pub fn read<'a>(
        &'a self,
        blob: &'a BlobInfo,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<BlobStream, ContentError>> {
        Box::pin(async move {
            let holders = match self.holders(blob.address).await {
                Ok(holders) => holders,
                Err(_) if self.0.store.has(&blob.address) => Vec::new(),
                Err(error) => return Err(error),
            };
            self.0.exchange.read(source_of(*blob, holders), range).await
        })
    }

    /// Returns true if this node or a holder confirms a complete copy. A push has to upload any other blob again.
    pub async fn has_copy(&self, blob: &BlobInfo) -> Result<bool, ContentError> {
        if self.0.store.has(&blob.address) {
            return Ok(true);
        }
        let mut holders = self.holders(blob.address).await?;
        holders.sort_by_key(|node| !self.peers().is_alive(node));
        for node in holders {
            if self.held_by(node, &[blob.address]).await == Some(vec![true]) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the holders of a blob. They are only a hint for a reader, so a recent state is enough.
    pub(super) async fn holders(&self, address: ContentAddress) -> Result<Vec<NodeId>, ContentError> {
        let query = RangeQuery::of(KeyRange::One(keys::blob(address)));
        let mut entries = Vec::new();
        if !self.0.was_left_out.load(Ordering::Relaxed) {
            let view = self.0.settings.keyspace.view_at_hand();
            entries = read_view(&view, std::slice::from_ref(&query))?.concat();
        }
        if entries.is_empty() {
            entries = self.reader().await?.range(query).await?;
        }
        let slot = RecordSlot::parse(keys::blob(address), entries.first())?;
        let holders = slot.blob().map(|record| record.holders.clone());
        holders.ok_or_else(|| no_blob(address))
    }

    /// Records a blob as a part of a push, with these holders or else its present ones. Returns its former holders.
    async fn record_blob(
        &self,
        blob: BlobInfo,
        holders: Option<&[NodeId]>,
    ) -> Result<Option<Vec<NodeId>>, ContentError> {
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let reader = self.reader().await?;
            let [slot, clock] = reader.get([keys::blob(blob.address), keys::clock()]).await?;
            let former = slot.blob().map(|record| record.holders.clone());
            let holders = holders.map(<[NodeId]>::to_vec).or_else(|| former.clone());
            let holders = holders.unwrap_or_else(|| vec![self.peers().me()]);
            let mut change = ContentChange::default();
            let record = RecordBody::Blob(BlobRecord { blob, holders });
            change.put(&slot, RecordLife::of_push(&clock), record);
            if self.apply(change).await? {
                return Ok(former);
            }
        }
        Err(contended())
    }

    /// Deletes the record of a failed commit, unless another request has written it since. The collector would, but later.
    async fn forget_new_blob(&self, address: ContentAddress) {
        let forget = async {
            let query = RangeQuery::of(KeyRange::One(keys::blob(address)));
            let entry = self.reader().await?.range(query).await?.pop();
            let Some(entry) = entry.filter(|entry| entry.version.version == 1) else {
                return Ok(false);
            };
            let mut change = ContentChange::default();
            change.delete(&RecordSlot::of(&entry)?);
            self.apply(change).await
        };
        if let Err(error) = forget.await {
            tracing::debug!(%address, %error, "the record of a failed upload stays until it is collected");
        }
    }

    /// Returns the number of copies that each blob should have.
    pub(super) fn copies_wanted(&self) -> usize {
        self.peers().keepers().len().clamp(1, COPIES)
    }

    /// Copies a blob from `sources` until it has enough `holders`: to the `preferred` nodes first, then to the best others.
    pub(super) async fn add_copies(
        &self,
        blob: BlobInfo,
        holders: &mut Vec<NodeId>,
        sources: &[NodeId],
        preferred: &[NodeId],
    ) -> Result<(), ContentError> {
        let (peers, wanted) = (self.peers(), self.copies_wanted());
        let (mut tried, mut failures) = (holders.clone(), Vec::new());
        while holders.len() < wanted {
            let next = preferred.iter().copied().find(|node| !tried.contains(node));
            let next = next.or_else(|| next_holder(peers, blob.address, holders, &tried));
            let Some(node) = next.filter(|_| failures.len() < COPY_ATTEMPTS_MAX) else {
                let message = format!(
                    "no second node can keep a copy ({}); see `revoada status`, and try again",
                    failures.join("; ")
                );
                return Err(ContentError::new(ErrorKind::Unavailable, message));
            };
            tried.push(node);
            let source = source_of(blob, sources.to_vec());
            match self.0.exchange.copy_to(node, source).await {
                Ok(()) => holders.push(node),
                Err(error) => failures.push(format!("{}: {error}", peers.name(&node))),
            }
        }
        Ok(())
    }

    /// Copies a blob from its holders to the first of `nodes` that takes it, and returns that node.
    pub(super) async fn copy_to_one_of(&self, record: &BlobRecord, nodes: Vec<NodeId>) -> Result<NodeId, ContentError> {
        let mut failures = Vec::new();
        for node in nodes.into_iter().take(COPY_ATTEMPTS_MAX) {
            match self
                .0
                .exchange
                .copy_to(node, source_of(record.blob, record.holders.clone()))
                .await
            {
                Ok(()) => return Ok(node),
                Err(error) => failures.push(format!("{}: {error}", self.peers().name(&node))),
            }
        }
        let message = format!("no node can keep a copy ({})", failures.join("; "));
        Err(ContentError::new(ErrorKind::Unavailable, message))
    }
}

fn source_of(blob: BlobInfo, holders: Vec<NodeId>) -> BlobSource {
    BlobSource {
        address: blob.address,
        size_bytes: blob.size_bytes,
        holders,
    }
}

pub(super) fn no_blob(address: ContentAddress) -> ContentError {
    let message = format!("the cluster has no blob {address}: it was deleted; upload it again");
    ContentError::new(ErrorKind::NotFound, message)
}
