//! Writes the files of a folder as an archive, and computes their digest on the way.
//!
//! A container can replace a name by a link or a device at any moment. So each name is first opened with `O_PATH`, which has no
//! effect on any file, and everything else goes through that descriptor. Memory grows only with the files that have a hard link
//! which has not been seen yet.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use blake3::Hash;
use rustix::fs::{self, FileType, Mode, OFlags, SeekFrom, Stat};
use rustix::io::Errno;

use crate::digest::{FileHasher, PAGE_BYTES, VolumeDigest};
use crate::entry::{
    ArchiveEntry, ArchiveSummary, CHUNK_BYTES, DEPTH_MAX, EXTENTS_MAX, EntryKind, FileAttributes, HEADER_BYTES_MAX,
    SELINUX_LABEL, times_of,
};
use crate::error::{ArchiveError, failed, shown};
use crate::instant::ChangeTimes;
use crate::writer::TarWriter;

/// The treatment of files that change while the volume is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileChanges {
    /// Any change is an error, also before or after the file is read. So the archive holds one instant.
    Refused,
    /// They are counted. One that vanishes is left out, and one that shrinks is filled with zeros.
    Allowed,
}

/// A file with further names.
struct LinkedFile {
    first_path: Vec<u8>,
    hash: Hash,
    unseen_names: u64,
    /// A file that is created later may get the number of its inode.
    stat: Stat,
}

struct Packer<'a> {
    archive: TarWriter<'a>,
    changes: FileChanges,
    summary: ArchiveSummary,
    digest: VolumeDigest,
    /// By device and inode.
    linked: BTreeMap<(u64, u64), LinkedFile>,
    buffer: Vec<u8>,
}

pub(crate) fn pack(root: &Path, changes: FileChanges, output: &mut dyn Write) -> Result<ArchiveSummary, ArchiveError> {
    let mut packer = Packer {
        archive: TarWriter::new(output),
        changes,
        summary: ArchiveSummary::default(),
        digest: VolumeDigest::default(),
        linked: BTreeMap::new(),
        buffer: vec![0; CHUNK_BYTES],
    };
    let times = (changes == FileChanges::Refused)
        .then(|| ChangeTimes::before_reading(root))
        .transpose()?;
    let handle = fs::open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    packer.add(&handle.map_err(failed("open", b""))?, b"", 0)?;
    // An archive without its end is not mistaken for a good one.
    times.map_or(Ok(()), |times| times.confirm(root))?;
    packer.archive.finish().map_err(ArchiveError::Stream)?;
    Ok(ArchiveSummary {
        digest: packer.digest.to_hex(),
        ..packer.summary
    })
}

/// Returns a path that leads to exactly this file, also if it is a symbolic link.
fn path_of(handle: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", handle.as_raw_fd())
}

/// Opens a regular file or a folder for reading. Only its owner and root can keep its time of access.
pub(crate) fn reopen(handle: &OwnedFd) -> Result<OwnedFd, Errno> {
    let open = |flags| fs::open(path_of(handle), flags | OFlags::CLOEXEC, Mode::empty());
    open(OFlags::RDONLY | OFlags::NOATIME).or_else(|_| open(OFlags::RDONLY))
}

fn is_unchanged(before: &Stat, after: &Stat) -> bool {
    let stamp = |stat: &Stat| (stat.st_size, stat.st_ctime, stat.st_ctime_nsec);
    stamp(before) == stamp(after)
}

/// Returns the parts of a file that are not holes, in whole pages.
pub(crate) fn data_extents(file: &File, size: u64) -> Result<Vec<Range<u64>>, Errno> {
    let (mut extents, mut end, page) = (Vec::new(), 0, PAGE_BYTES as u64);
    while end < size {
        let data = match fs::seek(file, SeekFrom::Data(end)) {
            Ok(data) if data < size => data,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(error) => return Err(error),
        };
        end = match fs::seek(file, SeekFrom::Hole(data)) {
            Ok(hole) if extents.len() + 1 < EXTENTS_MAX => hole.max(data + 1).next_multiple_of(page).min(size),
            _ => size,
        };
        extents.push(data - data % page..end);
    }
    Ok(extents)
}

