//! The limits of a Kubernetes Job on its group: allocations at a time, failures, and a deadline.
//!
//! The failures are counted from the allocations that hold the instances, each of which has the history of its replacements.
//! So a group that has failed too often lets its other allocations finish: stopping them would lower the count again.

use std::collections::BTreeMap;
use std::sync::Arc;

use revoada_core::go_syntax::SECOND_NS;

use super::instances::{GroupInstance, GroupPass};
use super::pass::JobPass;
use crate::{Allocation, ClientStatus, JobType};

const DEADLINE_EXCEEDED: &str = "alloc has exceeded the job's activeDeadlineSeconds";

impl JobPass<'_> {
    /// Returns the indexes of the instances that may get an allocation now. Stops the allocations at their deadline.
    pub fn admitted_indexes(
        &mut self,
        pass: &mut GroupPass<'_>,
        instances: &mut BTreeMap<u128, GroupInstance>,
    ) -> Vec<u32> {
        let group = pass.group;
        if self.version.job.kind != JobType::Batch {
            return (0..group.count).collect();
        }
        if let Some(seconds) = group.meta.deadline_seconds {
            let submitted_ns = self.state.plausible_ns(self.version.submit_ns);
            let deadline_ns = submitted_ns.saturating_add(seconds.saturating_mul(SECOND_NS));
            if deadline_ns <= self.state.now_ns() {
                self.stop_overdue(pass, instances);
                return Vec::new();
            }
            self.wake_at(deadline_ns);
        }
        // An allocation of an earlier version that has ended does not count: its instance begins again.
        let mains = instances.values().filter_map(|instance| instance.main.as_ref());
        let begun: BTreeMap<u32, &Arc<Allocation>> = mains
            .filter(|main| main.is_live() || main.job_version == self.version.version)
            .map(|main| (main.index, main))
            .collect();
        let failures = |main: &&Arc<Allocation>| {
            main.reschedules.len() as u64 + u64::from(main.state.status == ClientStatus::Failed)
        };
        let failures_max = group.meta.failures_max;
        if failures_max.is_some_and(|most| begun.values().map(failures).sum::<u64>() > most) {
            return Vec::new();
        }
        // An instance that waits for its next attempt keeps its place.
        let active = begun
            .values()
            .filter(|main| main.state.status != ClientStatus::Complete);
        let parallelism = group.meta.parallelism.unwrap_or(u64::MAX);
        let mut free = parallelism.saturating_sub(active.count() as u64);
        let is_admitted =
            |index: &u32| begun.contains_key(index) || free.checked_sub(1).map(|rest| free = rest).is_some();
        (0..group.count).filter(is_admitted).collect()
    }

    fn stop_overdue(&mut self, pass: &mut GroupPass<'_>, instances: &mut BTreeMap<u128, GroupInstance>) {
        for instance in instances.values_mut() {
            if let Some(main) = instance.main.clone().filter(|main| main.is_live())
                && self.may_write()
            {
                pass.updates.stop += 1;
                self.stop(pass, instance, &main, DEADLINE_EXCEEDED);
            }
        }
    }
}
