//! Reads and writes single chunks of a blob, each with the hashes that tie it to the blob's address.
//!
//! Damage seldom comes alone, so one bad chunk makes the whole copy unverified: it is complete again when the bad chunks are
//! replaced and all others have been read once more. Rejected: deleting a damaged copy, whose other chunks may be the last ones
//! in the cluster.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use bao_tree::io::outboard::PostOrderOutboard;
use bao_tree::io::sync::{OutboardMut as _, WriteAt as _};
use bytes::{Bytes, BytesMut};
use revoada_core::error::{ErrorChain, ErrorKind};

use super::chunk_set::ChunkSet;
use super::files::{BlobFile, BlobFolder, BlobLayout, BlobPart};
use super::proof::{self, ProvenChunk};
use super::{BlobHold, BlobStore, CopyProgress, DiskJob, LocalCopy, limits};
use crate::{ContentAddress, ContentError};

/// The room for the hashes before a chunk: two for each level of the deepest tree.
const PROOF_BYTES_MAX: usize = 64 * u32::BITS as usize;

/// A held blob of a known size, of which any part may be here. Cloning it is cheap.
#[derive(Clone)]
pub(crate) struct OpenBlob {
    hold: Arc<BlobHold>,
    layout: BlobLayout,
}

/// A chunk that matches the address of its blob.
#[derive(Debug, Clone)]
pub(crate) struct VerifiedChunk {
    pub index: u32,
    /// Its bao encoding: the pairs of hashes from the root down, then its bytes.
    pub encoded: Bytes,
    data_bytes: usize,
}

/// The result of reading a chunk.
#[derive(Debug)]
pub(crate) enum ChunkLookup {
    Found(VerifiedChunk),
    Missing,
    /// It was here, and this read has found that it no longer is.
    Damaged,
}

struct BlobFiles {
    data: BlobFile,
    outboard: PostOrderOutboard<BlobFile>,
}

impl VerifiedChunk {
    /// Returns its bytes.
    pub fn data(&self) -> Bytes {
        self.encoded.slice(self.encoded.len() - self.data_bytes..)
    }
}

impl BlobStore {
    /// Holds a blob for reading and writing its chunks. Never blocks.
    pub(crate) fn open_blob(&self, address: ContentAddress, size_bytes: u64) -> Result<OpenBlob, ContentError> {
        let hold = self.hold(address);
        let known_bytes = hold.slot.describe().map_or(size_bytes, |blob| blob.size_bytes);
        if known_bytes != size_bytes || size_bytes > limits::BLOB_BYTES_MAX {
            let message = format!("the blob {address} does not have {size_bytes} bytes");
            return Err(ContentError::new(ErrorKind::Invalid, message));
        }
        Ok(OpenBlob {
            hold: Arc::new(hold),
            layout: self.folder.layout(address, size_bytes),
        })
    }
}

/// None of these methods blocks.
impl OpenBlob {
    /// The bytes after which the caller of [`Self::write`] starts [`Self::sync`].
    pub const WRITE_BACK_BYTES: u64 = limits::WRITE_BACK_BYTES;

    pub fn layout(&self) -> &BlobLayout {
        &self.layout
    }

    pub fn is_complete(&self) -> bool {
        self.with_copy(|copy| copy.progress.is_none()) == Some(true)
    }

    /// Counts as a use, so that a deletion that was decided before does not happen.
    pub fn mark_used(&self) {
        self.with_copy(|copy| copy.used = SystemTime::now());
    }

    /// Returns the first chunk from `start` on that has to be fetched.
    pub fn first_missing(&self, start: u32) -> Option<u32> {
        let first = self.with_copy(|copy| Some(copy.progress.as_ref()?.expected.first_absent(start)));
        first
            .unwrap_or(Some(start))
            .filter(|first| *first < self.layout.chunks())
    }

    /// Returns true if a chunk is worth reading.
    pub fn expects(&self, chunk: u32) -> bool {
        let expects = |copy: &mut LocalCopy| copy.progress.as_ref().is_none_or(|part| part.expected.contains(chunk));
        chunk < self.layout.chunks() && self.with_copy(expects) == Some(true)
    }

    /// Returns true if the copy is incomplete, and has chunks for [`Self::verify_some`].
    pub fn has_unverified(&self) -> bool {
        self.first_unverified().is_some()
    }

    /// Returns true if the copy lacks only [`Self::seal`].
    pub fn is_ready_to_seal(&self) -> bool {
        self.sealable_version().is_some()
    }

    /// Reads and verifies a chunk.
    pub fn read(&self, chunk: u32) -> DiskJob<ChunkLookup> {
        // The allocator keeps megabytes for each thread that has asked for such a buffer, so the blocking ones do not.
        let (blob, buffer) = (self.clone(), self.buffer_for(chunk));
        self.hold.store.queue(move || blob.read_now(chunk, buffer))
    }

