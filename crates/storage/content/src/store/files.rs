//! The files of the blobs, and their recovery after a restart.
//!
//! | name | content |
//! |---|---|
//! | `ADDRESS-SIZE.blob` | the bytes of a complete blob, as `b3sum` can check them |
//! | `ADDRESS-SIZE.part` | the bytes of an incomplete or damaged one, with holes |
//! | `ADDRESS-SIZE.tree` | the outboard in post-order; absent for a blob of one chunk |
//!
//! The size is in the name, so that a truncated file is recognized without reading it. Rejected: one file for the bytes and the
//! outboard, which no other tool could read, and which would lose its whole outboard with its end.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bao_tree::io::sync::{ReadAt, WriteAt};
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges};
use revoada_core::error::ErrorKind;
use revoada_system::durable_file::{folder_of, is_temporary, sync_folder};

use super::{LocalCopy, limits};
use crate::{ContentAddress, ContentError};

/// The settings that only tests change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreTuning {
    /// The size of a chunk.
    pub chunk: BlockSize,
    /// The space that stays free, instead of a part of the disk.
    pub reserve_bytes: Option<u64>,
    /// Work on the disk runs on the caller's thread, so that it takes no virtual time and ends in a repeatable order.
    pub is_simulated: bool,
}

impl Default for StoreTuning {
    fn default() -> Self {
        Self {
            chunk: BlockSize::from_chunk_log(limits::CHUNK_KIB_LOG),
            reserve_bytes: None,
            is_simulated: false,
        }
    }
}

/// A blob's division into chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlobLayout {
    pub address: ContentAddress,
    pub size_bytes: u64,
    chunk: BlockSize,
}

impl BlobLayout {
    /// Returns the size of every chunk but the last.
    pub fn chunk_bytes(&self) -> u64 {
        self.chunk.bytes() as u64
    }

    /// Returns the number of chunks. The empty blob has one.
    pub fn chunks(&self) -> u32 {
        self.chunks_below(self.size_bytes).max(1)
    }

    /// Returns the number of chunks that begin before an offset.
    pub fn chunks_below(&self, offset: u64) -> u32 {
        offset.min(self.size_bytes).div_ceil(self.chunk_bytes()) as u32
    }

    /// Returns the offset at which a chunk begins.
    pub fn offset_of(&self, chunk: u32) -> u64 {
        u64::from(chunk) * self.chunk_bytes()
    }

    pub(super) fn bytes_of(&self, chunk: u32) -> usize {
        let rest = self.size_bytes.saturating_sub(self.offset_of(chunk));
        rest.min(self.chunk_bytes()) as usize
    }

    pub(super) fn tree(&self) -> BaoTree {
        BaoTree::new(self.size_bytes, self.chunk)
    }

    /// Returns a chunk in the units of `bao_tree`, whose own chunks have 1 KiB.
    pub(super) fn ranges_of(&self, chunk: u32) -> ChunkRanges {
        let boundary = |chunk| ChunkNum::full_chunks(self.offset_of(chunk));
        ChunkRanges::from(boundary(chunk)..boundary(chunk + 1))
    }
}

/// One of a blob's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlobPart {
    Complete,
    Partial,
    Tree,
}

impl BlobPart {
    const ALL: [Self; 3] = [Self::Complete, Self::Partial, Self::Tree];

    fn extension(self) -> &'static str {
        match self {
            Self::Complete => "blob",
            Self::Partial => "part",
            Self::Tree => "tree",
        }
    }
}

/// An open file of a blob; none for the outboard of a single chunk, which is empty.
pub(super) struct BlobFile(pub Option<File>);

impl BlobFile {
    fn file(&self) -> io::Result<&File> {
        self.0.as_ref().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl ReadAt for BlobFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        std::os::unix::fs::FileExt::read_at(self.file()?, buffer, offset)
    }
}

impl WriteAt for BlobFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        std::os::unix::fs::FileExt::write_at(self.file()?, bytes, offset)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The folder of the blobs. Its methods block.
pub(super) struct BlobFolder {
    path: PathBuf,
    tuning: StoreTuning,
}