impl Packer<'_> {
    fn note_change(&mut self, path: &[u8]) -> Result<(), ArchiveError> {
        self.summary.changed += 1;
        match self.changes {
            FileChanges::Refused => Err(ArchiveError::Changed(shown(path))),
            FileChanges::Allowed => Ok(()),
        }
    }

    fn add_name(&mut self, folder: BorrowedFd<'_>, name: &CStr, path: &[u8], depth: usize) -> Result<(), ArchiveError> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        match fs::openat(folder, name, flags, Mode::empty()) {
            Ok(handle) => self.add(&handle, path, depth),
            Err(Errno::NOENT) => self.note_change(path),
            Err(error) => Err(failed("open", path)(error)),
        }
    }

    fn add(&mut self, handle: &OwnedFd, path: &[u8], depth: usize) -> Result<(), ArchiveError> {
        let unreadable = failed::<Errno>("read", path);
        let stat = fs::fstat(handle).map_err(&unreadable)?;
        let (inode, mut file) = ((stat.st_dev, stat.st_ino), None);
        let linked = self.linked.remove(&inode);
        let linked = linked.filter(|linked| is_unchanged(&linked.stat, &stat));
        let kind = match (&linked, FileType::from_raw_mode(stat.st_mode)) {
            (Some(linked), _) => EntryKind::HardLink(linked.first_path.clone()),
            (_, FileType::Directory) => EntryKind::Folder,
            (_, FileType::Fifo) => EntryKind::Fifo,
            (_, FileType::Symlink) => EntryKind::SymbolicLink(
                fs::readlinkat(handle, "", Vec::new())
                    .map_err(&unreadable)?
                    .into_bytes(),
            ),
            (_, FileType::RegularFile) => {
                let (file, size) = (file.insert(reopen(handle).map_err(&unreadable)?.into()), stat.st_size);
                let size = size.cast_unsigned();
                let extents = data_extents(file, size).map_err(&unreadable)?;
                EntryKind::File { size, extents }
            }
            _ => {
                self.summary.left_out += 1;
                return Ok(());
            }
        };
        let entry = ArchiveEntry {
            path: path.to_vec(),
            kind,
            attributes: FileAttributes {
                mode: stat.st_mode & 0o7777,
                uid: stat.st_uid,
                gid: stat.st_gid,
                times: times_of(&stat),
                extended: self.extended_attributes(handle).map_err(&unreadable)?,
            },
        };
        self.archive.begin(&entry).map_err(ArchiveError::Stream)?;
        self.summary.files += u64::from(depth > 0);
        let mut hasher = FileHasher::new(&entry);
        match (&entry.kind, file) {
            (EntryKind::File { extents, .. }, Some(file)) => self.add_data(&file, extents, &mut hasher, path)?,
            (EntryKind::Folder, _) => self.add_children(handle, path, depth)?,
            _ => {}
        }
        self.digest.hard_links += u64::from(linked.is_some());
        let mut linked = linked.unwrap_or_else(|| LinkedFile {
            first_path: entry.path,
            hash: hasher.finish(),
            unseen_names: stat.st_nlink as _,
            stat,
        });
        self.digest.add(path, &linked.hash);
        linked.unseen_names = linked.unseen_names.saturating_sub(1);
        if linked.unseen_names > 0 && !matches!(entry.kind, EntryKind::Folder) {
            self.linked.insert(inode, linked);
        }
        if !is_unchanged(&stat, &fs::fstat(handle).map_err(&unreadable)?) {
            self.note_change(path)?;
        }
        Ok(())
    }

    fn add_children(&mut self, handle: &OwnedFd, path: &[u8], depth: usize) -> Result<(), ArchiveError> {
        let unreadable = failed::<Errno>("list", path);
        if depth >= DEPTH_MAX {
            let reason = io::Error::other(format!("it is below {DEPTH_MAX} folders"));
            return Err(failed("list", path)(reason));
        }
        let mut folder = reopen(handle).and_then(fs::Dir::new).map_err(&unreadable)?;
        while let Some(child) = folder.read() {
            let child = child.map_err(&unreadable)?;
            let name = child.file_name();
            if name != c"." && name != c".." {
                let separator: &[u8] = if path.is_empty() { b"" } else { b"/" };
                let child_path = [path, separator, name.to_bytes()].concat();
                self.add_name(folder.fd().map_err(&unreadable)?, name, &child_path, depth + 1)?;
            }
        }
        Ok(())
    }

    fn add_data(
        &mut self,
        file: &File,
        extents: &[Range<u64>],
        hasher: &mut FileHasher,
        path: &[u8],
    ) -> Result<(), ArchiveError> {
        for extent in extents {
            for offset in extent.clone().step_by(CHUNK_BYTES) {
                let chunk = &mut self.buffer[..(extent.end - offset).min(CHUNK_BYTES as u64) as usize];
                let mut filled = 0;
                while filled < chunk.len() {
                    let count = file.read_at(&mut chunk[filled..], offset + filled as u64);
                    match count.map_err(failed("read", path))? {
                        0 if self.changes == FileChanges::Refused => return Err(ArchiveError::Changed(shown(path))),
                        0 => break,
                        count => filled += count,
                    }
                }
                chunk[filled..].fill(0);
                hasher.update(offset, chunk);
                self.archive.write(chunk).map_err(ArchiveError::Stream)?;
                self.summary.bytes += chunk.len() as u64;
            }
        }
        Ok(())
    }

    fn extended_attributes(&mut self, handle: &OwnedFd) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Errno> {
        // Linux limits the list of names and each value to 64 KiB.
        let (path, (names, rest)) = (path_of(handle), self.buffer.split_at_mut(64 << 10));
        let (value, mut attributes, mut total) = (&mut rest[..64 << 10], BTreeMap::new(), 0);
        let length = match fs::listxattr(&path, &mut *names) {
            Err(Errno::NOTSUP) => 0,
            length => length?,
        };
        let names = names[..length].split(|byte| *byte == 0);
        for name in names.filter(|name| !name.is_empty() && *name != SELINUX_LABEL) {
            match fs::getxattr(&path, name, &mut *value) {
                Ok(_) if total > HEADER_BYTES_MAX / 2 => return Err(Errno::TOOBIG),
                Ok(length) => {
                    total += length as u64;
                    attributes.insert(name.to_vec(), value[..length].to_vec());
                }
                Err(Errno::NODATA) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(attributes)
    }
}
