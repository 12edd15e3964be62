//! `job restore`: brings all volumes of a job back from one backup, or makes a stopped copy of the job with them.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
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
    /// Makes a stopped copy with this name, and leaves the job alone
    #[arg(long = "as", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// Makes a stopped copy in this namespace, which is created if it is missing
    #[arg(long, value_name = "NS", value_parser = NonEmptyStringValueParser::new())]
    to_namespace: Option<String>,
    /// Stops the job and replaces its volumes without asking
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(context: &CommandContext, mut arguments: JobRestoreArguments) -> CommandOutcome {
    tasks::resolve(context, &mut arguments.job).await?;
    let job = &arguments.job;
    let copy = (arguments.new_name.is_some() || arguments.to_namespace.is_some()).then(|| NamedJob {
        name: arguments.new_name.as_ref().unwrap_or(&job.name).clone(),
        namespace: arguments.to_namespace.as_ref().unwrap_or(&job.namespace).clone(),
    });
    let key_of = |job: &NamedJob| NamespacedName::new(&job.namespace, &job.name);
    let request = JobRestoreRequest {
        backup: arguments.backup.read()?,
        job: key_of(job),
        copy: copy.as_ref().map(key_of),
        may_replace: arguments.yes,
    };
    let confirm = |request: &mut JobRestoreRequest, backup| (request.backup.at, request.may_replace) = (backup, true);
    let report = restore(context, "restore-job", request, confirm).await?;
    let source = format!("the backup {} of {}", report.backup, report.time);
    let sentence = match &copy {
        None => format!("{}: restored from {source}", job.name),
        Some(copy) => format!(
            "{}: a stopped copy of {} from {source}; `revoada job rollback {}` starts it",
            copy.name,
            job.name,
            copy.as_arguments()
        ),
    };
    context.out.value(&report, || {
        format!("{}{}\n", volume_lines(&report), printable(&sentence))
    })?;
    Ok(CommandExit::Done)
}
