//! The checks by which a node shows what its machine can do, before anything relies on that.
//!
//! A trial does the real thing on a small scale, in the background. One that has passed holds until the machine boots or the
//! program changes, and one that has failed is repeated. The engine and the TUN device can fail at any time, so the detection
//! of drivers publishes their checks. All results are part of the node's fingerprint.

mod trials;

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use revoada_net::backoff::Backoff;
use revoada_scheduler::{MachineCheck, MachineCheckFile, MachineCheckState, NodeFingerprint};
use revoada_system::durable_file::{self, FileReaders};
use revoada_system::task;

use self::trials::{MachineTrial, TRIALS};
use crate::allocation::AgentShared;
use crate::process_table;
use crate::settings::{AgentRole, AgentSettings};

/// The first and the longest pause before a failed trial is repeated.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

fn running(name: &str) -> MachineCheck {
    MachineCheck::new(name, MachineCheckState::Running, "it has no result yet")
}

/// Returns the file for this boot and this program, without checks. It blocks.
fn empty_file(settings: &AgentSettings) -> MachineCheckFile {
    let program = settings.program.metadata();
    let program = program.map(|file| format!("{} {} {}", file.ino(), file.len(), file.mtime()));
    MachineCheckFile {
        boot: process_table::boot_id(),
        program: format!("{} {}", env!("CARGO_PKG_VERSION"), program.unwrap_or_default()),
        checks: Vec::new(),
    }
}

/// Gives a new fingerprint its checks, of which only the trials that need not run again have results. It blocks.
pub(crate) fn begin(settings: &AgentSettings, machine: &mut NodeFingerprint) {
    let bytes = std::fs::read(settings.folder.join(MachineCheckFile::NAME)).unwrap_or_default();
    let stored: MachineCheckFile = serde_json::from_slice(&bytes).unwrap_or_default();
    let present = empty_file(settings);
    let is_current = (&stored.boot, &stored.program) == (&present.boot, &present.program);
    let passed = (stored.checks.iter()).filter(|check| is_current && check.state == MachineCheckState::Passed);
    for trial in &TRIALS {
        let skipped =
            (trial.skipped)(settings).map(|why| MachineCheck::new(trial.name, MachineCheckState::Skipped, why));
        let known = skipped.or_else(|| passed.clone().find(|check| check.name == trial.name).cloned());
        machine.set_check(&known.unwrap_or_else(|| running(trial.name)));
    }
    if settings.role == AgentRole::Tasks {
        machine.set_check(&running(MachineCheck::ENGINE));
    }
}

/// Runs the trials until they have passed, and keeps the file current. Runs until it is dropped.
pub(crate) async fn keep(agent: &AgentShared) {
    let trials = futures::future::join_all(TRIALS.iter().map(|trial| prove(agent, trial)));
    tokio::join!(trials, store(agent));
}

async fn prove(agent: &AgentShared, trial: &MachineTrial) {
    let known = agent.fingerprint.borrow().check(trial.name);
    let (mut pauses, mut is_due) = (RETRY, known.is_none_or(|check| check.is_running()));
    while is_due {
        let result = tokio::time::timeout(MachineCheck::TRIAL_TIME_MAX, (trial.run)(&agent.settings)).await;
        let check = result.unwrap_or_else(|_| {
            let limit = humantime::format_duration(MachineCheck::TRIAL_TIME_MAX);
            let remedy = "look for an overload of the machine, and for errors in `dmesg`";
            MachineCheck::failed(trial.name, format!("the trial has not ended within {limit}"), remedy)
        });
        publish(agent, &check);
        is_due = check.has_failed();
        if is_due {
            agent.awaited_checks.pause(trial.name, pauses.next_pause()).await;
        }
    }
}

async fn store(agent: &AgentShared) {
    let (settings, mut machine) = (agent.settings.clone(), agent.fingerprint.subscribe());
    let mut file = task::blocking(move || empty_file(&settings)).await;
    loop {
        let checks = machine.borrow_and_update().checks();
        if checks != file.checks {
            file.checks = checks;
            let path = agent.settings.folder.join(MachineCheckFile::NAME);
            let bytes = serde_json::to_vec(&file).unwrap_or_default();
            if let Err(error) = task::blocking(move || durable_file::write(&path, &bytes, FileReaders::Owner)).await {
                tracing::debug!(%error, "cannot store the checks of the machine");
            }
        }
        if machine.changed().await.is_err() {
            return;
        }
    }
}

/// Reports the result of a check.
pub(crate) fn publish(agent: &AgentShared, check: &MachineCheck) {
    let is_new = agent.fingerprint.send_if_modified(|machine| machine.set_check(check));
    if is_new && check.has_failed() {
        tracing::warn!(
            check = check.name,
            "a check of this machine has failed: {}",
            check.detail
        );
    }
    (agent.awaited_checks.0).send_if_modified(|awaited| awaited.remove(&check.name));
}

/// Has the engine asked again, and the failed checks repeated, at once. Until then, the leader keeps their former results.
pub(crate) fn repeat(agent: &AgentShared) {
    // While the fingerprint is borrowed, no trial can pass and end unnoticed.
    let machine = agent.fingerprint.borrow();
    let checks = machine.checks().into_iter();
    let due = checks.filter(|check| check.has_failed() || check.name == MachineCheck::ENGINE);
    (agent.awaited_checks.0).send_modify(|awaited| awaited.extend(due.map(|check| check.name)));
}

/// Returns the checks, as soon as the one named `awaited` is not being repeated. Those that are count as running.
pub(crate) async fn report(agent: &AgentShared, awaited: &str) -> Vec<MachineCheck> {
    let mut all = agent.awaited_checks.0.subscribe();
    let repeated = all.wait_for(|all| !all.contains(awaited)).await.map(|all| all.clone());
    let (repeated, checks) = (repeated.unwrap_or_default(), agent.fingerprint.borrow().checks());
    let shown = |check: MachineCheck| match repeated.contains(&check.name) {
        true => running(&check.name),
        false => check,
    };
    checks.into_iter().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::SampleTask;

    #[test]
    fn only_a_trial_that_has_passed_in_this_boot_with_this_program_is_not_repeated() {
        let (sample, folder) = (SampleTask::new(serde_json::json!({})), tempfile::tempdir().unwrap());
        let settings = AgentSettings {
            folder: folder.path().to_owned(),
            ..AgentSettings::clone(&sample.task.of.settings)
        };
        let state_after = |change: fn(&mut MachineCheckFile)| {
            let mut file = empty_file(&settings);
            file.checks = vec![MachineCheck::new(MachineCheck::MODULES, MachineCheckState::Passed, "")];
            change(&mut file);
            std::fs::write(
                folder.path().join(MachineCheckFile::NAME),
                serde_json::to_vec(&file).unwrap(),
            )
            .unwrap();
            let mut machine = NodeFingerprint::default();
            begin(&settings, &mut machine);
            machine.check(MachineCheck::MODULES).unwrap().state.name()
        };
        assert_eq!(state_after(|_| ()), "passed");
        assert_eq!(state_after(|file| file.boot.push('x')), "running");
        assert_eq!(state_after(|file| file.program.push('x')), "running");
        assert_eq!(
            state_after(|file| file.checks[0].state = MachineCheckState::Failed),
            "running"
        );
    }
}
