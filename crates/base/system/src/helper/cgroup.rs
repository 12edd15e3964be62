//! The cgroups of helpers, beside the node's systemd service, all of whose processes are killed when it restarts.
//!
//! Every step here may fail: the helpers of a node without root stay in its group.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// The mount point of cgroups.
const ROOT: &str = "/sys/fs/cgroup";
/// The group of the node and of the helpers that outlive it.
pub const NODE_SLICE: &str = "revoada.slice";
/// The group in it for the helpers that have none of their own.
const HELPERS_GROUP: &str = "supervisors";
/// The reservation of one group of helpers. `packaging/revoada.slice` has room for two beside the node's.
const RESERVATION: [(&str, &str); 2] = [("memory.min", "32M"), ("cpu.weight", "1000")];

/// Writes a file of a group.
///
/// # Errors
/// The group lacks the file: each version of cgroups has its own, and only with their controllers.
pub fn set(group: &Path, file: &str, value: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(group.join(file))?;
    file.write_all(value.as_bytes())
}

/// Moves this process, which has one thread, into a group.
///
/// # Errors
/// The group does not exist, or the process may not join it.
pub fn join(group: &Path) -> io::Result<()> {
    // With v1, moving one thread does not wait for a lock of the whole machine.
    set(group, "tasks", "0").or_else(|_| set(group, "cgroup.procs", "0"))
}

/// Gives a group of helpers memory that the kernel does not reclaim, and the node's processor weight.
pub fn reserve_for_helpers(group: &Path) {
    for (file, value) in RESERVATION {
        let _ = set(group, file, value);
    }
}

fn is_in_service() -> bool {
    fs::read_to_string("/proc/self/cgroup").is_ok_and(|groups| groups.contains(".service"))
}

/// Moves this process, which has one thread, out of its node's service, if it is in one.
pub fn leave_service() {
    if is_in_service() {
        move_to(HELPERS_GROUP);
    }
}

/// Moves this process, which has one thread, to the group with this name in [`NODE_SLICE`].
pub fn move_to(name: &str) {
    // With v1, systemd finds the processes of a service in one of the last two.
    let hierarchies = &["", "unified", "systemd"][..if is_in_service() { 3 } else { 1 }];
    for hierarchy in hierarchies.iter().map(|name| Path::new(ROOT).join(name)) {
        let group = hierarchy.join(NODE_SLICE).join(name);
        if hierarchy.join("cgroup.procs").exists() && fs::create_dir_all(&group).is_ok() {
            reserve_for_helpers(&group);
            let _ = join(&group);
        }
    }
}
