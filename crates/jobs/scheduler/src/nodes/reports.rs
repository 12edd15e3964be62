//! The states that agents report of their allocations.
//!
//! Most reports only change their allocation and a number in its job's summary. A job gets a pass when an allocation ends, or
//! when a verdict allows the next step of an update or a drain.

use std::collections::BTreeMap;

use super::registration::mark_lost;
use super::sanitize::bounded_state;
use crate::jobs::evaluations::EvaluationCause;
use crate::updates::changes::may_end;
use crate::volumes::data_claims::has_started;
use crate::{Allocation, AllocationHealth, AllocationState, ClientStatus, DesiredStatus, TaskGroup, WorkId, WorkState};

impl WorkState {
    pub(crate) fn report(&mut self, node: WorkId, states: BTreeMap<WorkId, AllocationState>) {
        for (id, mut state) in states {
            let Some(mut before) = self
                .get::<Allocation>(&id)
                .filter(|one| one.node == node && (one.may_run() || one.is_left_to_guard()))
                .cloned()
            else {
                continue;
            };
            if !before.state.status.is_terminal() {
                let unmarked = state.description.strip_suffix(AllocationState::INTERRUPTED);
                let is_interrupted = unmarked.is_some() && state.status.is_terminal();
                if let Some(length) = unmarked.map(str::len) {
                    state.description.truncate(length);
                }
                if is_interrupted && before.desired == DesiredStatus::Run {
                    // A restore has undone the order to stop it. Stopped again, it is replaced and does not count as
                    // finished. It is not lost: its replacement would then avoid the node, which may have its data.
                    before = self.stop_allocation(&before, "alloc was stopped by its node");
                }
                self.record_state(&before, state);
            } else if state.status.is_terminal() {
                self.fence_allocation(&before);
            }
        }
    }

    fn record_state(&mut self, before: &Allocation, state: AllocationState) {
        let version = self.version_of(before).cloned();
        let job = version.as_ref().map(|version| &*version.job);
        let mut state = bounded_state(state, before, job);
        state.health = self.accepted_health(before, &state, job.and_then(|job| job.group(&before.group)));
        let after = self.change_allocation(before, |allocation| {
            allocation.state = state;
            if allocation.state.status == ClientStatus::Lost {
                mark_lost(allocation);
                allocation.fenced = allocation.forbids_overlap();
            }
        });
        self.note_turn(before, &after);
        if has_started(&after) && !has_started(before) {
            self.update_claim(&after);
        }
        if after.state.status.is_terminal() {
            self.update_claim_at_end(&after);
            let cause = match after.state.status {
                ClientStatus::Lost => EvaluationCause::node_update(after.node),
                ClientStatus::Failed if after.desired == DesiredStatus::Run => EvaluationCause::FAILURE,
                _ => EvaluationCause::QUEUED,
            };
            self.memory.mark(&after.job, cause);
        }
        if let (None, Some(is_healthy), DesiredStatus::Run) = (before.verdict(), after.verdict(), after.desired) {
            self.note_verdict(&after, is_healthy);
        }
    }

    /// The first verdict for a deployment stands. An allocation that ends without one gets it from the way it ended.
    fn accepted_health(
        &self,
        before: &Allocation,
        state: &AllocationState,
        group: Option<&TaskGroup>,
    ) -> Option<AllocationHealth> {
        let verdict = |healthy| AllocationHealth {
            healthy,
            deployment: before.deployment,
            time_ns: self.now_ns(),
        };
        let is_judged =
            before.desired == DesiredStatus::Run && (before.deployment.is_some() || before.previous.is_some());
        if is_judged
            && state.status == ClientStatus::Complete
            && group.is_some_and(may_end)
            && before.verdict() != Some(true)
        {
            return Some(verdict(true));
        }
        if before.verdict().is_some() {
            return before.state.health.clone();
        }
        let update = group
            .and_then(|group| group.update.as_ref())
            .filter(|_| before.deployment.is_some());
        let is_manual = update.is_some_and(|update| update.health_check == "manual");
        let reported = state
            .health
            .clone()
            .filter(|health| health.deployment == before.deployment && !is_manual);
        let has_failed = matches!(state.status, ClientStatus::Failed | ClientStatus::Complete);
        reported.or_else(|| (is_judged && before.deployment.is_some() && has_failed).then(|| verdict(false)))
    }
}
