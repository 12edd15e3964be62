//! Processes that are identified by a variable in their environment, which their children inherit.
//!
//! They run in containers, and the host sees the processes of all its containers. Rejected: asking the engine for the
//! process of a command; podman reports it only after the command has started, and Docker reports another PID.

use std::fs;
use std::time::Instant;

use rustix::fd::OwnedFd;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::limits::{CONTAINERS_MARKED_EVERY, CONTAINERS_MARKED_MAX};

/// Kills every process whose environment contains `mark`, a variable with its value. Blocks until they are gone: one
/// may only be about to start, so while none is found the search goes on for some time.
pub(super) fn end_marked(mark: &str) {
    let until = Instant::now() + CONTAINERS_MARKED_MAX;
    let mut were_there = false;
    while Instant::now() < until {
        let marked = marked(mark);
        if were_there && marked.is_empty() {
            return;
        }
        were_there |= !marked.is_empty();
        for process in marked {
            // The process may have exited by itself.
            let _ = pidfd_send_signal(process, Signal::KILL);
        }
        std::thread::sleep(CONTAINERS_MARKED_EVERY);
    }
}

fn marked(mark: &str) -> Vec<OwnedFd> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let marked = processes.filter_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        // Opened before the check: the kernel may reuse a PID.
        let process = pidfd_open(Pid::from_raw(number)?, PidfdFlags::empty()).ok()?;
        let environment = fs::read(entry.path().join("environ")).ok()?;
        let mut variables = environment.split(|byte| *byte == 0);
        variables.any(|variable| variable == mark.as_bytes()).then_some(process)
    });
    marked.collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    #[test]
    fn what_has_the_mark_is_ended_and_nothing_else() {
        let start = |value: &str| {
            let mut command = Command::new("sleep");
            command.arg("1000").env("REVOADA_TEST_MARK", value).spawn().unwrap()
        };
        let value = std::process::id().to_string();
        let (mut marked, mut other) = (start(&value), start("another"));
        let waited = std::thread::spawn(move || marked.wait().unwrap());
        end_marked(&format!("REVOADA_TEST_MARK={value}"));
        assert_eq!(waited.join().unwrap().signal(), Some(9));
        assert_eq!(other.try_wait().unwrap(), None);
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
