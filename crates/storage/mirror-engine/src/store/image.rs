//! The image of a copy, with direct I/O.
//!
//! The page cache would double the memory, could make the engine wait for writeback that waits for the engine, and after
//! a failed sync would show bytes that the disk lacks.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use bytes::Bytes;
use revoada_mirror::{Digest, Extent, ImageWrite};
use rustix::fs::{Advice, FallocateFlags, SeekFrom};
use rustix::io::Errno;

use crate::buffers::{BLOCK_BYTES, Buffer};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The space that a reservation leaves free. The node's own log is on the same disk.
const SPARE_BYTES: u64 = 64 << 20;

/// An open image. Any thread may read, but only one may write.
#[derive(Debug)]
pub(crate) struct Image(File);

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes
        .chunks(BLOCK_BYTES)
        .all(|block| block == &[0; BLOCK_BYTES][..block.len()])
}

fn whole_blocks(extent: Extent) -> Extent {
    let offset = extent.offset - extent.offset % BLOCK;
    let length = extent.end().next_multiple_of(BLOCK) - offset;
    Extent { offset, length }
}

fn is_aligned(write: &ImageWrite) -> bool {
    !write.is_hole()
        && whole_blocks(write.extent()) == write.extent()
        && write.data.as_ptr().addr().is_multiple_of(BLOCK_BYTES)
}

impl Image {
    pub fn open(path: &Path, may_create: bool) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create(may_create).mode(0o600);
        let file = match options.clone().custom_flags(libc::O_DIRECT).open(path) {
            // The file system has no direct I/O.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => options.open(path)?,
            opened => opened?,
        };
        Ok(Self(file))
    }

    pub fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    pub(super) fn read_blocks(&self, blocks: Extent) -> io::Result<Buffer> {
        let mut buffer = Buffer::new(blocks.length as usize);
        self.0.read_exact_at(&mut buffer, blocks.offset)?;
        Ok(buffer)
    }

    pub fn read(&self, extent: Extent) -> io::Result<Bytes> {
        let blocks = whole_blocks(extent);
        let start = (extent.offset - blocks.offset) as usize;
        Ok(self
            .read_blocks(blocks)?
            .freeze()
            .slice(start..start + extent.length as usize))
    }

    /// Returns the first offset in a range that may have data; none if the range is a hole.
    fn first_data(&self, extent: Extent) -> Option<u64> {
        match rustix::fs::seek(&self.0, SeekFrom::Data(extent.offset)) {
            Ok(data_at) => (data_at < extent.end()).then_some(data_at),
            Err(errno) => (errno != Errno::NXIO).then_some(extent.offset),
        }
    }

    pub fn is_hole(&self, extent: Extent) -> bool {
        self.first_data(extent).is_none()
    }

    /// Returns a range without the holes at its ends; none if it is a hole.
    pub fn without_outer_holes(&self, extent: Extent) -> Option<Extent> {
        let between = |offset: u64, end: u64| Extent {
            offset,
            length: end - offset,
        };
        let first = self.first_data(extent)?;
        let mut data_at = first;
        loop {
            let hole_at = rustix::fs::seek(&self.0, SeekFrom::Hole(data_at)).ok();
            let end = hole_at.filter(|hole_at| (data_at + 1..extent.end()).contains(hole_at));
            let end = end.unwrap_or(extent.end());
            match self
                .first_data(between(end, extent.end()))
                .filter(|_| end < extent.end())
            {
                Some(next) => data_at = next,
                None => return Some(between(first, end)),
            }
        }
    }

    pub fn punch_hole(&self, extent: Extent) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.0, flags, extent.offset, extent.length)?)
    }

    /// Gives a range its blocks, and keeps its bytes.
    pub fn allocate(&self, extent: Extent) -> io::Result<()> {
        Ok(rustix::fs::fallocate(
            &self.0,
            FallocateFlags::KEEP_SIZE,
            extent.offset,
            extent.length,
        )?)
    }

    /// Extends the image with a hole, durably.
    pub fn extend(&self, size_bytes: u64) -> io::Result<()> {
        self.0.set_len(size_bytes.max(self.size_bytes()?))?;
        self.0.sync_all()
    }

    pub fn hash(&self, extent: Extent) -> io::Result<Digest> {
        if self.is_hole(extent) {
            return Ok(Digest::ZEROS);
        }
        let bytes = self.read(extent)?;
        Ok(if is_zero(&bytes) {
            Digest::ZEROS
        } else {
            Digest(blake3::hash(&bytes).into())
        })
    }

    /// Writes in order. Adjacent writes become one system call.
    pub fn write(&self, writes: &[ImageWrite]) -> io::Result<()> {
        let is_run = |a: &ImageWrite, b: &ImageWrite| a.extent().end() == b.offset && is_aligned(a) && is_aligned(b);
        for run in writes.chunk_by(is_run) {
            match run {
                [write] if write.is_hole() => self.punch_hole(write.extent())?,
                [write] if !is_aligned(write) => self.write_unaligned(write)?,
                _ => self.write_run(run)?,
            }
        }
        Ok(())
    }

    fn write_run(&self, run: &[ImageWrite]) -> io::Result<()> {
        let mut slices: Vec<IoSlice<'_>> = run.iter().map(|write| IoSlice::new(&write.data)).collect();
        let (mut rest, mut offset) = (&mut slices[..], run[0].offset);
        while !rest.is_empty() {
            let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.0, rest, offset))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut rest, written);
            offset += written as u64;
        }
        Ok(())
    }

    /// FUSE splits a request by pages of memory, which need not end at blocks of the device.
    fn write_unaligned(&self, write: &ImageWrite) -> io::Result<()> {
        let blocks = whole_blocks(write.extent());
        let mut buffer = self.read_blocks(blocks)?;
        buffer[(write.offset - blocks.offset) as usize..][..write.data.len()].copy_from_slice(&write.data);
        self.0.write_all_at(&buffer, blocks.offset)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data().inspect_err(|_| self.forget_cache())
    }

    /// Drops the pages that a file system without direct I/O, or another program, has cached.
    pub fn forget_cache(&self) {
        let _ = rustix::fs::fadvise(&self.0, 0, None, Advice::DontNeed);
    }

    /// Extends the image, and allocates all of its blocks, durably.
    pub fn reserve(&self, size_bytes: u64) -> io::Result<()> {
        let before = self.size_bytes()?;
        let disk = rustix::fs::fstatvfs(&self.0)?;
        let (needed, free) = (
            size_bytes.saturating_sub(before),
            disk.f_bavail.saturating_mul(disk.f_frsize),
        );
        if needed > 0 && needed.saturating_add(SPARE_BYTES) > free {
            let (needed, free, spare) = (needed >> 20, free >> 20, SPARE_BYTES >> 20);
            let message = format!("it needs {needed} MiB and {spare} MiB to spare, but the disk has {free} MiB free");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        match rustix::fs::fallocate(&self.0, FallocateFlags::empty(), 0, size_bytes) {
            Ok(()) => {}
            // A file system that cannot reserve, such as some versions of ZFS.
            Err(Errno::OPNOTSUPP) => self.0.set_len(size_bytes.max(before))?,
            Err(errno) => {
                drop(self.0.set_len(before));
                return Err(errno.into());
            }
        }
        self.0.sync_all()
    }
}