    /// Verifies the encoding of a chunk, and writes it. Returns none, and writes no wrong byte, if it does not match.
    pub fn write(&self, chunk: u32, encoded: Bytes) -> DiskJob<Option<VerifiedChunk>> {
        let blob = self.clone();
        self.hold.store.queue(move || blob.write_now(chunk, encoded))
    }

    /// Reads some of the chunks that a restart or damage has left unverified. Those that do not match become missing.
    pub fn verify_some(&self) -> DiskJob<()> {
        let blob = self.clone();
        self.hold.store.start(move || {
            let chunks = std::iter::from_fn(|| blob.first_unverified());
            let mut chunks = chunks.take(limits::VERIFY_BATCH_CHUNKS);
            chunks.try_for_each(|chunk| blob.read_now(chunk, blob.buffer_for(chunk)).map(drop))
        })
    }

    /// Syncs the chunks that were written.
    pub fn sync(&self) -> DiskJob<()> {
        let blob = self.clone();
        self.hold.store.start(move || blob.sync_now(false))
    }

    /// Makes the copy durable and complete, if all its chunks are verified.
    pub fn seal(&self) -> DiskJob<()> {
        let blob = self.clone();
        self.hold.store.start(move || blob.seal_now())
    }
}

impl OpenBlob {
    fn folder(&self) -> &BlobFolder {
        &self.hold.store.folder
    }

    fn with_copy<T>(&self, visit: impl FnOnce(&mut LocalCopy) -> T) -> Option<T> {
        let mut state = self.hold.slot.state.lock();
        state.copy.as_mut().filter(|copy| copy.layout == self.layout).map(visit)
    }

    fn with_progress<T>(&self, visit: impl FnOnce(&mut CopyProgress) -> T) -> Option<T> {
        self.with_copy(|copy| copy.progress.as_mut().map(visit))?
    }

    fn first_unverified(&self) -> Option<u32> {
        self.with_progress(|progress| progress.expected.first_outside(&progress.verified))?
    }

    fn is_verified(&self, chunk: u32) -> bool {
        self.with_progress(|progress| progress.verified.contains(chunk)) != Some(false)
    }

    fn sealable_version(&self) -> Option<u64> {
        let chunks = self.layout.chunks();
        self.with_progress(|progress| (progress.verified.first_absent(0) >= chunks).then_some(progress.changes))?
    }

    /// Opens the files for one job, so that the number of open files does not grow with that of the blobs.
    fn files(&self, is_writable: bool) -> io::Result<BlobFiles> {
        let _names = self.hold.slot.names.read();
        let part = self.with_copy(|copy| copy.data_part()).ok_or(io::ErrorKind::NotFound)?;
        Ok(BlobFiles {
            data: self.folder().open(&self.layout, part, is_writable)?,
            outboard: PostOrderOutboard {
                root: self.layout.address.0.into(),
                tree: self.layout.tree(),
                data: self.folder().open(&self.layout, BlobPart::Tree, is_writable)?,
            },
        })
    }

    fn verified(&self, index: u32, encoded: Bytes) -> VerifiedChunk {
        VerifiedChunk {
            index,
            encoded,
            data_bytes: self.layout.bytes_of(index),
        }
    }

    fn buffer_for(&self, chunk: u32) -> BytesMut {
        BytesMut::with_capacity(PROOF_BYTES_MAX + self.layout.bytes_of(chunk))
    }

    fn read_now(&self, chunk: u32, buffer: BytesMut) -> Result<ChunkLookup, ContentError> {
        if !self.expects(chunk) {
            return Ok(ChunkLookup::Missing);
        }
        let was_verified = self.is_verified(chunk);
        match self.encode(chunk, buffer) {
            Ok(encoded) => {
                self.with_progress(|progress| {
                    if progress.expected.contains(chunk) {
                        progress.verified.insert(chunk);
                    }
                });
                Ok(ChunkLookup::Found(self.verified(chunk, encoded)))
            }
            Err(error) if !is_damage(&error) => {
                let action = format!("read the blob {}", self.layout.address);
                Err(ContentError::of_disk(&action, &error))
            }
            Err(error) if was_verified => Ok(self.record_damage(chunk, &error)),
            Err(_) => {
                self.with_progress(|progress| {
                    // It may have been written since.
                    if !progress.verified.contains(chunk) {
                        progress.expected.remove(chunk);
                    }
                });
                Ok(ChunkLookup::Missing)
            }
        }
    }

    fn encode(&self, chunk: u32, mut encoded: BytesMut) -> io::Result<Bytes> {
        let files = self.files(false)?;
        proof::encode(&self.layout, chunk, &files.data, &files.outboard, &mut encoded)?;
        self.record_use(&files.data);
        Ok(encoded.freeze())
    }

