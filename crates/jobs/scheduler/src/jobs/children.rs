//! Jobs that other jobs launch: by a dispatch, or by a schedule.
//!
//! A child is a job of its own whose id begins with its parent's and a slash, so a range of keys finds all of them.

use std::sync::Arc;

use serde_json::Value;

use super::evaluations::EvaluationCause;
use super::submissions::edited;
use crate::clock::is_far_ahead;
use crate::{
    ChildrenSummary, DispatchSpec, JobDocument, JobRecord, JobSpec, JobStatus, JobVersion, NamespacedName, StringMap,
    WorkOutcome, WorkRefused, WorkState, limits,
};
use revoada_core::go_syntax::SECOND_NS;

/// The longest `IdPrefixTemplate`, and the longest idempotency token.
const DISPATCH_NAME_BYTES_MAX: usize = 128;

impl JobSpec {
    pub(crate) const fn is_parameterized(&self) -> bool {
        self.parameterized_job.is_some() && !self.dispatched
    }

    /// Returns true if it does not run itself.
    pub(crate) const fn has_children(&self) -> bool {
        self.periodic.is_some() || self.is_parameterized()
    }
}

impl JobVersion {
    /// Returns true if its schedule launches children.
    pub(crate) fn launches(&self) -> bool {
        !self.stop
            && !self.job.is_parameterized()
            && self.job.periodic.as_ref().is_some_and(|periodic| periodic.enabled)
    }
}

/// The parts of [`WorkCommand::Dispatch`](crate::WorkCommand::Dispatch) that make the child.
pub(crate) struct DispatchOrder {
    pub payload: String,
    pub meta: StringMap,
    pub id_prefix: String,
    pub idempotency_token: String,
    pub author: String,
}

impl DispatchOrder {
    fn validate(&self, parameters: &DispatchSpec) -> Result<(), WorkRefused> {
        let list = |keys: Vec<&str>| format!("[{}]", keys.join(" "));
        let is_declared =
            |key: &&String| parameters.meta_required.contains(key) || parameters.meta_optional.contains(key);
        let unknown: Vec<&str> = self
            .meta
            .keys()
            .filter(|key| !is_declared(key))
            .map(String::as_str)
            .collect();
        let missing = parameters
            .meta_required
            .iter()
            .filter(|key| !self.meta.contains_key(*key));
        let missing: Vec<&str> = missing.map(String::as_str).collect();
        let payload_bytes = self.payload.trim_end_matches('=').len() * 3 / 4;
        let is_odd = |letter: char| letter.is_whitespace() || letter.is_control();
        let message = if parameters.payload == "required" && payload_bytes == 0 {
            "Payload is not provided but required by parameterized job".to_owned()
        } else if parameters.payload == "forbidden" && payload_bytes > 0 {
            "Payload provided but forbidden by parameterized job".to_owned()
        } else if payload_bytes > limits::DISPATCH_PAYLOAD_BYTES_MAX {
            format!(
                "Payload exceeds maximum size; {payload_bytes} > {}",
                limits::DISPATCH_PAYLOAD_BYTES_MAX
            )
        } else if !unknown.is_empty() {
            format!("Dispatch request included unpermitted metadata keys: {}", list(unknown))
        } else if !missing.is_empty() {
            format!("Dispatch did not provide required meta keys: {}", list(missing))
        } else if self.id_prefix.len().max(self.idempotency_token.len()) > DISPATCH_NAME_BYTES_MAX {
            format!(
                "the ID prefix and the idempotency token of a dispatch are limited to {DISPATCH_NAME_BYTES_MAX} bytes"
            )
        } else if self.id_prefix.contains(is_odd) {
            "the ID prefix of a dispatch must not contain spaces or control characters".to_owned()
        } else {
            return Ok(());
        };
        Err(WorkRefused::Invalid(message))
    }
}

fn child_of(parent: &JobDocument, id: &str, edit: impl FnOnce(&mut Value)) -> Result<JobDocument, WorkRefused> {
    edited(parent, |job| {
        (job["ID"], job["Name"]) = (id.into(), id.into());
        job["ParentID"] = parent.id.as_str().into();
        edit(job);
    })
}

impl WorkState {
    pub(crate) fn parent_of(&self, job: &NamespacedName) -> Option<NamespacedName> {
        let parent = &self.newest_version(job)?.job.parent_id;
        (!parent.is_empty()).then(|| NamespacedName::new(&job.namespace, parent))
    }

