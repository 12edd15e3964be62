//! The guard of a machine: a process that kills the machine's Pods when nobody answers its node's renewals.
//!
//! It outlives the node's process, because a node that has crashed renews nothing, and its Pods would run on while others
//! start them elsewhere. `revoada_core::fencing` decides, and this module acts. It uses plain threads and no runtime, and
//! waits for no disk after its start. Rejected: a thread of the node, which ends with it, and a unit of systemd, which not
//! every machine has.
//!
//! To try the reset by a watchdog on a virtual machine, run `modprobe softdog`, set `watchdog: /dev/watchdog`, start an
//! annotated Pod, and stop the guard with `kill -STOP`, together with the node, which would replace it.
//! The machine should restart after 4 s.

mod folder;
mod groups;
mod link;
mod mounts;
mod node;
mod proof;
mod protection;
mod stalled_volumes;
mod termination;
#[cfg(test)]
mod tests;
#[expect(unsafe_code, reason = "the system calls of watchdogs have no safe form")]
mod watchdog;

use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;

use revoada_core::error::ErrorChain;
use revoada_core::fencing::{FenceGuard, FenceLease, GuardReport, GuardState, LEASE_VERSION};
use revoada_core::limits;

pub use folder::{GuardFolder, boot_time};
pub use groups::PodGroups;
pub use link::{GuardLink, GuardedNodeFiles, provide_guard};
pub use mounts::PodVolumes;
use node::WatchedNode;
pub use protection::prefer_this_process;
pub use stalled_volumes::AbortVolumes;
use stalled_volumes::VolumeAborter;
use termination::TerminationRequest;
pub use watchdog::{RESET_WITHIN, ResetTimer, WatchdogDevice};

/// Everything that a guard needs to know.
#[derive(Debug)]
pub struct GuardSetup {
    /// The folder of the lease and the report, in `/run`.
    pub folder: PathBuf,
    /// The file in which the node notes the kubelet's process id.
    pub kubelet: PathBuf,
    /// The file that exists while the node is fenced.
    pub note: PathBuf,
    /// The kubelet's own folder, below which it mounts the volumes of Pods.
    pub volumes: PathBuf,
    /// The mount point of cgroups. All Pods below it are killed.
    pub cgroups: PathBuf,
    /// The watchdog device that resets the machine if something cannot be killed or unmounted.
    pub watchdog: Option<PathBuf>,
    /// A program that runs until it is killed or its input ends. The guard proves with it that it can kill.
    pub target: Command,
    /// Cuts the mirrored volumes off when a session ends.
    pub abort_volumes: AbortVolumes,
}

/// The reason why a guard cannot start, so that work on this machine cannot be fenced.
#[derive(Debug, thiserror::Error)]
#[error("the guard cannot {task}")]
pub struct GuardStartError {
    task: String,
    source: io::Error,
}

/// Guards this machine until there is nothing left to guard. The first report is written after the proof
/// that it can kill.
pub fn run(mut setup: GuardSetup) -> Result<(), GuardStartError> {
    let failed = |task: &str| {
        let task = task.to_owned();
        move |source| GuardStartError { task, source }
    };
    let folder = GuardFolder::open(&setup.folder).map_err(failed("read the boot id"))?;
    // The name in lists of processes, where it would be `exe`.
    let _ = rustix::thread::set_name(c"revoada-guard");
    // One that it cannot read would never run out.
    folder.lease().map_err(failed("read the lease"))?;
    let ended = folder.report().ok().flatten().and_then(|report| report.ended());
    let unprotected = protection::prefer_this_process();
    let own = protection::move_to_own_groups(&setup.cgroups).map_err(failed("move to its own cgroup"))?;
    proof::prove(&own, &mut setup.target).map_err(failed("kill a process in a cgroup"))?;
    let mut guard = GuardProcess {
        folder,
        node: WatchedNode::start(setup.kubelet, setup.note).map_err(failed("start a thread"))?,
        volumes: PodVolumes::start(setup.volumes).map_err(failed("start a thread"))?,
        aborter: VolumeAborter::start(setup.abort_volumes).map_err(failed("start a thread"))?,
        termination: TerminationRequest::listen().map_err(failed("listen for signals"))?,
        cgroups: setup.cgroups,
        watchdog: None,
        decision: FenceGuard::new(ended),
        state: GuardState::Open,
        left: None,
        unprotected,
    };
    // Last, because the machine is reset if the guard exits after that.
    if let Some(path) = setup.watchdog {
        let opened = WatchdogDevice::open(&path).map_err(failed(&format!("use the watchdog {}", path.display())))?;
        guard.watchdog = Some(Box::new(opened));
    }
    while !guard.may_exit() {
        let lease = guard.check();
        sleep(lease.map_or(limits::GUARD_POLL, |lease| lease.timing.look.min(limits::GUARD_POLL)));
    }
    // Some watchdogs cannot be stopped, and reset the machine.
    drop(guard.watchdog.map(ResetTimer::disarm));
    Ok(())
}

