//! The undo log: the blocks that a resync overwrites in a copy that was whole.
//!
//! Each range is appended once, with its former bytes, and synced before the image changes. So a torn record at the end
//! belongs to a range that is still unchanged.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use bytes::Bytes;
use revoada_mirror::{Extent, ImageWrite};
use revoada_system::durable_file::sync_folder;

use super::image::{Image, is_zero};
use crate::buffers::Buffer;
use crate::folder;

/// The size of a range.
const RANGE_BYTES: u64 = 64 << 10;
/// A record begins with a hash of its rest, the number of its range, and 1 if bytes follow or 0 for a range of zeros.
const HEAD_BYTES: usize = 32 + 8 + 1;

#[derive(Debug)]
pub(super) struct UndoLog {
    file: File,
    /// The end of the last intact record.
    length: u64,
    /// One bit for each range that it has.
    kept: Vec<u64>,
}

fn extent_of(range: u64) -> Extent {
    Extent {
        offset: range * RANGE_BYTES,
        length: RANGE_BYTES,
    }
}

/// Returns the record of a range with these bytes.
pub(crate) fn encode(range: u64, bytes: &[u8]) -> Vec<u8> {
    let bytes = if is_zero(bytes) { &[] } else { bytes };
    let mut record = [
        &[0; 32][..],
        &range.to_be_bytes(),
        &[u8::from(!bytes.is_empty())],
        bytes,
    ]
    .concat();
    let hash = blake3::hash(&record[32..]);
    record[..32].copy_from_slice(hash.as_bytes());
    record
}

/// A record that was read.
struct KeptRange {
    range: u64,
    data: Bytes,
    /// The offset of the next record.
    next: u64,
}

impl UndoLog {
    /// Opens or creates the log.
    pub fn open(folder: &Path) -> io::Result<Self> {
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .mode(0o600)
            .open(folder.join(folder::UNDO))?;
        let mut log = Self {
            file,
            length: 0,
            kept: Vec::new(),
        };
        while let Some(kept) = log.read_at(log.length)? {
            log.mark(kept.range);
            log.length = kept.next;
        }
        log.file.set_len(log.length)?;
        log.file.sync_all()?;
        sync_folder(folder)?;
        Ok(log)
    }

    /// Deletes the log in this folder, durably.
    pub fn discard(folder: &Path) -> io::Result<()> {
        match fs::remove_file(folder.join(folder::UNDO)) {
            // An earlier process may have deleted it without a sync.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => sync_folder(folder),
        }
    }

    /// Notes that the log has a range. Returns false if it had it before.
    fn mark(&mut self, range: u64) -> bool {
        let (word, bit) = ((range / 64) as usize, 1 << (range % 64));
        self.kept.resize(self.kept.len().max(word + 1), 0);
        let is_new = self.kept[word] & bit == 0;
        self.kept[word] |= bit;
        is_new
    }

    /// Returns the record at an offset; none at the end, or if it is torn.
    fn read_at(&self, offset: u64) -> io::Result<Option<KeptRange>> {
        let fill = |buffer: &mut [u8], offset| match self.file.read_exact_at(buffer, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            read => read.map(|()| true),
        };
        let (mut head, mut data) = ([0; HEAD_BYTES], Buffer::new(RANGE_BYTES as usize));
        data.fill(0);
        if !fill(&mut head, offset)? {
            return Ok(None);
        }
        let stored = &mut data[..usize::from(head[40] == 1) * RANGE_BYTES as usize];
        let is_complete = fill(stored, offset + HEAD_BYTES as u64)?;
        let hash = blake3::Hasher::new().update(&head[32..]).update(stored).finalize();
        let next = offset + (HEAD_BYTES + stored.len()) as u64;
        Ok((is_complete && hash.as_bytes() == &head[..32]).then(|| KeptRange {
            range: u64::from_be_bytes(std::array::from_fn(|index| head[32 + index])),
            data: data.freeze(),
            next,
        }))
    }

    /// Makes the bytes that these writes would overwrite durable. After an error the log has to be opened again.
    pub fn keep(&mut self, image: &Image, writes: &[ImageWrite]) -> io::Result<()> {
        let durable = self.length;
        self.append(image, writes)
            .inspect_err(|_| drop(self.file.set_len(durable)))
    }

    fn append(&mut self, image: &Image, writes: &[ImageWrite]) -> io::Result<()> {
        let start = self.length;
        let ranges = |write: &ImageWrite| write.offset / RANGE_BYTES..write.extent().end().div_ceil(RANGE_BYTES);
        for range in writes.iter().flat_map(ranges) {
            if self.mark(range) {
                let record = encode(range, &image.read(extent_of(range))?);
                self.file.write_all_at(&record, self.length)?;
                self.length += record.len() as u64;
            }
        }
        if self.length > start {
            self.file.sync_data()?;
            let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        }
        Ok(())
    }

    /// Writes all kept ranges back. It can be repeated after a crash.
    pub fn apply(&self, image: &Image) -> io::Result<()> {
        let mut offset = 0;
        while let Some(KeptRange { range, data, next }) = self.read_at(offset)? {
            image.write(&[ImageWrite::of_data(extent_of(range).offset, data)])?;
            offset = next;
        }
        Ok(())
    }
}
