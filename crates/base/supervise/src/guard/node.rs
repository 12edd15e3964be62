//! Two files of the node: the process id of the kubelet, which is killed before its containers because it would restart them,
//! and the note that exists while the node is fenced.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, sleep};

use parking_lot::Mutex;
use revoada_core::limits;
use revoada_system::helper::AdoptedProcess;
use rustix::process::Signal;

/// The contents of both files.
#[derive(Debug, Clone, Default)]
pub struct WatchedNode {
    kubelet: Arc<Mutex<Option<AdoptedProcess>>>,
    is_forgotten: Arc<AtomicBool>,
}

impl WatchedNode {
    /// Starts to read the files regularly. A thread of its own does that, because they are on a disk, which may hang when the
    /// kubelet has to be killed. While they cannot be read, their last contents count.
    pub fn start(kubelet: PathBuf, note: PathBuf) -> io::Result<Self> {
        let node = Self::default();
        let found = node.clone();
        let watch = move || {
            loop {
                if let Ok(noted) = AdoptedProcess::find(&kubelet) {
                    *found.kubelet.lock() = noted;
                }
                found.is_forgotten.store(is_missing(&note), Ordering::Relaxed);
                sleep(limits::GUARD_POLL);
            }
        };
        Builder::new().name("kubelet".to_owned()).spawn(watch)?;
        Ok(node)
    }

    /// Kills the kubelet, if it is running.
    pub fn kill_kubelet(&self) {
        if let Some(process) = &*self.kubelet.lock() {
            process.signal(Signal::KILL);
        }
    }

    /// Returns true if the note is missing, as after the node has left its cluster.
    pub fn is_forgotten(&self) -> bool {
        self.is_forgotten.load(Ordering::Relaxed)
    }
}

fn is_missing(path: &Path) -> bool {
    path.symlink_metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound)
}
