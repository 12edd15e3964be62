//! Deployments: the rollout of one version of a service, and the decision whether it worked.
//!
//! Each version gets one, at its first pass. Its numbers are counted from the allocations at the end of each pass, so they
//! cannot drift; between passes, a verdict only adds one.

use std::sync::Arc;

use crate::jobs::evaluations::EvaluationCause;
use crate::jobs::pass::JobPass;
use crate::rollout_rules::{EXCEPT, ROLLING_BACK};
use crate::{
    Allocation, AllocationHealth, ClientStatus, DeploymentStatus, DesiredStatus, GroupDeployment, JobDeployment,
    JobRecord, JobType, JobVersion, NamespacedName, QUEUED_EVENT, TaskGroup, TaskState, WorkId, WorkOutcome,
    WorkRefused, WorkState,
};

const UNHEALTHY: &str = "Failed due to unhealthy allocations";

impl JobDeployment {
    pub(crate) const fn is_active(&self) -> bool {
        matches!(self.status, DeploymentStatus::Running | DeploymentStatus::Paused)
    }

    fn describe_running(&mut self) {
        let mut unpromoted = self.groups.values().filter(|group| group.awaits_promotion()).peekable();
        self.description = match unpromoted.peek() {
            None => "Deployment is running",
            Some(_)
                if self
                    .groups
                    .values()
                    .all(|group| group.auto_promote || !group.awaits_promotion()) =>
            {
                "Deployment is running pending automatic promotion"
            }
            Some(_) => "Deployment is running but requires manual promotion",
        }
        .to_owned();
    }
}

impl GroupDeployment {
    const fn awaits_promotion(&self) -> bool {
        self.desired_canaries > 0 && !self.promoted
    }

    fn restart_deadline(&mut self, now_ns: u64) {
        if self.progress_deadline_ns > 0 {
            self.require_progress_by_ns = now_ns.saturating_add(self.progress_deadline_ns);
        }
    }

    fn promote(&mut self, now_ns: u64) {
        self.promoted = true;
        self.restart_deadline(now_ns);
    }
}

fn is_healthy(allocation: &Allocation) -> bool {
    allocation.desired == DesiredStatus::Run
        && allocation.state.status != ClientStatus::Failed
        && allocation.verdict() == Some(true)
}

/// Returns true if a task of an allocation waits for the turn of its first start. A crash loop must not postpone a deadline.
fn is_queued(allocation: &Allocation) -> bool {
    let waits =
        |task: &TaskState| task.restarts == 0 && task.events.last().is_some_and(|last| last.kind == QUEUED_EVENT);
    allocation.is_live() && allocation.state.tasks.values().any(waits)
}

impl WorkState {
    /// Restarts the progress deadline if a report says that an allocation has got its turn to start.
    pub(crate) fn note_turn(&mut self, before: &Allocation, after: &Allocation) {
        if !is_queued(before) || is_queued(after) {
            return;
        }
        let (now_ns, active) = (
            self.now_ns(),
            self.active_deployment(&after.job).map(|active| active.id),
        );
        let own = active.filter(|id| after.deployment == Some(*id));
        if let Some(deployment) = own.and_then(|id| self.edit::<JobDeployment>(&id))
            && let Some(group) = deployment.groups.get_mut(&after.group)
        {
            group.restart_deadline(now_ns);
        }
    }

    fn write_deployment(&mut self, mut deployment: JobDeployment) {
        if deployment.status == DeploymentStatus::Running {
            deployment.describe_running();
        }
        if self
            .get::<JobDeployment>(&deployment.id)
            .is_none_or(|present| **present != deployment)
        {
            deployment.modify_ns = self.now_ns();
            self.put(deployment);
        }
    }

    pub(crate) fn active_deployment(&self, job: &NamespacedName) -> Option<&Arc<JobDeployment>> {
        self.deployments_of_job(job).find(|deployment| deployment.is_active())
    }

