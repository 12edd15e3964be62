//! Creates the files of an archive in an empty folder.
//!
//! The folders above the current entry are held open, and each gets its attributes when the archive leaves it. So memory does
//! not grow with the archive, and new files inherit no ACL. A symbolic link is created whatever its target, as a container could
//! create it; an entry whose path leads through one is refused.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::entry::{ArchiveEntry, ArchiveSummary, CHUNK_BYTES, DEPTH_MAX, EntryKind, FileAttributes, times_of};
use crate::error::{ArchiveError, failed, refused};
use crate::reader::TarReader;

const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);

/// A folder above the current entry.
struct OpenFolder {
    name: Vec<u8>,
    descriptor: OwnedFd,
    /// Those of its entry, if the archive has had one since it was opened.
    attributes: Option<FileAttributes>,
    /// The times of a folder to which the archive returns.
    earlier_times: Option<Timestamps>,
}

struct Unpacker<'a> {
    archive: TarReader<'a>,
    /// The root, and the folders below it. It is never empty.
    folders: Vec<OpenFolder>,
    summary: ArchiveSummary,
    buffer: Vec<u8>,
}

/// Unpacks an archive, and returns when its files are on the disk.
pub(crate) fn unpack(root: &Path, input: &mut dyn Read) -> Result<ArchiveSummary, ArchiveError> {
    // The call that syncs reports the errors of all writes since its descriptor was opened.
    let synced = fs::open(root, FOLDER - OFlags::NOFOLLOW, Mode::empty()).map_err(failed("open", b""))?;
    let root = OpenFolder {
        name: Vec::new(),
        descriptor: synced.try_clone().map_err(failed("open", b""))?,
        attributes: None,
        earlier_times: None,
    };
    let mut unpacker = Unpacker {
        archive: TarReader::new(input),
        folders: vec![root],
        summary: ArchiveSummary::default(),
        buffer: vec![0; CHUNK_BYTES],
    };
    while let Some(entry) = unpacker.archive.next_entry()? {
        unpacker.add(entry)?;
    }
    unpacker.leave_all_but(0)?;
    fs::syncfs(synced).map_err(failed("sync", b""))?;
    Ok(unpacker.summary)
}

/// Returns the names in a path; none if it is absolute or has `..`.
fn names_of(path: &[u8]) -> Option<Vec<&[u8]>> {
    let names = path.split(|byte| *byte == b'/');
    let names: Vec<&[u8]> = names.filter(|name| !matches!(*name, b"" | b".")).collect();
    (!path.starts_with(b"/") && !names.contains(&b"..".as_slice())).then_some(names)
}

fn open_folder(parent: BorrowedFd<'_>, name: &[u8], entry_path: &[u8]) -> Result<OwnedFd, ArchiveError> {
    fs::openat(parent, name, FOLDER, Mode::empty()).map_err(|error| match error {
        Errno::NOTDIR | Errno::LOOP => refused(entry_path, "leads through a symbolic link or a file"),
        error => failed("open the folder of", entry_path)(error),
    })
}

/// Creates a name. As in tar, it replaces an earlier entry of that name, unless that is a folder.
fn replacing<T>(parent: BorrowedFd<'_>, name: &[u8], create: impl Fn() -> Result<T, Errno>) -> Result<T, Errno> {
    match create() {
        Err(Errno::EXIST) => fs::unlinkat(parent, name, AtFlags::empty()).and_then(|()| create()),
        created => created,
    }
}

fn owner_error(error: Errno, attributes: &FileAttributes, path: &[u8]) -> ArchiveError {
    let FileAttributes { uid, gid, .. } = attributes;
    let reason = match error {
        Errno::INVAL => io::Error::other(format!(
            "the user namespace of this node's containers lacks the ids {uid}:{gid}; see /etc/subuid and /etc/subgid"
        )),
        error => error.into(),
    };
    failed("set the owner of", path)(reason)
}

