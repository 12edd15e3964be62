//! `revoada task freeze FOLDER LIMIT_MS UID…`: the process that holds the pause of Kubernetes' Pods.
//!
//! It behaves as the one for containers does. No runtime's API can pause a Pod, so it freezes the Pod's cgroup.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use revoada_supervise::guard::PodGroups;

/// The mount point of cgroups.
const CGROUPS: &str = "/sys/fs/cgroup";
/// The interval at which it looks whether all processes have stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The line with which the process reports that all are paused. Any other is the reason why they are not.
pub(super) const PAUSED: &str = "paused";
/// The reason why a Pod is not paused within the limit.
pub(super) const NOT_STOPPING: &str = "a process does not stop";

fn record_of(agent: &Path) -> PathBuf {
    agent.join("frozen-pods")
}

fn groups_of(uids: &str) -> io::Result<PodGroups> {
    PodGroups::find(Path::new(CGROUPS))?.of_pods(&Vec::from_iter(uids.lines()))
}

/// Resumes the Pods of a pause, if there is one. It blocks.
pub(super) fn thaw_recorded(agent: &Path) -> io::Result<()> {
    let Ok(uids) = std::fs::read_to_string(record_of(agent)) else {
        return Ok(());
    };
    groups_of(&uids)?.thaw();
    std::fs::remove_file(record_of(agent))
}

fn freeze(groups: &PodGroups, deadline: Instant) -> io::Result<()> {
    while !groups.freeze()? {
        if Instant::now() >= deadline {
            return Err(io::Error::other(NOT_STOPPING));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

pub(crate) fn main(agent: &Path, limit_ms: &OsString, uids: &[OsString]) -> io::Result<()> {
    let limit = Duration::from_millis(limit_ms.to_string_lossy().parse().map_err(io::Error::other)?);
    let deadline = Instant::now() + limit;
    revoada_system::helper::cgroup::leave_service();
    let uids = Vec::from_iter(uids.iter().map(|uid| uid.to_string_lossy())).join("\n");
    let (groups, (closed, is_closed)) = (groups_of(&uids)?, std::sync::mpsc::channel());
    std::fs::write(record_of(agent), &uids)?;
    std::thread::Builder::new().spawn(move || closed.send(io::copy(&mut io::stdin(), &mut io::sink())))?;
    let frozen = freeze(&groups, deadline);
    let report = frozen.as_ref().map_or_else(ToString::to_string, |()| PAUSED.to_owned());
    if writeln!(io::stdout(), "{report}").is_ok() && frozen.is_ok() {
        drop(is_closed.recv_timeout(deadline.saturating_duration_since(Instant::now())));
    }
    groups.thaw();
    std::fs::remove_file(record_of(agent))
}