struct GuardProcess {
    folder: GuardFolder,
    node: WatchedNode,
    volumes: PodVolumes,
    aborter: VolumeAborter,
    termination: TerminationRequest,
    cgroups: PathBuf,
    watchdog: Option<Box<dyn ResetTimer>>,
    decision: FenceGuard,
    state: GuardState,
    /// Number of processes and volumes that remain after the last kill.
    left: Option<usize>,
    unprotected: Vec<String>,
}

impl GuardProcess {
    /// Reads the lease, does what that demands, and reports it. Returns the lease.
    fn check(&mut self) -> Option<FenceLease> {
        let mut problem = None;
        let mut note = |error: io::Error| problem = Some(ErrorChain(&error).to_string());
        let lease = self.folder.lease().map_err(&mut note).ok().flatten();
        let looked = boot_time();
        let order = self.decision.look(looked, lease.as_ref(), self.left);
        if order.state != GuardState::Open {
            self.node.kill_kubelet();
        }
        if order.state == GuardState::Stopping && self.state == GuardState::Open {
            let asked = PodGroups::find(&self.cgroups).and_then(|pods| pods.terminate());
            asked.unwrap_or_else(&mut note);
        }
        if order.state.is_over() && !self.state.is_over() {
            self.aborter.abort();
        }
        self.state = order.state;
        if !order.state.is_over() {
            self.volumes.keep();
        }
        // At least one process may be left if nobody can tell.
        self.left = order
            .state
            .is_over()
            .then(|| self.kill().map_err(&mut note).unwrap_or(1));
        if let Some(watchdog) = self.watchdog.as_mut().filter(|_| order.feeds_watchdog) {
            watchdog.feed().unwrap_or_else(&mut note);
        }
        let report = GuardReport {
            lease_version: LEASE_VERSION,
            looked,
            state: order.state,
            session: self.decision.session(),
            left: self.left,
            problem,
            unprotected: self.unprotected.clone(),
        };
        // The node notices a report that is too old.
        let _ = self.folder.publish(&report);
        lease
    }

    /// Kills all Pods, and then unmounts their volumes. Returns the number of those that are left.
    fn kill(&self) -> io::Result<usize> {
        match PodGroups::find(&self.cgroups)?.kill()? {
            0 => Ok(self.volumes.unmount()),
            left => Ok(left),
        }
    }

    /// Returns true if nothing is left to guard. While the machine shuts down, that is once its Pods have stopped: until then,
    /// an exit would let them run on if the node has exited as well.
    fn may_exit(&self) -> bool {
        let is_empty = || {
            PodGroups::find(&self.cgroups)
                .and_then(|pods| pods.count())
                .is_ok_and(|left| left == 0)
        };
        self.folder.is_released()
            || self.state == GuardState::Closed && self.node.is_forgotten()
            || self.termination.has_arrived() && is_empty()
    }
}
