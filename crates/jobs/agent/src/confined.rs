//! Access to a folder in which tasks write, by a node that may run as root.
//!
//! A task can replace any part of a path by a link or a FIFO, at any moment. So the kernel never resolves more than one name:
//! the walk holds each folder open, reads links itself, and follows only those that stay inside. Rejected: `openat2`, which
//! older kernels and some seccomp profiles lack, and which does not report where a link led. Everything here blocks.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

/// The most links in one path, as in Linux.
const LINKS_MAX: usize = 40;
/// The most folders above a file. The walk holds each of them open.
const FOLDER_DEPTH_MAX: usize = 64;
/// The flags that open a folder, and no link to one.
const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The flags that open a file without following a link or waiting for the other end of a FIFO.
const FILE: OFlags = OFlags::NOFOLLOW
    .union(OFlags::NONBLOCK)
    .union(OFlags::NOCTTY)
    .union(OFlags::CLOEXEC);

/// A folder inside a [`ConfinedFolder`].
pub(crate) struct ConfinedSubfolder {
    /// The open folder, which confines paths to itself.
    pub opened: ConfinedFolder,
    /// Its path without links, relative to the outer folder.
    pub path: PathBuf,
}

/// A folder that no path leaves. Paths are relative to it, also those that begin with `/`.
///
/// A path that leads out, by `..` or by a link, fails with [`io::ErrorKind::PermissionDenied`].
#[derive(Debug)]
pub(crate) struct ConfinedFolder(OwnedFd);

/// An entry in the listing of a folder.
pub(crate) struct ListedEntry {
    pub name: OsString,
    /// The metadata of the entry itself, also if it is a symbolic link.
    pub stat: Stat,
}

/// The end of a path, which may not exist: an open folder, and a name in it.
#[derive(Debug)]
pub(crate) struct ConfinedEntry {
    parent: OwnedFd,
    name: OsString,
    /// Its path in the confined folder, without links and `..`.
    pub path: PathBuf,
}

/// Returns the error for a path that leads out.
pub(crate) fn escape() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "path escapes the alloc directory")
}

/// Returns the names of a path, last first.
fn names_of(path: &Path) -> impl Iterator<Item = OsString> {
    let named = |part: &Component<'_>| matches!(part, Component::Normal(_) | Component::ParentDir);
    path.components()
        .rev()
        .filter(named)
        .map(|part| part.as_os_str().into())
}

