//! Submits and purges jobs, for `apply` and `delete`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use revoada::client::message::AppliedResource;
use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{
    Evaluation, FailedPlacements, Job, JobChange, JobGroup, PlannedUpdates, Variable,
};
use revoada_core::access::{AccessRequest, AccessVerb};
use revoada_core::error::ErrorKind;
use revoada_jobspec::compose::secrets_path;
use revoada_scheduler::{
    GroupFields, IMAGES_ARE_PULLED, JobFields, JobOrigin, MetaFields as _, StringMap, VolumeOfImage,
};
use revoada_store::ApplyAction;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::api::{self, KIND, NamedJob, if_found};
use super::input::PreparedJob;
use super::{placement, rollout};
use crate::commands::apps::ingress::closures::CloseRoutesAnswer;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

/// Time limit for the scheduler's verdict on a job that is stored.
const EVALUATION_LIMIT: Duration = Duration::from_secs(3);
/// The longest wait for the images whose volumes the cluster mirrors.
const IMAGES_WAIT_MAX: Duration = Duration::from_mins(15);
/// The scheduler's reason for a node that lacks a task's driver.
const MISSING_DRIVERS: &str = "missing drivers";
const PAUSE: Duration = Duration::from_millis(20);

/// The result of a submission or a plan.
pub struct SubmittedJob {
    /// The fields that resources have too. The revision is the job's `JobModifyIndex`.
    pub result: AppliedResource,
    /// Further fields of its result in JSON: `warnings`, `unplaced` and `plan`.
    pub details: Map<String, Value>,
    /// The job has no new version, although its secrets may have changed.
    pub is_same_version: bool,
    /// The submission has written a secret.
    pub has_new_secrets: bool,
}

/// Submits a job, or only plans it; and prints its warnings, and the reasons why parts of it have no node.
pub async fn submit(
    context: &CommandContext,
    prepared: &PreparedJob,
    if_revision: Option<u64>,
    dry_run: bool,
) -> Result<SubmittedJob, CliError> {
    let named = &prepared.named;
    let former = match prepared.is_compose() {
        true => named.find(context).await?,
        false => None,
    };
    let is_update = former.is_some();
    let scaled_down = former.map(|former| scaled_down(&former, prepared)).unwrap_or_default();
    let mut groups = prepared.job["TaskGroups"].as_array().into_iter().flatten();
    if groups.any(|group| GroupFields::of_json(group).mirrors.is_some()) {
        Box::pin(crate::commands::machine::doctor::waiting::for_trial_volumes(
            context, None,
        ))
        .await;
    }
    let mut new_secrets = Vec::new();
    let (answer, action) = match dry_run {
        true => plan(context, prepared, if_revision).await?,
        false => {
            let if_revision = Box::pin(fill_volumes(context, prepared, if_revision)).await?;
            new_secrets = changed_secrets(context, prepared).await?;
            register(context, prepared, &new_secrets, if_revision).await?
        }
    };
    let failed = if dry_run {
        answer.failed.clone()
    } else {
        unplaced(context, named, &answer).await
    };
    let of_wildcards = Box::pin(crate::commands::apps::ingress::warnings::of_wildcards(
        context,
        named,
        &prepared.job,
    ))
    .await;
    let warnings: Vec<&str> = prepared
        .warnings
        .iter()
        .chain(&scaled_down)
        .chain(&of_wildcards)
        .map(String::as_str)
        .chain(answer.warnings())
        .collect();
    for warning in &warnings {
        note(printable(&format!("warning: {}: {warning}", named.name)));
    }
    let planned = &answer.annotations.updates;
    let restarting = match dry_run && is_update {
        true => changed_secrets(context, prepared).await?,
        false => Vec::new(),
    };
    let part = if prepared.is_compose() { "service" } else { "group" };
    for (group, updates) in planned.iter() {
        let counts = planned_counts(updates, restarting.contains(&&*secrets_path(&named.name, group)));
        if !counts.is_empty() {
            note(printable(&format!(
                "{}, {part} {group}: {}",
                named.name,
                counts.join(", ")
            )));
        }
    }
    warn_of_unplaced(named, &failed);
    let mut details = Map::new();
    details.insert("warnings".to_owned(), warnings.into());
    details.insert("unplaced".to_owned(), placement::reasons_by_group(&failed));
    if dry_run {
        details.insert("plan".to_owned(), planned.json().clone());
    }
    let result = AppliedResource {
        group: String::new(),
        kind: KIND.to_owned(),
        namespace: named.namespace.clone(),
        name: named.name.clone(),
        action,
        revision: answer.job_modify_index,
    };
    Ok(SubmittedJob {
        result,
        details,
        is_same_version: answer.changed == "unchanged",
        has_new_secrets: !new_secrets.is_empty(),
    })
}

