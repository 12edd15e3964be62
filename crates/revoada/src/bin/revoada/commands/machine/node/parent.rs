//! The parent of a node that has switched programs: it starts each choice, and goes back if one fails its trial.
//!
//! It counts checks instead of time, so a machine that was suspended fails no trial. Outside a trial it only passes
//! signals and the exit code on. Rejected: restarting the node after other failures too, which is the task of systemd.

use std::fs;
use std::io;
use std::time::Duration;

use revoada::node::program_upgrade::{ChoiceStage, ProgramChoice, ProgramFolder, silence_max, trial_time_max};
use revoada_core::error::ErrorKind;
use revoada_store::locked_file::{LockRefusal, LockedFile};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process};
use tokio::signal::unix::{self, SignalKind, signal};

use super::launcher::{EXIT_STOP_REQUESTED, EXIT_SWITCH, LaunchStep, NodeLauncher, already_runs};
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// The interval at which the parent checks a program on trial.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Stores a choice. A full disk must not keep a node from going back, so a failure is only logged.
pub fn store(programs: &ProgramFolder, choice: &ProgramChoice) -> bool {
    let stored = programs.choose(choice);
    stored
        .inspect_err(|error| tracing::error!(%error, "cannot store which program this node runs"))
        .is_ok()
}

/// Runs the node as a child, until it ends for another reason than a switch or a failed trial.
pub async fn run(launcher: &NodeLauncher) -> CommandOutcome {
    let failed = |error: io::Error| CliError::because(ErrorKind::Unavailable, "cannot restart this node", &error);
    let programs = &launcher.programs;
    let mut signals = ParentSignals::listen().map_err(failed)?;
    let _lock = lock(programs)
        .map_err(failed)?
        .ok_or_else(|| already_runs(&programs.launcher_pid()))?;
    let mut choice = programs
        .choice()
        .ok_or(io::ErrorKind::NotFound.into())
        .map_err(failed)?;
    loop {
        if choice.stage == ChoiceStage::Due {
            choice.stage = ChoiceStage::Trying;
            if !store(programs, &choice) {
                choice.fail("cannot write to the node's folder".to_owned());
            }
        }
        let step = LaunchStep::Enter {
            parent: std::process::id(),
            program: choice.program,
        };
        let child = launcher.own_command(step).spawn().map(|child| Pid::from_child(&child));
        let mut trial = (choice.stage == ChoiceStage::Trying).then(|| ProgramTrial::of(&choice));
        let status = signals.wait(child.map_err(failed)?, programs, &mut trial).await;
        let has_code = |code: u8| status.exit_status() == Some(code.into());
        if signals.is_stopping || has_code(EXIT_STOP_REQUESTED) {
            return Ok(exit_of(status));
        }
        let stored = programs.choice();
        let has_passed = stored.as_ref().is_some_and(|stored| stored.stage == ChoiceStage::Kept);
        let trial = trial.filter(|trial| !has_passed || trial.verdict.is_some());
        // A program on trial may have chosen the former one before it failed.
        let is_switch = has_code(EXIT_SWITCH) || trial.is_some();
        match (
            stored.filter(|stored| is_switch && stored.program != choice.program),
            trial,
        ) {
            (Some(stored), _) => choice = stored,
            (None, Some(trial)) => {
                choice.fail(trial.verdict.unwrap_or_else(|| describe(status)));
                store(programs, &choice);
            }
            (None, None) => return Ok(exit_of(status)),
        }
    }
}

/// Locks the launcher's file, and writes the process id into it; none if another process has it.
fn lock(programs: &ProgramFolder) -> io::Result<Option<LockedFile>> {
    let lock = match LockedFile::open(&programs.launcher_pid()) {
        Ok(lock) => lock,
        Err(LockRefusal::Held { .. }) => return Ok(None),
        Err(LockRefusal::Failed(error)) => return Err(error),
    };
    if let Err(error) = lock.write_owner(&std::process::id().to_string()) {
        tracing::warn!(%error, "cannot write the process id of the node's parent");
    }
    Ok(Some(lock))
}

fn describe(status: WaitStatus) -> String {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => format!("the new program exited with code {code} during its trial"),
        (_, signal) => format!(
            "signal {} terminated the new program during its trial",
            signal.unwrap_or(0)
        ),
    }
}

