//! The folders of allocations: creates them, hands them over, and deletes them.
//!
//! A task can replace anything below `ALLOC/alloc` and `ALLOC/TASK` by a link. So each step below those two goes
//! through an open folder and follows no link. Rejected: to check a path and then use it, which a running task can
//! race.

use std::ffi::{CString, OsStr};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use revoada_scheduler::WorkId;
use revoada_system::mount_table::MountTable;
use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, chmodat, fchmod, fstat, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::clock::unix_time_ns;

/// The folder with the folder of each allocation.
const ALLOCATIONS: &str = "allocs";
/// The folder with the agent's own files about each allocation.
const RUNTIME: &str = "run";
/// The folder in an allocation's runtime folder with one for the supervisor of each task.
pub(crate) const SUPERVISORS: &str = "supervisors";
/// The options of the file system of a task's secrets, with its size.
const SECRETS_OPTIONS: &std::ffi::CStr = c"size=16m,mode=0777";

/// Returns the folder of an allocation.
pub(crate) fn of_allocation(agent: &Path, id: WorkId) -> PathBuf {
    agent.join(ALLOCATIONS).join(id.to_string())
}

/// Returns the runtime folder of an allocation.
pub(crate) fn of_runtime(agent: &Path, id: WorkId) -> PathBuf {
    agent.join(RUNTIME).join(id.to_string())
}

