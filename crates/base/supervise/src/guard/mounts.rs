//! Unmounts the volumes of dead Pods. The kernel may still write to a mounted one, while another machine uses it.
//!
//! A thread of its own does that, because to unmount a volume that cannot be reached may take forever. Lazy unmounting would
//! return at once, and prove nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{Builder, sleep};

use revoada_core::limits;
use revoada_system::mount_table::MountTable;
use rustix::mount::{UnmountFlags, unmount};

/// The folders in the kubelet's own below which it mounts volumes.
const VOLUMES: [&str; 2] = ["pods", "plugins"];

/// The volumes of a machine's Pods.
#[derive(Debug, Default, Clone)]
pub struct PodVolumes {
    is_asked: Arc<AtomicBool>,
    /// Number of mounted volumes after the last attempt, and one if none has ended since [`PodVolumes::keep`].
    left: Arc<AtomicUsize>,
}

impl PodVolumes {
    /// Starts the thread. `kubelet` is the kubelet's folder.
    pub fn start(kubelet: PathBuf) -> io::Result<Self> {
        let volumes = Self::default();
        volumes.keep();
        let worker = volumes.clone();
        let work = move || {
            loop {
                if worker.is_asked.load(Ordering::Acquire) {
                    let left = unmount_all(&kubelet).unwrap_or(1);
                    // Unless the volumes are in use again.
                    if worker.is_asked.load(Ordering::Acquire) {
                        worker.left.store(left, Ordering::Release);
                    }
                }
                sleep(limits::GUARD_POLL);
            }
        };
        Builder::new().name("volumes".to_owned()).spawn(work)?;
        Ok(volumes)
    }

    /// Lets Pods use them.
    pub fn keep(&self) {
        self.is_asked.store(false, Ordering::Release);
        self.left.store(1, Ordering::Release);
    }

    /// Unmounts all of them until [`PodVolumes::keep`], and returns the number of those that are left; at least one before an
    /// attempt has ended.
    pub fn unmount(&self) -> usize {
        self.is_asked.store(true, Ordering::Release);
        self.left.load(Ordering::Acquire)
    }
}

/// Unmounts all of them, and returns the number of those that are left.
fn unmount_all(kubelet: &Path) -> io::Result<usize> {
    let mounted = || MountTable::read().map(|table| volumes(&table, kubelet));
    for volume in mounted()? {
        // One that is busy is tried again.
        let _ = unmount(&volume, UnmountFlags::empty());
    }
    Ok(mounted()?.len())
}

/// Returns the mounted volumes in the order for unmounting.
fn volumes(table: &MountTable, kubelet: &Path) -> Vec<PathBuf> {
    let folders = VOLUMES.map(|folder| kubelet.join(folder));
    let is_below = |point: &&Path| {
        folders
            .iter()
            .any(|folder| point != folder && point.starts_with(folder))
    };
    table.newest_first().filter(is_below).map(Path::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_volumes_of_pods_are_unmounted_and_the_newest_first() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     2 1 8:2 / /var/lib/kubelet rw shared:1 - ext4 /dev/sda2 rw\n\
                     3 2 0:5 / /var/lib/kubelet/pods/a/volumes/x\\040y rw - tmpfs tmpfs rw\n\
                     4 3 8:3 / /var/lib/kubelet/plugins/csi/globalmount rw - ext4 /dev/sdb rw\n";
        let expected = [
            "/var/lib/kubelet/plugins/csi/globalmount",
            "/var/lib/kubelet/pods/a/volumes/x y",
        ];
        assert_eq!(
            volumes(&MountTable::parse(table.as_bytes()), Path::new("/var/lib/kubelet")),
            expected.map(PathBuf::from)
        );
    }
}