/// Makes the imports that precede a submission. The one that stops the job comes last. Returns the revision to expect then.
async fn fill_volumes(
    context: &CommandContext,
    prepared: &PreparedJob,
    if_revision: Option<u64>,
) -> Result<Option<u64>, CliError> {
    let steps = &prepared.relative_steps;
    let copies = Box::pin(steps.send_files(context, prepared, if_revision)).await?;
    if let Some(old) = &prepared.old_project {
        Box::pin(old.import(context, prepared, if_revision)).await?;
    }
    Box::pin(steps.take_over_copies(context, prepared, &copies, if_revision)).await
}

/// Describes the services that return to the default of one replica, which surprises after a `job scale`.
fn scaled_down(former: &Job, prepared: &PreparedJob) -> Vec<String> {
    let groups = prepared.job["TaskGroups"].as_array().into_iter().flatten();
    let single: Vec<&Value> = groups
        .filter(|group| group["Count"] == 1)
        .map(|group| &group["Name"])
        .collect();
    let shrinks = |group: &&JobGroup| group.count > 1 && single.iter().any(|name| **name == group.name);
    let describe = |group: &JobGroup| {
        format!(
            "{} goes from {} replicas to 1: as with Docker Compose, the file sets the number, in `deploy.replicas`",
            group.name, group.count
        )
    };
    former.task_groups.iter().filter(shrinks).map(describe).collect()
}