/// Returns the allocations that have a folder of either kind.
pub(crate) fn allocation_ids(agent: &Path) -> Vec<WorkId> {
    let folders = [ALLOCATIONS, RUNTIME].map(|name| fs::read_dir(agent.join(name)));
    let entries = folders.into_iter().flatten().flatten().flatten();
    let mut ids: Vec<WorkId> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Creates a folder and its parents, for their owner alone.
pub(crate) fn create_private(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Returns the path by which system calls without a descriptor reach an open file.
pub(crate) fn path_of(file: BorrowedFd<'_>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Opens a folder. The last part of `name` is no link.
pub(crate) fn open(parent: BorrowedFd<'_>, name: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

/// Opens a folder, and creates it with `mode` if it is missing or something else has its name.
pub(crate) fn provide(parent: BorrowedFd<'_>, name: &Path, mode: u32) -> io::Result<OwnedFd> {
    match open(parent, name) {
        Err(Errno::NOENT) => {}
        Err(Errno::NOTDIR | Errno::LOOP) => unlinkat(parent, name, AtFlags::empty())?,
        opened => return Ok(opened?),
    }
    match mkdirat(parent, name, Mode::from_raw_mode(mode)) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let folder = open(parent, name)?;
    // The umask has taken bits away.
    fchmod(&folder, Mode::from_raw_mode(mode))?;
    Ok(folder)
}

/// Returns true if a task's name can be that of a folder beside `alloc`.
pub(crate) fn is_task_name(name: &str) -> bool {
    !matches!(name, "" | "." | ".." | "alloc") && !name.contains(['/', '\0'])
}

/// Creates the missing folders of an allocation and of these tasks. Tasks run as any user, so all may write to them.
pub(crate) fn create(allocation: &Path, tasks: &[&str]) -> io::Result<()> {
    create_private(allocation.parent().unwrap_or(allocation))?;
    let top = provide(CWD, allocation, 0o755)?;
    let shared = provide(top.as_fd(), "alloc".as_ref(), 0o1777)?;
    for name in ["data", "logs", "tmp"] {
        provide(shared.as_fd(), name.as_ref(), 0o777)?;
    }
    for task in tasks {
        if !is_task_name(task) {
            return Err(io::Error::other(format!(
                "{task:?} is not a valid folder name: rename the task"
            )));
        }
        let own = provide(top.as_fd(), task.as_ref(), 0o1777)?;
        for (name, mode) in [
            ("local", 0o777),
            ("secrets", 0o777),
            ("private", 0o777),
            ("tmp", 0o1777),
        ] {
            provide(own.as_fd(), name.as_ref(), mode)?;
        }
    }
    Ok(())
}

/// Puts a task's folder `secrets` into memory, if this process may mount. Returns true if it is new, and so is empty.
pub(crate) fn mount_secrets(task: &Path) -> io::Result<bool> {
    let own = open(CWD, task)?;
    let secrets = open(own.as_fd(), "secrets".as_ref())?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    Ok(fstat(&secrets)?.st_dev == fstat(&own)?.st_dev
        && mount("tmpfs", path_of(secrets.as_fd()), "tmpfs", flags, SECRETS_OPTIONS).is_ok())
}

/// Moves `alloc/data`, and `local` of these tasks, from an allocation that has ended to one that has not started.
/// Returns false if it has none of them.
pub(crate) fn hand_over(from: &Path, to: &Path, tasks: &[&str]) -> io::Result<bool> {
    create(to, tasks)?;
    let mut has_moved = false;
    let own = tasks.iter().map(|task| Path::new(task).join("local"));
    for name in own.chain([PathBuf::from("alloc/data")]) {
        if from.join(&name).symlink_metadata().is_ok_and(|found| found.is_dir()) {
            fs::rename(from.join(&name), to.join(&name))?;
            has_moved = true;
        }
    }
    Ok(has_moved)
}

/// Unmounts everything below a folder in which no task runs any more.
pub(crate) fn unmount_below(folder: &Path) {
    let Ok(folder) = folder.canonicalize() else { return };
    let table = MountTable::read().unwrap_or_default();
    for point in table.newest_first().filter(|point| point.starts_with(&folder)) {
        // A mount that stays makes `delete` fail, which never enters one.
        let _ = unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
    }
}

/// Deletes a folder in which no task runs any more. It follows no link, and enters no mount.
pub(crate) fn delete(folder: &Path) -> io::Result<()> {
    unmount_below(folder);
    let top = match open(CWD, folder) {
        Err(Errno::NOENT) => return Ok(()),
        top => top?,
    };
    // Each folder first moves to the top. So any depth needs two descriptors and no stack, and the kernel refuses mount
    // points.
    let mut trash = FolderTrash {
        top: top.as_fd(),
        prefix: format!(".deleted-{}-", unix_time_ns()),
        count: 0,
    };
    let mut result = trash.empty(top.as_fd());
    let mut done = 0;
    while done < trash.count {
        let name = trash.name(done);
        let emptied = open(top.as_fd(), &name).and_then(|below| trash.empty(below.as_fd()));
        result = result.and(emptied).and(unlinkat(&top, &name, AtFlags::REMOVEDIR));
        done += 1;
    }
    result?;
    match fs::remove_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// The folders that wait for their deletion at the top of a tree.
struct FolderTrash<'a> {
    top: BorrowedFd<'a>,
    prefix: String,
    count: u64,
}

impl FolderTrash<'_> {
    fn name(&self, number: u64) -> PathBuf {
        format!("{}{number}", self.prefix).into()
    }

    /// Deletes the files of a folder, and moves its folders to the top. One that fails does not keep the others.
    fn empty(&mut self, folder: BorrowedFd<'_>) -> rustix::io::Result<()> {
        let (mut result, mut folders) = (Ok(()), Vec::<CString>::new());
        for entry in Dir::read_from(folder)? {
            let name = entry?.file_name().to_owned();
            match unlinkat(folder, &name, AtFlags::empty()) {
                _ if [c".", c".."].contains(&name.as_c_str()) => {}
                Err(Errno::ISDIR) => folders.push(name),
                other => result = result.and(other),
            }
        }
        for name in folders {
            result = result.and(self.take(folder, std::os::unix::ffi::OsStrExt::from_bytes(name.as_bytes())));
        }
        result
    }

    fn take(&mut self, folder: BorrowedFd<'_>, name: &OsStr) -> rustix::io::Result<()> {
        let moved = self.name(self.count);
        match renameat(folder, name, self.top, &moved) {
            // Only root may move a folder that is read-only.
            Err(Errno::ACCESS) => {
                chmodat(folder, name, Mode::RWXU, AtFlags::empty())?;
                renameat(folder, name, self.top, &moved)?;
            }
            other => other?,
        }
        self.count += 1;
        let _ = chmodat(self.top, &moved, Mode::RWXU, AtFlags::empty());
        Ok(())
    }
}

/// Returns the sentence for a write that failed.
pub(crate) fn write_failure(path: &Path, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => format!(
            "the node's disk is full (no space left on device), so {path:?} cannot be written: free some space there"
        ),
        _ => format!("cannot write {path:?}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn deleting_follows_no_link_and_reaches_any_depth() {
        let place = tempfile::tempdir().unwrap();
        let (outside, folder) = (place.path().join("outside"), place.path().join("a b"));
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("kept"), "").unwrap();
        create(&folder, &["web"]).unwrap();
        mount_secrets(&folder.join("web")).unwrap();
        symlink(&outside, folder.join("web/local/link")).unwrap();
        let mut deep = open(CWD, &folder.join("alloc/data")).unwrap();
        for _ in 0..2_500 {
            deep = provide(deep.as_fd(), "d".as_ref(), 0o755).unwrap();
        }
        fchmod(deep, Mode::empty()).unwrap();
        delete(&folder).unwrap();
        assert!(!folder.exists());
        assert!(outside.join("kept").exists());
    }

    #[test]
    fn a_link_is_not_handed_over_as_data() {
        let place = tempfile::tempdir().unwrap();
        let (from, to) = (place.path().join("from"), place.path().join("to"));
        create(&from, &["web"]).unwrap();
        fs::write(from.join("web/local/file"), "").unwrap();
        fs::remove_dir(from.join("alloc/data")).unwrap();
        symlink(place.path(), from.join("alloc/data")).unwrap();
        hand_over(&from, &to, &["web"]).unwrap();
        assert!(to.join("web/local/file").exists());
        assert!(!to.join("alloc/data").is_symlink());
    }

    #[test]
    fn a_task_cannot_name_a_folder_elsewhere() {
        let place = tempfile::tempdir().unwrap();
        for name in ["..", "../other", "alloc", ""] {
            assert!(create(&place.path().join("one"), &[name]).is_err(), "{name}");
        }
    }
}