fn attribute_error(error: Errno, name: &[u8], path: &[u8]) -> ArchiveError {
    let reason = io::Error::other(format!(
        "{:?}: {}",
        String::from_utf8_lossy(name),
        io::Error::from(error)
    ));
    failed("set an extended attribute of", path)(reason)
}

/// Sets the attributes of an open file. The owner comes first, because a change of it clears set-user-ID and capabilities.
fn set_attributes(file: BorrowedFd<'_>, attributes: &FileAttributes, path: &[u8]) -> Result<(), ArchiveError> {
    let (uid, gid) = (Uid::from_raw(attributes.uid), Gid::from_raw(attributes.gid));
    fs::fchown(file, Some(uid), Some(gid)).map_err(|error| owner_error(error, attributes, path))?;
    for (name, value) in &attributes.extended {
        let set = fs::fsetxattr(file, name.as_slice(), value, XattrFlags::empty());
        set.map_err(|error| attribute_error(error, name, path))?;
    }
    fs::fchmod(file, Mode::from_raw_mode(attributes.mode)).map_err(failed("set the mode of", path))?;
    fs::futimens(file, &attributes.times).map_err(failed("set the times of", path))
}

/// Sets the attributes of a symbolic link, which cannot be opened and has no mode.
fn set_link_attributes(parent: BorrowedFd<'_>, name: &[u8], entry: &ArchiveEntry) -> Result<(), ArchiveError> {
    let ArchiveEntry { path, attributes, .. } = entry;
    let (uid, gid) = (Uid::from_raw(attributes.uid), Gid::from_raw(attributes.gid));
    let owned = fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW);
    owned.map_err(|error| owner_error(error, attributes, path))?;
    for (attribute, value) in &attributes.extended {
        let link = [format!("/proc/self/fd/{}/", parent.as_raw_fd()).as_bytes(), name].concat();
        let set = fs::lsetxattr(link.as_slice(), attribute.as_slice(), value, XattrFlags::empty());
        set.map_err(|error| attribute_error(error, attribute, path))?;
    }
    fs::utimensat(parent, name, &attributes.times, AtFlags::SYMLINK_NOFOLLOW).map_err(failed("set the times of", path))
}