    fn record_use(&self, data: &BlobFile) {
        let now = SystemTime::now();
        let is_due = self.with_copy(|copy| {
            copy.used = now;
            let is_due = copy.stamped + limits::STAMP_PERIOD < now;
            if is_due {
                copy.stamped = now;
            }
            is_due
        });
        if let (Some(true), Some(file)) = (is_due, &data.0) {
            // Without it the blob only seems older after a restart.
            drop(file.set_modified(now));
        }
    }

    fn record_damage(&self, chunk: u32, error: &io::Error) -> ChunkLookup {
        let _names = self.hold.slot.names.write();
        if !self.expects(chunk) {
            return ChunkLookup::Missing;
        }
        let (blob, offset) = (self.layout.address, self.layout.offset_of(chunk));
        tracing::warn!(%blob, offset, %error, "a blob is damaged on this node's disk: fetching it from other nodes");
        let was_complete = self.is_complete();
        self.with_copy(|copy| {
            let progress = (copy.progress).get_or_insert_with(|| CopyProgress::unverified(copy.layout.chunks()));
            progress.expected.remove(chunk);
            progress.verified = ChunkSet::default();
            progress.changes += 1;
        });
        if was_complete
            && let Err(error) = self
                .folder()
                .rename(&self.layout, BlobPart::Complete, BlobPart::Partial)
        {
            tracing::warn!(%blob, error = %ErrorChain(&error), "cannot mark the file of a damaged blob");
        }
        ChunkLookup::Damaged
    }

    fn write_now(&self, chunk: u32, encoded: Bytes) -> Result<Option<VerifiedChunk>, ContentError> {
        self.folder().require_space(encoded.len() as u64)?;
        let now = SystemTime::now();
        let mut state = self.hold.slot.state.lock();
        let copy = state
            .copy
            .get_or_insert_with(|| LocalCopy::partial(self.layout, now, 0));
        copy.used = now;
        drop(state);
        let mut files = self.files(true).map_err(|error| self.folder().failure(&error))?;
        let Some(proven) = proof::verify(&self.layout, chunk, &encoded) else {
            return Ok(None);
        };
        self.store(chunk, &proven, &mut files)
            .map_err(|error| self.folder().failure(&error))?;
        self.with_progress(|progress| {
            progress.expected.insert(chunk);
            progress.verified.insert(chunk);
            progress.changes += 1;
        });
        Ok(Some(self.verified(chunk, encoded)))
    }

    /// Writes a chunk and the nodes above it, except those that it shares with a verified chunk before it.
    fn store(&self, chunk: u32, proven: &ProvenChunk<'_>, files: &mut BlobFiles) -> io::Result<()> {
        let offset = self.layout.offset_of(chunk);
        let follows_verified = chunk > 0 && self.is_verified(chunk - 1);
        for parent in &proven.parents {
            if !follows_verified || parent.node.chunk_range().start.to_bytes() == offset {
                files.outboard.save(parent.node, &(parent.left, parent.right))?;
            }
        }
        files.data.write_all_at(offset, proven.data)
    }

    /// Syncs both files. The last sync also cuts off anything behind their ends.
    fn sync_now(&self, is_last: bool) -> Result<(), ContentError> {
        let synced = self.files(true).and_then(|files| {
            let data = files.data.0.map(|file| (file, self.layout.size_bytes));
            let tree = files.outboard.data.0;
            let tree = tree.map(|file| (file, self.layout.tree().outboard_size()));
            data.into_iter().chain(tree).try_for_each(|(file, bytes)| {
                if is_last && file.metadata()?.len() > bytes {
                    file.set_len(bytes)?;
                }
                file.sync_data()
            })
        });
        synced.map_err(|error| {
            // The kernel may have dropped the pages that it could not write, or still show them.
            self.with_progress(|progress| *progress = CopyProgress::unverified(0));
            self.folder().failure(&error)
        })
    }

    fn seal_now(&self) -> Result<(), ContentError> {
        let Some(version) = self.sealable_version() else {
            return Ok(());
        };
        self.sync_now(true)?;
        let _names = self.hold.slot.names.write();
        if self.sealable_version() != Some(version) {
            return Ok(());
        }
        if let Err(error) = self
            .folder()
            .rename(&self.layout, BlobPart::Partial, BlobPart::Complete)
        {
            self.with_progress(|progress| progress.verified = ChunkSet::default());
            return Err(self.folder().failure(&error));
        }
        self.with_copy(|copy| copy.progress = None);
        Ok(())
    }
}

/// Returns true if an error means that the bytes are lost. One of the process, such as too many open files, does not.
fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | UnexpectedEof | InvalidData)
        || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
}
