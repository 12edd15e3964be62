//! The processes of all Pods on a machine, which the kubelet keeps in cgroups below `kubepods`.
//!
//! Linux 5.14 kills a whole tree of cgroup v2 at once, whatever it forks meanwhile (`cgroup.kill`). Elsewhere the tree is
//! frozen first, if it can be. Then the list of its processes is complete, and no id in it passes to another process before
//! it is killed. Rejected: to follow the children of each process. Those whose parent has exited belong to somebody else.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use revoada_core::limits;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// The file of a group that freezes the tree below it, and what is written to freeze and to thaw it: cgroup v1 and v2.
const FREEZERS: [(&str, &str, &str); 2] = [("freezer.state", "FROZEN", "THAWED"), ("cgroup.freeze", "1", "0")];

/// The groups of all Pods. With cgroup v1 there is one tree for each controller.
#[derive(Debug)]
pub struct PodGroups {
    trees: Vec<PathBuf>,
}

impl PodGroups {
    /// Finds them at any depth below `root`, usually `/sys/fs/cgroup`: a kubelet's `cgroupRoot` may move them.
    pub fn find(root: &Path) -> io::Result<Self> {
        let mut trees = Vec::new();
        let mut open = vec![root.to_owned()];
        while let Some(group) = open.pop() {
            for child in children(&group)? {
                if is_of_pods(&child) {
                    trees.push(child);
                } else {
                    open.push(child);
                }
            }
        }
        Ok(Self { trees })
    }

    /// Keeps only the trees at the top of their hierarchy below `root`. Deeper ones may belong to a cluster that runs in
    /// a container.
    #[must_use]
    pub fn without_nested(mut self, root: &Path) -> Self {
        // With cgroup v1, the root has a folder for each hierarchy.
        let depth = if root.join("cgroup.procs").exists() { 1 } else { 2 };
        self.trees.retain(|tree| tree.ancestors().nth(depth) == Some(root));
        self
    }

    /// Returns the top group of each tree.
    pub fn trees(&self) -> impl Iterator<Item = &Path> {
        self.trees.iter().map(PathBuf::as_path)
    }

    /// Returns the groups of the Pods with these uids, in one hierarchy that can freeze them.
    pub fn of_pods(&self, uids: &[&str]) -> io::Result<Self> {
        let mut groups = Vec::new();
        for tree in self.trees() {
            groups.extend(with_descendants(tree)?);
        }
        groups.retain(|group| uids.iter().any(|uid| is_of_pod(group, uid)));
        // A process that cgroup v1 has frozen never counts as frozen for v2.
        let has_freezer = |file: &&str| groups.iter().any(|group| group.join(file).exists());
        match FREEZERS.map(|(file, ..)| file).into_iter().find(has_freezer) {
            Some(file) => groups.retain(|group| group.join(file).exists()),
            None if groups.is_empty() => {}
            None => return Err(io::Error::other("the cgroups of this machine have no freezer")),
        }
        Ok(Self { trees: groups })
    }

    /// Asks the kernel to freeze them, and returns true once every process has stopped.
    pub fn freeze(&self) -> io::Result<bool> {
        let mut are_frozen = true;
        for tree in self.trees() {
            freeze(tree, true);
            let read = |file| fs::read_to_string(tree.join(file));
            are_frozen &= match read("freezer.state").or_else(|_| read("cgroup.events")) {
                Ok(state) => state.lines().any(|line| matches!(line, "FROZEN" | "frozen 1")),
                Err(error) if is_missing(&error) => true,
                Err(error) => return Err(error),
            };
        }
        Ok(are_frozen)
    }

    /// Ends a [`Self::freeze`].
    pub fn thaw(&self) {
        self.trees().for_each(|tree| freeze(tree, false));
    }

    /// Returns the number of processes in them that have not exited.
    pub fn count(&self) -> io::Result<usize> {
        Ok(processes(self.trees())?.len())
    }

