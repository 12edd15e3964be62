//! Writes a new blob, whose address is known only at its end.
//!
//! The caller gathers the next batch while one blocking thread hashes and writes the last one, and another syncs what was written
//! before. Rejected: one sync at the end. Gigabytes of dirty pages would hold up the syncs of the Raft log on the same disk.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::error::ErrorKind;
use revoada_system::durable_file::{DurableFile, FileReaders};

use super::files::{BlobFolder, BlobPart};
use super::outboard::OutboardBuilder;
use super::{BlobHold, BlobStore, DiskJob, LocalCopy, limits};
use crate::{BlobInfo, ContentError, ImageDigest};

/// A blob that is stored durably on this node.
#[derive(Debug)]
pub(crate) struct CommittedBlob {
    /// Its address, digest and size.
    pub blob: BlobInfo,
    /// Keeps the copy from being removed.
    pub hold: BlobHold,
}

/// A blob that is being written. Dropping it deletes its bytes.
pub struct BlobWriter {
    pub(super) store: BlobStore,
    /// Locked only by blocking threads. None after a failure, and after the end.
    draft: Arc<Mutex<Option<BlobDraft>>>,
    bytes_max: u64,
    size_bytes: u64,
    batch: Vec<Bytes>,
    batch_bytes: usize,
    unsynced_bytes: u64,
    /// The jobs are in mutexes only to make the writer `Sync`.
    writing: Mutex<Option<DiskJob<()>>>,
    syncing: Mutex<Option<DiskJob<()>>>,
    failure: Option<ContentError>,
}

/// The temporary files and the hashes of a writer.
struct BlobDraft {
    data: DurableFile,
    tree: DurableFile,
    outboard: OutboardBuilder,
    sha256: ring::digest::Context,
    /// The last chunk so far. It is hashed differently if it stays the last one.
    chunk: Vec<u8>,
    chunk_bytes: usize,
}

impl BlobWriter {
    pub(super) async fn start(store: BlobStore, bytes_max: u64) -> Result<Self, ContentError> {
        let folder = store.folder.clone();
        let draft = store.start(move || {
            folder.require_space(0)?;
            BlobDraft::create(&folder).map_err(|error| folder.failure(&error))
        });
        Ok(Self {
            draft: Arc::new(Mutex::new(Some(draft.await?))),
            store,
            bytes_max: bytes_max.min(limits::BLOB_BYTES_MAX),
            size_bytes: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            unsynced_bytes: 0,
            writing: Mutex::default(),
            syncing: Mutex::default(),
            failure: None,
        })
    }

    /// Appends bytes. Cancel-safe: `size_bytes` counts exactly what was taken.
    ///
    /// # Errors
    /// `Exhausted` if the blob would exceed its limit, or the disk is full. After an error of the disk, which may be that of an
    /// earlier call, the bytes are deleted and every call fails.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), ContentError> {
        if bytes.len() as u64 > self.bytes_max - self.size_bytes {
            let limit = match self.bytes_max % (1 << 20) {
                0 => format!("{} MiB", self.bytes_max >> 20),
                _ => format!("{} bytes", self.bytes_max),
            };
            let message = format!(
                "the blob is larger than the limit of {limit}; raise `strategy.content.maxBlobMiB` in the declaration"
            );
            return Err(ContentError::new(ErrorKind::Exhausted, message));
        }
        let is_full = self.batch_bytes >= limits::WRITE_BATCH_BYTES;
        if is_full || self.batch.len() >= limits::WRITE_BATCH_PIECES_MAX {
            self.submit().await;
        }
        self.check()?;
        self.size_bytes += bytes.len() as u64;
        self.batch_bytes += bytes.len();
        self.batch.push(bytes);
        Ok(())
    }

    /// Returns the number of bytes so far.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Stores the blob durably on this node, unless its digest differs from `expected`.
    pub(crate) async fn finish(mut self, expected: Option<ImageDigest>) -> Result<CommittedBlob, ContentError> {
        self.submit().await;
        settle(self.writing.get_mut(), &mut self.failure).await;
        settle(self.syncing.get_mut(), &mut self.failure).await;
        self.check()?;
        let (store, draft, size_bytes) = (self.store.clone(), self.draft.clone(), self.size_bytes);
        let committing = self.store.start(move || {
            let draft = draft.lock().take().ok_or_else(discarded)?;
            draft.commit(&store, size_bytes, expected)
        });
        committing.await
    }

    fn check(&self) -> Result<(), ContentError> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Passes the batch to a blocking thread, once the one before it is written. Cancel-safe.
    async fn submit(&mut self) {
        settle(self.writing.get_mut(), &mut self.failure).await;
        if self.unsynced_bytes >= limits::WRITE_BACK_BYTES {
            settle(self.syncing.get_mut(), &mut self.failure).await;
            self.start_sync();
        }
        let batch = std::mem::take(&mut self.batch);
        let bytes = std::mem::take(&mut self.batch_bytes) as u64;
        if self.failure.is_some() {
            return self.discard();
        }
        self.unsynced_bytes += bytes;
        let (folder, draft) = (self.store.folder.clone(), self.draft.clone());
        *self.writing.get_mut() = Some(self.store.start(move || {
            let mut slot = draft.lock();
            // An error drops the draft, which frees its space at once.
            let mut draft = slot.take().ok_or_else(discarded)?;
            folder.require_space(bytes)?;
            draft.append(&batch).map_err(|error| folder.failure(&error))?;
            *slot = Some(draft);
            Ok(())
        }));
    }

    fn start_sync(&mut self) {
        self.unsynced_bytes = 0;
        let (folder, draft) = (self.store.folder.clone(), self.draft.clone());
        *self.syncing.get_mut() = Some(self.store.start(move || {
            let file = draft.lock().as_ref().map(|draft| draft.data.file().try_clone());
            let synced = file.map_or(Ok(()), |file| file?.sync_data());
            synced.map_err(|error| folder.failure(&error))
        }));
    }

    /// Deletes the files on a blocking thread, because that takes seconds for a large one.
    fn discard(&self) {
        let draft = self.draft.clone();
        if tokio::runtime::Handle::try_current().is_ok() {
            drop(self.store.start(move || {
                draft.lock().take();
                Ok(())
            }));
        }
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        self.discard();
    }
}