/// Returns the kind of a file.
pub(crate) fn kind_of(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

impl ConfinedFolder {
    /// Opens a folder whose own path no task can change, such as that of an allocation.
    pub fn open(root: &Path) -> io::Result<Self> {
        Ok(Self(fs::open(root, FOLDER - OFlags::NOFOLLOW, Mode::empty())?))
    }

    /// Resolves a path with all its links.
    pub fn find(&self, path: &Path) -> io::Result<ConfinedEntry> {
        self.walk(path, false)
    }

    /// Resolves a path for writing: creates the folders above its last name, and does not follow that one.
    pub fn place(&self, path: &Path) -> io::Result<ConfinedEntry> {
        self.walk(path, true)
    }

    /// Creates a folder and those above it, unless they exist, and confines paths to it.
    pub fn make_folder(&self, path: &Path) -> io::Result<ConfinedSubfolder> {
        let mut inside = self.place(&path.join("-"))?;
        inside.path.pop();
        Ok(ConfinedSubfolder {
            opened: Self(inside.parent),
            path: inside.path,
        })
    }

    /// Opens a folder directly inside. A link is an error, wherever it leads.
    pub fn enter(&self, name: &OsStr) -> io::Result<Self> {
        if name == ".." || name.as_bytes().contains(&b'/') {
            return Err(escape());
        }
        enter(self.0.as_fd(), name, false).map(Self)
    }

    /// Returns the open folder.
    pub const fn descriptor(&self) -> &OwnedFd {
        &self.0
    }

    fn walk(&self, path: &Path, for_writing: bool) -> io::Result<ConfinedEntry> {
        let mut ahead: Vec<OsString> = names_of(path).collect();
        let (mut folders, mut walked, mut links) = (Vec::<OwnedFd>::new(), PathBuf::new(), 0);
        let mut last = OsString::from(".");
        while let Some(name) = ahead.pop() {
            let here = folders.last().unwrap_or(&self.0).as_fd();
            if name == ".." {
                folders.pop().ok_or_else(escape)?;
                walked.pop();
                continue;
            }
            let is_followed = !(for_writing && ahead.is_empty());
            if let Some(target) = is_followed.then(|| link_target(here, &name)).flatten() {
                links += 1;
                if links > LINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                if target.is_absolute() {
                    return Err(escape());
                }
                ahead.extend(names_of(&target));
                continue;
            }
            walked.push(&name);
            if ahead.is_empty() {
                last = name;
            } else if folders.len() < FOLDER_DEPTH_MAX {
                folders.push(enter(here, &name, for_writing)?);
            } else {
                return Err(Errno::NAMETOOLONG.into());
            }
        }
        Ok(ConfinedEntry {
            parent: folders.pop().map_or_else(|| self.0.try_clone(), Ok)?,
            name: last,
            path: walked,
        })
    }
}

fn link_target(folder: BorrowedFd<'_>, name: &OsStr) -> Option<PathBuf> {
    let target = fs::readlinkat(folder, name, Vec::new()).ok()?;
    Some(OsStr::from_bytes(target.as_bytes()).into())
}

fn enter(parent: BorrowedFd<'_>, name: &OsStr, may_create: bool) -> io::Result<OwnedFd> {
    let mode = Mode::from_raw_mode(0o755);
    let is_new = may_create
        && match fs::mkdirat(parent, name, mode) {
            Ok(()) => true,
            Err(Errno::EXIST) => false,
            Err(error) => return Err(error.into()),
        };
    let folder = fs::openat(parent, name, FOLDER, Mode::empty())?;
    if is_new {
        // The node's umask must not lock out the task's user.
        fs::fchmod(&folder, mode)?;
    }
    Ok(folder)
}

impl ConfinedEntry {
    /// Returns its status; that of a link itself.
    pub fn stat(&self) -> io::Result<Stat> {
        Ok(fs::statat(&self.parent, &self.name, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Opens a regular file for reading.
    pub fn read(&self) -> io::Result<File> {
        self.open_regular(OFlags::RDONLY)
    }

    fn open_regular(&self, access: OFlags) -> io::Result<File> {
        let require_regular = |stat: Stat| match kind_of(&stat) {
            FileType::RegularFile => Ok(()),
            FileType::Directory => Err(io::Error::from(Errno::ISDIR)),
            _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")),
        };
        // Opening a device can have effects, so look before, too.
        require_regular(self.stat()?)?;
        let file = fs::openat(&self.parent, &self.name, FILE | access, Mode::empty())?;
        require_regular(fs::fstat(&file)?)?;
        Ok(file.into())
    }

    /// Opens an existing regular file for reading and writing, unless it has another name, which could be outside.
    pub fn edit(&self) -> Option<File> {
        let file = self.open_regular(OFlags::RDWR).ok()?;
        (file.metadata().ok()?.nlink() == 1).then_some(file)
    }

    /// Creates an empty file that only the node can read. It replaces anything but a folder.
    pub fn create(&self) -> io::Result<File> {
        self.remove()?;
        let flags = FILE | OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        Ok(fs::openat(&self.parent, &self.name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Creates a symbolic link. It replaces anything but a folder.
    pub fn link_to(&self, target: &Path) -> io::Result<()> {
        self.remove()?;
        Ok(fs::symlinkat(target, &self.parent, &self.name)?)
    }

    /// Deletes it, if it exists and is no folder.
    pub fn remove(&self) -> io::Result<()> {
        match fs::unlinkat(&self.parent, &self.name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the entries of a folder by name, or an error if it has more than `entries_max`.
    pub fn list(&self, entries_max: usize) -> io::Result<Vec<ListedEntry>> {
        let folder = fs::openat(&self.parent, &self.name, FOLDER, Mode::empty())?;
        let mut entries = Vec::new();
        for entry in fs::Dir::read_from(&folder)? {
            let name = OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned();
            if name == "." || name == ".." {
                continue;
            }
            if entries.len() == entries_max {
                return Err(io::Error::other(format!("more than {entries_max} entries")));
            }
            // An entry that was deleted meanwhile is left out.
            if let Ok(stat) = fs::statat(&folder, &name, AtFlags::SYMLINK_NOFOLLOW) {
                entries.push(ListedEntry { name, stat });
            }
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Returns a folder with the file `outside`, and the confined folder `in` with `a/file`.
    fn folders() -> (tempfile::TempDir, ConfinedFolder) {
        let top = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(top.path().join("in/a")).unwrap();
        std::fs::write(top.path().join("outside"), "outside").unwrap();
        std::fs::write(top.path().join("in/a/file"), "inside").unwrap();
        let folder = ConfinedFolder::open(&top.path().join("in")).unwrap();
        (top, folder)
    }

    #[test]
    fn links_are_followed_only_while_they_stay_inside() {
        let (top, folder) = folders();
        let link = |target: &Path, name: &str| symlink(target, top.path().join("in/a").join(name)).unwrap();
        link("../a/file".as_ref(), "good");
        link("../..".as_ref(), "up");
        link(top.path(), "absolute");
        link("loop".as_ref(), "loop");
        assert_eq!(folder.find("/a/good".as_ref()).unwrap().path, Path::new("a/file"));
        for path in ["../outside", "a/up/outside", "a/absolute/outside", "a/up/in/a/file"] {
            for entry in [folder.find(path.as_ref()), folder.place(path.as_ref())] {
                assert_eq!(entry.unwrap_err().kind(), io::ErrorKind::PermissionDenied, "{path}");
            }
        }
        assert!(folder.find("a/loop".as_ref()).is_err());
    }

    #[test]
    fn a_fifo_or_a_link_is_replaced_and_never_opened() {
        let (top, folder) = folders();
        fs::mknodat(&folder.0, "fifo", FileType::Fifo, Mode::RWXU, 0).unwrap();
        symlink("../outside", top.path().join("in/soft")).unwrap();
        std::fs::hard_link(top.path().join("outside"), top.path().join("in/hard")).unwrap();
        assert!(folder.find("fifo".as_ref()).unwrap().read().is_err());
        for name in ["fifo", "soft", "hard"] {
            let entry = folder.place(name.as_ref()).unwrap();
            assert!(entry.edit().is_none(), "{name}");
            entry.create().unwrap();
        }
        assert_eq!(std::fs::read(top.path().join("outside")).unwrap(), b"outside");
    }
}
