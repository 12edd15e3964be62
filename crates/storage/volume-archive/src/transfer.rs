//! The three operations on a volume's folder.

use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

use flate2::read::MultiGzDecoder;

use crate::entry::{ArchiveSummary, CHUNK_BYTES};
use crate::error::{ArchiveError, unreadable};
use crate::frames::{FrameReader, FrameWriter};
use crate::pack::{FileChanges, pack};
use crate::spare_room::WithinRoom;
use crate::unpack::unpack;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The first bytes of the files of other compressors.
const COMPRESSORS: [(&[u8], &str); 3] = [
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh91AY&SY", "bzip2"),
];

/// Writes the archive of a volume, and then its summary or the reason of its failure, for a [`FrameReader`].
///
/// # Errors
/// `output` cannot be written.
pub fn send(root: &Path, changes: FileChanges, output: &mut dyn Write) -> io::Result<()> {
    let mut frames = BufWriter::with_capacity(CHUNK_BYTES, FrameWriter::begin(output)?);
    let result = pack(root, changes, &mut frames).map_err(Into::into);
    frames.into_inner().map_err(|error| error.into_error())?.finish(&result)
}

/// Fills an empty folder that nobody else uses from the stream of [`send`], syncs it, reads it again and compares the digests.
///
/// # Errors
/// [`ArchiveError`]. The folder may then have a part of the files.
pub fn receive(root: &Path, input: &mut dyn Read) -> Result<ArchiveSummary, ArchiveError> {
    let mut frames = FrameReader::new(input);
    unpack(root, &mut frames)?;
    let original = frames.finish()?;
    // The digest shows any change.
    let copy = pack(root, FileChanges::Allowed, &mut io::sink())?;
    if copy.digest != original.digest {
        return Err(ArchiveError::Differs);
    }
    Ok(ArchiveSummary {
        left_out: original.left_out,
        ..copy
    })
}

/// Fills an empty folder that nobody else uses from a tar archive, which gzip may have compressed, and syncs it.
///
/// # Errors
/// [`ArchiveError`]. The folder may then have a part of the files.
pub fn import(root: &Path, input: &mut dyn Read) -> Result<ArchiveSummary, ArchiveError> {
    let mut start = Vec::new();
    input.take(16).read_to_end(&mut start).map_err(unreadable)?;
    if let Some((_, program)) = COMPRESSORS.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(ArchiveError::Compressed(program));
    }
    let whole = start.as_slice().chain(input);
    if start.starts_with(GZIP_MAGIC) {
        return unpack(root, &mut WithinRoom::new(MultiGzDecoder::new(whole), root));
    }
    unpack(root, &mut WithinRoom::new(whole, root))
}
