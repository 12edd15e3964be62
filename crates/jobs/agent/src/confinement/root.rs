//! The files that a task sees, built in a mount namespace of its own before its program starts.
//!
//! The mounts exist only there, and end with the task's last process. Rejected: Nomad's copy of the system folders into
//! each task's folder, which takes seconds and a gigabyte.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, openat};
use rustix::mount::{self, MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::thread::UnshareFlags;
use serde::{Deserialize, Serialize};

use crate::folders::{self, path_of};
use crate::system;

/// The folders of the machine that an `exec` task can read, as in Nomad's default `chroot_env`.
const SYSTEM_FOLDERS: [&str; 9] = [
    "/bin",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/sbin",
    "/usr",
    "/run/resolvconf",
    "/run/systemd/resolve",
];
/// The devices that it can use.
const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
/// The links among them.
const DEVICE_LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// A file or a folder of the machine in a task's root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootMount {
    /// Its path on the machine.
    pub source: PathBuf,
    /// Its path in the task.
    pub destination: PathBuf,
    /// The task cannot write to it.
    pub read_only: bool,
}

/// Gives this process mounts of its own. Those of the machine still reach it, but none the other way.
fn separate(others: UnshareFlags) -> io::Result<()> {
    revoada_system::helper::unshare(UnshareFlags::NEWNS | others)?;
    Ok(mount::mount_change(
        "/",
        MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
    )?)
}

/// Makes a task's folder the root of this process, which is in the task's PID namespace.
pub(super) fn enter(task: &Path, mounts: &[RootMount], has_host_ipc: bool) -> Result<(), String> {
    let failed = |step: &'static str| move |error: io::Error| format!("cannot {step} for the task: {error}");
    let ipc = if has_host_ipc {
        UnshareFlags::empty()
    } else {
        UnshareFlags::NEWIPC
    };
    separate(ipc).map_err(failed("create namespaces"))?;
    let root = mount::mount_bind_recursive(task, task).and_then(|()| folders::open(CWD, task));
    let root = root.map_err(io::Error::from).map_err(failed("mount the root folder"))?;
    let present = SYSTEM_FOLDERS.iter().filter(|folder| Path::new(folder).is_dir());
    let system = present.map(|folder| RootMount {
        source: folder.into(),
        destination: folder.into(),
        read_only: true,
    });
    for each in system.chain(mounts.iter().cloned()) {
        bind(root.as_fd(), &each)
            .map_err(|error| format!("cannot mount {:?} at {:?}: {error}", each.source, each.destination))?;
    }
    mount_devices(root.as_fd()).map_err(failed("mount /dev"))?;
    let plain = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount_new(root.as_fd(), "proc", "proc", plain, c"").map_err(failed("mount /proc"))?;
    // Most programs do without.
    drop(mount_new(root.as_fd(), "sys", "sysfs", plain | MountFlags::RDONLY, c""));
    pivot(&root).map_err(failed("change the root folder"))
}

/// Replaces the root, and detaches the old one: pivot_root(2), NOTES.
fn pivot(root: &OwnedFd) -> io::Result<()> {
    rustix::process::fchdir(root)?;
    rustix::process::pivot_root(".", ".")?;
    mount::unmount(".", UnmountFlags::DETACH)?;
    std::env::set_current_dir("/")
}

/// Opens a mount point below `root`, and creates it if it is missing. It follows no link.
fn mount_point(root: BorrowedFd<'_>, path: &Path, is_folder: bool) -> io::Result<OwnedFd> {
    let refused = |text: &str| Err(io::Error::other(text));
    if path.components().any(|part| part == Component::ParentDir) {
        return refused("the destination has `..`");
    }
    let mut names = path.components().filter(|part| matches!(part, Component::Normal(_)));
    let Some(last) = names.next_back() else {
        return refused("the destination is the root");
    };
    let mut folder = root.try_clone_to_owned()?;
    for name in names {
        folder = step(folder.as_fd(), name.as_ref())?;
    }
    if is_folder {
        return step(folder.as_fd(), last.as_ref());
    }
    let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let open = |flags| openat(&folder, last.as_os_str(), flags, Mode::RUSR);
    let file = open(OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC).or_else(|_| open(flags))?;
    if FileType::from_raw_mode(fstat(&file)?.st_mode) == FileType::Symlink {
        return refused("the destination is a link");
    }
    Ok(file)
}

