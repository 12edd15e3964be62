//! Updates that stop all old allocations of a group before they start a new one, as Kubernetes' strategy `Recreate` does.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::jobs::instances::{GroupInstance, GroupPass, UPDATED};
use crate::jobs::pass::JobPass;
use crate::{Allocation, TaskGroup};

impl TaskGroup {
    /// The `UpdateOrder` of such a group.
    pub const STOP_ALL_FIRST: &str = "stop-all-first";
}

impl JobPass<'_> {
    /// Stops the `outdated` instances of such a group. Returns true while an old allocation may run, and nothing may start.
    pub fn stops_all_first(
        &mut self,
        pass: &mut GroupPass<'_>,
        instances: &mut BTreeMap<u128, GroupInstance>,
        outdated: &[u32],
        allocations: &[&Arc<Allocation>],
    ) -> bool {
        if pass.group.update_order != TaskGroup::STOP_ALL_FIRST {
            return false;
        }
        for &index in outdated {
            if let Some(instance) = instances.get_mut(&u128::from(index))
                && let Some(old) = instance.main.clone()
                && self.may_write()
            {
                pass.updates.destructive += 1;
                self.stop(pass, instance, &old, UPDATED);
            }
        }
        let mut running = allocations.iter().copied().filter(|one| one.may_run());
        let old = running.find(|one| {
            let is_of_purged_job = one.job_create_index != self.create_index;
            let is_replaced = outdated.contains(&one.index) || one.desired_description == UPDATED;
            is_of_purged_job || (one.job_version != self.version.version && (is_replaced || self.differs(pass, one)))
        });
        let Some(old) = old else {
            return false;
        };
        for index in 0..pass.group.count {
            let main = instances.get(&u128::from(index)).and_then(|one| one.main.as_ref());
            if main.is_none_or(|main| !main.is_live()) {
                self.wait_for_end(&pass.group.name, old);
            }
        }
        self.awaits_health = true;
        true
    }
}
