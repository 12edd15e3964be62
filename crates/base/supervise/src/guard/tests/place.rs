//! A cgroup of a test's own, and the processes in it.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use test_machines::{not_run, wait_until};

const SOON: Duration = Duration::from_secs(60);

/// Waits for a condition.
pub fn until<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    wait_until(what, SOON, check).unwrap()
}

/// The hierarchies that tests use.
#[derive(Debug, Clone, Copy)]
pub enum TestHierarchy {
    /// Cgroup v1, where a tree can be frozen.
    Freezer,
    /// Cgroup v1, where it cannot.
    Pids,
    /// Cgroup v2.
    Unified,
}

impl TestHierarchy {
    fn root(self) -> &'static Path {
        let root = |path| Path::new(path);
        match self {
            Self::Freezer => root("/sys/fs/cgroup/freezer"),
            Self::Pids => root("/sys/fs/cgroup/pids"),
            Self::Unified if root("/sys/fs/cgroup/cgroup.controllers").exists() => root("/sys/fs/cgroup"),
            Self::Unified => root("/sys/fs/cgroup/unified"),
        }
    }
}

/// A cgroup that stands for the mount point of a machine. Its processes are killed, and it is removed, when it is dropped.
pub struct TestCgroup(pub PathBuf);

impl TestCgroup {
    /// Makes one, or reports that `test` cannot run here.
    pub fn new(test: &str, hierarchy: TestHierarchy) -> Option<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let root = hierarchy.root();
        if !geteuid().is_root() {
            not_run(test, "it needs root");
            return None;
        }
        if !root.join("cgroup.procs").exists() {
            not_run(test, &format!("it needs {}", root.display()));
            return None;
        }
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let group = root.join(format!("revoada-test-{}-{count}", std::process::id()));
        fs::create_dir(&group).unwrap();
        Some(Self(group))
    }

    /// Starts a shell script in the group `name`, which is made if it is missing.
    pub fn start(&self, name: &str, script: &str) -> Child {
        let group = self.0.join(name);
        fs::create_dir_all(&group).unwrap();
        let script = format!("echo 0 >{}/cgroup.procs\n{script}", group.display());
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &script]).stdin(Stdio::null()).spawn().unwrap()
    }

    /// Returns the processes in the group `name` and below it.
    pub fn processes(&self, name: &str) -> Vec<i32> {
        let mut pids = Vec::new();
        let mut open = vec![self.0.join(name)];
        while let Some(group) = open.pop() {
            let listed = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            pids.extend(listed.lines().filter_map(|pid| pid.parse::<i32>().ok()));
            let entries = fs::read_dir(&group).into_iter().flatten().flatten();
            open.extend(entries.filter(|entry| entry.path().is_dir()).map(|entry| entry.path()));
        }
        pids
    }

    /// Removes a group and those below it. A frozen process would not exit before that.
    fn remove(group: &Path) {
        if let Ok(mut state) = OpenOptions::new().write(true).open(group.join("freezer.state")) {
            let _ = state.write_all(b"THAWED");
        }
        let entries = fs::read_dir(group).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.path().is_dir()) {
            Self::remove(&entry.path());
        }
        let _ = fs::remove_dir(group);
    }
}

impl Drop for TestCgroup {
    fn drop(&mut self) {
        drop(wait_until("the group is removed", SOON, || {
            for pid in self.processes("").into_iter().filter_map(Pid::from_raw) {
                let _ = kill_process(pid, Signal::KILL);
            }
            Self::remove(&self.0);
            !self.0.exists()
        }));
    }
}
