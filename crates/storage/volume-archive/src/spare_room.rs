//! Ends an import before it fills the disk. An archive may have no end, and the node and its services need that disk too.

use std::io::{self, Read};
use std::path::Path;

use rustix::fs::{self, StatVfs};

/// The bytes of the archive after which the disk is checked again. They make at most 2,048 files.
const CHECK_BYTES: usize = 1 << 20;
/// A twentieth of the disk stays free, up to these amounts.
const SPARE_BYTES_MAX: u64 = 64 << 20;
const SPARE_INODES_MAX: u64 = 8_192;

/// The disk has too little room left for more of the archive.
#[derive(Debug, thiserror::Error)]
#[error("the node's disk is almost full, and the archive has not ended; make room there, or choose another node")]
struct DiskAlmostFull;

/// An archive that fails when the disk of its folder is almost full.
pub(crate) struct WithinRoom<'a, R> {
    archive: R,
    root: &'a Path,
    unchecked_bytes: usize,
}

impl<'a, R: Read> WithinRoom<'a, R> {
    pub fn new(archive: R, root: &'a Path) -> Self {
        Self {
            archive,
            root,
            unchecked_bytes: 0,
        }
    }
}

/// A file system without a fixed number of inodes reports 0 of 0.
fn is_almost_full(disk: &StatVfs) -> bool {
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    bytes(disk.f_bavail) < (bytes(disk.f_blocks) / 20).min(SPARE_BYTES_MAX)
        || disk.f_ffree < (disk.f_files / 20).min(SPARE_INODES_MAX)
}

impl<R: Read> Read for WithinRoom<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unchecked_bytes >= CHECK_BYTES {
            self.unchecked_bytes = 0;
            if is_almost_full(&fs::statvfs(self.root)?) {
                return Err(io::Error::new(io::ErrorKind::StorageFull, DiskAlmostFull));
            }
        }
        let count = self.archive.read(into)?;
        self.unchecked_bytes += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_keeps_a_twentieth_of_its_blocks_and_inodes_up_to_a_limit() {
        let is_full = |blocks: u64, free_blocks: u64, inodes: u64, free_inodes: u64| {
            let mut disk = fs::statvfs(".").unwrap();
            (disk.f_frsize, disk.f_blocks, disk.f_bavail) = (4096, blocks, free_blocks);
            (disk.f_files, disk.f_ffree) = (inodes, free_inodes);
            is_almost_full(&disk)
        };
        assert!(is_full(2_000, 99, 0, 0) && !is_full(2_000, 100, 0, 0));
        assert!(is_full(1 << 30, 16_383, 0, 0) && !is_full(1 << 30, 16_384, 0, 0));
        assert!(is_full(2_000, 2_000, 1 << 30, 8_191) && !is_full(2_000, 2_000, 1 << 30, 8_192));
    }
}
