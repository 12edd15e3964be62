//! The blobs on this node's disk.
//!
//! A blob is two files: its bytes, and the inner nodes of its BLAKE3 tree (a bao outboard). With them each chunk is verified on
//! its own whenever it is read, so the store never has to trust the disk: only the name of a file says that a blob is complete,
//! and the chunks of an incomplete one count once they have passed verification. Rejected: a stored map of the chunks that have
//! arrived, which a power loss can make wrong, and which has to be synced along with them.

mod chunk_set;
mod chunks;
mod files;
mod limits;
mod outboard;
mod proof;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use revoada_core::error::ErrorKind;
use tokio::sync::Semaphore;

use crate::{ContentAddress, ContentError};

use chunk_set::ChunkSet;
use files::{BlobFolder, BlobPart};

pub(crate) use chunks::{ChunkLookup, OpenBlob, VerifiedChunk};
pub(crate) use files::{BlobLayout, StoreTuning};
pub use writer::BlobWriter;
pub(crate) use writer::CommittedBlob;

/// The blobs on this node's disk. Cloning it is cheap.
#[derive(Clone)]
pub struct BlobStore {
    folder: Arc<BlobFolder>,
    /// The blobs that are stored or held.
    slots: Arc<Mutex<HashMap<ContentAddress, Arc<BlobSlot>>>>,
    /// The places of the jobs that read or write a chunk.
    chunk_jobs: Arc<Semaphore>,
}

/// A blob on this node's disk.
#[derive(Debug, Clone)]
pub struct StoredBlob {
    /// Its BLAKE3 hash.
    pub address: ContentAddress,
    /// Its size when it is complete.
    pub size_bytes: u64,
    /// All of it is there, and synced.
    pub is_complete: bool,
    /// The time of its last write or read on this node.
    pub used: SystemTime,
}

/// Keeps a blob from being deleted on this node, until it is dropped.
pub struct BlobHold {
    store: BlobStore,
    address: ContentAddress,
    slot: Arc<BlobSlot>,
}

/// Work on the disk. It has started, and runs to its end even if this is dropped.
pub(crate) type DiskJob<T> = BoxFuture<'static, Result<T, ContentError>>;

#[derive(Default)]
struct BlobSlot {
    /// Locked for writing while the files are renamed or deleted, and only by blocking threads.
    names: RwLock<()>,
    /// Never locked during a system call.
    state: Mutex<BlobSlotState>,
}

#[derive(Default)]
struct BlobSlotState {
    holds: usize,
    /// None while the blob has no files.
    copy: Option<LocalCopy>,
}

struct LocalCopy {
    layout: BlobLayout,
    /// None once the copy is complete.
    progress: Option<CopyProgress>,
    used: SystemTime,
    /// The time of use that the file's own time of modification preserves across a restart.
    stamped: SystemTime,
}

/// The chunks of an incomplete copy.
struct CopyProgress {
    /// Those that may be on the disk. The others have to be fetched.
    expected: ChunkSet,
    /// Those of them that this process has written, or read and verified.
    verified: ChunkSet,
    /// The number of changes, by which a sync notices that it did not cover everything.
    changes: u64,
}

impl LocalCopy {
    fn complete(layout: BlobLayout, used: SystemTime) -> Self {
        Self {
            layout,
            progress: None,
            used,
            stamped: used,
        }
    }

    fn partial(layout: BlobLayout, used: SystemTime, expected_chunks: u32) -> Self {
        Self {
            progress: Some(CopyProgress::unverified(expected_chunks)),
            ..Self::complete(layout, used)
        }
    }

    fn data_part(&self) -> BlobPart {
        match self.progress {
            Some(_) => BlobPart::Partial,
            None => BlobPart::Complete,
        }
    }
}

impl CopyProgress {
    fn unverified(expected_chunks: u32) -> Self {
        Self {
            expected: ChunkSet::below(expected_chunks),
            verified: ChunkSet::default(),
            changes: 0,
        }
    }
}

impl BlobStore {
    /// Opens a folder, which is created with the first blob, and deletes the rests of interrupted writers.
    pub async fn open(folder: &Path) -> Result<Self, ContentError> {
        Self::open_with(folder, StoreTuning::default()).await
    }

    pub(crate) async fn open_with(folder: &Path, tuning: StoreTuning) -> Result<Self, ContentError> {
        let store = Self {
            folder: Arc::new(BlobFolder::new(folder, tuning)),
            slots: Arc::default(),
            chunk_jobs: Arc::new(Semaphore::new(limits::CHUNK_JOBS_MAX)),
        };
        let opened = store.clone();
        store.start(move || opened.load().map(|()| opened)).await
    }

