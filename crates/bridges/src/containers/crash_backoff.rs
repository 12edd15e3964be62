//! Back-off for containers that keep crashing.
//!
//! systemd restarts a container by itself, after a second; that also works while this process is down. For a container
//! that keeps crashing a drop-in beside the unit sets a longer pause: ten seconds, twenty, up to five minutes, as in
//! Kubernetes. A container that ran for ten minutes starts at the beginning again. Rejected: `RestartSteps=`, which
//! needs systemd 254, and which never returns to the short pause.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_net::backoff::Backoff;
use tokio::time::Instant;

use super::status::UnitState;
use crate::limits::{CONTAINERS_CALM_AFTER, CONTAINERS_CRASH_PAUSE, CONTAINERS_CRASH_PAUSE_MAX};
use crate::systemd::units::UnitFile;

/// The pauses before the restarts of a container that keeps failing.
pub(crate) const CRASH_BACKOFF: Backoff = Backoff::new(CONTAINERS_CRASH_PAUSE, CONTAINERS_CRASH_PAUSE_MAX);

/// Returns the name of the drop-in that sets a unit's restart pause.
pub(crate) fn drop_in(unit: &str) -> String {
    format!("{unit}.d/50-pause.conf")
}

/// Consecutive crashes of one container.
///
/// systemd counts restarts for as long as the unit is loaded, and never starts again at zero. So the record of a stable
/// container stays, and its next crash is the first of a new row.
#[derive(Debug)]
struct ContainerCrashes {
    /// systemd's count of restarts at the last crash.
    restarts: u64,
    /// Crashes in a row; 0 for a container that counts as stable.
    row: u32,
    running_since: Option<Instant>,
}

impl ContainerCrashes {
    /// Returns the record of a container that was restarted so often before this process observed it.
    fn before(restarts: u64) -> Self {
        Self {
            restarts: restarts.saturating_sub(1),
            row: u32::try_from(restarts).unwrap_or(u32::MAX),
            running_since: None,
        }
    }
}

/// Crash records of a Pod's containers, by unit.
#[derive(Debug, Default)]
pub(crate) struct CrashLoops(BTreeMap<String, ContainerCrashes>);

/// Change to a unit's restart pause.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RestartPauseChange {
    /// Write this drop-in, which sets a new pause.
    Wait(UnitFile),
    /// Remove the drop-in of this name.
    Calm(String),
}

impl CrashLoops {
    /// Takes in the state of a unit, and returns the change that it calls for.
    pub(crate) fn look(&mut self, unit: &str, state: &UnitState, now: Instant) -> Option<RestartPauseChange> {
        if state.sub == "auto-restart" {
            let crashes = (self.0.entry(unit.to_owned())).or_insert_with(|| ContainerCrashes::before(state.restarts));
            crashes.running_since = None;
            if crashes.row == 0 || crashes.restarts != state.restarts {
                crashes.restarts = state.restarts;
                crashes.row = crashes.row.saturating_add(1);
            }
            let pause = pause(crashes.row)?;
            return Some(RestartPauseChange::Wait(UnitFile {
                name: drop_in(unit),
                notes: Vec::new(),
                text: format!("[Service]\nRestartSec={}\n", pause.as_secs()),
            }));
        }
        if state.restarts > 0 && !self.0.contains_key(unit) {
            self.0.insert(unit.to_owned(), ContainerCrashes::before(state.restarts));
        }
        let crashes = self.0.get_mut(unit).filter(|crashes| crashes.row > 0)?;
        if state.active != "active" {
            crashes.running_since = None;
            return None;
        }
        let since = *crashes.running_since.get_or_insert(now);
        if now.duration_since(since) < CONTAINERS_CALM_AFTER {
            return None;
        }
        (crashes.row, crashes.running_since) = (0, None);
        Some(RestartPauseChange::Calm(drop_in(unit)))
    }

    /// Returns the time at which a container may count as stable, even if no signal arrives.
    pub(crate) fn next_check(&self) -> Option<Instant> {
        let since = self.0.values().filter_map(|crashes| crashes.running_since);
        since.min().map(|since| since + CONTAINERS_CALM_AFTER)
    }
}

/// Returns the restart pause after the last of `row` crashes; none for the first. It follows from the number, because
/// systemd's count outlives this process.
fn pause(row: u32) -> Option<Duration> {
    Some(CRASH_BACKOFF.pause_after(row.checked_sub(2)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_waits_longer_each_time_and_is_forgiven_when_it_runs() {
        let mut loops = CrashLoops::default();
        let start = Instant::now();
        let state = |sub: &str, active: &str, restarts| UnitState {
            active: active.into(),
            sub: sub.into(),
            restarts,
            ..UnitState::default()
        };
        let mut waits = |restarts| match loops.look("a.service", &state("auto-restart", "activating", restarts), start)
        {
            Some(RestartPauseChange::Wait(file)) => file.text.lines().nth(1).map(str::to_owned),
            other => {
                assert_eq!(other, None);
                None
            }
        };
        let told: Vec<_> = [0, 1, 2, 3, 6].into_iter().map(&mut waits).collect();
        let seconds = |seconds: u32| Some(format!("RestartSec={seconds}"));
        assert_eq!(told, [None, seconds(10), seconds(20), seconds(40), seconds(80)]);
        let runs = state("running", "active", 6);
        assert_eq!(loops.look("a.service", &runs, start), None);
        assert!(matches!(
            loops.look("a.service", &runs, start + CONTAINERS_CALM_AFTER),
            Some(RestartPauseChange::Calm(_))
        ));
        assert_eq!(loops.look("a.service", &runs, start + CONTAINERS_CALM_AFTER), None);
        assert_eq!(loops.next_check(), None);
    }

    #[test]
    fn a_crash_after_a_calm_time_is_the_first_again_though_systemd_counts_on() {
        let start = Instant::now();
        let state = |sub: &str, active: &str, restarts| UnitState {
            active: active.into(),
            sub: sub.into(),
            restarts,
            ..UnitState::default()
        };
        let crashed = |restarts| state("auto-restart", "activating", restarts);
        let runs = state("running", "active", 7);
        let mut seen_to_crash = CrashLoops::default();
        seen_to_crash.look("a.service", &crashed(6), start);
        // The other one is of a process that has started since the last crash.
        for mut loops in [seen_to_crash, CrashLoops::default()] {
            assert_eq!(loops.look("a.service", &runs, start), None);
            let calm = start + CONTAINERS_CALM_AFTER;
            assert_eq!(loops.next_check(), Some(calm));
            let forgiven = loops.look("a.service", &runs, calm);
            assert_eq!(forgiven, Some(RestartPauseChange::Calm(drop_in("a.service"))));
            assert_eq!(loops.look("a.service", &crashed(7), calm), None);
            let Some(RestartPauseChange::Wait(second)) = loops.look("a.service", &crashed(8), calm) else {
                panic!("the second crash in a row is followed by a pause");
            };
            assert!(second.text.ends_with("RestartSec=10\n"), "{}", second.text);
        }
    }
}
