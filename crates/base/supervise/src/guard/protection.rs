//! Keeps the guard running when its node's service stops, when memory is short, and when a disk hangs.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::setpriority_process;

/// The guard's group in each hierarchy, at its root, as the kubelet's `kubepods` is.
const GROUP: &str = "revoada-guard";

/// Moves this process out of the groups of its node's service, which systemd kills when the service stops, and whose limits
/// would slow it down. Returns its new groups: one with cgroup v2, and one for each controller with v1.
pub fn move_to_own_groups(cgroups: &Path) -> io::Result<Vec<PathBuf>> {
    let mut own = Vec::new();
    for hierarchy in hierarchies(cgroups)? {
        let group = hierarchy.join(GROUP);
        match fs::create_dir(&group) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        revoada_system::helper::cgroup::reserve_for_helpers(&group);
        // 0 is the process that writes.
        match join(&group, 0) {
            Ok(()) => own.push(group),
            // A group of v1's cpuset has no processors at first. Staying in the old one limits nothing but these.
            Err(error) if error.raw_os_error() == Some(Errno::NOSPC.raw_os_error()) => {}
            Err(error) => return Err(error),
        }
    }
    if own.is_empty() {
        let text = format!("no cgroups are mounted at {}", cgroups.display());
        return Err(io::Error::new(ErrorKind::NotFound, text));
    }
    Ok(own)
}

/// Moves a process into a group.
pub fn join(group: &Path, pid: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(group.join("cgroup.procs"))?;
    file.write_all(pid.to_string().as_bytes())
}

/// Returns the root groups below a mount point of cgroups.
fn hierarchies(cgroups: &Path) -> io::Result<Vec<PathBuf>> {
    let is_group = |folder: &Path| folder.join("cgroup.procs").exists();
    if is_group(cgroups) {
        return Ok(vec![cgroups.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(cgroups)? {
        let entry = entry?;
        // Links are other names of the same controllers.
        if entry.file_type()?.is_dir() && is_group(&entry.path()) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Prefers this process to others, and keeps its code in memory. Returns what the kernel refused, each with the reason: a
/// container may lack the capabilities. Call it before any thread is started, since each has a priority of its own.
pub fn prefer_this_process() -> Vec<String> {
    // Only the code that has been used: the program is large, and the guard a small part of it.
    let used = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    let tried = [
        ("oom_score_adj", fs::write("/proc/self/oom_score_adj", "-1000")),
        ("nice", setpriority_process(None, -20).map_err(io::Error::from)),
        ("mlockall", mlockall(used).map_err(io::Error::from)),
    ];
    let refused = |(name, result): (&str, io::Result<()>)| Some(format!("{name}: {}", result.err()?));
    tried.into_iter().filter_map(refused).collect()
}