/// Describes the counts of a plan that are not 0. A new secret restarts the replicas that the plan leaves alone.
fn planned_counts(updates: &PlannedUpdates, has_new_secret: bool) -> Vec<String> {
    let kept = match has_new_secret {
        true => (
            updates.in_place_update + updates.ignore,
            "to restart, because a secret changes",
        ),
        false => (updates.in_place_update, "to keep running"),
    };
    let counts = [
        (updates.place, "to create"),
        (updates.stop, "to stop"),
        (updates.migrate, "to move"),
        (updates.canary, "as canaries"),
        kept,
        (updates.destructive_update, "to replace"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    counts.map(|(count, words)| format!("{count} {words}")).collect()
}

/// Prints the reasons why groups have no node.
pub fn warn_of_unplaced(named: &NamedJob, failed: &FailedPlacements) {
    if !failed.is_empty() {
        note(format!(
            "warning: {}: {}",
            printable(&named.name),
            placement::explain(failed).trim_end()
        ));
        note(printable(&format!(
            "hint: it starts when a node fits; `revoada job status {}` shows its state",
            named.as_arguments()
        )));
    }
}

/// Sends a job or its plan. The cluster mirrors an image's volumes only if it knows them by then, so this waits while a node pulls
/// one. The leader holds each request for a while.
async fn send_job(context: &CommandContext, named: &NamedJob, request: NomadRequest) -> Result<JobChange, CliError> {
    let (began, mut said) = (Instant::now(), String::new());
    while began.elapsed() < IMAGES_WAIT_MAX {
        match named.call(context, request.clone().with("await_images", "true")).await {
            Err(error) if error.failure.message.starts_with(IMAGES_ARE_PULLED) => {
                if said != error.failure.message {
                    said = error.failure.message;
                    rollout::progress(context, &format!("{}: {said}", named.name));
                }
            }
            answer => return answer,
        }
    }
    named.call(context, request).await
}

/// Returns the effect that a submission would have.
async fn plan(
    context: &CommandContext,
    prepared: &PreparedJob,
    if_revision: Option<u64>,
) -> Result<(JobChange, ApplyAction), CliError> {
    let named = &prepared.named;
    let is_imported = |name: &&String| prepared.old_project.as_ref().is_some_and(|old| old.provides(name));
    let external: Vec<&String> = prepared
        .external_volumes
        .iter()
        .filter(|name| !is_imported(name))
        .collect();
    let body = json!({
        "Job": prepared.job, "Diff": true, "AsSubmission": true, "ExternalVolumes": external,
        "RoutesTried": prepared.are_routes_tried,
    });
    let request = NomadRequest::put(&["job", &named.name, "plan"], &body).repeatable();
    let answer = match Box::pin(send_job(context, named, request)).await {
        // A leader of 0.8.0 plans nothing in a namespace that only the submission will create.
        Err(error) if error.failure.message.contains("is in nonexistent namespace") => {
            note(printable(&format!(
                "the namespace {} will be created; placement is not planned",
                named.namespace
            )));
            let mut answer = JobChange::default();
            answer.diff.kind = "Added".to_owned();
            answer
        }
        answer => answer?,
    };
    expect_revision(if_revision, answer.job_modify_index)?;
    let changed = changed_secrets(context, prepared).await?;
    for path in &changed {
        let writing = AccessRequest {
            verb: AccessVerb::Create,
            group: "",
            resource: "secrets",
            namespace: &named.namespace,
            name: path,
        };
        crate::commands::access::permissions::require_in_advance(context, writing).await?;
    }
    let action = match &*answer.diff.kind {
        "Added" => ApplyAction::Created,
        "None" if changed.is_empty() => ApplyAction::Unchanged,
        _ => ApplyAction::Updated,
    };
    Ok((answer, action))
}

/// Plans a job, and returns the node for its new `volume`; nothing if that is empty. It fails for a job that would be refused.
pub async fn node_for_volume(
    context: &CommandContext,
    prepared: &PreparedJob,
    volume: &str,
    of_image: Option<&VolumeOfImage>,
) -> Result<String, CliError> {
    let named = &prepared.named;
    let body = json!({
        "Job": prepared.job, "NodeForVolume": volume, "Image": of_image, "RoutesTried": prepared.are_routes_tried,
    });
    let request = NomadRequest::put(&["job", &named.name, "plan"], &body).repeatable();
    let plan: Value = named.call(context, request).await?;
    Ok(plan["NodeForVolume"].as_str().unwrap_or_default().to_owned())
}

/// Returns true if the namespace of a job is known not to exist.
pub async fn lacks_namespace(context: &CommandContext, named: &NamedJob) -> bool {
    let read = named
        .call::<IgnoredAny>(context, NomadRequest::get(&["namespace", &named.namespace]))
        .await;
    matches!(if_found(read), Ok(None))
}

/// Returns an error if a job is not at the expected revision.
pub fn expect_revision(expected: Option<u64>, found: u64) -> Result<(), CliError> {
    match expected.filter(|expected| *expected != found) {
        None => Ok(()),
        Some(expected) => {
            let message = format!("the job was expected at revision {expected}, but it is at revision {found}");
            Err(CliError::new(ErrorKind::Conflict, message))
        }
    }
}

/// Stores a job, and the secrets with the `changed` paths.
async fn register(
    context: &CommandContext,
    prepared: &PreparedJob,
    changed: &[&str],
    if_revision: Option<u64>,
) -> Result<(JobChange, ApplyAction), CliError> {
    let named = &prepared.named;
    let former = match prepared.is_compose() {
        true => named.find(context).await?,
        false => None,
    };
    // A new version must find its new secrets, and one that is refused must change none. A new job waits for its variables,
    // whose namespace may not exist before it.
    if former.is_some() && !changed.is_empty() {
        plan(context, prepared, if_revision).await?;
        write_secrets(context, prepared, changed).await?;
    }
    let body = json!({
        "Job": prepared.job, "Submission": prepared.submission, "CreateNamespace": true,
        "EnforceIndex": if_revision.is_some(), "JobModifyIndex": if_revision.unwrap_or_default(),
        "ExternalVolumes": prepared.external_volumes,
    });
    let request = prepared.closes.add_to(NomadRequest::put(&["jobs"], &body));
    let answer = Box::pin(send_job(context, named, request)).await?;
    match &former {
        Some(former) => {
            let mut unused = secret_paths(former);
            unused.retain(|path| !prepared.secrets.contains_key(path));
            delete_variables(context, named, &unused).await?;
        }
        None => write_secrets(context, prepared, changed).await.map_err(|error| {
            error.hint("the job is stored, and is waiting for its secrets: run the same command again")
        })?,
    }
    if former.is_some() && answer.changed == "unchanged" {
        start_failed_services(context, named).await?;
    }
    let action = match &*answer.changed {
        "created" => ApplyAction::Created,
        "unchanged" if changed.is_empty() => ApplyAction::Unchanged,
        _ => ApplyAction::Updated,
    };
    Ok((answer, action))
}

/// Starts the failed replicas of a job again, as `docker compose up` does. Without `restart`, nothing else would. Returns
/// their ids.
pub async fn start_failed_services(context: &CommandContext, named: &NamedJob) -> Result<Vec<String>, CliError> {
    let all = named.allocations(context).await?;
    let mut failed = api::current(&all);
    failed.retain(|one| one.is_desired() && one.has_failed());
    if failed.is_empty() {
        return Ok(Vec::new());
    }
    let body = json!({"EvalOptions": {"ForceReschedule": true}});
    let request = NomadRequest::put(&["job", &named.name, "evaluate"], &body).repeatable();
    named.call::<IgnoredAny>(context, request).await?;
    for one in &failed {
        note(printable(&format!(
            "{}: {} had failed, and starts again",
            named.name,
            one.instance()
        )));
    }
    Ok(failed.iter().map(|one| one.id.clone()).collect())
}

/// Returns true if the job exists and no Compose file created it. A Compose file without `name` has the name of its folder,
/// which an unrelated job may have too.
pub async fn is_not_from_compose(context: &CommandContext, named: &NamedJob) -> Result<bool, CliError> {
    Ok(named.find(context).await?.is_some_and(|job| !is_compose(&job)))
}

/// Refuses to put a Compose project in the place of another kind of job. The leader would too, but only after the builds.
pub fn require_compose(named: &NamedJob, stored: &Job) -> Result<(), CliError> {
    if is_compose(stored) {
        return Ok(());
    }
    let message = format!(
        "the job {:?} was not created from a Compose file, and this project has the same name",
        named.name
    );
    Err(CliError::invalid(message).hint(format!(
        "pass --project-name NAME, or delete that job with `revoada job stop --purge {}`",
        named.as_arguments()
    )))
}

fn is_compose(job: &Job) -> bool {
    JobFields::read(|key| job.meta(key)).origin == JobOrigin::Compose
}

/// Returns the segments of the route of a variable.
pub fn variable_segments(path: &str) -> Vec<&str> {
    std::iter::once("var").chain(path.split('/')).collect()
}

/// Returns the paths of the variables that differ from a job's secrets.
async fn changed_secrets<'a>(context: &CommandContext, prepared: &'a PreparedJob) -> Result<Vec<&'a str>, CliError> {
    let mut changed = Vec::new();
    for (path, values) in &prepared.secrets {
        let stored = prepared
            .named
            .call::<Variable>(context, NomadRequest::get(&variable_segments(path)))
            .await;
        if if_found(stored)?.is_none_or(|stored| stored.items != *values) {
            changed.push(path.as_str());
        }
    }
    Ok(changed)
}

