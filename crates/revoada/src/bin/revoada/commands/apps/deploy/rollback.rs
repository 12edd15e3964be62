//! Returns a job to its earlier version after a failed rollout, together with its secrets.
//!
//! The scheduler decides which services have to stay, because only it knows at that moment what has run on a volume.

use std::collections::BTreeMap;

use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::enumerated;
use revoada_jobspec::compose::secrets_path;
use revoada_scheduler::StringMap;
use revoada_scheduler::rollout_rules::{EXCEPT, ROLLING_BACK};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::input::PreparedJob;
use crate::commands::apps::job::rollout::{self, RolloutFailure, RolloutWatch, progress};
use crate::commands::apps::job::submit;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::printable;

/// The job before the command changed it.
#[derive(Default)]
pub struct EarlierState {
    /// Its version; none if it did not exist or was stopped.
    version: Option<u64>,
    /// Those of its secrets that the new version changes or deletes, by path.
    secrets: BTreeMap<String, StringMap>,
}

/// The result of a rollback.
#[derive(Debug, Default, Serialize)]
pub struct RollbackReport {
    /// The version to return to.
    #[serde(skip)]
    target: u64,
    /// The same, if some services have returned to it.
    returned_to: Option<u64>,
    /// The services that have not, because they have run on a volume.
    kept: Vec<String>,
    /// The job is healthy again; none if the command has not waited for that.
    healthy: Option<bool>,
    /// The reason why the rollback has failed, or why the job is not healthy after it.
    problem: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RevertAnswer {
    kept_groups: Vec<String>,
}

impl EarlierState {
    pub async fn read(context: &CommandContext, next: &PreparedJob) -> Result<Self, CliError> {
        let Some(job) = next.named.find(context).await?.filter(|job| !job.stop) else {
            return Ok(Self::default());
        };
        let mut secrets = submit::stored_secrets(context, &next.named, &job).await?;
        secrets.retain(|path, items| next.secrets.get(path) != Some(items));
        let version = Some(job.version);
        Ok(Self { version, secrets })
    }

    /// Undoes the version `failed`, and waits for the result.
    pub async fn restore(
        &self,
        context: &CommandContext,
        job: &NamedJob,
        failed: u64,
        failure: &RolloutFailure,
        watch: RolloutWatch,
    ) -> RollbackReport {
        let mut report = RollbackReport::default();
        let restoring = async {
            let Some(earlier) = self.version else { return Ok(()) };
            if earlier < failed {
                report = match revert(context, job, earlier, failed).await {
                    // The scheduler's own rollback came first.
                    Err(error) if error.kind() == ErrorKind::Conflict => revert(context, job, earlier, failed).await?,
                    reverted => reverted?,
                };
            } else if !self.secrets.is_empty() {
                report.returned_to = Some(earlier);
            }
            let Some(target) = report.returned_to else {
                return Ok(());
            };
            let mut secrets = self.secrets.clone();
            secrets.retain(|path, _| report.kept.iter().all(|group| *path != secrets_path(&job.name, group)));
            submit::store_secrets(context, job, &secrets).await?;
            progress(context, &format!("{}: returning to version {target}", job.name));
            // The job cannot become healthy while the failing service stays.
            if failure.group.as_ref().is_none_or(|group| !report.kept.contains(group)) {
                let watch = RolloutWatch {
                    revision: None,
                    is_unchanged: earlier == failed,
                    keeps_secrets: false,
                    ..watch
                };
                let again = rollout::watch(context, job, watch).await?.failure;
                (report.healthy, report.problem) = (Some(again.is_none()), again.map(|failure| failure.reason));
            }
            Ok::<(), CliError>(())
        };
        if let Err(error) = restoring.await {
            report.problem = Some(error.failure.message);
        }
        report
    }
}

/// Submits the newest version that was healthy, or else the version `earlier`, unless the scheduler has done so.
async fn revert(
    context: &CommandContext,
    job: &NamedJob,
    earlier: u64,
    failed: u64,
) -> Result<RollbackReport, CliError> {
    let deployment = rollout::deployment_of(context, job, failed).await?.unwrap_or_default();
    let rolling_back = deployment.status_description.split_once(ROLLING_BACK);
    // The scheduler keeps every service that has run on a volume. A request also asks whether that is untouched.
    if let Some((_, target)) = rolling_back.filter(|(_, rest)| !rest.contains(EXCEPT)) {
        return Ok(RollbackReport {
            target: target.parse().unwrap_or(earlier),
            returned_to: target.parse().ok(),
            ..RollbackReport::default()
        });
    }
    let versions = rollout::versions(context, job).await?;
    let mut stable = versions.iter().filter(|one| one.json()["Stable"] == true && !one.stop);
    let target = stable
        .find(|one| one.version < failed)
        .map_or(earlier, |one| one.version);
    let newest = failed + u64::from(rolling_back.is_some());
    let body = json!({"JobVersion": target, "EnforcePriorVersion": newest, "KeepMigrated": true});
    let answer: RevertAnswer = job
        .call(context, NomadRequest::put(&["job", &job.name, "revert"], &body))
        .await?;
    let has_changed = job.read(context).await?.version > failed;
    Ok(RollbackReport {
        target,
        returned_to: (has_changed || answer.kept_groups.is_empty()).then_some(target),
        kept: answer.kept_groups,
        ..RollbackReport::default()
    })
}

impl RollbackReport {
    /// Adds the state in which the job is left to the error of its rollout.
    pub fn explain(&self, mut error: CliError, job: &NamedJob) -> CliError {
        let subject = if self.kept.is_empty() {
            job.name.as_str()
        } else {
            "the rest"
        };
        let causes = &mut error.failure.causes;
        if !self.kept.is_empty() {
            causes.push(format!(
                "not rolled back: {}, whose new version has run on a volume and may have migrated its data",
                enumerated(&self.kept)
            ));
        }
        causes.extend(match (self.returned_to, &self.problem) {
            (Some(target), None) if self.healthy.is_none() => {
                Some(format!("{subject} is rolling back to version {target}"))
            }
            (Some(target), None) => Some(format!("{subject} was rolled back to version {target}, and is healthy")),
            (Some(target), Some(why)) => Some(format!("{subject} was rolled back to version {target}, but: {why}")),
            (None, Some(why)) => Some(format!("the rollback has failed: {why}")),
            (None, None) => self
                .kept
                .is_empty()
                .then(|| "nothing was rolled back, because no running version was replaced".to_owned()),
        });
        if self.kept.is_empty() {
            return error;
        }
        error.hint(printable(&format!(
            "deploy a fix; or, if the old version can read the data, run `revoada job rollback {} {}`. \
             `deploy.update_config.failure_action: rollback` makes that automatic",
            job.as_arguments(),
            self.target
        )))
    }
}
