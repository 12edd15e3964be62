//! `job restore`: brings all volumes of a job back from one backup.

use clap::Args;
use revoada_backup::JobRestoreRequest;
use revoada_scheduler::NamespacedName;

use super::api::NamedJob;
use super::tasks;
use crate::commands::cluster::backup::repository::ChosenBackup;
use crate::commands::cluster::backup::restore::{restore, volume_lines};
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::printable::printable;

/// The job, and its backup.
#[derive(Debug, Args)]
pub struct JobRestoreArguments {
    #[command(flatten)]
    job: NamedJob,
    #[command(flatten)]
    backup: ChosenBackup,
    /// Stops the job and replaces its volumes without asking
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(context: &CommandContext, mut arguments: JobRestoreArguments) -> CommandOutcome {
    tasks::resolve(context, &mut arguments.job).await?;
    let job = &arguments.job;
    let request = JobRestoreRequest {
        backup: arguments.backup.read()?,
        job: NamespacedName::new(&job.namespace, &job.name),
        may_replace: arguments.yes,
    };
    let confirm = |request: &mut JobRestoreRequest, backup| (request.backup.at, request.may_replace) = (backup, true);
    let report = restore(context, "restore-job", request, confirm).await?;
    let source = format!("the backup {} of {}", report.backup, report.time);
    let sentence = format!("{}: restored from {source}", job.name);
    context.out.value(&report, || {
        format!("{}{}\n", volume_lines(&report), printable(&sentence))
    })?;
    Ok(CommandExit::Done)
}