/// Waits for a job, and keeps the first failure. Cancel-safe.
async fn settle(job: &mut Option<DiskJob<()>>, failure: &mut Option<ContentError>) {
    if let Some(running) = job {
        if let Err(error) = running.await {
            failure.get_or_insert(error);
        }
        *job = None;
    }
}

fn discarded() -> ContentError {
    ContentError::new(ErrorKind::Unavailable, "the blob was discarded before it was complete")
}

impl BlobDraft {
    fn create(folder: &BlobFolder) -> io::Result<Self> {
        // The files get their names when they are committed.
        let unnamed = folder.path().join("draft");
        Ok(Self {
            data: DurableFile::create(&unnamed, FileReaders::Owner)?,
            tree: DurableFile::create(&unnamed, FileReaders::Owner)?,
            outboard: OutboardBuilder::default(),
            sha256: ring::digest::Context::new(&ring::digest::SHA256),
            chunk: Vec::new(),
            chunk_bytes: folder.tuning().chunk.bytes(),
        })
    }

    fn append(&mut self, batch: &[Bytes]) -> io::Result<()> {
        let mut nodes = Vec::new();
        for piece in batch {
            self.sha256.update(piece);
            let mut rest = &piece[..];
            while !rest.is_empty() {
                if self.chunk.len() == self.chunk_bytes {
                    self.outboard.push(&self.chunk, &mut nodes);
                    self.data.write_all(&self.chunk)?;
                    self.chunk.clear();
                }
                let (taken, left) = rest.split_at(rest.len().min(self.chunk_bytes - self.chunk.len()));
                self.chunk.extend_from_slice(taken);
                rest = left;
            }
        }
        self.tree.write_all(&nodes)
    }

    fn commit(
        self,
        store: &BlobStore,
        size_bytes: u64,
        expected: Option<ImageDigest>,
    ) -> Result<CommittedBlob, ContentError> {
        let digest = ImageDigest::from(self.sha256.clone().finish());
        if let Some(expected) = expected.filter(|expected| *expected != digest) {
            let message = format!("the digest of the {size_bytes} bytes is {digest}, not {expected}; send them again");
            return Err(ContentError::new(ErrorKind::Invalid, message));
        }
        let mut nodes = Vec::new();
        let address = self.outboard.finish(&self.chunk, &mut nodes);
        let hold = store.hold(address);
        let installed = self.install(&hold, size_bytes, &nodes);
        installed.map_err(|error| store.folder.failure(&error))?;
        let blob = BlobInfo {
            address,
            digest,
            size_bytes,
        };
        Ok(CommittedBlob { blob, hold })
    }

    /// Gives the files their names. They replace an earlier copy, which may have damage that nobody has noticed.
    fn install(mut self, hold: &BlobHold, size_bytes: u64, last_nodes: &[u8]) -> io::Result<()> {
        let folder = &hold.store.folder;
        let layout = folder.layout(hold.address, size_bytes);
        self.data.write_all(&self.chunk)?;
        self.tree.write_all(last_nodes)?;
        let _names = hold.slot.names.write();
        if layout.chunks() > 1 {
            self.tree.commit_as(&folder.path_of(&layout, BlobPart::Tree))?;
        }
        self.data.commit_as(&folder.path_of(&layout, BlobPart::Complete))?;
        let copy = LocalCopy::complete(layout, SystemTime::now());
        let earlier = hold.slot.state.lock().copy.replace(copy);
        match earlier {
            Some(earlier) if earlier.layout != layout => folder.remove(&earlier.layout),
            _ => folder.remove_part(&layout, BlobPart::Partial),
        }
    }
}
