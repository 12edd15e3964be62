//! Evaluations: the reports of passes, which Nomad's commands watch.
//!
//! A command creates a pending one, and the next pass completes it. A pass that nobody asked for writes one only if it changes
//! an allocation or finds no node. Rejected: one for each event, as in Nomad; most of those report nothing.

use std::sync::Arc;

use super::pass::JobPass;
use crate::{EvaluationStatus, JobEvaluation, NamespacedName, WorkId, WorkOutcome, WorkState};

/// The reason of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EvaluationCause {
    /// Nomad's `TriggeredBy`.
    name: &'static str,
    node: Option<WorkId>,
}

impl EvaluationCause {
    pub const REGISTER: Self = Self::named("job-register");
    pub const DEREGISTER: Self = Self::named("job-deregister");
    pub const SCALING: Self = Self::named("job-scaling");
    pub const PERIODIC: Self = Self::named("periodic-job");
    pub const ALLOCATION_STOP: Self = Self::named("alloc-stop");
    pub const FAILURE: Self = Self::named("alloc-failure");
    pub const DEPLOYMENT: Self = Self::named("deployment-watcher");
    pub const QUEUED: Self = Self::named("queued-allocs");

    const fn named(name: &'static str) -> Self {
        Self { name, node: None }
    }

    pub const fn node_update(node: WorkId) -> Self {
        Self {
            name: "node-update",
            node: Some(node),
        }
    }

    pub const fn node_drain(node: WorkId) -> Self {
        Self {
            name: "node-drain",
            node: Some(node),
        }
    }
}

impl WorkState {
    fn new_evaluation(&self, id: WorkId, job: &NamespacedName, cause: EvaluationCause) -> JobEvaluation {
        let version = self.newest_version(job);
        JobEvaluation {
            id,
            job: job.clone(),
            job_type: version.map(|version| version.job.kind).unwrap_or_default(),
            job_modify_index: version.map_or(self.index(), |version| version.indexes.create),
            priority: version.map_or(50, |version| version.job.priority),
            triggered_by: cause.name.to_owned(),
            node: cause.node,
            create_ns: self.now_ns(),
            modify_ns: self.now_ns(),
            ..JobEvaluation::default()
        }
    }

    /// Creates a pending evaluation, which the next run of the scheduler completes.
    pub(crate) fn request_evaluation(&mut self, job: &NamespacedName, cause: EvaluationCause) -> WorkId {
        let id = self.draw();
        self.put(self.new_evaluation(id, job, cause));
        self.memory.mark(job, cause);
        id
    }

    /// Asks for a pass over a job, with an evaluation if the job exists and runs itself.
    pub(crate) fn evaluate_job(&mut self, job: &NamespacedName, cause: EvaluationCause) -> WorkOutcome {
        let runs_itself = self
            .newest_version(job)
            .is_some_and(|version| !version.job.has_children());
        self.memory.mark(job, cause);
        WorkOutcome {
            evaluations: runs_itself
                .then(|| self.request_evaluation(job, cause))
                .into_iter()
                .collect(),
            job: Some(job.clone()),
            ..WorkOutcome::default()
        }
    }

    fn write_evaluation(&mut self, mut evaluation: JobEvaluation) {
        if self
            .get::<JobEvaluation>(&evaluation.id)
            .is_none_or(|present| **present != evaluation)
        {
            evaluation.modify_ns = self.now_ns();
            self.put(evaluation);
        }
    }

    fn cancel_evaluation(&mut self, evaluation: &JobEvaluation, description: &str) {
        self.write_evaluation(JobEvaluation {
            status: EvaluationStatus::Canceled,
            description: description.to_owned(),
            ..evaluation.clone()
        });
    }
}

