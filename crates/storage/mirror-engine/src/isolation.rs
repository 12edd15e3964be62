//! Keeps an engine from waiting for the file system that it serves, through its mounts or its memory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use revoada_system::helper::{self, cgroup};
use revoada_system::mount_table::MountTable;
use rustix::mm::MlockAllFlags;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::thread::UnshareFlags;

use crate::error::Doing as _;
use crate::{ext4, folder};

/// The hierarchy of memory with cgroup v1.
const MEMORY_CGROUPS: &str = "/sys/fs/cgroup/memory";
/// The cgroup of all engines, in the node's slice.
const ENGINE_CGROUP: &str = "mirrors";
/// Every write passes several threads of two engines. On a busy machine, each would otherwise wait for its turn. With
/// the cpu controller of cgroup v2, only the weights of [`ENGINE_CGROUP`] and of its slice count against other groups.
const NICENESS: i32 = -10;
/// The niceness of the threads that keep the promises. If they are late, the volume's users freeze.
const URGENT_NICENESS: i32 = -20;
/// The folders below which the engine keeps all mounts, for itself and for mke2fs.
const SYSTEM_FOLDERS: [&str; 10] = [
    "/proc", "/sys", "/dev", "/etc", "/usr", "/lib", "/lib64", "/bin", "/sbin", "/nix",
];

/// Isolates this process, which has one thread. `folder` has no links.
pub(crate) fn isolate(folder: &Path) -> io::Result<()> {
    join_cgroups();
    isolate_mounts(folder)?;
    // A container may lack the capabilities for these. The engine then works, but not under any pressure.
    drop(fs::write("/proc/self/oom_score_adj", "-1000"));
    let _ = rustix::process::setpriority_process(None, NICENESS);
    // Where the kernel schedules sessions as groups, only the niceness of the group counts against other programs.
    drop(fs::write("/proc/self/autogroup", NICENESS.to_string()));
    let _ = rustix::process::configure_io_flusher_behavior(true);
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    // Only pages that are used: the program is large, and the engine a small part of it.
    let _ = rustix::mm::mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    Ok(())
}

/// Gives this thread the priority of the promises, or the engine's usual one. An engine without a priority gets neither.
pub(crate) fn set_urgent(is_urgent: bool) {
    // Each thread has its own niceness on Linux, and inherits that of its creator.
    if rustix::process::getpriority_process(Some(rustix::process::getpid())) == Ok(NICENESS) {
        let niceness = if is_urgent { URGENT_NICENESS } else { NICENESS };
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), niceness);
    }
}

/// Moves to a group without tasks and limits.
/// In a task's group, a page fault of the engine would wait for writeback that only the engine can complete.
fn join_cgroups() {
    cgroup::move_to(ENGINE_CGROUP);
    // With cgroup v1, the groups of tasks are below the node's, too.
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let memory = own.lines().find_map(|line| line.split_once(":memory:/"));
    let memory = memory.map(|(_, path)| Path::new(MEMORY_CGROUPS).join(path));
    if let Some(parent) = memory.filter(|group| group.exists()) {
        let group = parent.join("revoada-mirrors");
        drop(fs::create_dir_all(&group).and_then(|()| cgroup::join(&group)));
    }
}

/// Gives an engine its mount namespace.
pub(crate) fn isolate_mounts(folder: &Path) -> io::Result<()> {
    leave_mounts(folder).doing("create a mount namespace")?;
    // Without this list, a fence has to kill the engine instead.
    let connections = folder.join(folder::CONNECTIONS);
    drop(fs::create_dir(&connections));
    let _ = rustix::mount::mount("none", &connections, "fusectl", MountFlags::empty(), None);
    Ok(())
}

/// Enters a mount namespace that has only the mounts that the engine needs.
///
/// A new namespace begins with copies of all mounts. A copy of a volume's ext4 would keep it mounted after the node has
/// unmounted it. And the last user of that mount has to flush it when it exits, through an engine that may be itself.
pub(crate) fn leave_mounts(folder: &Path) -> io::Result<()> {
    helper::unshare(UnshareFlags::NEWNS)?;
    rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let programs = ext4::PROGRAMS.iter().filter_map(|name| ext4::find(name));
    let mut needed: Vec<PathBuf> = programs
        .flat_map(|path| [path.canonicalize().ok(), Some(path)])
        .flatten()
        .collect();
    needed.push(folder.to_owned());
    let state = folder.parent().unwrap_or(folder);
    for point in MountTable::read()?.newest_first() {
        let is_system = SYSTEM_FOLDERS.iter().any(|system| point.starts_with(system)) && !point.starts_with(state);
        if !is_system && !needed.iter().any(|path| path.starts_with(point)) {
            let _ = rustix::mount::unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        }
    }
    Ok(())
}
