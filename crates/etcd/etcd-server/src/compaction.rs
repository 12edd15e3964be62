//! Automatic compaction, by age or by the number of kept revisions (etcd: `v3compactor`).
//!
//! Every node tracks the revisions, so that a new leader can continue, but only the leader compacts.

use std::collections::VecDeque;
use std::time::Duration;

use revoada_core::keyspace::{KeyspaceOperation, OperationRefused, Revision};
use revoada_store::KeyspaceError;
use tokio::time::{Instant, MissedTickBehavior};

use crate::EtcdFace;
use crate::options::AutoCompaction;

/// The longest time between two compactions by age.
const PERIOD_MAX: Duration = Duration::from_secs(3_600);
/// Number of checks of the revision between two compactions.
const CHECKS_PER_PERIOD: u32 = 10;
/// Interval between two checks of the revision, for compaction by the number of revisions.
const COUNTED_EVERY: Duration = Duration::from_secs(300);

/// Decides when to compact, and to which revision.
#[derive(Debug)]
struct CompactionSchedule {
    rule: AutoCompaction,
    /// The revisions at the last checks; the first is old enough to be compacted.
    seen: VecDeque<Revision>,
    compacted: Revision,
    compacted_at: Duration,
    /// Before the first compaction all of the age has to pass, then at most [`PERIOD_MAX`].
    has_begun: bool,
}

impl CompactionSchedule {
    fn new(rule: AutoCompaction) -> Self {
        Self {
            rule,
            seen: VecDeque::new(),
            compacted: 0,
            compacted_at: Duration::ZERO,
            has_begun: false,
        }
    }

    /// Returns the interval between two checks of the revision.
    fn interval(&self) -> Duration {
        match self.rule {
            AutoCompaction::Periodic(age) => (age.min(PERIOD_MAX) / CHECKS_PER_PERIOD).max(Duration::from_millis(1)),
            AutoCompaction::Revisions(_) => COUNTED_EVERY,
        }
    }

    /// Records the present revision, at the time `now` since the first check. Returns the revision to compact to, if one
    /// is due.
    fn record(&mut self, now: Duration, revision: Revision) -> Option<Revision> {
        let due = match self.rule {
            AutoCompaction::Periodic(age) => {
                let wait = if self.has_begun { age.min(PERIOD_MAX) } else { age };
                let waited = now.saturating_sub(self.compacted_at) >= wait;
                let looks = age.div_duration_f64(self.interval()) as usize + 1;
                let oldest = self.seen.front().copied().filter(|_| waited);
                self.has_begun |= oldest.is_some();
                self.seen.push_back(revision);
                while self.seen.len() > looks {
                    self.seen.pop_front();
                }
                oldest
            }
            AutoCompaction::Revisions(kept) => revision.checked_sub(kept).filter(|revision| *revision > 0),
        };
        due.filter(|due| *due != self.compacted)
    }

    fn done(&mut self, now: Duration, revision: Revision) {
        self.compacted = revision;
        self.compacted_at = now;
    }
}

impl EtcdFace {
    /// Runs the background work of the etcd API until `stopping`: compaction, the end of NOSPACE alarms, and the check
    /// that this node follows the cluster. Call it once, beside [`Self::service`].
    pub async fn run_maintenance(self) {
        let mut stopping = std::pin::pin!(self.stopping());
        tokio::select! {
            _ = async { tokio::join!(self.compact(), self.recover(), self.keep_checking_state()) } => {}
            () = &mut stopping => {}
        }
    }

    async fn compact(&self) {
        let Some(rule) = self.options.auto_compaction else {
            return;
        };
        let mut schedule = CompactionSchedule::new(rule);
        let mut looks = tokio::time::interval(schedule.interval());
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let start = Instant::now();
        loop {
            looks.tick().await;
            let now = start.elapsed();
            let due = schedule.record(now, self.revision());
            let leads = self.group.standing().leader == Some(self.member_id);
            let Some(revision) = due.filter(|_| leads) else {
                continue;
            };
            match self.keyspace.execute(KeyspaceOperation::Compact { revision }).await {
                Ok(_) | Err(KeyspaceError::Refused(OperationRefused::Compacted { .. })) => {
                    schedule.done(now, revision);
                    tracing::info!(revision, "automatic compaction finished");
                }
                Err(error) => tracing::warn!(
                    revision,
                    error = &error as &dyn std::error::Error,
                    "automatic compaction failed; retrying"
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns the compactions by minute, while each minute has ten revisions.
    fn minutes(rule: AutoCompaction, count: u32) -> Vec<(u32, Revision)> {
        let mut schedule = CompactionSchedule::new(rule);
        let every = schedule.interval();
        let mut done = Vec::new();
        let mut now = Duration::ZERO;
        while now < MINUTE * count {
            let revision = 1 + now.as_secs() / 6;
            if let Some(due) = schedule.record(now, revision) {
                schedule.done(now, due);
                done.push(((now.as_secs() / 60) as u32, due));
            }
            now += every;
        }
        done
    }

    #[test]
    fn periodic_compaction_runs_once_per_retention_period() {
        let done = minutes(AutoCompaction::Periodic(MINUTE * 10), 45);
        assert_eq!(done, [(10, 1), (20, 91), (30, 191), (40, 291)]);
    }

    #[test]
    fn periodic_compaction_with_a_long_retention_runs_hourly_after_the_first_period() {
        let done = minutes(AutoCompaction::Periodic(MINUTE * 180), 320);
        assert_eq!(done, [(180, 1), (240, 541), (300, 1_141)]);
    }

    #[test]
    fn revision_compaction_keeps_the_configured_number_of_revisions() {
        let done = minutes(AutoCompaction::Revisions(120), 21);
        assert_eq!(done, [(15, 31), (20, 81)]);
    }
}