async fn write_secrets(context: &CommandContext, prepared: &PreparedJob, paths: &[&str]) -> Result<(), CliError> {
    let mut secrets = prepared.secrets.clone();
    secrets.retain(|path, _| paths.contains(&path.as_str()));
    store_secrets(context, &prepared.named, &secrets).await
}

/// Writes the items of variables, by their paths.
pub async fn store_secrets(
    context: &CommandContext,
    named: &NamedJob,
    secrets: &BTreeMap<String, StringMap>,
) -> Result<(), CliError> {
    for (path, items) in secrets {
        let body = json!({"Namespace": named.namespace, "Path": path, "Items": items});
        let request = NomadRequest::put(&variable_segments(path), &body).repeatable();
        named.call::<IgnoredAny>(context, request).await?;
    }
    Ok(())
}

/// Reads the secrets that `apply` has stored for a job, by their paths.
pub async fn stored_secrets(
    context: &CommandContext,
    named: &NamedJob,
    job: &Job,
) -> Result<BTreeMap<String, StringMap>, CliError> {
    let mut secrets = BTreeMap::new();
    for path in secret_paths(job) {
        let stored = named
            .call::<Variable>(context, NomadRequest::get(&variable_segments(&path)))
            .await;
        secrets.extend(if_found(stored)?.map(|stored| (path, stored.items)));
    }
    Ok(secrets)
}

