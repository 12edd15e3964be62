//! Writes the blocks of a pax archive. Sparse files have GNU tar's format 1.0 (its manual, "Storing Sparse Files").

use std::fmt::Write as _;
use std::io::{self, Write};
use std::ops::Range;

use rustix::fs::Timespec;
use tar::{EntryType, Header};

use crate::entry::{ArchiveEntry, BLOCK_BYTES, EntryKind};

/// The length of the fields for names in a header block.
const NAME_BYTES: usize = 100;
/// The largest id, and the largest size or time, that a header block has room for.
const ID_MAX: u64 = 0o7_777_777;
const NUMBER_MAX: u64 = 0o77_777_777_777;

pub(crate) struct TarWriter<'a> {
    output: &'a mut dyn Write,
    written: u64,
}

/// The records of an extended header.
#[derive(Default)]
struct PaxRecords(Vec<u8>);

impl PaxRecords {
    fn add(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let (key, value) = (key.as_ref(), value.as_ref());
        // The length counts its own digits.
        let rest = key.len() + value.len() + 3;
        let length = rest + (rest + rest.to_string().len()).to_string().len();
        for part in [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"] {
            self.0.extend_from_slice(part);
        }
    }

    /// Returns the value for a field of the header block, and adds a record if the number is too large for that.
    fn number(&mut self, key: &str, number: u64, field_max: u64) -> u64 {
        if number <= field_max {
            return number;
        }
        self.add(key, number.to_string());
        0
    }

    /// Fills a field of the header block, and adds a record if the name is too long for that.
    fn name(&mut self, key: &str, name: &[u8], field: &mut [u8; NAME_BYTES]) {
        let length = name.len().min(NAME_BYTES);
        field[..length].copy_from_slice(&name[..length]);
        if length < name.len() {
            self.add(key, name);
        }
    }
}

fn decimal(time: Timespec) -> String {
    let nanoseconds = i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec);
    let (sign, amount) = (if nanoseconds < 0 { "-" } else { "" }, nanoseconds.abs());
    format!("{sign}{}.{:09}", amount / 1_000_000_000, amount % 1_000_000_000)
}

fn attribute_key(name: &[u8]) -> Vec<u8> {
    let mut key = b"SCHILY.xattr.".to_vec();
    for byte in name {
        match byte {
            b'%' => key.extend(b"%25"),
            b'=' => key.extend(b"%3D"),
            other => key.push(*other),
        }
    }
    key
}

/// Returns the blocks that begin the data of a sparse file. An empty extent marks the file's end.
fn sparse_map(size: u64, extents: &[Range<u64>]) -> Vec<u8> {
    let mut text = format!("{}\n", extents.len() + 1);
    for extent in extents.iter().chain([&(size..size)]) {
        let _ = writeln!(text, "{}\n{}", extent.start, extent.end - extent.start);
    }
    let mut map = text.into_bytes();
    map.resize(map.len().next_multiple_of(BLOCK_BYTES), 0);
    map
}

impl<'a> TarWriter<'a> {
    pub fn new(output: &'a mut dyn Write) -> Self {
        Self { output, written: 0 }
    }

    /// Writes the headers of an entry. The bytes of a file's extents have to follow.
    pub fn begin(&mut self, entry: &ArchiveEntry) -> io::Result<()> {
        let (mut header, mut records, attributes) = (Header::new_ustar(), PaxRecords::default(), &entry.attributes);
        let (mut path, mut map, mut stored_bytes) = ([b"./".as_slice(), &entry.path].concat(), Vec::new(), 0);
        let kind = match &entry.kind {
            EntryKind::Folder => {
                path.extend((!entry.path.is_empty()).then_some(b'/'));
                EntryType::Directory
            }
            EntryKind::File { size, extents } => {
                stored_bytes = extents.iter().map(|extent| extent.end - extent.start).sum();
                if stored_bytes < *size {
                    records.add("GNU.sparse.major", "1");
                    records.add("GNU.sparse.minor", "0");
                    records.add("GNU.sparse.name", &path);
                    records.add("GNU.sparse.realsize", size.to_string());
                    // A reader that does not know the format must not take the stored bytes for the file.
                    path = [b"./GNUSparseFile.0/".as_slice(), &entry.path].concat();
                    path.truncate(NAME_BYTES);
                    path.pop_if(|last| *last == b'/');
                    map = sparse_map(*size, extents);
                }
                EntryType::Regular
            }
            EntryKind::SymbolicLink(target) => {
                records.name("linkpath", target, &mut header.as_old_mut().linkname);
                EntryType::Symlink
            }
            EntryKind::HardLink(first) => {
                let first = [b"./".as_slice(), first].concat();
                records.name("linkpath", &first, &mut header.as_old_mut().linkname);
                EntryType::Link
            }
            EntryKind::Fifo => EntryType::Fifo,
            EntryKind::Device => return Ok(()),
        };
        header.set_entry_type(kind);
        records.name("path", &path, &mut header.as_old_mut().name);
        header.set_mode(attributes.mode);
        header.set_uid(records.number("uid", attributes.uid.into(), ID_MAX));
        header.set_gid(records.number("gid", attributes.gid.into(), ID_MAX));
        header.set_size(records.number("size", map.len() as u64 + stored_bytes, NUMBER_MAX));
        let modified = attributes.times.last_modification;
        header.set_mtime(u64::try_from(modified.tv_sec).unwrap_or(0).min(NUMBER_MAX));
        records.add("mtime", decimal(modified));
        records.add("atime", decimal(attributes.times.last_access));
        for (name, value) in &attributes.extended {
            records.add(attribute_key(name), value);
        }

        let mut extended = Header::new_ustar();
        extended.set_entry_type(EntryType::XHeader);
        extended.set_path("PaxHeader")?;
        extended.set_mode(0o644);
        extended.set_size(records.0.len() as u64);
        self.block(extended)?;
        self.write(&records.0)?;
        self.block(header)?;
        self.write(&map)
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len() as u64;
        self.output.write_all(bytes)
    }

    fn pad(&mut self) -> io::Result<()> {
        let missing = self.written.next_multiple_of(BLOCK_BYTES as u64) - self.written;
        self.write(&[0; BLOCK_BYTES][..missing as usize])
    }

    fn block(&mut self, mut header: Header) -> io::Result<()> {
        header.set_cksum();
        self.pad()?;
        self.write(header.as_bytes())
    }

    /// Writes the end of the archive.
    pub fn finish(mut self) -> io::Result<()> {
        self.pad()?;
        self.write(&[0; 2 * BLOCK_BYTES])
    }
}