    /// Asks the first process of each container to stop, as a container runtime does.
    pub fn terminate(&self) -> io::Result<()> {
        for pid in processes(self.trees())? {
            if let Some(pid) = Pid::from_raw(pid).filter(|pid| is_first_of_container(*pid)) {
                // It may have exited.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
        Ok(())
    }

    /// Kills every process in them, and returns the number of those that have not exited yet. Call it again until that is
    /// zero.
    pub fn kill(&self) -> io::Result<usize> {
        let others: Vec<&Path> = self.trees().filter(|tree| !set(tree, "cgroup.kill", "1")).collect();
        // A closed guard calls this all the time, and mostly finds nothing.
        if !processes(others.iter().copied())?.is_empty() {
            kill_each(&others)?;
        }
        self.count()
    }
}

/// Returns true if a process has the id 1 in a PID namespace of its own (proc_pid_status(5), `NSpid`). The one that only holds
/// the namespaces of a Pod does not count: without it, the Pod would have to be created again.
fn is_first_of_container(pid: Pid) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let ids = field("NSpid:").unwrap_or_default().split_whitespace();
    ids.skip(1).last() == Some("1") && field("Name:") != Some("pause")
}

/// Returns true for the top group of a kubelet's Pods: `kubepods`, or with systemd `kubepods.slice`, which has the names of
/// its parents in front (`own-kubepods.slice`).
fn is_of_pods(group: &Path) -> bool {
    let name = group.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    matches!(name, "kubepods" | "kubepods.slice") || name.ends_with("-kubepods.slice")
}

/// Returns true for the group of one Pod: `podUID`, or with systemd `kubepods-burstable-podUID.slice` with underscores in the uid.
fn is_of_pod(group: &Path, uid: &str) -> bool {
    let name = group.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name.strip_prefix("pod") == Some(uid) || name.ends_with(&format!("-pod{}.slice", uid.replace('-', "_")))
}

/// Kills the processes of these trees one by one. One that cannot be killed does not keep the others alive.
fn kill_each(trees: &[&Path]) -> io::Result<()> {
    for tree in trees {
        freeze(tree, true);
    }
    let killed = kill_listed(trees);
    for tree in trees {
        // Also groups that were frozen before: a frozen process of cgroup v1 does not even exit.
        for group in with_descendants(tree)? {
            freeze(&group, false);
        }
    }
    killed
}

/// Kills what is in the trees, and what was forked meanwhile.
fn kill_listed(trees: &[&Path]) -> io::Result<()> {
    let mut killed = BTreeSet::new();
    for _ in 0..limits::GUARD_KILL_ROUNDS_MAX {
        let listed = processes(trees.iter().copied())?;
        let new: Vec<i32> = listed.difference(&killed).copied().collect();
        if new.is_empty() {
            break;
        }
        // 0 stands for a process of another PID namespace, which has no id here.
        for pid in new.iter().copied().filter_map(Pid::from_raw) {
            // It may have exited. One that may not be killed is counted afterwards.
            let _ = kill_process(pid, Signal::KILL);
        }
        killed.extend(new);
    }
    Ok(())
}

fn freeze(group: &Path, freezes: bool) {
    for (file, frozen, thawed) in FREEZERS {
        set(group, file, if freezes { frozen } else { thawed });
    }
}

/// Returns the ids of the processes in these trees that have not exited.
fn processes<'a>(trees: impl Iterator<Item = &'a Path>) -> io::Result<BTreeSet<i32>> {
    let mut found = BTreeSet::new();
    for tree in trees {
        for group in with_descendants(tree)? {
            match fs::read_to_string(group.join("cgroup.procs")) {
                Ok(pids) => found.extend(pids.lines().filter_map(|pid| pid.parse::<i32>().ok())),
                Err(error) if is_missing(&error) => {}
                // The processes of a group of threads are listed in one above it.
                Err(error) if is(&error, Errno::OPNOTSUPP) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(found)
}

/// Returns a group and all groups below it, the first one first.
fn with_descendants(tree: &Path) -> io::Result<Vec<PathBuf>> {
    let mut groups = vec![tree.to_owned()];
    let mut next = 0;
    while next < groups.len() {
        let below = children(&groups[next])?;
        groups.extend(below);
        next += 1;
    }
    Ok(groups)
}

/// Returns the groups directly below one; none if it has been removed.
fn children(group: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(group) {
        Err(error) if is_missing(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut folders = Vec::new();
    for entry in entries {
        match entry {
            // Links are other names of controllers that are listed anyway.
            Ok(entry) if entry.file_type().is_ok_and(|kind| kind.is_dir()) => folders.push(entry.path()),
            Ok(_) => {}
            Err(error) if is_missing(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(folders)
}

/// Writes a file of a group. Returns false if the kernel has no such file there, or refuses the value.
fn set(group: &Path, file: &str, value: &str) -> bool {
    let file = OpenOptions::new().write(true).open(group.join(file));
    file.and_then(|mut file| file.write_all(value.as_bytes())).is_ok()
}

/// Returns true if a group was removed before or while a file of it was used.
fn is_missing(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || is(error, Errno::NODEV)
}

fn is(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno.raw_os_error())
}
