//! Looks at the files of a volume without reading them, before and after another program has copied them.
//!
//! The change time of a file is the one attribute that no container can set. Times are nanoseconds since 1970.

use std::ffi::{CStr, CString};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat, Timespec, UTIME_OMIT};
use rustix::io::Errno;

use crate::entry::{ArchiveSummary, DEPTH_MAX, times_of};
use crate::error::{ArchiveError, failed};

const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// The files that are looked at.
#[derive(Debug, Clone, Copy)]
pub struct FileTree<'a> {
    /// A folder, or a single file.
    pub root: &'a Path,
    /// The paths from the root that are neither visited nor entered.
    pub skipped: &'a [PathBuf],
}

impl<'a> From<&'a Path> for FileTree<'a> {
    fn from(root: &'a Path) -> Self {
        Self { root, skipped: &[] }
    }
}

/// Gets a folder, a name in it, and the state of that name.
type Visitor<'a> = &'a mut dyn FnMut(BorrowedFd<'_>, &CStr, &Stat) -> Result<(), Errno>;

/// Visits everything below a folder, without following links. Names that vanish meanwhile are left out.
pub(crate) fn walk(
    folder: OwnedFd,
    path: &[u8],
    depth: usize,
    skipped: &[PathBuf],
    visit: Visitor<'_>,
) -> Result<(), ArchiveError> {
    let unreadable = failed::<Errno>("list", path);
    if depth >= DEPTH_MAX {
        let reason = std::io::Error::other(format!("it is below {DEPTH_MAX} folders"));
        return Err(failed("list", path)(reason));
    }
    let mut names = fs::Dir::new(folder).map_err(&unreadable)?;
    while let Some(child) = names.read() {
        let (child, folder) = (child.map_err(&unreadable)?, names.fd().map_err(&unreadable)?);
        let name = child.file_name();
        let child_path = || [path, b"/", name.to_bytes()].concat();
        let is_it = |one: &PathBuf| child_path().strip_prefix(b"./") == Some(one.as_os_str().as_bytes());
        if name == c"." || name == c".." || skipped.iter().any(is_it) {
            continue;
        }
        let below = fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).and_then(|stat| {
            visit(folder, name, &stat)?;
            let is_folder = FileType::from_raw_mode(stat.st_mode).is_dir();
            let open = || fs::openat(folder, name, FOLDER | OFlags::NOFOLLOW, Mode::empty());
            is_folder.then(open).transpose()
        });
        match below {
            Ok(Some(below)) => walk(below, &child_path(), depth + 1, skipped, visit)?,
            Ok(None) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
            Err(error) => return Err(failed("examine", &child_path())(error)),
        }
    }
    Ok(())
}

pub(crate) fn open_root(root: &Path) -> Result<OwnedFd, ArchiveError> {
    fs::open(root, FOLDER, Mode::empty()).map_err(failed("open", b""))
}

/// Visits the root of a tree, and everything below it.
fn walk_tree(tree: FileTree<'_>, visit: Visitor<'_>) -> Result<(), ArchiveError> {
    let root = CString::new(tree.root.as_os_str().as_bytes()).map_err(failed("open", b""))?;
    let stat = fs::stat(tree.root).map_err(failed("open", b""))?;
    visit(fs::CWD, &root, &stat).map_err(failed("examine", b""))?;
    match FileType::from_raw_mode(stat.st_mode).is_dir() {
        true => walk(open_root(tree.root)?, b".", 0, tree.skipped, visit),
        false => Ok(()),
    }
}

/// Counts everything but folders, and adds up the sizes. If it has not ended after `limit`, [`ArchiveSummary::left_out`] is 1.
///
/// # Errors
/// A folder cannot be read.
pub fn measure(tree: FileTree<'_>, limit: Duration) -> Result<ArchiveSummary, ArchiveError> {
    let (began, mut summary) = (Instant::now(), ArchiveSummary::default());
    let walked = walk_tree(tree, &mut |_, _, stat| {
        if began.elapsed() > limit {
            summary.left_out = 1;
            return Err(Errno::TIME);
        } else if !FileType::from_raw_mode(stat.st_mode).is_dir() {
            summary.files += 1;
            summary.bytes = summary.bytes.saturating_add(stat.st_size.cast_unsigned());
        }
        Ok(())
    });
    match walked {
        Err(error) if summary.left_out == 0 => Err(error),
        _ => Ok(summary),
    }
}

fn has_changed(stat: &Stat, since_ns: u64) -> bool {
    i128::from(stat.st_ctime) * 1_000_000_000 + i128::from(stat.st_ctime_nsec) > i128::from(since_ns)
}