    /// Returns the jobs of a namespace whose ids begin with a text.
    pub(crate) fn jobs_with_prefix(&self, namespace: &str, prefix: String) -> impl Iterator<Item = &Arc<JobRecord>> {
        let first = NamespacedName::new(namespace, prefix);
        let jobs = self.range::<JobRecord>(first.clone()..);
        jobs.take_while(move |job| job.key.namespace == first.namespace && job.key.name.starts_with(&first.name))
    }

    /// Moves a job from one number of its parent's summary to another. As in Nomad, deleting a dead child changes none.
    pub(crate) fn count_child(&mut self, child: &NamespacedName, before: Option<JobStatus>, after: JobStatus) {
        fn counter(children: &mut ChildrenSummary, status: JobStatus) -> &mut u32 {
            match status {
                JobStatus::Pending => &mut children.pending,
                JobStatus::Running => &mut children.running,
                JobStatus::Dead => &mut children.dead,
            }
        }
        let created = |job: &NamespacedName| self.get::<JobRecord>(job).map(|job| job.indexes.create);
        let parent = self.parent_of(child).filter(|parent| created(parent) < created(child));
        let Some(parent) = parent.and_then(|parent| self.edit::<JobRecord>(&parent)) else {
            return;
        };
        if let Some(before) = before {
            let count = counter(&mut parent.children, before);
            *count = count.saturating_sub(1);
        }
        let count = counter(&mut parent.children, after);
        *count = count.saturating_add(1);
    }

    fn check_room_for_child(&self, parent: &NamespacedName) -> Result<(), WorkRefused> {
        let live = self
            .get::<JobRecord>(parent)
            .map_or(0, |job| job.children.pending + job.children.running);
        if live >= limits::LIVE_CHILDREN_MAX {
            let message = format!(
                "job {:?} has {live} children that are pending or running; wait for some, or stop them",
                parent.name
            );
            return Err(WorkRefused::Invalid(message));
        }
        Ok(())
    }

    pub(crate) fn dispatch(&mut self, key: &NamespacedName, order: DispatchOrder) -> Result<WorkOutcome, WorkRefused> {
        let parent = self
            .newest_for(key)
            .map_err(|_| WorkRefused::NotFound("parameterized job not found".to_owned()))?;
        let Some(parameters) = parent.job.parameterized_job.as_ref().filter(|_| !parent.job.dispatched) else {
            return Err(WorkRefused::Invalid(format!(
                "Specified job {:?} is not a parameterized job",
                key.name
            )));
        };
        if parent.stop {
            return Err(WorkRefused::Invalid(format!("Specified job {:?} is stopped", key.name)));
        }
        order.validate(parameters)?;
        let (start, token) = (format!("{}/dispatch-", key.name), &order.idempotency_token);
        let siblings = self
            .jobs_with_prefix(&key.namespace, start.clone())
            .take_while(|_| !token.is_empty());
        if let Some(known) = siblings.into_iter().find(|child| child.idempotency_token == *token) {
            return Ok(WorkOutcome {
                job: Some(known.key.clone()),
                ..WorkOutcome::default()
            });
        }
        self.check_room_for_child(key)?;
        let dash = if order.id_prefix.is_empty() { "" } else { "-" };
        let id = format!(
            "{start}{}{dash}{}-{}",
            order.id_prefix,
            self.now_ns() / SECOND_NS,
            self.draw().short()
        );
        let job = child_of(&parent.job, &id, |job| {
            job["Dispatched"] = true.into();
            for (name, value) in order.meta {
                job["Meta"][name] = value.into();
            }
        })?;
        if job.text().len() > limits::JOB_BYTES_MAX {
            let message = format!(
                "the job with the metadata of this dispatch exceeds {} bytes",
                limits::JOB_BYTES_MAX
            );
            return Err(WorkRefused::Invalid(message));
        }
        let child = job.key();
        self.submit(JobVersion {
            job,
            payload: order.payload,
            author: order.author,
            ..JobVersion::default()
        });
        if let Some(record) = self.edit::<JobRecord>(&child) {
            record.idempotency_token = order.idempotency_token;
        }
        Ok(self.evaluate_job(&child, EvaluationCause::REGISTER))
    }

