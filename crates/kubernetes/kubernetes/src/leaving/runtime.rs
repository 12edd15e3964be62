//! Removes the node's own containerd from its machine, after its Pods have stopped.

use std::fs;
use std::io;
use std::path::Path;

use revoada_supervise::stop_detached;
use revoada_system::mount_table::MountTable;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::containerd::{CONTAINERD, SOCKET, STATE, is_owner};

/// Stops it, and deletes its state. Its images are in the node's folder, and are deleted with that.
pub(super) async fn remove(folder: &Path) -> io::Result<()> {
    stop_detached(CONTAINERD, folder).await?;
    if !is_owner(folder) {
        return Ok(());
    }
    // A containerd that was not running has left the shims and the root file systems of its containers.
    kill_shims()?;
    let mounts = MountTable::read()?;
    for point in mounts.newest_first().filter(|point| point.starts_with(STATE)) {
        // An earlier one may have taken it along.
        let _ = unmount(point, UnmountFlags::DETACH);
    }
    // The deletion would go through a mount, into the data of a volume.
    match MountTable::read()?
        .newest_first()
        .find(|point| point.starts_with(STATE))
    {
        Some(point) => Err(io::Error::other(format!("cannot unmount {}", point.display()))),
        None => fs::remove_dir_all(STATE),
    }
}

/// Kills the shims that containerd has started: they have its socket as their `-address`.
fn kill_shims() -> io::Result<()> {
    for entry in fs::read_dir("/proc")?.flatten() {
        let pid = entry
            .file_name()
            .to_str()
            .and_then(|name| Pid::from_raw(name.parse().ok()?));
        // Held first, so that the signal cannot reach a later process with the same id.
        let Some(process) = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()) else {
            continue;
        };
        let line = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
        if line.contains("/containerd-shim-") && line.contains(&format!("\0-address\0{SOCKET}\0")) {
            // It may have exited by itself.
            let _ = pidfd_send_signal(process, Signal::KILL);
        }
    }
    Ok(())
}
