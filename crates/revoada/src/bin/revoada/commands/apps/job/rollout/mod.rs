//! Follows the rollout of a job until it is healthy or has failed: for `deploy` and `--wait`.
//!
//! The command only reads. The cluster carries a rollout on if the command ends.

mod explanation;
mod judge;

use std::collections::BTreeMap;
use std::time::Duration;

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{Allocation, Deployment, Evaluation, Job, JobSummary, Whole};
use revoada_core::error::ErrorKind;
use revoada_scheduler::JobDocument;
use tokio::time::Instant;

use self::judge::{RolloutJudge, RolloutSnapshot, RolloutVerdict};
use super::api::NamedJob;
use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

/// The shortest and the longest pause between two looks. It grows with the time that the rollout has taken.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(400);
/// Time for which the cluster may be unreachable, as during an election, before the command gives up.
const OUTAGE_LIMIT: Duration = Duration::from_secs(60);

/// The options of a wait.
#[derive(Debug, Clone, Copy, Default)]
pub struct RolloutWatch {
    /// The `JobModifyIndex` of the version; none for the newest one.
    pub revision: Option<u64>,
    /// The version is older than the command, so only its present state counts.
    pub is_unchanged: bool,
    /// The command has changed no secret, so a replica that its node has found healthy is not about to restart.
    pub keeps_secrets: bool,
    /// The time after which the rollout counts as failed.
    pub timeout: Option<Duration>,
}

/// The end of a rollout.
pub struct RolloutOutcome {
    /// The number of its version.
    pub version: u64,
    /// The reason of its failure; none if it is healthy.
    pub failure: Option<RolloutFailure>,
}

/// The reason why a rollout has failed.
pub struct RolloutFailure {
    /// A sentence.
    pub reason: String,
    /// The group that is to blame, if one is known.
    pub group: Option<String>,
    /// The last lines of the failing task.
    pub log: Vec<String>,
}

impl RolloutFailure {
    /// Returns the error of a command, which exits with 1.
    pub fn to_error(&self, job: &NamedJob, version: u64) -> CliError {
        let message = format!("version {version} of {} is not healthy: {}", job.name, self.reason);
        let mut error = CliError::new(ErrorKind::Conflict, message).exit(1);
        error.failure.causes = self.log.iter().map(|line| format!("| {line}")).collect();
        error.hint(printable(&format!(
            "`revoada job status {}` shows more",
            job.as_arguments()
        )))
    }
}

/// Waits until a version of a job is healthy, and shows its progress.
pub async fn wait(context: &CommandContext, job: &NamedJob, options: RolloutWatch) -> Result<(), CliError> {
    let RolloutOutcome { version, failure } = watch(context, job, options).await?;
    if let Some(failure) = failure {
        return Err(failure.to_error(job, version));
    }
    progress(context, &format!("{}: version {version} is healthy", job.name));
    Ok(())
}

/// Prints a line for people. With JSON, stderr is for the error.
pub fn progress(context: &CommandContext, line: &str) {
    if !context.out.is_json() {
        note(printable(line));
    }
}

/// Follows a rollout to its end, and shows its progress.
///
/// # Errors
/// The outcome is unknown: the command was interrupted, the cluster is unreachable, or another version has taken over.
pub async fn watch(
    context: &CommandContext,
    job: &NamedJob,
    options: RolloutWatch,
) -> Result<RolloutOutcome, CliError> {
    let mut interruption = Interruption::listen_except_hangup()?;
    let outcome = tokio::select! {
        outcome = Box::pin(follow(context, job, options)) => outcome,
        () = interruption.received() => Err(CliError::new(ErrorKind::OutcomeUnknown, "interrupted")),
    };
    outcome.map_err(|error| match error.kind() {
        ErrorKind::OutcomeUnknown | ErrorKind::Unavailable => error.hint(printable(&format!(
            "the rollout continues in the cluster; `revoada job status {}` shows it",
            job.as_arguments()
        ))),
        _ => error,
    })
}