    /// Cancels the deployment of a job that is stopped or gets a new version.
    pub(crate) fn cancel_deployment(&mut self, job: &NamespacedName, is_stopped: bool) {
        if let Some(active) = self.active_deployment(job) {
            let reason = if is_stopped {
                "because job is stopped"
            } else {
                "due to newer version of job"
            };
            self.write_deployment(JobDeployment {
                status: DeploymentStatus::Cancelled,
                description: format!("Cancelled {reason}"),
                ..(**active).clone()
            });
        }
    }

    /// Counts a new verdict, and marks the job if that allows or forbids a step.
    pub(crate) fn note_verdict(&mut self, allocation: &Allocation, is_healthy: bool) {
        let now_ns = self.now_ns();
        let is_active = |id: &WorkId| {
            self.get::<JobDeployment>(id)
                .is_some_and(|deployment| deployment.is_active())
        };
        let active = allocation.deployment.filter(is_active).filter(|_| is_healthy);
        let mut is_step = !is_healthy || !self.memory.rolled_out.contains(&allocation.job);
        if let Some(deployment) = active.and_then(|id| self.edit::<JobDeployment>(&id))
            && let Some(group) = deployment.groups.get_mut(&allocation.group)
        {
            deployment.modify_ns = now_ns;
            group.healthy += 1;
            group.restart_deadline(now_ns);
            is_step |= group.healthy >= group.desired_total;
        }
        if is_step {
            let cause = active.map_or(EvaluationCause::node_drain(allocation.node), |_| {
                EvaluationCause::DEPLOYMENT
            });
            self.memory.mark(
                &allocation.job,
                if is_healthy { cause } else { EvaluationCause::DEPLOYMENT },
            );
        }
    }

    fn healthy_canaries(&self, group: &GroupDeployment) -> u32 {
        let canaries = group.placed_canaries.iter().filter_map(|id| self.get::<Allocation>(id));
        canaries.filter(|canary| is_healthy(canary)).count() as u32
    }

    /// Returns a deployment that a user wants to change; `action` completes "can't … deployment".
    fn deployment_for(&self, id: WorkId, action: &str) -> Result<JobDeployment, WorkRefused> {
        match self.get::<JobDeployment>(&id) {
            None => Err(WorkRefused::NotFound("deployment not found".to_owned())),
            Some(deployment) if deployment.is_active() => Ok((**deployment).clone()),
            Some(_) => Err(WorkRefused::Invalid(format!("can't {action} terminal deployment"))),
        }
    }

    fn commit_deployment(&mut self, deployment: JobDeployment) -> WorkOutcome {
        let job = deployment.job.clone();
        self.write_deployment(deployment);
        self.evaluate_job(&job, EvaluationCause::DEPLOYMENT)
    }

    pub(crate) fn promote(&mut self, id: WorkId, names: &[String]) -> Result<WorkOutcome, WorkRefused> {
        let mut deployment = self.deployment_for(id, "promote")?;
        if let Some(unknown) = names.iter().find(|name| !deployment.groups.contains_key(*name)) {
            return Err(WorkRefused::Invalid(format!(
                "deployment has no task group {unknown:?}"
            )));
        }
        let mut errors = Vec::new();
        for (name, group) in &mut deployment.groups {
            if group.awaits_promotion() && (names.is_empty() || names.contains(name)) {
                let (healthy, wanted) = (self.healthy_canaries(group), group.desired_canaries);
                if healthy < wanted {
                    errors.push(format!(
                        "\t* Task group {name:?} has {healthy}/{wanted} healthy allocations\n"
                    ));
                }
                group.promote(self.now_ns());
            }
        }
        match errors.len() {
            0 => Ok(self.commit_deployment(deployment)),
            1 => Err(WorkRefused::Invalid(format!("1 error occurred:\n{}\n", errors[0]))),
            count => Err(WorkRefused::Invalid(format!(
                "{count} errors occurred:\n{}\n",
                errors.concat()
            ))),
        }
    }

    pub(crate) fn pause(&mut self, id: WorkId, pause: bool) -> Result<WorkOutcome, WorkRefused> {
        let mut deployment = self.deployment_for(id, if pause { "pause" } else { "resume" })?;
        if pause {
            deployment.status = DeploymentStatus::Paused;
            deployment.description = "Deployment is paused".to_owned();
        } else if deployment.status == DeploymentStatus::Paused {
            deployment.status = DeploymentStatus::Running;
            let begun = deployment
                .groups
                .values_mut()
                .filter(|group| group.require_progress_by_ns > 0);
            begun.for_each(|group| group.restart_deadline(self.now_ns()));
        }
        Ok(self.commit_deployment(deployment))
    }