/// Counts the files and folders that have changed after a time, in [`ArchiveSummary::changed`].
///
/// # Errors
/// A folder cannot be read.
pub fn count_changed<'a>(tree: impl Into<FileTree<'a>>, since_ns: u64) -> Result<ArchiveSummary, ArchiveError> {
    let mut summary = ArchiveSummary::default();
    walk_tree(tree.into(), &mut |_, _, stat| {
        // The writers of named pipes are no users of the data.
        let is_data = !FileType::from_raw_mode(stat.st_mode).is_fifo();
        summary.changed += u64::from(is_data && has_changed(stat, since_ns));
        Ok(())
    })?;
    Ok(summary)
}

/// Renews the change time of the regular files that have changed after a time, and counts them.
///
/// Only the first write to a page of a mapped file renews it. A program that compares change times would miss the others.
///
/// # Errors
/// A folder cannot be read, or a time cannot be set.
pub fn mark_changed<'a>(tree: impl Into<FileTree<'a>>, since_ns: u64) -> Result<ArchiveSummary, ArchiveError> {
    let mut summary = ArchiveSummary::default();
    walk_tree(tree.into(), &mut |folder, name, stat| {
        if FileType::from_raw_mode(stat.st_mode).is_file() && has_changed(stat, since_ns) {
            let mut times = times_of(stat);
            times.last_modification = Timespec {
                tv_sec: 0,
                tv_nsec: UTIME_OMIT,
            };
            fs::utimensat(folder, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
            summary.changed += 1;
        }
        Ok(())
    })?;
    Ok(summary)
}

/// Deletes the device files from a restored volume that nobody uses yet, counts the other files, and syncs them.
///
/// # Errors
/// A folder cannot be read or changed.
pub fn finish_restore(root: &Path) -> Result<ArchiveSummary, ArchiveError> {
    let (synced, mut summary) = (open_root(root)?, ArchiveSummary::default());
    walk(open_root(root)?, b".", 0, &[], &mut |folder, name, stat| {
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::BlockDevice | FileType::CharacterDevice => {
                let times = times_of(&fs::fstat(folder)?);
                fs::unlinkat(folder, name, AtFlags::empty())?;
                fs::futimens(folder, &times)?;
                summary.left_out += 1;
            }
            kind => {
                summary.files += 1;
                summary.bytes += if kind.is_file() {
                    stat.st_size.cast_unsigned()
                } else {
                    0
                };
            }
        }
        Ok(())
    })?;
    fs::syncfs(synced.as_fd()).map_err(failed("sync", b""))?;
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    fn change_ns(path: &Path) -> u64 {
        let found = path.symlink_metadata().unwrap();
        (found.ctime() * 1_000_000_000 + found.ctime_nsec()).cast_unsigned()
    }

    #[test]
    fn a_tree_may_be_one_file_and_its_skipped_folders_are_not_entered() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("a/node")).unwrap();
        for file in ["a/rows", "a/node/key"] {
            std::fs::write(folder.path().join(file), "123").unwrap();
        }
        let (root, skipped) = (folder.path(), &[PathBuf::from("a/node")]);
        let measured = measure(FileTree { root, skipped }, Duration::MAX).unwrap();
        assert_eq!((measured.files, measured.bytes, measured.left_out), (1, 3, 0));
        assert_eq!(count_changed(FileTree { root, skipped }, 0).unwrap().changed, 3);
        assert_eq!(mark_changed(root.join("a/rows").as_path(), 0).unwrap().changed, 1);
    }

    #[test]
    fn marking_renews_only_change_times_and_follows_no_link() {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (inner, outer) = (volume.path().join("rows"), outside.path().join("secret"));
        for file in [&inner, &outer] {
            std::fs::write(file, "x").unwrap();
        }
        symlink(outside.path(), volume.path().join("folder")).unwrap();
        symlink(&outer, volume.path().join("file")).unwrap();
        let (modified, before) = (inner.metadata().unwrap().modified().unwrap(), change_ns(&outer));
        let newest = change_ns(volume.path()).max(change_ns(&volume.path().join("file")));
        assert_eq!(count_changed(volume.path(), newest).unwrap().changed, 0);
        // The clock of file times advances in ticks.
        while change_ns(&inner) <= newest {
            assert_eq!(mark_changed(volume.path(), 0).unwrap().changed, 1);
        }
        assert_eq!(count_changed(volume.path(), newest).unwrap().changed, 1);
        assert_eq!(
            (inner.metadata().unwrap().modified().unwrap(), change_ns(&outer)),
            (modified, before)
        );
    }
}