/// Lists the kept versions of a job, the newest first.
pub async fn versions(context: &CommandContext, job: &NamedJob) -> Result<Vec<Whole<Job>>, CliError> {
    let mut listed: serde_json::Value = job.part(context, "versions").await?;
    serde_json::from_value(listed["Versions"].take()).map_err(|error| unreadable(&error))
}

/// Returns the deployment of a version, if it has one.
pub async fn deployment_of(
    context: &CommandContext,
    job: &NamedJob,
    version: u64,
) -> Result<Option<Deployment>, CliError> {
    let all: Vec<Deployment> = job.part(context, "deployments").await?;
    Ok(all.into_iter().find(|one| one.job_version == version))
}

fn unreadable(error: &serde_json::Error) -> CliError {
    CliError::because(ErrorKind::Unsupported, "this program cannot read the job", error)
}

/// Repeats a read while no node answers it.
async fn patiently<T>(read: impl AsyncFn() -> Result<T, CliError>) -> Result<T, CliError> {
    let deadline = Instant::now() + OUTAGE_LIMIT;
    loop {
        match read().await {
            Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL_MAX).await;
            }
            outcome => return outcome,
        }
    }
}

async fn follow(context: &CommandContext, job: &NamedJob, options: RolloutWatch) -> Result<RolloutOutcome, CliError> {
    let mut kept = patiently(async || versions(context, job).await).await?.into_iter();
    let target = kept.find(|one| options.revision.is_none_or(|revision| one.job_modify_index <= revision));
    let target = target.ok_or_else(|| job.missing())?;
    let (version, began) = (target.version, Instant::now());
    if target.stop || target.has_launches() {
        return Ok(RolloutOutcome { version, failure: None });
    }
    let spec = JobDocument::parse(target.json().clone()).map_err(|error| unreadable(&error))?;
    let mut judge = RolloutJudge::new(spec, version, options, began);
    let mut shown = BTreeMap::new();
    loop {
        let snapshot = patiently(async || Box::pin(read(context, job, version)).await).await?;
        let verdict = judge.judge(&snapshot, Instant::now());
        for (subject, state) in judge.progress(&snapshot, Instant::now()) {
            if shown.get(&subject) != Some(&state) {
                progress(context, &format!("{subject}: {state}"));
                shown.insert(subject, state);
            }
        }
        let failure = match verdict {
            RolloutVerdict::Pending => {
                tokio::time::sleep((began.elapsed() / 20).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
                continue;
            }
            RolloutVerdict::Healthy => None,
            RolloutVerdict::Replaced(newest) => {
                let message = format!("version {newest} of {} has replaced version {version}", job.name);
                return Err(
                    CliError::new(ErrorKind::Conflict, message).hint("somebody else changed or stopped the job")
                );
            }
            RolloutVerdict::Failed { reason, culprit } => Some(RolloutFailure {
                reason,
                group: culprit.map(|culprit| culprit.task_group.clone()),
                log: match culprit {
                    Some(culprit) => Box::pin(explanation::last_lines(context, job, culprit)).await,
                    None => Vec::new(),
                },
            }),
        };
        return Ok(RolloutOutcome { version, failure });
    }
}

async fn read(context: &CommandContext, job: &NamedJob, version: u64) -> Result<RolloutSnapshot, CliError> {
    let mut snapshot = RolloutSnapshot {
        deployment: deployment_of(context, job, version).await?,
        newest_version: version,
        ..RolloutSnapshot::default()
    };
    // A newer version would have ended the deployment.
    if !snapshot.is_deploying() {
        snapshot.newest_version = job.read(context).await?.version;
    }
    let request = NomadRequest::get(&["job", &job.name, "allocations"]);
    snapshot.allocations = job.call::<Vec<Allocation>>(context, request).await?;
    let summary: JobSummary = job.part(context, "summary").await?;
    if summary.total(|group| group.queued) > 0 {
        snapshot.unplaced = summary.unplaced(&job.part::<Vec<Evaluation>>(context, "evaluations").await?);
    }
    snapshot.waiting = summary.waiting;
    Ok(snapshot)
}
