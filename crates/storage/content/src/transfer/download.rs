//! The running downloads, and the claims that keep them running.
//!
//! All readers of a blob on a node share one download. Each claims the chunks that it needs, and the download ends with the last
//! claim. Rejected: a download that belongs to its first reader, which would fail the others when that one leaves.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use tokio::sync::{Notify, watch};

use super::limits;
use crate::store::VerifiedChunk;
use crate::{ContentAddress, ContentError};

/// The running downloads of a node.
#[derive(Default)]
pub(super) struct DownloadTable {
    running: Mutex<BTreeMap<ContentAddress, Arc<SharedDownload>>>,
}

/// The state that a download shares with those who wait for it.
pub(super) struct SharedDownload {
    address: ContentAddress,
    state: Mutex<DownloadState>,
    /// Wakes the download's task.
    pub changed: Notify,
    /// Wakes those who wait for chunks.
    progress: watch::Sender<()>,
}

#[derive(Default)]
struct DownloadState {
    wanted: BTreeMap<u64, Range<u32>>,
    failed: BTreeMap<u64, ContentError>,
    claims: u64,
    holders: Vec<NodeId>,
    recent: VecDeque<VerifiedChunk>,
    is_over: bool,
}

/// A claim on some chunks. Dropping it withdraws the claim.
pub(super) struct ChunkClaim {
    download: Arc<SharedDownload>,
    number: u64,
}

impl DownloadTable {
    /// Claims chunks. If there is no download of the blob, makes one and passes it to `start`.
    pub fn claim(
        &self,
        address: ContentAddress,
        chunks: Range<u32>,
        holders: &[NodeId],
        start: &dyn Fn(Arc<SharedDownload>),
    ) -> Result<ChunkClaim, ContentError> {
        let mut running = self.running.lock();
        let is_new = !running.contains_key(&address);
        if is_new && running.len() >= limits::DOWNLOADS_MAX {
            let message = format!("the node is already fetching {} blobs; try again later", running.len());
            return Err(ContentError::new(ErrorKind::Exhausted, message));
        }
        let download = running.entry(address).or_insert_with(|| SharedDownload::new(address));
        let claim = download.claim(chunks, holders);
        drop(running);
        if is_new {
            start(claim.download.clone());
        }
        Ok(claim)
    }

    pub fn find(&self, address: &ContentAddress) -> Option<Arc<SharedDownload>> {
        self.running.lock().get(address).cloned()
    }

    /// Returns one download's share of the node's window.
    pub fn window_share(&self) -> usize {
        (limits::WINDOW_CHUNKS_MAX / self.running.lock().len().max(1)).max(limits::WINDOW_CHUNKS_MIN)
    }

    /// Ends a download. Claims that have not failed may be made again.
    pub fn end(&self, download: &SharedDownload) {
        self.running.lock().remove(&download.address);
        let mut state = download.state.lock();
        state.is_over = true;
        state.recent.clear();
        download.progress.send_replace(());
    }
}

impl SharedDownload {
    fn new(address: ContentAddress) -> Arc<Self> {
        Arc::new(Self {
            address,
            state: Mutex::default(),
            changed: Notify::new(),
            progress: watch::Sender::new(()),
        })
    }

    fn claim(self: &Arc<Self>, chunks: Range<u32>, holders: &[NodeId]) -> ChunkClaim {
        let mut state = self.state.lock();
        state.claims += 1;
        let number = state.claims;
        state.wanted.insert(number, chunks);
        for holder in holders {
            if !state.holders.contains(holder) && state.holders.len() < limits::HOLDERS_MAX {
                state.holders.push(*holder);
            }
        }
        self.changed.notify_one();
        ChunkClaim {
            download: self.clone(),
            number,
        }
    }

    /// Returns the chunks of the claims that have not failed.
    pub fn wanted(&self) -> Vec<Range<u32>> {
        let mut wanted: Vec<_> = self.state.lock().wanted.values().cloned().collect();
        wanted.dedup();
        wanted
    }

    /// Returns the holders that the claims have named. The list only grows.
    pub fn holders(&self) -> Vec<NodeId> {
        self.state.lock().holders.clone()
    }

    /// Returns a chunk that has just arrived.
    pub fn recent(&self, chunk: u32) -> Option<VerifiedChunk> {
        let state = self.state.lock();
        state.recent.iter().find(|recent| recent.index == chunk).cloned()
    }

    /// Announces a chunk that was stored, and keeps the newest ones in memory.
    pub fn announce(&self, chunk: VerifiedChunk, kept_max: usize) {
        let mut state = self.state.lock();
        state.recent.push_front(chunk);
        state.recent.truncate(kept_max);
        self.progress.send_replace(());
    }

    /// Fails the claims that include a chunk, or all of them.
    pub fn fail(&self, chunk: Option<u32>, error: &ContentError) {
        let mut state = self.state.lock();
        let DownloadState { wanted, failed, .. } = &mut *state;
        let hit = wanted.extract_if(.., |_, range| chunk.is_none_or(|chunk| range.contains(&chunk)));
        failed.extend(hit.map(|(number, _)| (number, error.clone())));
        self.progress.send_replace(());
    }

    /// Waits until a condition holds, or the download is over.
    pub async fn until(&self, condition: &(dyn Fn() -> bool + Sync)) {
        let mut progress = self.progress.subscribe();
        while !condition() && !self.is_over() && progress.changed().await.is_ok() {}
    }

    fn is_over(&self) -> bool {
        self.state.lock().is_over
    }
}

impl ChunkClaim {
    /// Waits until a condition holds, or the download is over.
    ///
    /// # Errors
    /// The claim has failed, and the condition does not hold.
    pub async fn until(&self, condition: &(dyn Fn() -> bool + Sync)) -> Result<(), ContentError> {
        self.download.until(&|| condition() || self.failure().is_some()).await;
        self.failure().filter(|_| !condition()).map_or(Ok(()), Err)
    }

    /// Returns true if its download has ended without failing it.
    pub fn has_lapsed(&self) -> bool {
        self.download.is_over() && self.failure().is_none()
    }

    fn failure(&self) -> Option<ContentError> {
        self.download.state.lock().failed.get(&self.number).cloned()
    }
}

impl Drop for ChunkClaim {
    fn drop(&mut self) {
        let mut state = self.download.state.lock();
        state.wanted.remove(&self.number);
        state.failed.remove(&self.number);
        self.download.changed.notify_one();
    }
}