    pub(crate) fn launch(
        &mut self,
        key: &NamespacedName,
        scheduled_ns: Option<u64>,
    ) -> Result<WorkOutcome, WorkRefused> {
        let parent = self.newest_for(key)?;
        if parent.job.periodic.is_none() {
            return Err(WorkRefused::Invalid("can't force launch non-periodic job".to_owned()));
        }
        if !parent.launches() {
            return Err(WorkRefused::Invalid(format!(
                "can't force run non-tracked job {:?} ({})",
                key.name, key.namespace
            )));
        }
        match scheduled_ns {
            Some(time_ns) if !self.take_turn(key, &parent.job, time_ns) => return Ok(WorkOutcome::default()),
            Some(_) if parent.job.meta.replaces_launches => self.stop_launches(key, false),
            Some(_) => {}
            None => self.check_forced_launch(key, &parent.job)?,
        }
        // A second launch within one second takes the next free name.
        let mut second = scheduled_ns.unwrap_or(self.now_ns()) / SECOND_NS;
        let named = |second| NamespacedName::new(&key.namespace, format!("{}/periodic-{second}", key.name));
        while self.get::<JobRecord>(&named(second)).is_some() {
            second += 1;
        }
        let child = named(second);
        self.submit(JobVersion {
            job: child_of(&parent.job, &child.name, |job| job["Periodic"] = Value::Null)?,
            payload: parent.payload.clone(),
            single: parent.single,
            ..JobVersion::default()
        });
        Ok(self.evaluate_job(&child, EvaluationCause::PERIODIC))
    }

    /// Stops the launches of a periodic job that have not ended. With `purge`, it forgets all its launches.
    pub(crate) fn stop_launches(&mut self, key: &NamespacedName, purge: bool) {
        let launches = self.jobs_with_prefix(&key.namespace, format!("{}/periodic-", key.name));
        let chosen = launches.filter(|launch| purge || launch.status != JobStatus::Dead);
        for launch in chosen.map(|launch| launch.key.clone()).collect::<Vec<_>>() {
            if self.parent_of(&launch).as_ref() == Some(key) {
                self.deregister(&launch, purge, false, String::new());
            }
        }
    }

    /// Uses up a time of a schedule. Returns false if it was used before, or if its launch is skipped.
    fn take_turn(&mut self, key: &NamespacedName, job: &JobSpec, time_ns: u64) -> bool {
        let is_used = |last_ns| last_ns >= time_ns && !is_far_ahead(last_ns, time_ns.max(self.now_ns()));
        if self.get::<JobRecord>(key).is_none_or(|job| is_used(job.last_launch_ns)) {
            return false;
        }
        if let Some(record) = self.edit::<JobRecord>(key) {
            record.last_launch_ns = time_ns;
        }
        let mut children = self.jobs_with_prefix(&key.namespace, format!("{}/periodic-", key.name));
        let prohibits_overlap = job.periodic.as_ref().is_some_and(|periodic| periodic.prohibit_overlap);
        let overlaps = (prohibits_overlap && children.any(|child| child.status != JobStatus::Dead))
            || self.exclusive_overlap(key, job).is_some();
        !overlaps && self.check_room_for_child(key).is_ok()
    }

    /// Refuses a forced launch that would run exclusive work twice, or has no room. As in Nomad, it ignores `prohibit_overlap`.
    fn check_forced_launch(&self, key: &NamespacedName, job: &JobSpec) -> Result<(), WorkRefused> {
        let Some(child) = self.exclusive_overlap(key, job) else {
            return self.check_room_for_child(key);
        };
        let advice = if self
            .get::<JobRecord>(&child)
            .is_some_and(|record| record.status != JobStatus::Dead)
        {
            "wait for it to finish or stop it"
        } else {
            "wait until its replicas are known to have ended"
        };
        Err(WorkRefused::Invalid(format!(
            "job {:?} must never run twice, and its launch {:?} may still run; {advice}, then try again",
            key.name, child.name
        )))
    }

    /// Returns an earlier launch that may still run, even a purged one, if it or the job is exclusive, or it is single.
    fn exclusive_overlap(&self, key: &NamespacedName, job: &JobSpec) -> Option<NamespacedName> {
        let is_exclusive = |job: &JobSpec| job.task_groups.iter().any(|group| job.runs_alone(group));
        let prefix = format!("{}/periodic-", key.name);
        for child in self.jobs_with_prefix(&key.namespace, prefix.clone()) {
            let version = self.newest_version(&child.key);
            let counts = is_exclusive(job) || version.is_some_and(|version| is_exclusive(&version.job));
            let may_run = || self.allocations_of_job(&child.key).any(|one| one.may_run());
            if counts && (child.status != JobStatus::Dead || may_run()) {
                return Some(child.key.clone());
            }
        }
        let purged = self.memory.sums.exclusive_job_with_prefix(&key.namespace, &prefix);
        purged.cloned()
    }
}
