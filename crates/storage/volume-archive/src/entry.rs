//! The entries of an archive, and their limits.

use std::collections::BTreeMap;
use std::ops::Range;

use rustix::fs::{Stat, Timespec, Timestamps};
use serde::{Deserialize, Serialize};

/// The unit of a tar archive.
pub(crate) const BLOCK_BYTES: usize = 512;
/// The size of one read or write.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
/// The most folders above a file. Each of them is held open.
pub(crate) const DEPTH_MAX: usize = 256;
/// The most parts with data in a sparse file. Packing stores the holes behind them as zeros.
pub(crate) const EXTENTS_MAX: usize = 1 << 20;
/// The most bytes in the extended headers of one entry.
pub(crate) const HEADER_BYTES_MAX: u64 = 8 << 20;
/// The extended attribute that belongs to the machine and not to the data.
pub(crate) const SELINUX_LABEL: &[u8] = b"security.selinux";

/// A file of any kind in an archive.
pub(crate) struct ArchiveEntry {
    /// Its path from the volume's root. That of an archive which is read may lead anywhere.
    pub path: Vec<u8>,
    pub kind: EntryKind,
    pub attributes: FileAttributes,
}

pub(crate) enum EntryKind {
    Folder,
    /// A regular file. The archive has the bytes of its extents, and the rest are holes.
    File {
        size: u64,
        extents: Vec<Range<u64>>,
    },
    SymbolicLink(Vec<u8>),
    /// A further name of an earlier entry.
    HardLink(Vec<u8>),
    Fifo,
    Device,
}

#[derive(Clone)]
pub(crate) struct FileAttributes {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub times: Timestamps,
    pub extended: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub(crate) fn times_of(stat: &Stat) -> Timestamps {
    let time = |tv_sec, nanoseconds| Timespec {
        tv_sec,
        tv_nsec: nanoseconds as _,
    };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}

/// The result of packing or unpacking a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ArchiveSummary {
    /// Number of files, folders and links, without the volume's root.
    pub files: u64,
    /// The size of their data, without holes.
    pub bytes: u64,
    /// Number of device files and sockets, which are left out.
    pub left_out: u64,
    /// Number of files that changed or vanished while they were read.
    pub changed: u64,
    /// The digest of the files, in hexadecimal; empty after an import.
    pub digest: String,
}