    fn load(&self) -> Result<(), ContentError> {
        let action = || format!("open the blobs in {}", self.folder.path().display());
        let found = self.folder.recover();
        for copy in found.map_err(|error| ContentError::of_disk(&action(), &error))? {
            let slot = BlobSlot::default();
            let address = copy.layout.address;
            slot.state.lock().copy = Some(copy);
            self.slots.lock().insert(address, Arc::new(slot));
        }
        Ok(())
    }

    /// Begins a blob of at most `bytes_max`.
    pub async fn writer(&self, bytes_max: u64) -> Result<BlobWriter, ContentError> {
        BlobWriter::start(self.clone(), bytes_max).await
    }

    /// Returns true if all of a blob is here. Never blocks.
    pub fn has(&self, address: &ContentAddress) -> bool {
        self.stored(address).is_some_and(|blob| blob.is_complete)
    }

    /// Returns a blob if any part of it is here. Never blocks.
    pub(crate) fn stored(&self, address: &ContentAddress) -> Option<StoredBlob> {
        self.slots.lock().get(address)?.describe()
    }

    /// Returns all blobs, the incomplete ones too. Never blocks.
    pub fn list(&self) -> Vec<StoredBlob> {
        let mut blobs: Vec<_> = self.slots.lock().values().filter_map(|slot| slot.describe()).collect();
        blobs.sort_unstable_by_key(|blob| blob.address);
        blobs
    }

    /// Holds a blob, which need not be here yet.
    pub fn hold(&self, address: ContentAddress) -> BlobHold {
        let mut slots = self.slots.lock();
        let slot = slots.entry(address).or_default().clone();
        slot.state.lock().holds += 1;
        BlobHold {
            store: self.clone(),
            address,
            slot,
        }
    }

    /// Deletes a blob unless it is held, being read or fetched, or was used after `unused_since`. Returns true if it did.
    pub async fn delete(&self, address: ContentAddress, unused_since: SystemTime) -> Result<bool, ContentError> {
        let hold = self.hold(address);
        self.start(move || hold.delete(unused_since)).await
    }

    /// Starts the read or write of a chunk as soon as there is a place. Its task waits, so a stalled reader holds no place.
    fn queue<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T, ContentError> + Send + 'static) -> DiskJob<T> {
        if self.folder.tuning().is_simulated {
            return self.start(work);
        }
        let store = self.clone();
        let job = tokio::spawn(async move {
            let _place = store.chunk_jobs.acquire().await;
            store.start(work).await
        });
        job.map(|ended| ended.map_err(aborted)?).boxed()
    }

    /// Starts work on a blocking thread.
    fn start<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T, ContentError> + Send + 'static) -> DiskJob<T> {
        if self.folder.tuning().is_simulated {
            return std::future::ready(work()).boxed();
        }
        let job = tokio::task::spawn_blocking(work);
        job.map(|ended| ended.map_err(aborted)?).boxed()
    }
}

fn aborted(error: tokio::task::JoinError) -> ContentError {
    ContentError::new(ErrorKind::Unavailable, format!("work on a blob was aborted: {error}"))
}

impl BlobSlot {
    fn describe(&self) -> Option<StoredBlob> {
        self.state.lock().copy.as_ref().map(|copy| StoredBlob {
            address: copy.layout.address,
            size_bytes: copy.layout.size_bytes,
            is_complete: copy.progress.is_none(),
            used: copy.used,
        })
    }
}

impl BlobHold {
    fn delete(self, unused_since: SystemTime) -> Result<bool, ContentError> {
        let _names = self.slot.names.write();
        let mut state = self.slot.state.lock();
        let is_free = state.holds == 1;
        let Some(copy) = state.copy.take_if(|copy| is_free && copy.used <= unused_since) else {
            return Ok(false);
        };
        drop(state);
        let Err(error) = self.store.folder.remove(&copy.layout) else {
            return Ok(true);
        };
        // It stays listed, so that the next collection tries again.
        self.slot.state.lock().copy = Some(copy);
        let action = format!("delete the blob {}", self.address);
        Err(ContentError::of_disk(&action, &error))
    }
}

impl Drop for BlobHold {
    fn drop(&mut self) {
        let mut slots = self.store.slots.lock();
        let mut state = self.slot.state.lock();
        state.holds -= 1;
        if state.holds == 0 && state.copy.is_none() {
            slots.remove(&self.address);
        }
    }
}

impl std::fmt::Debug for BlobHold {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_tuple("BlobHold").field(&self.address).finish()
    }
}