impl Unpacker<'_> {
    fn current(&self) -> BorrowedFd<'_> {
        self.folders[self.folders.len() - 1].descriptor.as_fd()
    }

    fn leave_all_but(&mut self, kept: usize) -> Result<(), ArchiveError> {
        while self.folders.len() > kept {
            let names: Vec<&[u8]> = self.folders[1..].iter().map(|folder| folder.name.as_slice()).collect();
            let path = names.join(&b'/');
            match self
                .folders
                .last()
                .map(|folder| (&folder.attributes, &folder.earlier_times))
            {
                Some((Some(attributes), _)) => set_attributes(self.current(), attributes, &path)?,
                Some((_, Some(times))) => {
                    fs::futimens(self.current(), times).map_err(failed("set the times of", &path))?
                }
                _ => {}
            }
            self.folders.pop();
        }
        Ok(())
    }

    /// Makes the folder with these names the current one, and creates those that are missing.
    fn enter(&mut self, names: &[&[u8]], entry_path: &[u8]) -> Result<(), ArchiveError> {
        let open = self.folders[1..].iter().zip(names);
        let shared = open.take_while(|(folder, name)| folder.name == **name).count();
        self.leave_all_but(shared + 1)?;
        for &name in &names[shared..] {
            let (mode, not_created) = (Mode::from_raw_mode(0o755), failed::<Errno>("create", entry_path));
            let is_new = match fs::mkdirat(self.current(), name, mode) {
                Ok(()) => true,
                Err(Errno::EXIST) => false,
                Err(error) => return Err(not_created(error)),
            };
            let descriptor = open_folder(self.current(), name, entry_path)?;
            let mut earlier_times = None;
            if is_new {
                // The node's umask must not lock out a container's user.
                fs::fchmod(&descriptor, mode).map_err(not_created)?;
            } else {
                earlier_times = Some(times_of(&fs::fstat(&descriptor).map_err(not_created)?));
            }
            self.folders.push(OpenFolder {
                name: name.to_vec(),
                descriptor,
                attributes: None,
                earlier_times,
            });
        }
        Ok(())
    }

    fn add(&mut self, entry: ArchiveEntry) -> Result<(), ArchiveError> {
        let path = entry.path.as_slice();
        let names = names_of(path).ok_or_else(|| refused(path, "leads outside the volume"))?;
        if names.len() > DEPTH_MAX {
            return Err(refused(path, "is below too many folders"));
        }
        match entry.kind {
            EntryKind::Device => {
                self.summary.left_out += 1;
                return Ok(());
            }
            EntryKind::Folder => {
                self.enter(&names, path)?;
                self.folders[names.len()].attributes = Some(entry.attributes);
            }
            _ => {
                let (name, above) = names.split_last().ok_or_else(|| refused(path, "has no name"))?;
                self.enter(above, path)?;
                self.create(name, &entry)?;
            }
        }
        self.summary.files += u64::from(!names.is_empty());
        Ok(())
    }

    /// Creates anything but a folder, in the current folder.
    fn create(&mut self, name: &[u8], entry: &ArchiveEntry) -> Result<(), ArchiveError> {
        let (parent, path) = (self.current(), entry.path.as_slice());
        let not_created = failed::<Errno>("create", path);
        let open = |flags| fs::openat(parent, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, PRIVATE);
        match &entry.kind {
            EntryKind::File { size, extents } => {
                let create = || open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL);
                let file = File::from(replacing(parent, name, create).map_err(not_created)?);
                self.fill(&file, *size, extents, path)?;
                set_attributes(file.as_fd(), &entry.attributes, path)
            }
            EntryKind::Fifo => {
                let create = || fs::mknodat(parent, name, FileType::Fifo, PRIVATE, 0);
                let fifo = replacing(parent, name, create).and_then(|()| open(OFlags::RDONLY | OFlags::NONBLOCK));
                set_attributes(fifo.map_err(not_created)?.as_fd(), &entry.attributes, path)
            }
            EntryKind::SymbolicLink(target) => {
                replacing(parent, name, || fs::symlinkat(target.as_slice(), parent, name)).map_err(not_created)?;
                set_link_attributes(parent, name, entry)
            }
            EntryKind::HardLink(target) => {
                let outside = || refused(path, "is a hard link to a file outside the volume");
                let names = names_of(target).ok_or_else(outside)?;
                let (first_name, above) = names.split_last().ok_or_else(outside)?;
                // GNU tar stores a file that it is given twice as a link to itself.
                if names_of(path).as_ref() == Some(&names) {
                    return Ok(());
                }
                let mut folder = open_folder(self.folders[0].descriptor.as_fd(), b".", path)?;
                for name in above {
                    folder = open_folder(folder.as_fd(), name, path)?;
                }
                let link = || fs::linkat(&folder, *first_name, parent, name, AtFlags::empty());
                replacing(parent, name, link).map_err(failed("create the hard link", path))
            }
            EntryKind::Folder | EntryKind::Device => Ok(()),
        }
    }

    fn fill(&mut self, file: &File, size: u64, extents: &[Range<u64>], path: &[u8]) -> Result<(), ArchiveError> {
        let mut length = 0;
        for extent in extents {
            for offset in extent.clone().step_by(CHUNK_BYTES) {
                let chunk = &mut self.buffer[..(extent.end - offset).min(CHUNK_BYTES as u64) as usize];
                self.archive.read(chunk)?;
                file.write_all_at(chunk, offset).map_err(failed("write", path))?;
                self.summary.bytes += chunk.len() as u64;
                length = offset + chunk.len() as u64;
            }
        }
        if length < size {
            file.set_len(size).map_err(failed("write", path))?;
        }
        Ok(())
    }
}
