//! The scheduler: it compares what each job asks for with its allocations, and closes the difference.
//!
//! A command only records a fact and marks the jobs that it concerns. [`WorkState::settle`] then makes one pass over each
//! marked job. A pass reads nothing but records, so it can run at any time and any number of times, and a new leader just
//! marks every job. Rejected: a step for each kind of event, which has to be right for every order of events.

use std::cmp::Reverse;
use std::time::Duration;

use crate::jobs::evaluations::EvaluationCause;
use crate::{
    DEFAULT_NAMESPACE, JobDocument, JobNamespace, JobPlan, JobRegistration, NamespacedName, WorkCommand, WorkOutcome,
    WorkRefused, WorkState, limits,
};

impl WorkState {
    /// Prepares a state that was just loaded: derives the memory, creates the namespace `default`, and checks every job.
    pub fn take_over(&mut self, now_ns: u64) {
        self.derive_memory();
        self.memory.taken_over_ns = now_ns;
        self.at_next_index(now_ns, |state| {
            if state.get::<JobNamespace>(&DEFAULT_NAMESPACE.to_owned()).is_none() {
                state.put(JobNamespace {
                    name: DEFAULT_NAMESPACE.to_owned(),
                    description: "Default shared namespace".to_owned(),
                    ..JobNamespace::default()
                });
            }
        });
        self.mark_all_jobs();
    }

    /// Executes a command, at the next index if it changes anything. [`Self::settle`] places what it asks for.
    ///
    /// # Errors
    /// [`WorkRefused`]. A refusal changes nothing.
    pub fn execute(&mut self, command: WorkCommand, now_ns: u64) -> Result<WorkOutcome, WorkRefused> {
        let before = self.clone();
        let outcome = self.at_next_index(now_ns, |state| state.run_command(command));
        let mut outcome = outcome.inspect_err(|_| *self = before)?;
        outcome.index = self.index();
        let version = outcome.job.as_ref().and_then(|job| self.newest_version(job));
        outcome.job_modify_index = version.map_or(outcome.job_modify_index, |version| version.indexes.create);
        Ok(outcome)
    }

    /// Runs the scheduler for everything that has changed or is due, at the next index if anything changes. Returns the time
    /// at which something is due next without a command; that may be `now_ns` if it has left work for the next commit.
    pub fn settle(&mut self, now_ns: u64) -> Option<u64> {
        self.settle_some(now_ns, limits::SETTLE_RECORDS_MAX)
    }

    /// Does the same, and leaves the rest once it has changed `records_max` records.
    pub fn settle_some(&mut self, now_ns: u64, records_max: u64) -> Option<u64> {
        self.memory.written_max = self.written() + records_max;
        self.at_next_index(now_ns, |state| {
            state.memory.mark_due();
            // Volumes come after the jobs, so that a new writer is chosen where its service was placed.
            let mut are_mirrors_current = false;
            while state.may_write() && (state.memory.has_work() || !are_mirrors_current) {
                are_mirrors_current = !state.memory.has_work();
                if are_mirrors_current {
                    state.advance_mirrors();
                } else {
                    state.advance_drains();
                    state.reconcile_marked_jobs();
                }
            }
            if !are_mirrors_current && state.all::<crate::MirroredVolume>().len() > 0 {
                state.memory.mirrors.due_ns = Some(now_ns);
            }
        });
        if self.memory.has_work() {
            return Some(now_ns);
        }
        self.memory.next_due_ns()
    }

    /// Returns the effect that a submission would have.
    ///
    /// # Errors
    /// [`WorkRefused`] if the submission would be refused.
    pub fn plan(&self, job: JobDocument, now_ns: u64) -> Result<JobPlan, WorkRefused> {
        self.with_planned(job, now_ns).map(|(_, plan)| plan)
    }

    /// Returns the state after a submission and its first pass, with the plan.
    pub(crate) fn with_planned(&self, job: JobDocument, now_ns: u64) -> Result<(Self, JobPlan), WorkRefused> {
        let (mut trial, key) = (self.clone(), job.key());
        let registration = JobRegistration {
            job,
            // A plan starts nothing.
            has_host_access: true,
            // The caller decides about these with `try_routes`.
            route_checks: crate::RouteChecks::None,
            ..JobRegistration::default()
        };
        trial.execute(WorkCommand::Register(registration), now_ns)?;
        trial.memory.written_max = u64::MAX;
        let plan = trial.at_next_index(now_ns, |trial| trial.reconcile(&key, EvaluationCause::QUEUED));
        Ok((trial, plan))
    }

    pub(crate) fn at_next_index<T>(&mut self, now_ns: u64, change: impl FnOnce(&mut Self) -> T) -> T {
        let written = self.written();
        self.set_clock(now_ns);
        self.advance();
        let result = change(self);
        if self.written() == written {
            self.release_index();
        }
        result
    }

    /// Makes a pass over the marked jobs, and over blocked ones for which a node has room now; by priority, then by age.
    fn reconcile_marked_jobs(&mut self) {
        let freed = std::mem::take(&mut self.memory.freed);
        let mut jobs: Vec<NamespacedName> = self.memory.marked.keys().cloned().collect();
        if !freed.is_empty() {
            let blocked = self.memory.blocked.keys();
            jobs.extend(blocked.filter(|job| !self.memory.marked.contains_key(*job)).cloned());
        }
        jobs.sort_by_cached_key(|job| {
            let version = self.newest_version(job);
            version.map(|version| (Reverse(version.job.priority), version.indexes.create))
        });
        for job in jobs {
            if !self.may_write() {
                self.memory.freed.extend(freed);
                return;
            }
            let has_room = |state: &Self| freed.iter().any(|node| state.has_room_for_blocked(&job, *node));
            let cause = self.memory.marked.remove(&job);
            if let Some(cause) = cause.or_else(|| has_room(self).then_some(EvaluationCause::QUEUED)) {
                self.reconcile(&job, cause);
            }
        }
    }

    pub(crate) const fn now_ns(&self) -> u64 {
        self.memory.now_ns
    }

    /// Returns false once this run of the scheduler has changed as many records as fit into one commit.
    pub(crate) const fn may_write(&self) -> bool {
        self.written() < self.memory.written_max
    }
}

pub(crate) const fn nanoseconds(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}
