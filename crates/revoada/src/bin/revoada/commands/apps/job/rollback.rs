//! `job rollback`, and `undo` of a job: submits an earlier version again, as a new one.

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{JobChange, Variable};
use revoada_core::error::ErrorKind;
use revoada_jobspec::compose::secrets::{EXTERNAL_ITEM_PREFIX, SecretItem};
use revoada_jobspec::job_differences;
use revoada_scheduler::{GroupFields, MetaFields as _};
use serde_json::{Value, json};

use super::api::{self, NamedJob, if_found};
use super::history::KeptVersion;
use super::rollout::{self, RolloutWatch};
use super::{placement, submit, tasks};
use crate::commands::access::permissions;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, OutputFormat, note, printable, render_differences};

/// The version to return to.
#[derive(Debug, Args)]
pub struct RollbackArguments {
    #[command(flatten)]
    pub job: NamedJob,
    /// Version, as `job history` shows it [default: the previous one that did not fail]
    #[arg(id = "to", value_name = "VERSION")]
    pub version: Option<u64>,
    /// Shows the difference, and changes nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Changes the job only if it has this revision, as `job history -o json` shows it
    #[arg(long, value_name = "R")]
    pub if_revision: Option<u64>,
    /// Waits until the job is healthy, and exits with 1 if it is not
    #[arg(long, conflicts_with = "dry_run")]
    pub wait: bool,
    /// Does not ask before it rolls back a service that has a volume
    #[arg(long)]
    pub yes: bool,
}

/// Rolls a job back. With `asks`, it wants a confirmation.
pub async fn run(context: &CommandContext, mut arguments: RollbackArguments, asks: bool) -> CommandOutcome {
    context.out.must_fit_value()?;
    api::require(context).await?;
    tasks::resolve(context, &mut arguments.job).await?;
    let job = &arguments.job;
    let versions = KeptVersion::all(context, job).await?;
    let (current, earlier) = versions.split_last().ok_or_else(|| job.missing())?;
    // The version before a stop has the same job, so the job of a resource does not change by it.
    let is_before_stop = |target: &KeptVersion| current.job.stop && target.job.version + 1 == current.job.version;
    if !choose(earlier, current, arguments.version).is_ok_and(is_before_stop) {
        refuse_job_of_resource(job, current.job.json())?;
    }
    submit::expect_revision(arguments.if_revision, current.job.job_modify_index)?;
    let target = choose(earlier, current, arguments.version).map_err(|error| {
        error.hint(format!(
            "`revoada job history {}` shows the versions",
            job.as_arguments()
        ))
    })?;
    require_secrets(context, job, target).await?;
    let (from, to) = (current.job.version, target.job.version);
    let differences = job_differences(current.job.json(), target.job.json());
    let plan = |device| {
        let heading = printable(&format!(
            "{}: returning from version {from} to version {to} changes:",
            job.name
        ));
        format!("{heading}\n{}", render_differences(&differences, device))
    };
    let mut result = json!({
        "name": job.name, "namespace": job.namespace, "from_version": from, "restored_version": to,
        "differences": differences, "dry_run": arguments.dry_run,
    });
    if arguments.dry_run {
        context.out.value(&result, || plan(context.out.device()))?;
        return Ok(CommandExit::Done);
    }
    let on_volumes = changed_groups_with_volumes(current.job.json(), target.job.json());
    for group in &on_volumes {
        context.out.warn(&format!(
            "the service {group:?} has a volume, whose data a newer version may have migrated; a rollback does not undo that"
        ));
    }
    let is_guess = arguments.version.is_none() && !on_volumes.is_empty() && crate::confirm::can_ask();
    let has_question = (asks || is_guess) && !arguments.yes;
    if context.out.format(OutputFormat::Table) == OutputFormat::Table || has_question && crate::confirm::can_ask() {
        note(plan(OutputDevice::PLAIN).trim_end());
    }
    match has_question {
        true => {
            context
                .confirm(&format!("this changes the job {:?}", job.name), false)
                .await?
        }
        false => context.name_target()?,
    }
    let body = json!({"JobID": job.name, "JobVersion": to, "EnforcePriorVersion": from});
    let answer: JobChange = job
        .call(context, NomadRequest::put(&["job", &job.name, "revert"], &body))
        .await?;
    let failed = submit::unplaced(context, job, &answer).await;
    submit::warn_of_unplaced(job, &failed);
    result["action"] = "rolled-back".into();
    result["version"] = (from + 1).into();
    result["revision"] = answer.job_modify_index.into();
    result["unplaced"] = placement::reasons_by_group(&failed);
    context.out.value(&result, || {
        let (name, version) = (&job.name, from + 1);
        printable(&format!(
            "{name}: version {to} is rolling out again, as version {version}"
        )) + "\n"
    })?;
    if arguments.wait {
        let watch = RolloutWatch {
            revision: Some(answer.job_modify_index),
            ..RolloutWatch::default()
        };
        Box::pin(rollout::wait(context, job, watch)).await?;
    }
    Ok(CommandExit::Done)
}

/// Returns the groups of the current version that mount a volume, and whose tasks differ in the target.
fn changed_groups_with_volumes<'a>(current: &'a Value, target: &Value) -> Vec<&'a str> {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    let has_volume = |group: &&Value| {
        let mut mounts = items(&group["Tasks"]).flat_map(|task| items(&task["Config"]["mount"]));
        group["Volumes"].as_object().is_some_and(|all| !all.is_empty())
            || mounts.any(|mount| mount["type"] == "volume" || mount["type"] == revoada_scheduler::SHARE_MOUNT)
    };
    let changes = |group: &&Value| {
        items(&target["TaskGroups"]).any(|old| old["Name"] == group["Name"] && old["Tasks"] != group["Tasks"])
    };
    let groups = items(&current["TaskGroups"]).filter(has_volume).filter(changes);
    groups.filter_map(|group| group["Name"].as_str()).collect()
}

