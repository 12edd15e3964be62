//! The guard of exclusive tasks: one process that feeds the machine's watchdog while any of them runs.
//!
//! The agent tells it each run and each renewal. Past a lease's `kill` it kills that run itself, since the supervisor
//! may hang, and past `starve` it stops feeding while a process is left. It exits, and stops the timer, when nothing is
//! left to guard. Rejected: feeding by the supervisors, because a watchdog device has one user.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use revoada_supervise::guard::{ResetTimer, WatchdogDevice};
use rustix::process::Signal;
use rustix::time::Timespec;

use super::link::HelperLink;
use super::protocol::{LineConnection, TaskRun, line};
use crate::clock::boot_time_ms;
use crate::settings::AgentSettings;
use crate::system;

/// The socket of the guard, in the agent's folder.
const SOCKET: &str = "guard.socket";
/// The interval at which the guard checks the leases.
const POLL_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};
/// Time for which the agent waits for the guard's greeting.
const GREETING_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(5);
/// The greeting of a guard that holds the watchdog. Any other is the reason why it does not.
const READY: &str = "ready";

/// Connects to the guard, and starts it if there is none and `may_start` agrees. Only one call may run at a time.
pub(crate) async fn connect(
    settings: &AgentSettings,
    device: &Path,
    may_start: &(dyn Fn() -> bool + Sync),
) -> Result<HelperLink, String> {
    let socket = settings.folder.join(SOCKET);
    let greeted = async {
        // One that exits just now closes the connection, after it has closed the device.
        if let Some(mut link) = HelperLink::connect(&socket).await?
            && let Some(greeting) = link.receive().await
        {
            return Ok(Some((link, greeting)));
        }
        if !may_start() {
            return Ok(None);
        }
        let mut link = HelperLink::start(&settings.program, "guard", device, socket).await?;
        let greeting = link.receive().await.ok_or(io::ErrorKind::UnexpectedEof)?;
        io::Result::Ok(Some((link, greeting)))
    };
    let reason = match tokio::time::timeout(GREETING_TIME_MAX, greeted).await {
        Ok(Ok(Some((link, greeting)))) if greeting == READY => return Ok(link),
        Ok(Ok(Some((_, reason)))) => reason,
        Ok(Ok(None)) => return Err("an exclusive task has outlived its lease; waiting for the watchdog".to_owned()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "its guard is not responding".to_owned(),
    };
    Err(format!(
        "an exclusive task needs the watchdog {device:?}, which cannot be used: {reason}; check `watchdog` in the node's configuration"
    ))
}

/// Tells the guard about a run and its lease. A run with an exit needs no more guarding.
pub(crate) fn announce(link: &mut HelperLink, run: &TaskRun) {
    let mut run = run.clone();
    // The guard runs no commands, and a short line is sent whole or not at all.
    if let Some(container) = &mut run.container {
        (container.signal, container.remove) = Default::default();
        (container.check_memory, container.attach_again) = (None, None);
    }
    link.offer(&line(&run));
}

/// The runs whose processes may be alive, by their numbers.
#[derive(Default)]
struct GuardedRuns(BTreeMap<u64, TaskRun>);

impl GuardedRuns {
    fn accept(&mut self, mut run: TaskRun) {
        let known = self.0.remove(&run.number);
        run.lease = run.lease.max(known.and_then(|known| known.lease));
        if run.exit.is_none() {
            // The end of the run before may have gone unannounced, and killing that one would hit this one.
            self.0
                .retain(|_, before| before.container.is_some() || before.markers != run.markers);
            self.0.insert(run.number, run);
        }
    }

    /// Kills the runs whose leases are over, by `kill`, which returns true if one had processes. Returns true if the
    /// watchdog is fed.
    fn check(&mut self, now_ms: u64, kill: &dyn Fn(&TaskRun) -> bool) -> bool {
        self.0
            .retain(|_, run| run.lease.is_some_and(|lease| now_ms < lease.kill_at_ms || kill(run)));
        self.0
            .values()
            .filter_map(|run| run.lease)
            .all(|lease| now_ms < lease.starve_at_ms)
    }
}

/// Runs `revoada task guard DEVICE`.
pub(crate) fn guard_main(device: &Path) -> io::Result<()> {
    let listener = super::detach_from_node(c"revoada-guard")?;
    // An exit would reset the machine. At a shutdown the supervisors stop their tasks, and then nothing is left to
    // guard.
    let _signals = system::receive_signals(&[Signal::TERM, Signal::INT, Signal::HUP])?;
    revoada_supervise::guard::prefer_this_process();
    let mut first = LineConnection::new(listener.accept()?.0);
    listener.set_nonblocking(true)?;
    let mut watchdog = WatchdogDevice::open_for_a_while(device).inspect_err(|error| {
        first.send(format!("{error}\n").as_bytes());
    })?;
    let (mut connections, mut runs, mut new) = (Vec::new(), GuardedRuns::default(), Some(first));
    while new.is_some() || !connections.is_empty() || !runs.0.is_empty() {
        connections.extend(new.take_if(|new| new.send(format!("{READY}\n").as_bytes())));
        let mut files: Vec<_> = connections.iter().map(|link| link.stream.as_fd()).collect();
        files.push(listener.as_fd());
        let mut ready = super::readable(&files, Some(&POLL_INTERVAL)).into_iter();
        connections.retain_mut(|link| {
            let lines = if ready.next() == Some(true) {
                link.receive()
            } else {
                Ok(Vec::new())
            };
            let announced = lines
                .iter()
                .flatten()
                .filter_map(|line| serde_json::from_slice(line).ok());
            announced.for_each(|run| runs.accept(run));
            lines.is_ok()
        });
        if runs.check(boot_time_ms(), &TaskRun::fence) {
            drop(watchdog.feed());
        }
        new = revoada_net::listener::accept_waiting(&listener).map(LineConnection::new);
    }
    Box::new(watchdog).disarm()
}

#[cfg(test)]
mod tests {
    use super::super::protocol::{LeaseDeadlines, TaskExit};
    use super::*;

    fn guarded() -> (GuardedRuns, TaskRun) {
        let run = TaskRun {
            lease: Some(LeaseDeadlines {
                stop_at_ms: 9,
                kill_at_ms: 14,
                starve_at_ms: 15,
            }),
            ..TaskRun::default()
        };
        let mut runs = GuardedRuns::default();
        runs.accept(run.clone());
        (runs, run)
    }

    #[test]
    fn the_watchdog_starves_only_while_a_process_survives_its_lease() {
        let (mut runs, _) = guarded();
        assert!(runs.check(13, &|_| panic!("the lease has time left")));
        assert!(runs.check(14, &|_| true));
        assert!(!runs.check(15, &|_| true));
        assert!(runs.check(16, &|_| false));
        assert!(runs.0.is_empty());
    }

    #[test]
    fn the_next_run_of_a_task_takes_the_place_of_one_whose_end_was_not_announced() {
        let (mut runs, run) = guarded();
        let markers = vec!["another task".to_owned()];
        runs.accept(TaskRun {
            number: 1,
            markers,
            ..run.clone()
        });
        runs.accept(TaskRun { number: 2, ..run });
        assert_eq!(runs.0.keys().collect::<Vec<_>>(), [&1, &2]);
    }

    #[test]
    fn a_run_that_has_ended_is_not_killed_when_its_lease_ends() {
        let (mut runs, run) = guarded();
        let exit = Some(TaskExit::default());
        runs.accept(TaskRun { exit, ..run });
        assert!(runs.check(20, &|_| panic!("its cgroup is that of the next run")));
    }
}
