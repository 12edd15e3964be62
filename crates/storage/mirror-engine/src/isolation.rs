//! Keeps an engine from waiting for the file system that it serves, through its mounts or its memory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use revoada_system::mount_table::MountTable;
use rustix::mm::MlockAllFlags;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

use crate::error::Doing as _;
use crate::{ext4, folder, system};

const CGROUPS: &str = "/sys/fs/cgroup";
/// The cgroup of all engines, from the top of the hierarchy.
pub const ENGINE_CGROUP: &str = "revoada.slice/mirrors";
/// Every write passes several threads of two engines. On a busy machine, each would otherwise wait for its turn. With
/// the cpu controller of cgroup v2, only the weights of [`ENGINE_CGROUP`] and of its slice count against other groups.
const NICENESS: i32 = -10;
/// The folders below which the engine keeps all mounts, for itself and for mke2fs.
const SYSTEM_FOLDERS: [&str; 10] = [
    "/proc", "/sys", "/dev", "/etc", "/usr", "/lib", "/lib64", "/bin", "/sbin", "/nix",
];

/// Isolates this process, which has one thread. `folder` has no links.
pub(crate) fn isolate(folder: &Path) -> io::Result<()> {
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"revoada-mirror");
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

/// Moves to a group without tasks and limits, and out of the node's systemd service, which is killed when it restarts.
/// In a task's group, a page fault of the engine would wait for writeback that only the engine can complete.
fn join_cgroups() {
    let (root, own) = (
        Path::new(CGROUPS),
        fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
    );
    let mut hierarchies = vec![root.to_owned()];
    if own.contains(".service") {
        hierarchies.extend(["unified", "systemd"].map(|name| root.join(name)));
    }
    hierarchies.retain(|hierarchy| hierarchy.join("cgroup.procs").exists());
    let mut groups: Vec<PathBuf> = hierarchies.iter().map(|top| top.join(ENGINE_CGROUP)).collect();
    // With cgroup v1, the groups of tasks are below the node's, too.
    let memory = own.lines().find_map(|line| line.split_once(":memory:/"));
    let memory = memory
        .map(|(_, path)| root.join("memory").join(path))
        .filter(|group| group.exists());
    groups.extend(memory.map(|group| group.join("revoada-mirrors")));
    for group in groups {
        drop(fs::create_dir_all(&group).and_then(|()| fs::write(group.join("cgroup.procs"), "0")));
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
    system::unshare_mounts()?;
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