impl BlobFolder {
    pub fn new(path: &Path, tuning: StoreTuning) -> Self {
        Self {
            path: path.to_owned(),
            tuning,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn tuning(&self) -> &StoreTuning {
        &self.tuning
    }

    pub fn layout(&self, address: ContentAddress, size_bytes: u64) -> BlobLayout {
        BlobLayout {
            address,
            size_bytes,
            chunk: self.tuning.chunk,
        }
    }

    pub fn path_of(&self, layout: &BlobLayout, part: BlobPart) -> PathBuf {
        let name = format!("{}-{}.{}", layout.address, layout.size_bytes, part.extension());
        self.path.join(name)
    }

    fn parse(&self, name: &str) -> Option<(BlobLayout, BlobPart)> {
        let (stem, extension) = name.split_once('.')?;
        let (address, size) = stem.split_once('-')?;
        let part = BlobPart::ALL.into_iter().find(|part| part.extension() == extension)?;
        let size_bytes = size.parse().ok().filter(|size| *size <= limits::BLOB_BYTES_MAX)?;
        Some((self.layout(address.parse().ok()?, size_bytes), part))
    }

    /// Opens a file. One that is opened for writing is created if it is missing.
    pub fn open(&self, layout: &BlobLayout, part: BlobPart, is_writable: bool) -> io::Result<BlobFile> {
        if part == BlobPart::Tree && layout.chunks() == 1 {
            return Ok(BlobFile(None));
        }
        let mut options = OpenOptions::new();
        options.read(true).write(is_writable).create(is_writable).mode(0o600);
        Ok(BlobFile(Some(options.open(self.path_of(layout, part))?)))
    }

    /// Gives a blob's bytes their other name, durably.
    pub fn rename(&self, layout: &BlobLayout, from: BlobPart, to: BlobPart) -> io::Result<()> {
        fs::rename(self.path_of(layout, from), self.path_of(layout, to))?;
        sync_folder(&self.path)
    }

    /// Deletes all files of a blob.
    pub fn remove(&self, layout: &BlobLayout) -> io::Result<()> {
        let mut parts = BlobPart::ALL.into_iter();
        parts.try_for_each(|part| self.remove_part(layout, part))
    }

    pub fn remove_part(&self, layout: &BlobLayout, part: BlobPart) -> io::Result<()> {
        match fs::remove_file(self.path_of(layout, part)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Creates the folder if it is missing, and refuses bytes that would take space of the reserve.
    pub fn require_space(&self, bytes: u64) -> Result<(), ContentError> {
        let disk = self.statistics().map_err(|error| self.failure(&error))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let usual = disk.f_blocks.saturating_mul(disk.f_frsize) / limits::RESERVE_DIVISOR;
        let reserve = (self.tuning.reserve_bytes).unwrap_or(usual.min(limits::RESERVE_BYTES_MAX));
        // A file system without a size reports no blocks.
        if disk.f_blocks == 0 || free >= reserve.saturating_add(bytes) {
            return Ok(());
        }
        let message = format!(
            "cannot store a blob in {}: the node's disk is full ({} MiB are free, and {} MiB stay reserved for the \
             cluster's log); free some space, and try again",
            self.path.display(),
            free >> 20,
            reserve >> 20
        );
        Err(ContentError::new(ErrorKind::Exhausted, message))
    }

    fn statistics(&self) -> io::Result<rustix::fs::StatVfs> {
        if let Ok(disk) = rustix::fs::statvfs(&self.path) {
            return Ok(disk);
        }
        fs::create_dir_all(&self.path)?;
        sync_folder(folder_of(&self.path))?;
        Ok(rustix::fs::statvfs(&self.path)?)
    }

    /// Describes a failed write.
    pub fn failure(&self, error: &io::Error) -> ContentError {
        ContentError::of_disk(&format!("store a blob in {}", self.path.display()), error)
    }

    /// Lists the copies, and deletes the files that belong to none. Leaves files with other names alone.
    pub fn recover(&self) -> io::Result<Vec<LocalCopy>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut layouts = BTreeMap::new();
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            if is_temporary(&name) {
                fs::remove_file(entry.path())?;
            } else if let Some((layout, _)) = self.parse(&name.to_string_lossy()) {
                layouts.insert((layout.address, layout.size_bytes), layout);
            }
        }
        let copies = layouts.into_values().map(|layout| self.recover_copy(layout));
        copies.filter_map(Result::transpose).collect()
    }

    fn recover_copy(&self, layout: BlobLayout) -> io::Result<Option<LocalCopy>> {
        if let Some(data) = self.metadata(&layout, BlobPart::Complete)? {
            let tree_bytes = self.metadata(&layout, BlobPart::Tree)?.map_or(0, |tree| tree.len());
            if data.len() == layout.size_bytes && tree_bytes == layout.tree().outboard_size() {
                self.remove_part(&layout, BlobPart::Partial)?;
                return Ok(Some(LocalCopy::complete(layout, data.modified()?)));
            }
            tracing::warn!(blob = %layout.address, "a blob file has the wrong size: treating the blob as incomplete");
            self.rename(&layout, BlobPart::Complete, BlobPart::Partial)?;
        }
        let Some(data) = self.metadata(&layout, BlobPart::Partial)? else {
            return self.remove(&layout).map(|()| None);
        };
        let expected_chunks = layout.chunks_below(data.len());
        Ok(Some(LocalCopy::partial(layout, data.modified()?, expected_chunks)))
    }

    fn metadata(&self, layout: &BlobLayout, part: BlobPart) -> io::Result<Option<Metadata>> {
        match fs::metadata(self.path_of(layout, part)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }
}