/// Returns the paths of the variables in which `apply` has stored the secrets of a job.
fn secret_paths(job: &Job) -> Vec<String> {
    let has_secrets = |group: &&JobGroup| {
        let mut templates = group.tasks.iter().flat_map(|task| &task.templates);
        is_compose(job) && templates.any(|template| template.dest_path.starts_with("secrets/secret-"))
    };
    let groups = job.task_groups.iter().filter(has_secrets);
    groups.map(|group| secrets_path(&job.id, &group.name)).collect()
}

async fn delete_variables(context: &CommandContext, named: &NamedJob, paths: &[String]) -> Result<(), CliError> {
    for path in paths {
        named
            .call::<IgnoredAny>(context, NomadRequest::delete(&variable_segments(path)).repeatable())
            .await?;
    }
    Ok(())
}

/// Waits for the evaluation of a write, and returns its `FailedTGAllocs`. The write stands whatever happens here, so any
/// failure only loses the explanation.
pub async fn unplaced(context: &CommandContext, named: &NamedJob, answer: &JobChange) -> FailedPlacements {
    let id = &answer.evaluation;
    let verdict = async {
        while !id.is_empty()
            && let Ok(evaluation) = named
                .call::<Evaluation>(context, NomadRequest::get(&["evaluation", id]))
                .await
        {
            if evaluation.status != "pending" {
                return evaluation.failed;
            }
            tokio::time::sleep(PAUSE).await;
        }
        FailedPlacements::new()
    };
    let failed = tokio::time::timeout(EVALUATION_LIMIT, verdict)
        .await
        .unwrap_or_default();
    // A node that has just started reports its container engine a moment after it has registered.
    let lacks_driver = failed
        .values()
        .any(|one| one.constraint_filtered.contains_key(MISSING_DRIVERS));
    if lacks_driver && let Ok(Some(())) = tokio::time::timeout(EVALUATION_LIMIT, until_placed(context, named, id)).await
    {
        return FailedPlacements::new();
    }
    failed
}

/// Waits until the allocations are placed that an evaluation has left to a blocked one. Returns none if that is unknown.
async fn until_placed(context: &CommandContext, named: &NamedJob, evaluation: &str) -> Option<()> {
    let mut id = evaluation.to_owned();
    loop {
        let request = NomadRequest::get(&["evaluation", &id]);
        let found: Value = named.call(context, request).await.ok()?;
        match (
            found["BlockedEval"].as_str().unwrap_or_default(),
            found["Status"].as_str()?,
        ) {
            ("", "blocked") => tokio::time::sleep(5 * PAUSE).await,
            ("", status) => return (status == "complete").then_some(()),
            (blocked, _) => blocked.clone_into(&mut id),
        }
    }
}

/// Stops a job, and deletes it with the secrets of its Compose file. Returns the revision; none if it does not exist.
pub async fn purge(
    context: &CommandContext,
    named: &NamedJob,
    if_revision: Option<u64>,
    dry_run: bool,
    mut closes: CloseRoutesAnswer,
) -> Result<Option<u64>, CliError> {
    let Some(job) = named.find(context).await? else {
        return Ok(None);
    };
    let revision = job.job_modify_index;
    expect_revision(if_revision, revision)?;
    if if_revision.is_some() {
        return Err(
            CliError::invalid("the deletion of a job cannot depend on its revision").hint("leave out --if-revision")
        );
    }
    if dry_run {
        return Ok(Some(revision));
    }
    let request = NomadRequest::delete(&["job", &named.name]).with("purge", "true");
    let answer: JobChange = closes.call(context, named.scoped(request), false).await?;
    delete_variables(context, named, &secret_paths(&job)).await?;
    Ok(Some(answer.job_modify_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_says_whether_the_replicas_of_an_unchanged_service_restart() {
        let of =
            |counts: Value, has_new_secret| planned_counts(&serde_json::from_value(counts).unwrap(), has_new_secret);
        assert_eq!(of(json!({"InPlaceUpdate": 2}), false), ["2 to keep running"]);
        assert_eq!(of(json!({"Ignore": 1}), false), [""; 0]);
        assert_eq!(
            of(json!({"Ignore": 1}), true),
            ["1 to restart, because a secret changes"]
        );
    }
}
