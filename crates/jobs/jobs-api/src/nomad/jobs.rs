//! Reads of jobs, and of what belongs to one job.

use std::sync::Arc;

use revoada_scheduler::{Allocation, ClientStatus, DesiredStatus, JobDeployment, JobRecord, JobVersion, ScalingEvent};
use serde_json::Value;
use serde_json::Value::Null;

use super::listing::{ItemForm, by_age, by_name};
use super::{allocations, deployments, render};
use crate::call::NomadAnswer;
use crate::json::{null_if_empty, object_of, strings_of};
use crate::read::ReadView;
use crate::refusal::NomadRefusal;
use crate::shown::ShownVersion;

fn named_job(view: &ReadView) -> Result<(&Arc<JobRecord>, &Arc<JobVersion>), NomadRefusal> {
    let (key, state) = (view.key(), &view.state);
    let job = state.get::<JobRecord>(&key).zip(state.newest_version(&key));
    job.ok_or_else(NomadRefusal::job_not_found)
}

pub(crate) fn list(view: &ReadView) -> NomadAnswer {
    let (with_meta, prefix) = (view.query.flag("meta")?, view.query.prefix());
    let jobs = view.state.all::<JobRecord>();
    let jobs = jobs.filter(|job| job.key.name.starts_with(prefix) && view.lists(&job.key));
    let jobs = jobs.filter_map(|job| Some((by_name(&job.key), (job, view.state.newest_version(&job.key)?))));
    view.list(jobs.collect(), &|(job, version), form| match form {
        ItemForm::Listed => render::job_stub(job, version, with_meta),
        ItemForm::Whole => render::job(job, &ShownVersion::new(&view.standing, version)),
    })
}

pub(crate) fn get(view: &ReadView) -> NomadAnswer {
    let (job, version) = named_job(view)?;
    view.json(&render::job(job, &ShownVersion::new(&view.standing, version)))
}

pub(crate) fn summary(view: &ReadView) -> NomadAnswer {
    view.json(&render::summary(named_job(view)?.0))
}

/// Answers with the next step that spreads a job's replicas. The client makes a move by stopping the allocation.
pub(crate) fn rebalance_step(view: &ReadView) -> NomadAnswer {
    named_job(view)?;
    view.json(&serde_json::json!(view.state.rebalance_step(&view.key())))
}

/// The same for the writers of its mirrored volumes. The client makes a move by moving the volume.
pub(crate) fn writer_rebalance_step(view: &ReadView) -> NomadAnswer {
    named_job(view)?;
    view.json(&serde_json::json!(view.state.writer_rebalance_step(&view.key())))
}

