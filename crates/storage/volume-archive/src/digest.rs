//! A digest of a volume that is the same on every file system.
//!
//! File systems list a folder in different orders, and place holes differently. So the digest is the sum of one hash for each
//! name, which needs no sorting and no memory, and it skips pages of zeros whether they are holes or not. It detects faults, not
//! forgeries: the node that computes it supplies the data anyway.

use blake3::{Hash, Hasher};

use crate::entry::{ArchiveEntry, EntryKind};

/// The unit in which zeros are skipped.
pub(crate) const PAGE_BYTES: usize = 4096;
static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// The hash of one file, without its name.
#[derive(Default)]
pub(crate) struct FileHasher {
    /// The pages that are not zero.
    data: Hasher,
    /// The attributes, and the runs of zeros between those pages.
    layout: Hasher,
    /// The offset behind the last of those pages.
    end: u64,
}

impl FileHasher {
    /// Begins with the kind and the attributes. Times count in seconds, because not every file system has fractions.
    pub fn new(entry: &ArchiveEntry) -> Self {
        let (mut hasher, attributes) = (Self::default(), &entry.attributes);
        let mut field = |bytes: &[u8]| {
            hasher.layout.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
        };
        match &entry.kind {
            EntryKind::File { size, .. } => field(&[b"f".as_slice(), &size.to_le_bytes()].concat()),
            EntryKind::SymbolicLink(target) => field(&[b"l".as_slice(), target].concat()),
            EntryKind::Folder => field(b"d"),
            _ => field(b"p"),
        }
        for number in [attributes.mode, attributes.uid, attributes.gid] {
            field(&number.to_le_bytes());
        }
        field(&attributes.times.last_modification.tv_sec.to_le_bytes());
        for (name, value) in &attributes.extended {
            field(name);
            field(value);
        }
        hasher
    }

    /// Adds the bytes at an offset. Offsets rise, and are multiples of [`PAGE_BYTES`].
    pub fn update(&mut self, offset: u64, bytes: &[u8]) {
        let mut start = 0;
        for (number, page) in bytes.chunks(PAGE_BYTES).enumerate() {
            if *page == ZEROS[..page.len()] {
                self.add_run(offset + start as u64, &bytes[start..number * PAGE_BYTES]);
                start = number * PAGE_BYTES + page.len();
            }
        }
        self.add_run(offset + start as u64, &bytes[start..]);
    }

    fn add_run(&mut self, offset: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        if offset != self.end {
            self.layout
                .update(&self.end.to_le_bytes())
                .update(&offset.to_le_bytes());
        }
        self.data.update(bytes);
        self.end = offset + bytes.len() as u64;
    }

    pub fn finish(mut self) -> Hash {
        self.layout.update(self.data.finalize().as_bytes()).finalize()
    }
}

/// The digest of all names of a volume.
#[derive(Default)]
pub(crate) struct VolumeDigest {
    sum: u128,
    /// Number of further names of files, which tells a hard link from a copy.
    pub hard_links: u64,
}

impl VolumeDigest {
    pub fn add(&mut self, path: &[u8], file: &Hash) {
        let mut named = [0; 16];
        let mut hasher = Hasher::new();
        hasher.update(file.as_bytes()).update(path);
        hasher.finalize_xof().fill(&mut named);
        self.sum = self.sum.wrapping_add(u128::from_le_bytes(named));
    }

    pub fn to_hex(&self) -> String {
        format!("{:032x}", self.sum.wrapping_add(self.hard_links.into()))
    }
}
