//! Reads the entries of an archive in the formats that GNU tar writes: v7, ustar, gnu and pax, with all their sparse files.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::str::FromStr;

use rustix::fs::{Timespec, Timestamps};
use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use crate::entry::{
    ArchiveEntry, BLOCK_BYTES, EXTENTS_MAX, EntryKind, FileAttributes, HEADER_BYTES_MAX, SELINUX_LABEL,
};
use crate::error::{ArchiveError, refused, unreadable};

const BAD_NUMBER: ArchiveError = ArchiveError::Invalid("a header has an invalid number");
const BAD_RECORD: ArchiveError = ArchiveError::Invalid("an extended header has an invalid record");
const BAD_MAP: ArchiveError = ArchiveError::Invalid("a sparse file has an invalid map, or too many holes");
/// The most zeros behind the end. tar fills its last record with them, which has 10 KiB by default.
const PADDING_BYTES_MAX: usize = 16 << 20;

pub(crate) struct TarReader<'a> {
    input: BufReader<&'a mut dyn Read>,
    position: u64,
    /// The offset of the next header.
    next_header: u64,
    /// The records that hold for all further entries.
    global: PaxValues,
}

/// The values of extended headers.
#[derive(Default, Clone)]
struct PaxValues {
    by_key: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The offsets and lengths of a sparse file in the formats 0.0 and 0.1.
    map: Vec<u64>,
    size_bytes: u64,
}

fn parse<T: FromStr>(digits: &[u8]) -> Result<T, ArchiveError> {
    let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    number.ok_or(BAD_NUMBER)
}

/// Reads seconds with an optional sign and fraction.
fn parse_time(text: &[u8]) -> Result<Timespec, ArchiveError> {
    let mut parts = text.splitn(2, |byte| *byte == b'.');
    let seconds: i64 = parse(parts.next().unwrap_or_default())?;
    let fraction = parts.next().unwrap_or_default().iter().chain(&[b'0'; 9]).take(9);
    let fraction = i64::from(parse::<u32>(&fraction.copied().collect::<Vec<_>>())?);
    let (tv_sec, tv_nsec) = if text.starts_with(b"-") && fraction > 0 {
        (seconds.saturating_sub(1), 1_000_000_000 - fraction)
    } else {
        (seconds, fraction)
    };
    Ok(Timespec { tv_sec, tv_nsec })
}

fn attribute_name(key: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut name) = (key.strip_prefix(b"SCHILY.xattr.")?, Vec::new());
    loop {
        let (byte, after) = match rest {
            [b'%', b'2', b'5', after @ ..] => (b'%', after),
            [b'%', b'3', b'D', after @ ..] => (b'=', after),
            [byte, after @ ..] => (*byte, after),
            [] => return Some(name).filter(|name| name != SELINUX_LABEL),
        };
        name.push(byte);
        rest = after;
    }
}

impl PaxValues {
    /// Adds records of the form `LENGTH KEY=VALUE\n`. A value may have any bytes.
    fn add_records(&mut self, mut records: &[u8]) -> Result<(), ArchiveError> {
        while !records.is_empty() {
            let digits = records.iter().position(|byte| *byte == b' ').ok_or(BAD_RECORD)?;
            let (record, rest) = records.split_at_checked(parse(&records[..digits])?).ok_or(BAD_RECORD)?;
            let pair = record.get(digits + 1..).and_then(|pair| pair.strip_suffix(b"\n"));
            let mut pair = pair.ok_or(BAD_RECORD)?.splitn(2, |byte| *byte == b'=');
            match pair.next().zip(pair.next()).ok_or(BAD_RECORD)? {
                (b"GNU.sparse.offset" | b"GNU.sparse.numbytes" | b"GNU.sparse.map", numbers) => {
                    for number in numbers.split(|byte| *byte == b',') {
                        self.map.push(parse(number)?);
                    }
                }
                (key, value) => drop(self.by_key.insert(key.to_vec(), value.to_vec())),
            }
            records = rest;
        }
        Ok(())
    }

    fn get(&self, key: &str) -> Option<&[u8]> {
        self.by_key.get(key.as_bytes()).map(Vec::as_slice)
    }

    /// Returns the number of a record, or else that of the header block.
    fn number<T: TryFrom<u64>>(&self, key: &str, field: io::Result<u64>) -> Result<T, ArchiveError> {
        let number = self.get(key).map_or_else(|| field.map_err(|_| BAD_NUMBER), parse)?;
        T::try_from(number).map_err(|_| BAD_NUMBER)
    }