pub(crate) fn versions(view: &ReadView) -> NomadAnswer {
    let (job, _) = named_job(view).map_err(|_| NomadRefusal::not_found("job versions not found"))?;
    let versions = ShownVersion::all(&view.standing, &view.state, &job.key);
    let diff = |pair: &[ShownVersion<'_>]| revoada_jobspec::diff_jobs(Some(&*pair[1]), &pair[0], None);
    let diffs = view.query.flag("diffs")?.then(|| versions.windows(2).map(diff));
    let mut answer = object! {
        Versions: versions.iter().map(|version| render::job(job, version)).collect::<Value>(),
        Diffs: diffs.map(|diffs| null_if_empty(diffs.collect())), Index: job.indexes.modify,
    };
    // Nomad itself has no such field.
    if view.query.flag("authors")? {
        let authors = versions
            .iter()
            .map(|one| (one.version.to_string(), one.author.as_str()));
        answer["Authors"] = authors.collect();
    }
    view.json(&answer)
}

pub(crate) fn submission(view: &ReadView) -> NomadAnswer {
    let number = view.query.number("version")?;
    let number = number.ok_or_else(|| NomadRefusal::bad_request("Unable to parse job submission version parameter"))?;
    let version = view.state.get::<JobVersion>(&(view.key(), number));
    let version = version.map(|version| ShownVersion::new(&view.standing, version));
    let found = version
        .as_deref()
        .and_then(|version| Some((version, version.source.as_ref()?)));
    let (version, source) = found.ok_or_else(|| NomadRefusal::not_found("job source not found"))?;
    view.json(&object! {
        Source: &*source.source, Format: &*source.format, Variables: &*source.variables,
        VariableFlags: null_if_empty(strings_of(&source.variable_flags)), Namespace: &*version.job.namespace,
        JobID: &*version.job.id, Version: number, JobModifyIndex: version.indexes.create,
    })
}

/// Returns the job's `CreateIndex`, unless the query also asks for the records of purged jobs of its name.
fn only_created_at(view: &ReadView) -> Result<Option<u64>, NomadRefusal> {
    let job = view.state.get::<JobRecord>(&view.key());
    let is_wanted = !view.query.flag("all")?;
    Ok(job.filter(|_| is_wanted).map(|job| job.indexes.create))
}

pub(crate) fn allocations(view: &ReadView) -> NomadAnswer {
    let (key, created) = (view.key(), only_created_at(view)?);
    let all = view.state.allocations_of_job(&key);
    let mut own = all.filter(|one| created.is_none_or(|index| index == one.job_create_index));
    allocations::list_of(view, &mut own)
}

pub(crate) fn evaluations(view: &ReadView) -> NomadAnswer {
    let key = view.key();
    let evaluations = view.state.evaluations_of_job(&key);
    let evaluations = evaluations.map(|one| (by_age(one.indexes, one.id), one));
    view.list(evaluations.collect(), &|one, _| render::evaluation(one))
}

pub(crate) fn deployments(view: &ReadView) -> NomadAnswer {
    let (key, created) = (view.key(), only_created_at(view)?);
    let all = view.state.deployments_of_job(&key);
    let mut own = all.filter(|one| created.is_none_or(|index| index == one.job_create_index));
    deployments::list_of(view, &mut own)
}

pub(crate) fn last_deployment(view: &ReadView) -> NomadAnswer {
    let (key, created) = (view.key(), only_created_at(view)?);
    let is_own = |one: &&Arc<JobDeployment>| created.is_none_or(|index| index == one.job_create_index);
    let own = view.state.deployments_of_job(&key).filter(is_own);
    let last = own.max_by_key(|one| (one.indexes.create, one.job_version));
    view.json(&last.map_or(Null, |one| render::deployment(one)))
}

pub(crate) fn services(view: &ReadView) -> NomadAnswer {
    let (job, _) = named_job(view)?;
    allocations::list_services(view, &job.key.namespace, &|offer| offer.job == job.key)
}

fn scaling_event(event: &ScalingEvent) -> Value {
    object! {
        Time: event.time_ns, Count: event.count, PreviousCount: event.previous_count, Message: &*event.message,
        Error: event.error, Meta: Null, EvalID: event.evaluation.map(|id| id.to_string()), CreateIndex: 0,
    }
}

pub(crate) fn scale_status(view: &ReadView) -> NomadAnswer {
    let (job, version) = named_job(view)?;
    let is_live = |one: &&Arc<Allocation>| one.desired == DesiredStatus::Run && !one.state.status.is_terminal();
    let live: Vec<_> = view.state.allocations_of_job(&job.key).filter(is_live).collect();
    let groups = version.job.task_groups.iter().map(|group| {
        let count = |counts: &dyn Fn(&Allocation) -> bool| {
            live.iter().filter(|one| one.group == group.name && counts(one)).count()
        };
        let health = |one: &Allocation| one.state.health.as_ref().map(|health| health.healthy);
        let events = job.scaling.get(&group.name).into_iter().flatten().map(scaling_event);
        let status = object! {
            Desired: group.count, Placed: count(&|_| true),
            Running: count(&|one| one.state.status == ClientStatus::Running),
            Healthy: count(&|one| health(one) == Some(true)), Unhealthy: count(&|one| health(one) == Some(false)),
            Events: null_if_empty(events.collect()),
        };
        (group.name.as_str(), status)
    });
    view.json(&object! {
        JobID: &*job.key.name, Namespace: &*job.key.namespace, JobCreateIndex: job.indexes.create,
        JobModifyIndex: version.indexes.create, JobStopped: version.stop, TaskGroups: object_of(groups.collect()),
    })
}