/// Opens or creates a folder. Anything else with its name stays, because it may be in a volume.
fn step(folder: BorrowedFd<'_>, name: &Path) -> io::Result<OwnedFd> {
    match folders::open(folder, name) {
        Err(rustix::io::Errno::NOENT) => folders::provide(folder, name, 0o755),
        Err(rustix::io::Errno::NOTDIR | rustix::io::Errno::LOOP) => Err(io::Error::other(format!(
            "{name:?} is a link or a file, and not a folder"
        ))),
        opened => Ok(opened?),
    }
}

fn bind(root: BorrowedFd<'_>, wanted: &RootMount) -> io::Result<()> {
    let source = wanted.source.metadata()?;
    // A descriptor from before a mount still means what is below it.
    let point = || mount_point(root, &wanted.destination, source.is_dir());
    let mounted = || {
        let top = File::from(point()?);
        let found = top.metadata()?;
        let is_source = (found.dev(), found.ino()) == (source.dev(), source.ino());
        is_source.then_some(top).ok_or_else(replaced)
    };
    mount::mount_bind_recursive(&wanted.source, path_of(point()?.as_fd()))?;
    if wanted.read_only && system::make_read_only(mounted()?.as_fd()).is_err() {
        // An old kernel changes one mount only, so a second one hides those below.
        mount::mount_bind(&wanted.source, path_of(mounted()?.as_fd()))?;
        let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID;
        mount::mount_remount(path_of(mounted()?.as_fd()), flags, "")?;
    }
    Ok(())
}

/// Mounts a new file system, and returns its top.
fn mount_new(
    root: BorrowedFd<'_>,
    path: &str,
    kind: &str,
    flags: MountFlags,
    options: &std::ffi::CStr,
) -> io::Result<OwnedFd> {
    let point = || mount_point(root, path.as_ref(), true);
    let below = point()?;
    mount::mount(kind, path_of(below.as_fd()), kind, flags, options)?;
    let top = point()?;
    if fstat(&top)?.st_dev == fstat(&below)?.st_dev {
        return Err(replaced());
    }
    Ok(top)
}

/// Returns the error for a mount point that another task has renamed, which the kernel allows from another namespace.
fn replaced() -> io::Error {
    io::Error::other("another task has replaced the mount point")
}

fn mount_devices(root: BorrowedFd<'_>) -> io::Result<()> {
    let top = mount_new(root, "dev", "tmpfs", MountFlags::NOSUID, c"size=64k,mode=0755")?;
    let folder = path_of(top.as_fd());
    for name in DEVICES.iter().filter(|name| Path::new("/dev").join(name).exists()) {
        File::create_new(folder.join(name))?;
        mount::mount_bind(Path::new("/dev").join(name), folder.join(name))?;
    }
    for (name, target) in DEVICE_LINKS {
        symlink(target, folder.join(name))?;
    }
    let flags = MountFlags::NOSUID | MountFlags::NOEXEC;
    mount_new(
        top.as_fd(),
        "shm",
        "tmpfs",
        flags | MountFlags::NODEV,
        c"size=64m,mode=1777",
    )?;
    drop(mount_new(
        top.as_fd(),
        "pts",
        "devpts",
        flags,
        c"newinstance,ptmxmode=0666,mode=0620",
    ));
    Ok(())
}

/// Lets another user reach an allocation's folder by its path, although the node's folder is closed to it.
///
/// An empty file system covers the first closed folder, and has only the way down. The user loses nothing by that.
/// A task on a node that may not mount still has its working directory.
pub(super) fn uncover(allocation: &Path, user: &super::TaskUser) -> io::Result<()> {
    let allocation = &allocation.canonicalize()?;
    let is_closed = |folder: &&Path| {
        folder.metadata().is_ok_and(|found| {
            let is_member = found.gid() == user.gid || user.groups.contains(&found.gid());
            let shift = if found.uid() == user.uid {
                6
            } else {
                3 * u32::from(is_member)
            };
            found.mode() >> shift & 1 == 0
        })
    };
    let Some(closed) = allocation.ancestors().filter(is_closed).last() else {
        return Ok(());
    };
    if user.uid == 0 || separate(UnshareFlags::empty()).is_err() {
        return Ok(());
    }
    let held = folders::open(CWD, allocation)?;
    mount::mount("tmpfs", closed, "tmpfs", MountFlags::NOSUID, c"size=64k,mode=0755")?;
    let umask = rustix::process::umask(Mode::WGRP | Mode::WOTH);
    fs::create_dir_all(allocation)?;
    rustix::process::umask(umask);
    Ok(mount::mount_bind_recursive(path_of(held.as_fd()), allocation)?)
}