    pub(crate) fn fail_by_user(&mut self, id: WorkId) -> Result<WorkOutcome, WorkRefused> {
        let deployment = self.deployment_for(id, "fail")?;
        let reverts = deployment.groups.values().any(|group| group.auto_revert);
        Ok(self.fail_deployment(deployment, "Deployment marked as failed", reverts))
    }

    pub(crate) fn set_health(
        &mut self,
        id: WorkId,
        healthy: &[WorkId],
        unhealthy: &[WorkId],
    ) -> Result<WorkOutcome, WorkRefused> {
        let deployment = self.deployment_for(id, "set health of allocations for a")?;
        let mut reverts = false;
        for (one, is_healthy) in healthy
            .iter()
            .map(|one| (one, true))
            .chain(unhealthy.iter().map(|one| (one, false)))
        {
            let allocation = self
                .get::<Allocation>(one)
                .filter(|one| one.deployment == Some(id))
                .cloned();
            let allocation = allocation
                .ok_or_else(|| WorkRefused::Invalid(format!("alloc \"{one}\" is not part of deployment \"{id}\"")))?;
            reverts |= !is_healthy
                && deployment
                    .groups
                    .get(&allocation.group)
                    .is_some_and(|group| group.auto_revert);
            if allocation.verdict() != Some(is_healthy) {
                let health = AllocationHealth {
                    healthy: is_healthy,
                    deployment: Some(id),
                    time_ns: self.now_ns(),
                };
                self.change_allocation(&allocation, |allocation| allocation.state.health = Some(health));
                self.note_verdict(&allocation, is_healthy);
            }
        }
        let mut deployment = self.deployment_for(id, "set health of allocations for a")?;
        if unhealthy.is_empty() {
            return Ok(self.commit_deployment(deployment));
        }
        let allocations: Vec<Arc<Allocation>> = self.allocations_of_job(&deployment.job).cloned().collect();
        count_allocations(&mut deployment, &allocations, self.now_ns());
        Ok(self.fail_deployment(deployment, UNHEALTHY, reverts))
    }

    /// Fails a deployment. With `reverts`, it submits the newest stable version again.
    pub(crate) fn fail_deployment(
        &mut self,
        mut deployment: JobDeployment,
        reason: &str,
        reverts: bool,
    ) -> WorkOutcome {
        let job = deployment.job.clone();
        let stable = self.versions_of(&job).rfind(|version| version.stable && !version.stop);
        let is_compose = self
            .newest_version(&job)
            .is_some_and(|newest| newest.job.is_from_compose());
        let stable = stable.map(|stable| self.fallback(stable, is_compose, &Default::default()));
        let kept = stable.as_ref().map(|stable| stable.kept_groups.join(", "));
        let exception = kept
            .filter(|kept| !kept.is_empty())
            .map(|kept| format!("{EXCEPT}{kept}"));
        let (stable, exception) = (stable.map(|stable| stable.version), exception.unwrap_or_default());
        let is_same = |stable: &JobVersion| self.newest_version(&job).is_some_and(|newest| newest.job == stable.job);
        deployment.status = DeploymentStatus::Failed;
        deployment.description = match &stable {
            _ if !reverts => reason.to_owned(),
            None => format!("{reason} - no stable job version to auto revert to"),
            Some(stable) if is_same(stable) => format!(
                "{reason} - not rolling back to stable job version {} as current job has same specification",
                stable.version
            ),
            Some(stable) => format!("{reason}{ROLLING_BACK}{}{exception}", stable.version),
        };
        let target = stable.filter(|stable| reverts && !is_same(stable));
        self.write_deployment(deployment);
        if let Some(target) = &target {
            self.submit(JobVersion {
                author: String::new(),
                ..target.clone()
            });
        }
        WorkOutcome {
            reverted_to: target.map(|target| target.version),
            ..self.evaluate_job(&job, EvaluationCause::DEPLOYMENT)
        }
    }

