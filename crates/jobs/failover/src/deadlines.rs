//! The decision of a supervisor: when its task gets the stop signal, and when SIGKILL.
//!
//! Each check gets the time, so a machine that was suspended past a deadline acts at once. A stop that has begun is
//! never taken back, because the task has its signal. Rejected: to resume after a late renewal, which leaves a task
//! that is half stopped.

use serde::{Deserialize, Serialize};

use crate::lease::LeaseDeadlines;

/// The most time that the stop of an abandoned task takes from the time in which its node may return.
const ABANDONED_STOP_MS_MAX: u64 = 10_000;
/// Time that SIGKILL gets before an abandoned task has to be dead.
const ABANDONED_KILL_MS: u64 = 500;

/// The reason why a task has ended. A later one replaces an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskEndCause {
    /// Its supervisor did not stop it.
    #[default]
    Itself,
    /// It could not start.
    StartFailure,
    /// The agent ordered it.
    Ordered,
    /// Its machine stopped.
    Halted,
    /// Its lease was not renewed in time.
    Lease,
    /// No agent showed life.
    Abandoned,
}

/// The part of an agent's sign of life that decides when a task stops. Times are on `CLOCK_BOOTTIME`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StopTerms {
    /// The task is dead by then, unless new terms arrive.
    pub abandon_at_ms: u64,
    /// Its lease, if it is exclusive and the agent has one.
    pub lease: Option<LeaseDeadlines>,
    /// Time between its stop signal and SIGKILL.
    pub kill_timeout_ms: u64,
    /// It should stop.
    pub should_stop: bool,
}

/// The next thing to do to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopAction {
    /// Nothing before this time.
    WaitUntil(u64),
    /// Send its stop signal, and check again.
    Signal,
    /// Kill it.
    Kill,
}

/// The deadlines of a task.
#[derive(Debug, Default)]
pub struct StopSchedule {
    abandon_at_ms: u64,
    kill_timeout_ms: u64,
    /// The newest lease.
    pub lease: Option<LeaseDeadlines>,
    /// The reason of the stop, once it has begun.
    pub cause: TaskEndCause,
    /// The time of SIGKILL, once the stop has begun.
    kill_at_ms: Option<u64>,
    is_signalled: bool,
}

impl StopSchedule {
    /// Takes new terms. A lease that has run out stays so.
    pub fn accept(&mut self, terms: &StopTerms, now_ms: u64) {
        self.abandon_at_ms = terms.abandon_at_ms;
        self.kill_timeout_ms = terms.kill_timeout_ms;
        if self.lease.is_none_or(|lease| now_ms < lease.kill_at_ms) {
            self.lease = self.lease.max(terms.lease);
        }
        if terms.should_stop {
            self.stop(TaskEndCause::Ordered, true, now_ms);
        }
    }

    /// Begins the stop, or hastens it.
    pub fn stop(&mut self, cause: TaskEndCause, gently: bool, now_ms: u64) {
        let kill_at_ms = now_ms.saturating_add(if gently { self.kill_timeout_ms } else { 0 });
        self.kill_at_ms = Some(self.kill_at_ms.map_or(kill_at_ms, |earlier| earlier.min(kill_at_ms)));
        self.cause = self.cause.max(cause);
    }

    /// Returns the next thing to do.
    pub fn check(&mut self, now_ms: u64) -> StopAction {
        let last = self.abandon_at_ms.saturating_sub(ABANDONED_KILL_MS);
        let first = last.saturating_sub(self.kill_timeout_ms.min(ABANDONED_STOP_MS_MAX));
        let leased = self.lease.map(|lease| {
            let first = lease
                .kill_at_ms
                .saturating_sub(self.kill_timeout_ms)
                .max(lease.stop_at_ms);
            (TaskEndCause::Lease, first, lease.kill_at_ms)
        });
        let mut next_ms = u64::MAX;
        for (cause, signal_at_ms, kill_at_ms) in leased.into_iter().chain([(TaskEndCause::Abandoned, first, last)]) {
            if now_ms >= signal_at_ms.min(kill_at_ms) {
                self.stop(cause, now_ms < kill_at_ms, now_ms);
            }
            next_ms = next_ms.min(if now_ms < signal_at_ms {
                signal_at_ms
            } else {
                kill_at_ms
            });
        }
        match self.kill_at_ms {
            None => StopAction::WaitUntil(next_ms),
            Some(kill_at_ms) if now_ms >= kill_at_ms => StopAction::Kill,
            Some(_) if !std::mem::replace(&mut self.is_signalled, true) => StopAction::Signal,
            Some(kill_at_ms) => StopAction::WaitUntil(next_ms.min(kill_at_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(kill_timeout_ms: u64, lease_sent_ms: Option<u64>) -> StopTerms {
        StopTerms {
            abandon_at_ms: 30_000,
            kill_timeout_ms,
            lease: lease_sent_ms.map(|sent| LeaseDeadlines {
                stop_at_ms: sent + 9_000,
                kill_at_ms: sent + 14_000,
                starve_at_ms: sent + 15_000,
            }),
            should_stop: false,
        }
    }

    /// Returns the times of the stop signal and of SIGKILL, and the cause.
    fn course(terms: &StopTerms) -> (Option<u64>, u64, TaskEndCause) {
        let (mut schedule, mut now, mut signalled) = (StopSchedule::default(), 0, None);
        schedule.accept(terms, now);
        loop {
            match schedule.check(now) {
                StopAction::WaitUntil(time) => now = time,
                StopAction::Signal => signalled = Some(now),
                StopAction::Kill => return (signalled, now, schedule.cause),
            }
        }
    }

    #[test]
    fn an_abandoned_task_is_dead_in_time_whatever_its_kill_timeout() {
        assert_eq!(
            course(&terms(5_000, None)),
            (Some(24_500), 29_500, TaskEndCause::Abandoned)
        );
        assert_eq!(
            course(&terms(u64::MAX, None)),
            (Some(19_500), 29_500, TaskEndCause::Abandoned)
        );
    }

    #[test]
    fn the_stop_signal_of_a_lease_comes_kill_timeout_early_but_not_before_stop() {
        assert_eq!(
            course(&terms(2_000, Some(0))),
            (Some(12_000), 14_000, TaskEndCause::Lease)
        );
        assert_eq!(
            course(&terms(60_000, Some(0))),
            (Some(9_000), 14_000, TaskEndCause::Lease)
        );
    }

    #[test]
    fn an_ordered_stop_does_not_outlast_the_lease() {
        let mut terms = terms(60_000, Some(0));
        terms.should_stop = true;
        assert_eq!(course(&terms), (Some(0), 14_000, TaskEndCause::Lease));
    }

    #[test]
    fn a_renewal_counts_only_before_the_lease_has_run_out() {
        for (now, expected) in [(13_999, StopAction::WaitUntil(25_000)), (14_000, StopAction::Kill)] {
            let mut schedule = StopSchedule::default();
            schedule.accept(&terms(2_000, Some(0)), 0);
            schedule.accept(&terms(2_000, Some(13_000)), now);
            schedule.accept(&terms(2_000, None), now);
            assert_eq!(schedule.check(now), expected);
        }
    }
}