    fn attributes(&self, header: &Header) -> Result<FileAttributes, ArchiveError> {
        let in_block = || {
            // The format gnu has times before 1970 in two's complement.
            let tv_sec = header.mtime().map_err(|_| BAD_NUMBER)?.cast_signed();
            Ok(Timespec { tv_sec, tv_nsec: 0 })
        };
        let last_modification = self.get("mtime").map_or_else(in_block, parse_time)?;
        let extended = self.by_key.iter();
        let attributes = FileAttributes {
            mode: header.mode().map_err(|_| BAD_NUMBER)? & 0o7777,
            uid: self.number("uid", header.uid())?,
            gid: self.number("gid", header.gid())?,
            times: Timestamps {
                last_access: self.get("atime").map_or(Ok(last_modification), parse_time)?,
                last_modification,
            },
            extended: extended
                .filter_map(|(key, value)| Some((attribute_name(key)?, value.clone())))
                .collect(),
        };
        // For `chown`, this id means no change.
        if attributes.uid == u32::MAX || attributes.gid == u32::MAX {
            return Err(BAD_NUMBER);
        }
        Ok(attributes)
    }

    /// Returns true if the entry has an access control list only as text, which names the users of another machine.
    fn has_only_text_acl(&self) -> bool {
        let lacks = |kind: &str| self.get(&format!("SCHILY.xattr.system.posix_acl_{kind}")).is_none();
        let has_mask = |text: &[u8]| text.windows(5).any(|word| word == b"mask:");
        (self.get("SCHILY.acl.access").is_some_and(has_mask) && lacks("access"))
            || (self.get("SCHILY.acl.default").is_some_and(|text| !text.is_empty()) && lacks("default"))
    }
}

/// Returns the extents of a map of offsets and lengths, if they are in order, inside the file, and as long as the stored data.
fn extents_of(map: &[u64], size: u64, stored_bytes: u64) -> Result<Vec<Range<u64>>, ArchiveError> {
    let (mut extents, mut end, mut total) = (Vec::new(), 0, 0);
    for [offset, length] in map.as_chunks().0 {
        let next_end = offset
            .checked_add(*length)
            .filter(|next| *offset >= end && *next <= size);
        end = next_end.ok_or(BAD_MAP)?;
        total += length;
        extents.push(*offset..end);
    }
    (total == stored_bytes).then_some(extents).ok_or(BAD_MAP)
}

impl<'a> TarReader<'a> {
    pub fn new(input: &'a mut dyn Read) -> Self {
        Self {
            input: BufReader::with_capacity(64 << 10, input),
            position: 0,
            next_header: 0,
            global: PaxValues::default(),
        }
    }

    /// Reads the next bytes of a file's extents.
    pub fn read(&mut self, into: &mut [u8]) -> Result<(), ArchiveError> {
        self.position += into.len() as u64;
        self.input.read_exact(into).map_err(unreadable)
    }

    /// Returns the next entry; none after the last. The end has to be marked, and only zeros may follow it.
    pub fn next_entry(&mut self) -> Result<Option<ArchiveEntry>, ArchiveError> {
        let mut values = self.global.clone();
        while let Some(header) = self.header()? {
            let kind = header.as_old().linkflag[0];
            if !b"xgLKV".contains(&kind) {
                return self.entry(&header, values).map(Some);
            }
            // The label of a tape has no numbers.
            let length = if kind == b'V' { Ok(0) } else { header.entry_size() };
            let length = length.map_err(|_| BAD_NUMBER)?;
            values.size_bytes = values.size_bytes.saturating_add(length);
            if values.size_bytes > HEADER_BYTES_MAX {
                return Err(ArchiveError::Invalid("an extended header is too large"));
            }
            self.expect_data(length)?;
            let mut bytes = vec![0; length as usize];
            self.read(&mut bytes)?;
            if let b'L' | b'K' = kind {
                bytes.pop_if(|last| *last == 0);
                let key = if kind == b'L' { "path" } else { "linkpath" };
                values.by_key.insert(key.into(), bytes);
                continue;
            }
            values.add_records(&bytes)?;
            if kind == b'g' {
                self.global.size_bytes += length;
                self.global.add_records(&bytes)?;
            }
        }
        self.read(&mut [0; BLOCK_BYTES])?;
        // Reading to the end also checks gzip's checksum.
        let mut padding = Vec::new();
        let mut rest = self.input.by_ref().take(PADDING_BYTES_MAX as u64 + 1);
        rest.read_to_end(&mut padding).map_err(unreadable)?;
        if padding.iter().any(|byte| *byte != 0) {
            return Err(ArchiveError::Invalid("there is data behind its end"));
        } else if padding.len() > PADDING_BYTES_MAX {
            return Err(ArchiveError::Invalid(
                "there are more than 16 MiB of zeros behind its end",
            ));
        }
        Ok(None)
    }

    fn expect_data(&mut self, length: u64) -> Result<(), ArchiveError> {
        let end = self.position.checked_add(length);
        let end = end.and_then(|end| end.checked_next_multiple_of(BLOCK_BYTES as u64));
        self.next_header = end.ok_or(BAD_NUMBER)?;
        Ok(())
    }