    /// Marks a version as stable or not. That changes the job's `ModifyIndex`.
    pub(crate) fn set_stable(&mut self, version: &JobVersion, stable: bool) {
        if self.put(JobVersion {
            stable,
            ..version.clone()
        }) {
            self.edit::<JobRecord>(&version.job.key());
        }
    }
}

fn count_allocations(deployment: &mut JobDeployment, allocations: &[Arc<Allocation>], now_ns: u64) {
    let before = deployment.groups.clone();
    for group in deployment.groups.values_mut() {
        (group.placed, group.healthy, group.unhealthy) = (0, 0, 0);
    }
    for allocation in allocations
        .iter()
        .filter(|allocation| allocation.deployment == Some(deployment.id))
    {
        if let Some(group) = deployment.groups.get_mut(&allocation.group) {
            group.placed += 1;
            group.healthy += u32::from(is_healthy(allocation));
            group.unhealthy += u32::from(allocation.verdict() == Some(false));
        }
    }
    for (name, group) in deployment
        .groups
        .iter_mut()
        .filter(|(_, group)| group.awaits_promotion())
    {
        let canaries = allocations
            .iter()
            .filter(|one| one.canary && one.deployment == Some(deployment.id));
        group.placed_canaries = canaries.filter(|one| one.group == *name).map(|one| one.id).collect();
    }
    // A group that was done, and has lost an allocation, gets the time to replace it.
    for (group, before) in deployment.groups.values_mut().zip(before.values()) {
        if group.healthy < before.healthy {
            group.restart_deadline(now_ns);
        }
    }
}

fn progress_of(group: &TaskGroup) -> Option<(String, GroupDeployment)> {
    let update = group
        .update
        .as_ref()
        .filter(|update| update.max_parallel > 0 && group.count > 0)?;
    let progress = GroupDeployment {
        auto_revert: update.auto_revert,
        auto_promote: update.auto_promote,
        progress_deadline_ns: update.progress_deadline,
        desired_total: group.count,
        ..GroupDeployment::default()
    };
    Some((group.name.clone(), progress))
}

