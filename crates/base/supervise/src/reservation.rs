//! The memory, the processor weight and the OOM score that revoada's own processes have, and other programs must not inherit.
//!
//! systemd gives them to the node by its unit, and to all of [`NODE_SLICE`] by the slice's. The kernel shares a group's
//! reservation among everything below it (Linux: admin-guide/cgroup-v2.rst, `memory_recursiveprot`). So the slice is at the top
//! of the hierarchy, and tenants go to [`TENANT_GROUP`] beside it. Every step here may fail: a node without root keeps its
//! tenants in its own group.

use std::ffi::{CStr, CString};
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use revoada_system::helper::cgroup::{self, NODE_SLICE};
use rustix::fs::{Mode, OFlags};

/// The mount point of cgroups.
const CGROUPS: &str = "/sys/fs/cgroup";
/// The group of tasks and of other programs that a node runs. It has no reservation, and the usual weight.
pub const TENANT_GROUP: &str = "revoada-tasks";
/// The group in it for the programs that have none of their own.
const PROGRAMS_GROUP: &str = "programs";
/// The OOM score of this process (proc_pid_oom_score_adj(5)).
const OOM_SCORE: &CStr = c"/proc/self/oom_score_adj";

/// Returns true if a line of `/proc/PID/cgroup` names a group inside [`NODE_SLICE`].
pub fn is_in_slice(line: &str) -> bool {
    line.split('/').any(|name| name == NODE_SLICE)
}

/// Returns the hierarchies in which a process with these cgroups has a reservation: that of v2, or v1's for processors.
fn reserved_hierarchies(cgroups: &str) -> Vec<&'static str> {
    let lines = cgroups.lines().filter(|line| is_in_slice(line));
    let controllers = Vec::from_iter(
        lines
            .filter_map(|line| line.split(':').nth(1))
            .flat_map(|names| names.split(',')),
    );
    Vec::from_iter(["", "cpu"].into_iter().filter(|name| controllers.contains(name)))
}

/// A program that is not revoada's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tenant {
    /// A command that soon ends, or whose work runs in another group. It stays in its caller's: to move a process takes
    /// milliseconds, for which the caller waits.
    Command,
    /// A task, a download of an image, or a component of Kubernetes.
    Program,
    /// A program whose work can be repeated, such as a backup. The OOM killer takes it before a task of its size.
    Expendable,
}

/// The changes that take the node's protection from a process.
#[derive(Debug)]
pub struct Demotion {
    /// The new OOM score; none if the inherited one is as high.
    score: Option<String>,
    /// The files by which it joins its groups.
    groups: Vec<CString>,
}

impl Demotion {
    /// Prepares them for this process or a child of it.
    pub fn of(tenant: Tenant) -> Self {
        let own = fs::read_to_string(&*OOM_SCORE.to_string_lossy()).unwrap_or_default();
        let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::plan(tenant, own.trim().parse().unwrap_or(0), &cgroups, Path::new(CGROUPS))
    }

    fn plan(tenant: Tenant, own_score: i32, cgroups: &str, root: &Path) -> Self {
        let score = if tenant == Tenant::Expendable { 500 } else { 0 };
        let tops = reserved_hierarchies(cgroups).into_iter().map(|name| root.join(name));
        let tops = tops.filter(|top| tenant != Tenant::Command && top.join("cgroup.procs").exists());
        let entrance = |top: PathBuf| {
            let group = top.join(TENANT_GROUP).join(PROGRAMS_GROUP);
            fs::create_dir_all(&group).ok()?;
            // A kubelet reads the usage of its own group.
            let _ = cgroup::set(&top.join(TENANT_GROUP), "cgroup.subtree_control", "+memory +cpu");
            CString::new(group.join("cgroup.procs").into_os_string().into_vec()).ok()
        };
        Self {
            score: (own_score < score).then(|| score.to_string()),
            groups: tops.filter_map(entrance).collect(),
        }
    }

    /// Applies them to this process. It neither allocates nor locks.
    pub fn apply(&self) {
        let write = |file: &CStr, text: &str| {
            let opened = rustix::fs::open(file, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
            let _ = opened.and_then(|file| rustix::io::write(file, text.as_bytes()));
        };
        if let Some(score) = &self.score {
            write(OOM_SCORE, score);
        }
        // 0 is the process that writes.
        self.groups.iter().for_each(|group| write(group, "0"));
    }

    /// Applies them to the process that a command starts, before that runs its program.
    pub fn apply_to(self, command: &mut Command) {
        // Without a closure, the standard library can start it without copying this process.
        if self.score.is_none() && self.groups.is_empty() {
            return;
        }
        // SAFETY: between fork and exec only system calls are made, which allocate nothing and take no locks.
        unsafe {
            command.pre_exec(move || {
                self.apply();
                Ok(())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_NODE: &str = "0::/revoada.slice/revoada.service\n";

    /// Returns the new score of a tenant, and the groups that it joins below a root with these hierarchies.
    fn planned(tenant: Tenant, own_score: i32, cgroups: &str, hierarchy: &str) -> (Option<String>, Vec<String>) {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join(hierarchy)).unwrap();
        fs::write(root.path().join(hierarchy).join("cgroup.procs"), "").unwrap();
        let demotion = Demotion::plan(tenant, own_score, cgroups, root.path());
        let below_root = |file: &CString| {
            let file = Path::new(file.to_str().unwrap()).strip_prefix(root.path()).unwrap();
            file.parent().unwrap().display().to_string()
        };
        (demotion.score, demotion.groups.iter().map(below_root).collect())
    }

    #[test]
    fn a_tenant_gets_neither_the_score_nor_the_groups_of_the_node() {
        let (usual, beside) = (Some("0".to_owned()), vec!["revoada-tasks/programs".to_owned()]);
        assert_eq!(planned(Tenant::Program, -900, OF_NODE, ""), (usual.clone(), beside));
        assert_eq!(planned(Tenant::Command, -900, OF_NODE, ""), (usual, vec![]));
        let hybrid = "4:memory:/revoada.slice/revoada.service\n3:cpu,cpuacct:/revoada.slice/revoada.service\n";
        let (_, groups) = planned(Tenant::Program, -900, &[hybrid, OF_NODE].concat(), "cpu");
        assert_eq!(groups, ["cpu/revoada-tasks/programs"]);
    }

    #[test]
    fn the_tenant_of_a_node_without_protection_stays_as_it_is() {
        let session = "0::/user.slice/user-1000.slice/session-2.scope\n";
        assert_eq!(planned(Tenant::Program, 200, session, ""), (None, vec![]));
    }

    #[test]
    fn an_expendable_program_starts_with_a_higher_score_and_leaves_ours_alone() {
        let score = || fs::read_to_string("/proc/self/oom_score_adj").unwrap();
        let (before, mut command) = (score(), Command::new("cat"));
        Demotion::of(Tenant::Expendable).apply_to(command.arg("/proc/self/oom_score_adj"));
        let printed = String::from_utf8(command.output().unwrap().stdout).unwrap();
        let expected = before.trim().parse::<i32>().unwrap().max(500);
        assert_eq!((printed.trim().parse(), score()), (Ok(expected), before));
    }
}
