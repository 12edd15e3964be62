//! The decision whether a task that has ended restarts, and when: Nomad's `restart` block.

use std::time::Duration;

use revoada_net::backoff::Backoff;
use revoada_scheduler::{JobType, RestartPolicy, RestartedExits, TaskGroup, TaskSpec};
use serde::{Deserialize, Serialize};

use super::events::duration_text;

/// The shortest delay before a restart. It doubles with each one in the interval, so that `delay = "0s"` is no storm.
const DELAY_FLOOR: Backoff = Backoff::new(Duration::from_millis(125), Duration::from_secs(1));

/// The way in which an attempt to run a task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptEnd {
    /// It exited with 0.
    Success,
    /// It exited otherwise, or its check failed.
    Failure,
    /// It could not start, and another attempt may work.
    Obstacle,
    /// It cannot start.
    Unrecoverable,
}

/// The fate of a task that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RestartVerdict {
    /// It has done its work.
    Complete,
    /// It starts again after a delay, for this reason.
    Restart(Duration, &'static str),
    /// It has failed for good, for this reason.
    Fail(String),
}

/// Returns the exits after which a task restarts.
pub(super) fn restarted_exits(kind: JobType, group: &TaskGroup, task: &TaskSpec) -> RestartedExits {
    let is_sidecar = task
        .lifecycle
        .as_ref()
        .map(|lifecycle| lifecycle.sidecar && lifecycle.hook != "poststop");
    let of_group = group.meta.restart.filter(|_| is_sidecar != Some(true));
    match task.meta.restart.or(of_group) {
        Some(exits @ (RestartedExits::Never | RestartedExits::OnFailure)) => exits,
        _ if is_sidecar.unwrap_or(matches!(kind, JobType::Service | JobType::System)) => RestartedExits::Always,
        _ => RestartedExits::OnFailure,
    }
}

/// The restarts of a task in the current interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RestartCount {
    /// The start of the interval.
    pub since_ns: u64,
    /// Number of ends in it.
    count: u32,
}

impl RestartCount {
    /// Counts an end, and decides. `random` is any number.
    pub fn decide(
        &mut self,
        policy: &RestartPolicy,
        exits: RestartedExits,
        end: AttemptEnd,
        now_ns: u64,
        random: u64,
    ) -> RestartVerdict {
        let fail = |reason: &str| RestartVerdict::Fail(reason.to_owned());
        match (end, exits) {
            (AttemptEnd::Success, RestartedExits::OnFailure | RestartedExits::Never) => {
                return RestartVerdict::Complete;
            }
            (AttemptEnd::Unrecoverable, _) => return fail("Error was unrecoverable"),
            (AttemptEnd::Failure, RestartedExits::Never) => return fail("Policy allows no restarts"),
            _ if policy.attempts == 0 => return fail("Policy allows no restarts"),
            _ => {}
        }
        if now_ns
            .checked_sub(self.since_ns)
            .is_none_or(|passed| passed > policy.interval)
        {
            (self.since_ns, self.count) = (now_ns, 0);
        }
        let floor = DELAY_FLOOR.pause_after(self.count);
        self.count = self.count.saturating_add(1);
        let after = |ns| Duration::from_nanos(ns).max(floor);
        if self.count <= policy.attempts {
            let jitter = random % (policy.delay / 4 + 1);
            RestartVerdict::Restart(after(policy.delay.saturating_add(jitter)), "Restart within policy")
        } else if policy.mode == "delay" {
            let rest = policy.interval - (now_ns - self.since_ns);
            RestartVerdict::Restart(after(rest), "Exceeded allowed attempts, applying a delay")
        } else {
            RestartVerdict::Fail(format!(
                "Exceeded allowed attempts {} in interval {} and mode is \"fail\"",
                policy.attempts,
                duration_text(Duration::from_nanos(policy.interval))
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Returns the delays in milliseconds after exits with 0 at these seconds; none for a failure.
    fn delays(attempts: u32, delay: u64, mode: &str, seconds: &[u64]) -> Vec<Option<u128>> {
        let policy = RestartPolicy {
            attempts,
            interval: 60 * SECOND,
            delay,
            mode: mode.to_owned(),
        };
        let mut count = RestartCount::default();
        let decide = |second: &u64| match count.decide(
            &policy,
            RestartedExits::Always,
            AttemptEnd::Success,
            second * SECOND,
            SECOND,
        ) {
            RestartVerdict::Restart(delay, _) => Some(delay.as_millis()),
            _ => None,
        };
        seconds.iter().map(decide).collect()
    }

    #[test]
    fn attempts_count_within_an_interval() {
        assert_eq!(
            delays(1, 4 * SECOND, "fail", &[1, 70, 80]),
            [Some(5_000), Some(5_000), None]
        );
        assert_eq!(
            delays(1, 4 * SECOND, "delay", &[1, 10, 61]),
            [Some(5_000), Some(50_000), Some(5_000)]
        );
    }

    #[test]
    fn a_delay_of_zero_backs_off() {
        assert_eq!(delays(9, 0, "fail", &[1; 5]), [125, 250, 500, 1_000, 1_000].map(Some));
    }
}