/// Returns the node's exit code as a shell would.
fn exit_of(status: WaitStatus) -> CommandExit {
    let code = match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) if [EXIT_STOP_REQUESTED, EXIT_SWITCH].map(i32::from).contains(&code) => 0,
        (Some(code), _) => code,
        (_, Some(signal)) if signal == Signal::TERM.as_raw() => 0,
        (_, signal) => 128 + signal.unwrap_or(0),
    };
    CommandExit::Code(u8::try_from(code).unwrap_or(u8::MAX))
}

/// The judgement of a program on trial.
struct ProgramTrial {
    length: Duration,
    heartbeat: Option<Vec<u8>>,
    age: Duration,
    silence: Duration,
    /// The reason why the parent has killed it.
    verdict: Option<String>,
}

impl ProgramTrial {
    fn of(choice: &ProgramChoice) -> Self {
        Self {
            length: Duration::from_millis(choice.trial_ms),
            heartbeat: None,
            age: Duration::ZERO,
            silence: Duration::ZERO,
            verdict: None,
        }
    }

    /// Notes the heartbeat at one check. Returns true if the program has failed.
    fn check(&mut self, heartbeat: Vec<u8>) -> bool {
        self.age += POLL_INTERVAL;
        self.silence += POLL_INTERVAL;
        if self.heartbeat.as_ref().is_some_and(|before| *before != heartbeat) {
            self.silence = Duration::ZERO;
        }
        self.heartbeat = Some(heartbeat);
        if self.silence >= silence_max(self.length) {
            let seconds = self.silence.as_secs();
            self.verdict = Some(format!("the new program did not serve for {seconds} s, and was killed"));
        } else if self.age >= trial_time_max(self.length) {
            let seconds = self.age.as_secs();
            self.verdict = Some(format!("the new program did not pass its trial within {seconds} s"));
        }
        self.verdict.is_some()
    }
}

struct ParentSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    child: unix::Signal,
    /// The parent was asked to stop.
    is_stopping: bool,
}

impl ParentSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            child: signal(SignalKind::child())?,
            is_stopping: false,
        })
    }

    /// Waits until the child has ended. Clears `trial` when the child passes it, and kills a child that fails it.
    async fn wait(&mut self, child: Pid, programs: &ProgramFolder, trial: &mut Option<ProgramTrial>) -> WaitStatus {
        // The child is not reaped yet, so its id is its own, and a signal can only come too late.
        let send = |signal| kill_process(child, signal).unwrap_or_default();
        loop {
            // The other children are those that the node had started before it became the parent.
            while let Ok(Some((ended, status))) = rustix::process::wait(WaitOptions::NOHANG) {
                if ended == child {
                    return status;
                }
            }
            let is_judged = trial.as_ref().is_some_and(|trial| trial.verdict.is_none());
            let is_asked = tokio::select! {
                _ = self.child.recv() => continue,
                _ = self.interrupt.recv() => true,
                _ = self.terminate.recv() => true,
                () = tokio::time::sleep(POLL_INTERVAL), if is_judged => false,
            };
            if is_asked {
                self.is_stopping = true;
                send(Signal::TERM);
            } else if programs
                .choice()
                .is_some_and(|choice| choice.stage == ChoiceStage::Kept)
            {
                *trial = None;
            } else if let Some(trial) = trial
                && trial.check(fs::read(programs.heartbeat()).unwrap_or_default())
            {
                send(Signal::KILL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdict on a program on trial for a minute, whose heartbeat ends after so many checks.
    fn verdict(beats: u32) -> (u64, String) {
        let mut trial = ProgramTrial {
            length: Duration::from_secs(60),
            heartbeat: None,
            age: Duration::ZERO,
            silence: Duration::ZERO,
            verdict: None,
        };
        assert!((0..10_000).any(|poll: u32| trial.check(poll.min(beats).to_le_bytes().to_vec())));
        (trial.age.as_secs(), trial.verdict.unwrap())
    }

    #[test]
    fn a_program_is_killed_when_its_heartbeat_stops_or_its_trial_times_out() {
        let silent = "the new program did not serve for 60 s, and was killed".to_owned();
        assert_eq!(verdict(0), (60, silent.clone()));
        assert_eq!(verdict(80), (80, silent));
        assert!(verdict(u32::MAX).1.contains("did not pass its trial within 360 s"));
    }
}