    /// Skips the rest of the last entry, and reads a header block; none if it is all zeros.
    fn header(&mut self) -> Result<Option<Header>, ArchiveError> {
        let mut rest = self.input.by_ref().take(self.next_header.saturating_sub(self.position));
        self.position += io::copy(&mut rest, &mut io::sink()).map_err(unreadable)?;
        let mut header = Header::new_old();
        self.read(header.as_mut_bytes())?;
        if *header.as_bytes() == [0; BLOCK_BYTES] {
            return Ok(None);
        }
        let mut expected = header.clone();
        expected.set_cksum();
        if header.cksum().ok() != expected.cksum().ok() {
            return Err(ArchiveError::Invalid("a header has a wrong checksum"));
        }
        Ok(Some(header))
    }

    fn entry(&mut self, header: &Header, mut values: PaxValues) -> Result<ArchiveEntry, ArchiveError> {
        let path = values.get("GNU.sparse.name").or(values.get("path"));
        let path = path.map_or_else(|| header.path_bytes().into_owned(), <[u8]>::to_vec);
        let target = values.get("linkpath").map(<[u8]>::to_vec);
        let target = target.unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into_owned());
        if values.has_only_text_acl() {
            return Err(refused(
                &path,
                "has its ACL only as text; create the archive with `tar --xattrs`",
            ));
        }
        let flag = header.as_old().linkflag[0];
        let gnu_size = (flag == b'S').then(|| self.gnu_map(header, &mut values.map));
        let gnu_size = gnu_size.transpose()?;
        let mut stored_bytes = values.number("size", header.entry_size())?;
        // A folder's size stands for no data.
        self.expect_data(if flag == b'5' { 0 } else { stored_bytes })?;
        let kind = match flag {
            b'5' | b'D' => EntryKind::Folder,
            b'0' | 0 if path.ends_with(b"/") => EntryKind::Folder,
            b'0' | 0 | b'7' | b'S' => {
                if values.get("GNU.sparse.major") == Some(b"1") {
                    let map_bytes = self.pax_map(&mut values.map)?;
                    stored_bytes = stored_bytes.checked_sub(map_bytes).ok_or(BAD_MAP)?;
                }
                let pax_size = values.get("GNU.sparse.realsize").or(values.get("GNU.sparse.size"));
                let whole = [0, stored_bytes];
                let (size, map) = match gnu_size.or(pax_size.map(parse).transpose()?) {
                    Some(size) => (size, values.map.as_slice()),
                    None => (stored_bytes, whole.as_slice()),
                };
                let extents = extents_of(map, size, stored_bytes)?;
                EntryKind::File { size, extents }
            }
            b'1' => EntryKind::HardLink(target),
            b'2' => EntryKind::SymbolicLink(target),
            b'3' | b'4' => EntryKind::Device,
            b'6' => EntryKind::Fifo,
            _ => return Err(refused(&path, "has a type that is not supported")),
        };
        let attributes = values.attributes(header)?;
        Ok(ArchiveEntry { path, kind, attributes })
    }

    /// Reads the map of a sparse file in the format gnu, and returns the file's size.
    fn gnu_map(&mut self, header: &Header, map: &mut Vec<u64>) -> Result<u64, ArchiveError> {
        let mut add = |extents: &[GnuSparseHeader]| {
            for extent in extents.iter().filter(|extent| !extent.is_empty()) {
                let numbers = extent.offset().ok().zip(extent.length().ok());
                map.extend(<[u64; 2]>::from(numbers.ok_or(BAD_MAP)?));
            }
            (map.len() / 2 <= EXTENTS_MAX + 1).then_some(()).ok_or(BAD_MAP)
        };
        let header = header.as_gnu().ok_or(BAD_MAP)?;
        add(&header.sparse)?;
        let mut has_more = header.is_extended();
        while has_more {
            let mut block = GnuExtSparseHeader::new();
            self.read(block.as_mut_bytes())?;
            add(block.sparse())?;
            has_more = block.is_extended();
        }
        header.real_size().map_err(|_| BAD_NUMBER)
    }

    /// Reads the map of a sparse file in the format 1.0, and returns the bytes that it takes.
    fn pax_map(&mut self, map: &mut Vec<u64>) -> Result<u64, ArchiveError> {
        let (start, count) = (self.position, self.number_line()?);
        if count > EXTENTS_MAX as u64 + 1 {
            return Err(BAD_MAP);
        }
        for _ in 0..2 * count {
            map.push(self.number_line()?);
        }
        let padding = self.position.next_multiple_of(BLOCK_BYTES as u64) - self.position;
        self.read(&mut [0; BLOCK_BYTES][..padding as usize])?;
        Ok(self.position - start)
    }

    fn number_line(&mut self) -> Result<u64, ArchiveError> {
        let mut line = [0; 21];
        for length in 0..line.len() {
            self.read(&mut line[length..=length])?;
            if line[length] == b'\n' {
                return parse(&line[..length]);
            }
        }
        Err(BAD_MAP)
    }
}
