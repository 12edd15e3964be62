//! The header of a copy on its disk.
//!
//! The file has the same line twice, each in a block of its own: the format, a checksum, and the header as JSON. A store
//! overwrites and syncs one after the other, and a reader takes the first that is intact. Rejected: replacing the file by
//! a rename, which needs free space. A copy has reserved its space, and should keep working when the disk fills.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use revoada_mirror::CopyHeader;
use revoada_system::durable_file::{self, FileReaders};

use crate::folder;

const FIRST_FORMAT: &str = "revoada-mirror-1";
/// The format of a copy with promises and stamps, which may be thin. An engine of 0.8.0 would keep none of that,
/// and refuses it.
const FORMAT_WITH_PROMISES: &str = "revoada-mirror-2";
const SLOT_BYTES: usize = 4096;

fn format_of(header: &CopyHeader) -> &'static str {
    if header.promise_ms.is_some() || header.is_thin {
        FORMAT_WITH_PROMISES
    } else {
        FIRST_FORMAT
    }
}

/// Returns one slot.
pub(crate) fn encode(header: &CopyHeader) -> io::Result<Vec<u8>> {
    let (format, json) = (format_of(header), serde_json::to_string(header)?);
    let mut slot = format!("{format} {} {json}\n", blake3::hash(json.as_bytes()).to_hex()).into_bytes();
    if slot.len() > SLOT_BYTES {
        return Err(io::Error::other("the header names too many copies"));
    }
    slot.resize(SLOT_BYTES, 0);
    Ok(slot)
}

pub(crate) fn decode(slot: &[u8]) -> Option<CopyHeader> {
    let line = str::from_utf8(slot.split(|byte| *byte == b'\n').next()?).ok()?;
    let (format, rest) = line.split_once(' ')?;
    let (checksum, json) = rest.split_once(' ')?;
    let is_intact = blake3::hash(json.as_bytes()).to_hex().as_str() == checksum;
    serde_json::from_str(json)
        .ok()
        .filter(|header| is_intact && format == format_of(header))
}

/// Returns the header of the copy in this folder; none if there is no copy. The engine need not run.
///
/// # Errors
/// The file cannot be read, is damaged, or has the format of a later version.
pub fn read_header(folder: &Path) -> io::Result<Option<CopyHeader>> {
    let path = folder.join(folder::HEADER);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let header = bytes.chunks(SLOT_BYTES).find_map(decode).ok_or_else(|| {
        let message = format!("{} is damaged, or was written by a later version", path.display());
        io::Error::new(io::ErrorKind::InvalidData, message)
    })?;
    Ok(Some(header))
}

/// Creates the file.
pub(crate) fn create(folder: &Path, header: &CopyHeader) -> io::Result<()> {
    durable_file::write(
        &folder.join(folder::HEADER),
        &encode(header)?.repeat(2),
        FileReaders::Owner,
    )
}

/// Replaces the header, atomically and durably.
pub(crate) fn store(folder: &Path, header: &CopyHeader) -> io::Result<()> {
    let (file, slot) = (
        File::options().write(true).open(folder.join(folder::HEADER))?,
        encode(header)?,
    );
    for offset in [0, SLOT_BYTES as u64] {
        file.write_all_at(&slot, offset)?;
        file.sync_data()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_slot_leaves_the_other_and_two_are_an_error() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read_header(folder.path()).unwrap(), None);
        create(folder.path(), &CopyHeader::default()).unwrap();
        let header = CopyHeader {
            epoch: 7,
            ..CopyHeader::default()
        };
        store(folder.path(), &header).unwrap();
        let file = File::options().write(true).open(folder.path().join("header")).unwrap();
        file.write_all_at(b"1", 93).unwrap();
        assert_eq!(read_header(folder.path()).unwrap(), Some(header));
        file.write_all_at(b"1", 4096 + 93).unwrap();
        assert_eq!(
            read_header(folder.path()).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