impl JobPass<'_> {
    /// Finds or creates the deployment of the newest version.
    pub fn begin_deployment(&mut self) {
        if !self.runs() || self.version.job.kind != JobType::Service {
            return;
        }
        let job_modify_index = self.version.indexes.create;
        let present = self
            .state
            .deployments_of_job(&self.key)
            .find(|one| one.job_modify_index == job_modify_index);
        self.deployment = present.map(|present| (**present).clone());
        if self.deployment.is_some() {
            return;
        }
        let job = &self.version.job;
        let replicated = job
            .task_groups
            .iter()
            .filter(|group| job.kind_of(group) == JobType::Service);
        let deployment = JobDeployment {
            job: self.key.clone(),
            job_version: self.version.version,
            job_create_index: self.create_index,
            job_modify_index,
            groups: replicated.filter_map(progress_of).collect(),
            ..JobDeployment::default()
        };
        if !deployment.groups.is_empty() {
            let id = self.state.draw();
            self.deployment = Some(JobDeployment { id, ..deployment });
        }
    }

    /// Returns the deployment for a new or updated allocation of a group. The first one starts the progress deadline.
    pub fn join_deployment(&mut self, group: &str) -> Option<WorkId> {
        let deployment = self.deployment.as_mut().filter(|deployment| deployment.is_active())?;
        let progress = deployment.groups.get_mut(group)?;
        if progress.require_progress_by_ns == 0 {
            progress.restart_deadline(self.state.now_ns());
        }
        Some(deployment.id)
    }

    pub fn finish_deployment(&mut self, allocations: &[Arc<Allocation>]) {
        let Some(mut deployment) = self.deployment.take().filter(JobDeployment::is_active) else {
            return;
        };
        count_allocations(&mut deployment, allocations, self.state.now_ns());
        if deployment.status == DeploymentStatus::Running && !self.is_cut_short {
            self.restart_unobserved_deadlines(&mut deployment);
            self.restart_deadlines_of_queued(&mut deployment, allocations);
            if let Some((reason, reverts)) = self.failure_of(&deployment, allocations) {
                self.state.fail_deployment(deployment, reason, reverts);
                return;
            }
            let awaits_global = self.awaits_global_service(allocations);
            self.awaits_health |= awaits_global;
            self.promote_or_complete(&mut deployment, awaits_global);
        }
        self.state.write_deployment(deployment);
    }

    /// Returns true if a group has all the healthy allocations that it can have before or after its promotion.
    fn is_done(&self, group: &GroupDeployment) -> bool {
        if group.awaits_promotion() {
            self.state.healthy_canaries(group) >= group.desired_canaries
        } else {
            group.healthy >= group.desired_total
        }
    }

    /// Restarts the deadlines that passed before this leader took over: during an outage, or since a snapshot that was
    /// restored. No leader could record progress then, so they do not count against the version.
    fn restart_unobserved_deadlines(&self, deployment: &mut JobDeployment) {
        for group in deployment.groups.values_mut() {
            if (1..self.state.memory.taken_over_ns).contains(&group.require_progress_by_ns) && !self.is_done(group) {
                group.restart_deadline(self.state.now_ns());
            }
        }
    }

    /// Restarts the deadlines that have passed while an allocation waits for its node to start others.
    fn restart_deadlines_of_queued(&self, deployment: &mut JobDeployment, allocations: &[Arc<Allocation>]) {
        let (id, now_ns) = (deployment.id, self.state.now_ns());
        for queued in allocations
            .iter()
            .filter(|one| one.deployment == Some(id) && is_queued(one))
        {
            if let Some(group) = deployment.groups.get_mut(&queued.group)
                && (1..=now_ns).contains(&group.require_progress_by_ns)
            {
                group.restart_deadline(now_ns);
            }
        }
    }

    /// Returns the reason why a deployment has failed, and true if it reverts. Sets the timer for its deadlines.
    fn failure_of(
        &mut self,
        deployment: &JobDeployment,
        allocations: &[Arc<Allocation>],
    ) -> Option<(&'static str, bool)> {
        if self.has_failed_prerequisite(deployment, allocations) || self.has_unhealthy_global_service(allocations) {
            return Some((UNHEALTHY, deployment.groups.values().any(|group| group.auto_revert)));
        }
        let mut failure = None;
        for (name, group) in &deployment.groups {
            let is_done = self.is_done(group);
            let (stored_ns, span_ns) = (group.require_progress_by_ns, group.progress_deadline_ns);
            let reason = match self.state.plausible_deadline_ns(stored_ns, span_ns) {
                _ if group.unhealthy > 0 && (group.progress_deadline_ns == 0 || self.fails_now(name, allocations)) => {
                    UNHEALTHY
                }
                deadline_ns if is_done || deadline_ns == 0 => continue,
                deadline_ns if deadline_ns <= self.state.now_ns() => "Failed due to progress deadline",
                deadline_ns => {
                    self.wake_at(deadline_ns);
                    continue;
                }
            };
            failure = Some((reason, group.auto_revert || failure.is_some_and(|(_, reverts)| reverts)));
        }
        failure
    }

    fn promote_or_complete(&mut self, deployment: &mut JobDeployment, awaits_global: bool) {
        let mut unpromoted: Vec<_> = deployment
            .groups
            .values_mut()
            .filter(|group| group.awaits_promotion())
            .collect();
        if !unpromoted.is_empty() {
            let is_ready = |group: &GroupDeployment| self.state.healthy_canaries(group) >= group.desired_canaries;
            if unpromoted.iter().all(|group| group.auto_promote && is_ready(group)) {
                unpromoted
                    .iter_mut()
                    .for_each(|group| group.promote(self.state.now_ns()));
                self.state.memory.mark(&self.key, EvaluationCause::DEPLOYMENT);
            }
        } else if !awaits_global
            && deployment
                .groups
                .values()
                .all(|group| group.healthy >= group.desired_total)
        {
            deployment.status = DeploymentStatus::Successful;
            deployment.description = "Deployment completed successfully".to_owned();
            self.state.set_stable(&self.version, true);
        }
    }
}