/// Returns the named version, or else the newest earlier one that runs something else and was healthy, or did not fail.
fn choose<'a>(
    earlier: &'a [KeptVersion],
    current: &KeptVersion,
    named: Option<u64>,
) -> Result<&'a KeptVersion, CliError> {
    let missing = |message: String| CliError::new(ErrorKind::NotFound, message);
    let Some(number) = named else {
        let differs = |one: &KeptVersion| !job_differences(current.job.json(), one.job.json()).fields.is_empty();
        let fit = || {
            earlier
                .iter()
                .filter(|one| !one.job.stop && !one.has_failed() && differs(one))
        };
        // The record of a failed rollout is deleted after an hour, but the mark of a healthy one stays.
        let found = fit()
            .rfind(|one| one.job.json()["Stable"] == true)
            .or_else(|| fit().next_back());
        return found.ok_or_else(|| match earlier {
            [] => missing("the job has no earlier version".to_owned()),
            _ => missing("each earlier version has failed, stops the job, or equals the current one".to_owned()),
        });
    };
    match earlier.iter().find(|one| one.job.version == number) {
        Some(one) if one.job.stop => Err(CliError::invalid(format!(
            "version {number} stops the job; `revoada job stop` does that"
        ))),
        Some(one) => Ok(one),
        None if number == current.job.version => Err(CliError::invalid(format!("version {number} is the current one"))),
        None => Err(missing(format!("the cluster keeps no version {number} of the job"))),
    }
}

/// Refuses the job of a Pod, a Deployment or a StatefulSet, which would then differ from its resource.
fn refuse_job_of_resource(named: &NamedJob, job: &Value) -> Result<(), CliError> {
    let resource = named.name.split_once('-').filter(|(kind, _)| {
        ["pod", "deployment", "statefulset", "job", "cronjob"].contains(kind)
            && GroupFields::of_json(&job["TaskGroups"][0]).is_pod
    });
    resource.map_or(Ok(()), |(kind, name)| {
        // Without its group, `job` stands for a job of the scheduler.
        let typed = if kind == "job" { "job.batch" } else { kind };
        let hint = format!("`revoada undo {typed}/{name}` returns that to its previous version");
        Err(CliError::invalid(format!("the job {:?} runs a {kind}", named.name)).hint(printable(&hint)))
    })
}

/// Refuses a version with a Compose secret that a later `apply` has deleted. Its service would never start.
async fn require_secrets(context: &CommandContext, job: &NamedJob, target: &KeptVersion) -> Result<(), CliError> {
    fn below<'a>(block: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        block[name].as_array().into_iter().flatten()
    }
    let tasks = below(target.job.json(), "TaskGroups").flat_map(|group| below(group, "Tasks"));
    let templates = tasks.flat_map(|task| below(task, "Templates"));
    let secrets = templates.filter_map(|template| SecretItem::of_template(template["EmbeddedTmpl"].as_str()?));
    for SecretItem { path, item } in secrets.collect::<Vec<_>>() {
        // A rollback does not need the permission to read secrets.
        if !permissions::may_read_secrets(context, &job.namespace, path).await {
            return Ok(());
        }
        let request = NomadRequest::get(&submit::variable_segments(path));
        let stored = if_found(job.call::<Variable>(context, request).await)?.unwrap_or_default();
        if !stored.items.contains_key(item) {
            let (secret, service) = (item.trim_start_matches(EXTERNAL_ITEM_PREFIX), path.rsplit('/').next());
            let message = format!(
                "version {} gives the service {} the secret {secret}, which the job no longer has",
                target.job.version,
                service.unwrap_or_default()
            );
            return Err(CliError::new(ErrorKind::Conflict, message).hint("apply the Compose file of that version"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the choice among versions such as `a`, `a:failed` and `a:stop`, where the letter is the content.
    fn chosen(versions: &str, named: Option<u64>) -> Result<u64, u8> {
        let kept = |(number, text): (usize, &str)| {
            let (content, mark) = text.split_once(':').unwrap_or((text, "successful"));
            let job = json!({"Version": number, "Stop": mark == "stop", "Meta": {"content": content}});
            KeptVersion {
                job: serde_json::from_value(job).unwrap(),
                author: None,
                rollout: Some(mark.to_owned()),
            }
        };
        let all: Vec<KeptVersion> = versions.split(' ').enumerate().map(kept).collect();
        let (current, earlier) = all.split_last().unwrap();
        choose(earlier, current, named)
            .map(|one| one.job.version)
            .map_err(|error| error.code())
    }

    #[test]
    fn the_previous_version_is_the_last_other_one_that_did_not_fail() {
        assert_eq!(chosen("a b c", None), Ok(1));
        assert_eq!(chosen("a b:failed c:failed", None), Ok(0));
        assert_eq!(chosen("a b c:failed b", None), Ok(0));
        assert_eq!(chosen("a b b:stop b", None), Ok(0));
        assert_eq!(chosen("a a:stop", None), Ok(0));
        assert_eq!([chosen("a", None), chosen("a b:failed a", None)], [Err(1); 2]);
    }

    #[test]
    fn a_named_version_may_have_failed_but_must_run_something() {
        let named = |number| chosen("a:failed a:stop b", Some(number));
        assert_eq!([0, 1, 2, 3].map(named), [Ok(0), Err(2), Err(2), Err(1)]);
    }
}
