//! The stamps of a copy on its disk: 8 big-endian bytes for each chunk. A missing file or part means unknown.
//!
//! The file is allocated in full before the first stamp, so clearing one needs no space. It has direct I/O, as the image
//! does: after a failed sync, the page cache would show a stamp as cleared that the disk still has.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use revoada_mirror::{Extent, ImageWrite, StampRun};
use revoada_system::durable_file::{folder_of, sync_folder};

use super::image::Image;
use crate::buffers::{BLOCK_BYTES, Buffer};
use crate::folder;

const STAMP_BYTES: usize = 8;
const STAMPS_PER_PAGE: u64 = (BLOCK_BYTES / STAMP_BYTES) as u64;
/// The most pages that are read, or kept in memory, at once.
const BATCH_PAGES: usize = 256;

#[derive(Debug)]
pub(super) struct StampFile {
    path: PathBuf,
    file: Option<Image>,
    /// The chunks that the file has room for.
    chunks: u64,
}

fn pages(first: u64, count: u64) -> Extent {
    Extent {
        offset: first * BLOCK_BYTES as u64,
        length: count * BLOCK_BYTES as u64,
    }
}

fn chunks_in(file: &Image) -> io::Result<u64> {
    Ok(file.size_bytes()? / BLOCK_BYTES as u64 * STAMPS_PER_PAGE)
}

fn write_pages(file: &Image, changed: BTreeMap<u64, Buffer>) -> io::Result<()> {
    let write = |(page, bytes): (u64, Buffer)| ImageWrite::of_data(pages(page, 1).offset, bytes.freeze());
    file.write(&changed.into_iter().map(write).collect::<Vec<_>>())
}

impl StampFile {
    /// Opens the file if there is one. Beside a header that an engine of 0.8.0 accepts, it cannot be trusted, and is
    /// deleted.
    pub fn open(folder: &Path, is_trusted: bool) -> io::Result<Self> {
        let path = folder.join(folder::STAMPS);
        if !is_trusted && path.try_exists()? {
            std::fs::remove_file(&path)?;
            sync_folder(folder)?;
        }
        let file = path.try_exists()?.then(|| Image::open(&path, false)).transpose()?;
        let chunks = file.as_ref().map_or(Ok(0), chunks_in)?;
        Ok(Self { path, file, chunks })
    }

    pub fn read(&self) -> io::Result<Vec<u64>> {
        let (mut stamps, count) = (Vec::with_capacity(self.chunks as usize), self.chunks / STAMPS_PER_PAGE);
        let Some(file) = &self.file else { return Ok(stamps) };
        for first in (0..count).step_by(BATCH_PAGES) {
            let bytes = file.read(pages(first, (count - first).min(BATCH_PAGES as u64)))?;
            stamps.extend(bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes));
        }
        Ok(stamps)
    }

    pub fn clear(&self, chunks: &[Range<u64>]) -> io::Result<()> {
        self.store(chunks.iter().map(|chunks| (chunks.clone(), 0)))
    }

    /// Stores stamps of an image with this number of chunks. On a full disk, it leaves out those that have no place yet.
    pub fn stamp(&mut self, runs: &[StampRun], image_chunks: u64) -> io::Result<()> {
        if self.chunks < image_chunks {
            match self.allocate(image_chunks) {
                Err(error) if !super::fault(&error).is_full => return Err(error),
                _ => {}
            }
        }
        self.store(runs.iter().map(|run| (run.chunks.clone(), run.stamp)))
    }

    fn allocate(&mut self, chunks: u64) -> io::Result<()> {
        let file = Image::open(&self.path, true)?;
        file.reserve(pages(0, chunks.div_ceil(STAMPS_PER_PAGE)).length)?;
        sync_folder(folder_of(&self.path))?;
        (self.chunks, self.file) = (chunks_in(&file)?, Some(file));
        Ok(())
    }

    /// Changes stamps in place, and syncs. A torn page keeps the old or the new stamp of each chunk, and both are valid.
    fn store(&self, runs: impl Iterator<Item = (Range<u64>, u64)>) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut changed = BTreeMap::new();
        for (chunks, stamp) in runs {
            for chunk in chunks.start..chunks.end.min(self.chunks) {
                if changed.len() > BATCH_PAGES {
                    write_pages(file, std::mem::take(&mut changed))?;
                }
                let page = match changed.entry(chunk / STAMPS_PER_PAGE) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        let bytes = file.read_blocks(pages(*entry.key(), 1))?;
                        entry.insert(bytes)
                    }
                };
                page.as_chunks_mut().0[(chunk % STAMPS_PER_PAGE) as usize] = stamp.to_be_bytes();
            }
        }
        write_pages(file, changed)?;
        file.sync()
    }
}
