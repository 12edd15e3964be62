//! Stored times that are far ahead of the leader's clock.
//!
//! A leader whose clock is a year ahead stores times of next year, and everything that counts from them would wait for that
//! date. So a time that is too far ahead counts as the time at which this leader took over, or saw its clock go back.
//! Rejected: to correct the records. The clock may be the one that is wrong, as on a machine that boots without a battery, and
//! the stored times count again once it is set.

use crate::settle::nanoseconds;
use crate::{JobEvaluation, WorkNode, WorkState, limits};

const SKEW_NS_MAX: u64 = nanoseconds(limits::CLOCK_SKEW_MAX);

/// Returns true if a time that should have passed is too far ahead of `now_ns` to count.
pub const fn is_far_ahead(time_ns: u64, now_ns: u64) -> bool {
    time_ns.saturating_sub(now_ns) > SKEW_NS_MAX
}

impl WorkState {
    /// Returns true if the clock was set back since the last command or run, so that [`Self::settle`] is due.
    pub const fn is_clock_set_back(&self, now_ns: u64) -> bool {
        is_far_ahead(self.memory.now_ns, now_ns)
    }

    /// Sets the time of a command or run. If the clock was set back, every job and drain sets its timer again.
    pub(crate) fn set_clock(&mut self, now_ns: u64) {
        if self.is_clock_set_back(now_ns) {
            self.memory.taken_over_ns = now_ns;
            self.mark_all_jobs();
            let draining = self.all::<WorkNode>().filter(|node| node.drain.is_some());
            self.memory.marked_drains = draining.map(|node| node.id).collect();
        }
        self.memory.now_ns = now_ns;
    }

    /// Returns the time that counts for a stored time of the past.
    pub(crate) const fn plausible_ns(&self, time_ns: u64) -> u64 {
        self.plausible_deadline_ns(time_ns, 0)
    }

    /// Returns the time that counts for a stored deadline, which was `span_ns` away when it was set.
    pub(crate) const fn plausible_deadline_ns(&self, deadline_ns: u64, span_ns: u64) -> u64 {
        match is_far_ahead(deadline_ns.saturating_sub(span_ns), self.now_ns()) {
            true => self.memory.taken_over_ns.saturating_add(span_ns),
            false => deadline_ns,
        }
    }

    /// Returns the time before which an evaluation does not run; 0 for none.
    pub(crate) const fn wait_ends_ns(&self, evaluation: &JobEvaluation) -> u64 {
        let until_ns = evaluation.wait_until_ns;
        self.plausible_deadline_ns(until_ns, until_ns.saturating_sub(evaluation.create_ns))
    }
}
