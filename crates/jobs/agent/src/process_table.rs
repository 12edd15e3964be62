//! The processes of this machine, as `/proc` lists them (proc_pid_stat(5)).

use std::collections::BTreeSet;
use std::fs;

use revoada_system::process_stat::{self, ProcessStat};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

/// The shortest id by which a container is searched. A shorter one could be part of another's.
const CONTAINER_ID_BYTES_MIN: usize = 32;

/// A process during one boot. Its id alone may pass to another one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessStamp {
    /// Its id.
    pub pid: i32,
    /// Time of its start, in clock ticks since the boot.
    pub start_ticks: u64,
}

impl ProcessStamp {
    /// Returns the stamp of a process that has not been reaped.
    pub fn of(pid: Pid) -> Self {
        let pid = pid.as_raw_pid();
        ProcessRow::read(pid).map_or(Self { pid, start_ticks: 0 }, |row| row.stamp)
    }

    /// Returns true if it has not exited.
    pub fn is_alive(self) -> bool {
        ProcessRow::read(self.pid).is_some_and(|row| row.stamp == self && !row.has_exited)
    }

    /// Sends it a signal, unless it has exited.
    pub fn signal(self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.pid.max(0)).filter(|_| self.is_alive()) {
            let _ = kill_process(pid, signal);
        }
    }
}

/// The state of a process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessRow {
    /// The process.
    pub stamp: ProcessStamp,
    /// Its parent.
    pub parent: i32,
    /// All its threads have exited.
    pub has_exited: bool,
    /// Its time in user mode, with that of the children that it has reaped.
    pub user_ticks: u64,
    /// The same in the kernel.
    pub system_ticks: u64,
    /// Its memory.
    pub resident_pages: u64,
}

impl ProcessRow {
    /// Reads the state of a process.
    pub fn read(pid: i32) -> Option<Self> {
        let stat = ProcessStat::read(pid).ok()?;
        Some(Self {
            stamp: ProcessStamp {
                pid,
                start_ticks: stat.start_ticks,
            },
            parent: stat.parent,
            has_exited: stat.has_exited(),
            user_ticks: stat.user_ticks + stat.children_user_ticks,
            system_ticks: stat.system_ticks + stat.children_system_ticks,
            resident_pages: stat.resident_pages,
        })
    }

    fn file(&self, name: &str) -> String {
        let bytes = fs::read(format!("/proc/{}/{name}", self.stamp.pid));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    /// Returns true if it started with all these `NAME=VALUE` in its environment, and there is at least one.
    pub fn has_environment(&self, entries: &[String]) -> bool {
        let has = |all: String| entries.iter().all(|entry| all.split('\0').any(|other| other == entry));
        !entries.is_empty() && has(self.file("environ"))
    }

    /// Returns true if this is one of its arguments.
    pub fn has_argument(&self, argument: &str) -> bool {
        self.file("cmdline").split('\0').any(|other| other == argument)
    }

    /// Returns true if it runs inside this container.
    pub fn is_in_container(&self, id: &str) -> bool {
        // The machine's own list of mounts has all containers, so it is slow to read.
        let has_marker = || !self.shares_our_mounts() && has_marker_of(&self.file("mountinfo"), id);
        id.len() >= CONTAINER_ID_BYTES_MIN && (is_cgroup_of(&self.file("cgroup"), id) || has_marker())
    }

    fn shares_our_mounts(&self) -> bool {
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
        namespace(&self.stamp.pid.to_string()).is_some_and(|theirs| Some(theirs) == namespace("self"))
    }
}

/// Returns true for the cgroups of a container, but not for those of podman's monitor of it.
fn is_cgroup_of(cgroups: &str, id: &str) -> bool {
    cgroups
        .split(['\n', '/'])
        .any(|name| name.contains(id) && !name.contains("conmon"))
}

/// Returns true if podman's file `.containerenv` is this container's. Other mounts with the id do not count: all
/// processes of the machine see the container's shared memory.
fn has_marker_of(mounts: &str, id: &str) -> bool {
    mounts.lines().any(|line| {
        let mut fields = line.split(' ').skip(3);
        fields.next().is_some_and(|source| source.contains(id))
            && matches!(fields.next(), Some("/run/.containerenv" | "/var/run/.containerenv"))
    })
}

/// Returns the processes that `is_root` accepts, and their descendants, without those that have exited.
pub(crate) fn families(is_root: &dyn Fn(&ProcessRow) -> bool) -> Vec<ProcessRow> {
    let rows = process_stat::process_ids().filter_map(ProcessRow::read);
    let (mut found, mut others): (Vec<_>, Vec<_>) = rows.filter(|row| !row.has_exited).partition(is_root);
    let mut searched = 0;
    while searched < found.len() {
        let parents: BTreeSet<i32> = found[searched..].iter().map(|row| row.stamp.pid).collect();
        searched = found.len();
        found.extend(others.extract_if(.., |row| parents.contains(&row.parent)));
    }
    found
}

/// Kills the processes that [`families`] returns. Returns true if there were any.
pub(crate) fn kill_families(is_root: &dyn Fn(&ProcessRow) -> bool) -> bool {
    let found = families(is_root);
    found.iter().for_each(|row| row.stamp.signal(Signal::KILL));
    !found.is_empty()
}

/// Returns the id of this boot of the machine.
pub(crate) fn boot_id() -> String {
    process_stat::boot_id().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_only_sees_a_container_is_not_in_it() {
        assert!(is_cgroup_of("0::/system.slice/docker-abc123.scope\n", "abc123"));
        assert!(!is_cgroup_of(
            "0::/machine.slice/libpod-conmon-abc123.scope\n",
            "abc123"
        ));
        let outside = "61 25 0:52 / /var/lib/containers/abc123/userdata/shm rw - tmpfs shm rw\n";
        let inside = "90 80 0:24 /containers/abc123/userdata/.containerenv /run/.containerenv rw - tmpfs tmpfs rw\n";
        assert!(!has_marker_of(outside, "abc123"));
        assert!(has_marker_of(inside, "abc123"));
    }

    #[test]
    fn a_stamp_does_not_match_a_later_process_with_its_id() {
        let own = ProcessStamp::of(rustix::process::getpid());
        assert!(own.is_alive());
        let start_ticks = own.start_ticks + 1;
        assert!(!ProcessStamp { start_ticks, ..own }.is_alive());
    }
}