impl JobPass<'_> {
    fn evaluations_with(&self, status: EvaluationStatus) -> Vec<Arc<JobEvaluation>> {
        let evaluations = self.state.evaluations_of_job(&self.key);
        evaluations
            .filter(|evaluation| evaluation.status == status)
            .cloned()
            .collect()
    }

    pub fn begin_evaluation(&mut self) {
        let now_ns = self.state.now_ns();
        self.due = self.evaluations_with(EvaluationStatus::Pending);
        self.due
            .retain(|evaluation| self.state.wait_ends_ns(evaluation) <= now_ns);
        self.due.sort_by_key(|evaluation| evaluation.indexes.create);
        let woken = self.evaluations_with(EvaluationStatus::Blocked).pop();
        let woken = woken.filter(|_| self.cause == EvaluationCause::QUEUED);
        let known = self.due.last().or(woken.as_ref()).map(|evaluation| evaluation.id);
        self.evaluation = known.unwrap_or_else(|| self.state.draw());
    }

    /// Returns the evaluation that waits until a time. Allocations that fail together share one.
    pub fn followup_at(&mut self, time_ns: u64) -> WorkId {
        self.has_acted = true;
        *self.new_followups.entry(time_ns).or_insert_with(|| {
            let id = self.state.draw();
            self.state.put(JobEvaluation {
                description: "created for delayed rescheduling".to_owned(),
                wait_until_ns: time_ns,
                previous: Some(self.evaluation),
                ..self.state.new_evaluation(id, &self.key, EvaluationCause::FAILURE)
            });
            id
        })
    }

    pub fn finish_evaluation(&mut self) {
        let is_written = self.state.get::<JobEvaluation>(&self.evaluation).is_some();
        let blocked = self.evaluations_with(EvaluationStatus::Blocked).pop();
        let has_failed = !self.plan.failed.is_empty();
        let mut reports: Vec<JobEvaluation> = self.due.iter().map(|evaluation| (**evaluation).clone()).collect();
        if !is_written && (self.has_acted || (has_failed && blocked.is_none())) {
            reports.push(self.state.new_evaluation(self.evaluation, &self.key, self.cause));
        }
        if self.is_cut_short {
            // They stay pending, and the next pass completes them.
            reports
                .into_iter()
                .for_each(|report| self.state.write_evaluation(report));
            return;
        }
        if let Some(blocked) = blocked {
            self.update_blocked(&blocked, !reports.is_empty());
        }
        let blocked = (has_failed && !reports.is_empty()).then(|| self.block());
        for report in reports {
            self.state.write_evaluation(JobEvaluation {
                blocked,
                ..self.with_findings(report, EvaluationStatus::Complete)
            });
        }
        for waiting in self.evaluations_with(EvaluationStatus::Pending) {
            if !self.followups.contains(&waiting.id) {
                self.state
                    .cancel_evaluation(&waiting, "no failed allocation waits for it any more");
            }
        }
    }

    fn with_findings(&self, evaluation: JobEvaluation, status: EvaluationStatus) -> JobEvaluation {
        let groups = self.plan.updates.keys();
        JobEvaluation {
            status,
            deployment: self.deployment.as_ref().map(|deployment| deployment.id),
            failed: self.plan.failed.clone(),
            queued: groups
                .map(|name| (name.clone(), self.queued.get(name).copied().unwrap_or(0)))
                .collect(),
            ..evaluation
        }
    }

    fn update_blocked(&mut self, blocked: &JobEvaluation, is_superseded: bool) {
        if is_superseded {
            return self
                .state
                .cancel_evaluation(blocked, "a newer evaluation of the job has run");
        }
        let status = if self.plan.failed.is_empty() {
            EvaluationStatus::Complete
        } else {
            EvaluationStatus::Blocked
        };
        self.state.write_evaluation(self.with_findings(blocked.clone(), status));
    }

    fn block(&mut self) -> WorkId {
        let id = self.state.draw();
        let blocked = JobEvaluation {
            description: "created to place remaining allocations".to_owned(),
            previous: Some(self.evaluation),
            ..self.state.new_evaluation(id, &self.key, EvaluationCause::QUEUED)
        };
        self.state.put(self.with_findings(blocked, EvaluationStatus::Blocked));
        id
    }
}
