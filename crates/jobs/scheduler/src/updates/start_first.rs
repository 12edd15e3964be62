//! Updates that start the new allocation of an instance before they stop the old one.
//!
//! The old one is *outgoing*: it should still run, and already names its successor. It stops when the instance's main allocation
//! is healthy. An instance whose data or ports allow only one allocation is updated the usual way.

use crate::JobType;
use crate::jobs::instances::{GroupInstance, GroupPass, PlacementOrder, UPDATED};
use crate::jobs::pass::JobPass;

impl JobPass<'_> {
    /// Returns true if the allocation that an order replaces runs on beside the new one. That is the default behind a route.
    pub fn starts_first(&self, pass: &GroupPass<'_>, instance: &GroupInstance, order: &PlacementOrder) -> bool {
        let is_wanted = || match &*pass.group.update_order {
            "" => !self.state.routed_ports(&order.version, &pass.group.name).is_empty(),
            stated => stated == "start-first",
        };
        let old = order.replaced.as_ref();
        order.version.job.kind_of(pass.group) == JobType::Service
            && !order.is_canary
            && instance.outgoing.is_none()
            && old.is_some_and(|old| old.is_live() && !self.is_expendable(old))
            && is_wanted()
    }

    /// Stops the outgoing allocation of an instance once it is not needed. If a newer version has overtaken its successor, as
    /// a rollback does, it becomes the main allocation again.
    pub fn resolve_outgoing(&mut self, pass: &mut GroupPass<'_>, instance: &mut GroupInstance) {
        let Some(outgoing) = instance.outgoing.clone().filter(|_| self.may_write()) else {
            return;
        };
        let main = instance.main.clone();
        let is_replaced = main
            .as_ref()
            .is_some_and(|main| main.is_live() && main.verdict() == Some(true));
        if is_replaced || !outgoing.is_live() || outgoing.index >= pass.group.count {
            instance.outgoing = None;
            self.stop(pass, instance, &outgoing, UPDATED);
        } else if main
            .as_ref()
            .is_some_and(|main| main.job_version != self.version.version)
            || pass.is_alone
        {
            main.inspect(|main| self.retire(pass, instance, main));
            instance.outgoing = None;
            instance.main = Some(self.state.change_allocation(&outgoing, |old| old.next = None));
        } else {
            self.awaits_health = true;
        }
    }
}
