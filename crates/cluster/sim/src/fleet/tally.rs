//! Counters of a simulation over virtual time.
//!
//! Times are whole milliseconds, so a sum does not depend on the order of its terms. The timeline has a fixed number of
//! slices, whatever the length of the run.

use std::collections::BTreeMap;

use super::report::Loss;

/// Number of slices of the timeline.
pub(super) const SLICES: usize = 480;
/// The most losses of the quorum that are reported one by one.
const LOSSES_TOLD: usize = 20;

/// Present condition of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ClusterCondition {
    /// The voters have a quorum, and no leader yet.
    pub(super) leaderless: bool,
    /// The voters have no quorum.
    pub(super) lost: bool,
    /// Fewer voters are available and caught up than declared.
    pub(super) reduced: bool,
    /// Writes are possible, and one more failure would stop them, which the declared topology would tolerate.
    pub(super) exposed: bool,
}

impl ClusterCondition {
    fn stops_writes(self) -> bool {
        self.leaderless || self.lost
    }
}

/// Periods of one condition.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PeriodTotals {
    pub(super) count: u64,
    pub(super) total_ms: u64,
    pub(super) longest_ms: u64,
    since_ms: Option<u64>,
}

impl PeriodTotals {
    fn turn(&mut self, on: bool, now_ms: u64) {
        match (on, self.since_ms) {
            (true, None) => {
                self.count += 1;
                self.since_ms = Some(now_ms);
            }
            (false, Some(since_ms)) => {
                self.since_ms = None;
                self.total_ms += now_ms - since_ms;
                self.longest_ms = self.longest_ms.max(now_ms - since_ms);
            }
            _ => {}
        }
    }
}

/// One slice of the timeline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Slice {
    /// Time without writes, in milliseconds.
    pub down_ms: u64,
    /// Time with fewer voters than declared, in milliseconds.
    pub reduced_ms: u64,
    /// Number of promotions.
    pub promotions: u64,
}

#[derive(Debug)]
pub(super) struct FleetTally {
    now_ms: u64,
    slice_ms: u64,
    now: ClusterCondition,
    pub(super) slices: Vec<Slice>,
    pub(super) down: PeriodTotals,
    pub(super) leaderless: PeriodTotals,
    pub(super) lost: PeriodTotals,
    pub(super) reduced: PeriodTotals,
    pub(super) exposed: PeriodTotals,
    pub(super) losses: Vec<Loss>,
    pub(super) transitions: BTreeMap<&'static str, u64>,
    pub(super) failures: BTreeMap<&'static str, u64>,
    pub(super) recoveries: u64,
    pub(super) everything_lost: u64,
    pub(super) promoted_while_lost: u64,
    pub(super) plans: u64,
    pub(super) events: u64,
}

impl FleetTally {
    pub(super) fn new(end_ms: u64) -> Self {
        let slice_ms = end_ms.div_ceil(SLICES as u64).max(1);
        Self {
            now_ms: 0,
            slice_ms,
            now: ClusterCondition::default(),
            slices: vec![Slice::default(); end_ms.div_ceil(slice_ms).max(1) as usize],
            down: PeriodTotals::default(),
            leaderless: PeriodTotals::default(),
            lost: PeriodTotals::default(),
            reduced: PeriodTotals::default(),
            exposed: PeriodTotals::default(),
            losses: Vec::new(),
            transitions: BTreeMap::new(),
            failures: BTreeMap::new(),
            recoveries: 0,
            everything_lost: 0,
            promoted_while_lost: 0,
            plans: 0,
            events: 0,
        }
    }

    /// Advances the time.
    pub(super) fn advance(&mut self, to_ms: u64) {
        let (stops, reduced) = (self.now.stops_writes(), self.now.reduced);
        if stops || reduced {
            let mut from_ms = self.now_ms;
            while from_ms < to_ms {
                let index = self.slice_at(from_ms);
                let until_ms = ((index as u64 + 1) * self.slice_ms).min(to_ms);
                let slice = &mut self.slices[index];
                slice.down_ms += if stops { until_ms - from_ms } else { 0 };
                slice.reduced_ms += if reduced { until_ms - from_ms } else { 0 };
                // The last slice also covers the time after it, which is none, as the run ends there.
                from_ms = if until_ms == from_ms { to_ms } else { until_ms };
            }
        }
        self.now_ms = to_ms;
    }

    fn slice_at(&self, at_ms: u64) -> usize {
        ((at_ms / self.slice_ms) as usize).min(self.slices.len() - 1)
    }

    pub(super) fn promoted(&mut self) {
        let index = self.slice_at(self.now_ms);
        self.slices[index].promotions += 1;
    }

    /// Sets the condition from now on. `down` returns the voters that are down, for the start of a loss of the quorum.
    pub(super) fn turn(&mut self, now: ClusterCondition, down: impl FnOnce() -> Vec<String>) {
        if now == self.now {
            return;
        }
        if now.lost && !self.now.lost && self.losses.len() < LOSSES_TOLD {
            self.losses.push(Loss {
                at_ms: self.now_ms,
                duration_ms: 0,
                down: down(),
            });
        }
        self.switch(now);
    }

    fn switch(&mut self, now: ClusterCondition) {
        if self.now.lost && !now.lost && self.lost.count as usize == self.losses.len() {
            let since_ms = self.lost.since_ms.unwrap_or(self.now_ms);
            if let Some(last) = self.losses.last_mut() {
                last.duration_ms = self.now_ms - since_ms;
            }
        }
        let now_ms = self.now_ms;
        self.down.turn(now.stops_writes(), now_ms);
        self.leaderless.turn(now.leaderless, now_ms);
        self.lost.turn(now.lost, now_ms);
        self.reduced.turn(now.reduced, now_ms);
        self.exposed.turn(now.exposed, now_ms);
        self.now = now;
    }

    /// Ends the run, and with it every open period.
    pub(super) fn end(&mut self, at_ms: u64) {
        self.advance(at_ms);
        self.switch(ClusterCondition::default());
    }

    pub(super) fn slice_ms(&self) -> u64 {
        self.slice_ms
    }
}
