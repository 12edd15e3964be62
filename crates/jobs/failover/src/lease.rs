//! The lease of an exclusive allocation on its node. Times whose names end in `_ms` are on `CLOCK_BOOTTIME`.

use std::time::Duration;

use revoada_core::fencing::{BootTime, FenceTiming};
use revoada_core::timestamp::milliseconds;
use serde::{Deserialize, Serialize};

/// Returns a time on `CLOCK_BOOTTIME` as a number.
pub fn since_boot_ms(time: BootTime) -> u64 {
    milliseconds(time.since(BootTime::since_boot(Duration::ZERO)))
}

/// The deadlines of an exclusive task: see [`FenceTiming`]. Supervisors of earlier versions read and write them too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseDeadlines {
    /// It is killed, and the lease cannot be renewed any more.
    pub kill_at_ms: u64,
    /// It does not start any more, and may be asked to stop.
    pub stop_at_ms: u64,
    /// The watchdog resets the machine if it is still alive.
    pub starve_at_ms: u64,
}

impl LeaseDeadlines {
    /// Returns the deadlines of a lease whose request was sent at this time.
    pub fn of(sent: BootTime, timing: &FenceTiming) -> Self {
        let after = |time| since_boot_ms(sent).saturating_add(milliseconds(time));
        Self {
            kill_at_ms: after(timing.kill),
            stop_at_ms: after(timing.stop),
            starve_at_ms: after(timing.starve),
        }
    }
}

/// The lease of one allocation, as its agent holds it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldLease {
    /// The newest deadlines.
    pub deadlines: Option<LeaseDeadlines>,
    /// A task has started under these deadlines or earlier ones, so the end of the lease is final.
    pub is_used: bool,
}

impl HeldLease {
    /// Returns true if a task may start now.
    pub fn allows_start(&self, now_ms: u64) -> bool {
        self.deadlines.is_some_and(|lease| now_ms < lease.stop_at_ms)
    }

    /// Records that a task starts.
    pub const fn note_start(&mut self) {
        self.is_used |= self.deadlines.is_some();
    }

    /// Returns true if the allocation is lost, because its lease ended after a task had started.
    pub fn has_run_out(&self, now_ms: u64) -> bool {
        self.is_used && self.deadlines.is_some_and(|lease| now_ms >= lease.kill_at_ms)
    }

    /// Takes a renewal, unless the lease has run out.
    pub fn renew(&mut self, renewal: LeaseDeadlines, now_ms: u64) {
        if !self.has_run_out(now_ms) {
            self.deadlines = self.deadlines.max(Some(renewal));
        }
    }

    /// Takes over the lease under which an earlier agent has started a task. A renewal that this agent has received counts
    /// only if that lease is still valid.
    pub fn adopt(&mut self, earlier: LeaseDeadlines, now_ms: u64) {
        let newer = self.deadlines.replace(earlier);
        self.is_used = true;
        self.renew(newer.unwrap_or(earlier), now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent_at(second: u64) -> LeaseDeadlines {
        let sent = BootTime::since_boot(Duration::from_secs(second));
        LeaseDeadlines::of(sent, &FenceTiming::with_hold(Duration::from_secs(20)))
    }

    #[test]
    fn a_lease_ends_for_good_only_after_a_task_has_started() {
        for has_started in [false, true] {
            let mut lease = HeldLease::default();
            lease.renew(sent_at(0), 0);
            assert!(lease.allows_start(8_999) && !lease.allows_start(9_000));
            if has_started {
                lease.note_start();
            }
            lease.renew(sent_at(14), 14_000);
            assert_eq!(lease.has_run_out(14_000), has_started);
            assert_eq!(lease.allows_start(14_000), !has_started);
        }
    }

    #[test]
    fn a_restarted_agent_does_not_revive_a_lease_that_has_run_out() {
        for (now_ms, has_run_out) in [(13_999, false), (14_000, true)] {
            let mut lease = HeldLease::default();
            lease.renew(sent_at(13), now_ms);
            lease.adopt(sent_at(0), now_ms);
            assert_eq!(lease.has_run_out(20_000), has_run_out);
        }
    }
}
