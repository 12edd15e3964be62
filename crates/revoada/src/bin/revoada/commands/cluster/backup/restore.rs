//! `backup restore`, and the course of every restore: ask if data would be replaced, and then report.

use clap::Args;
use revoada_backup::{BackupChoice, ClusterRestoreRequest, RestoreOutcome, RestoreReport};
use revoada_core::text::{byte_size, counted};
use serde::Serialize;

use super::operation::call;
use super::repository::ChosenBackup;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::printable::printable;

#[derive(Debug, Args)]
pub struct RestoreArguments {
    #[command(flatten)]
    backup: ChosenBackup,
    /// Also replaces the users, roles and tokens of a cluster that has some
    #[arg(long)]
    with_users: bool,
    /// Replaces the cluster's data without asking
    #[arg(short, long)]
    yes: bool,
}

/// Runs a restore. If it would replace data, asks, and runs it again after `confirm` has changed the request for that backup.
pub async fn restore<R: Serialize>(
    context: &CommandContext,
    operation: &str,
    mut request: R,
    confirm: fn(&mut R, BackupChoice),
) -> Result<RestoreReport, CliError> {
    context.name_target()?;
    loop {
        match call(context, operation, &request).await? {
            RestoreOutcome::Unconfirmed { backup, question } => {
                context.confirm(&printable(&question), false).await?;
                confirm(&mut request, BackupChoice::Id(backup));
            }
            RestoreOutcome::Restored(report) => {
                report
                    .warnings
                    .iter()
                    .for_each(|warning| context.out.warn(&printable(warning)));
                return Ok(report);
            }
        }
    }
}

/// Returns a line for each restored volume.
pub fn volume_lines(report: &RestoreReport) -> String {
    let lines = report.volumes.iter().map(|volume| {
        let (files, size) = (counted(volume.files, "file", "files"), byte_size(volume.bytes));
        format!(
            "restored {:?} on {}: {files}, {size}\n",
            volume.name,
            printable(&volume.node)
        )
    });
    lines.collect()
}

pub async fn run(context: &CommandContext, arguments: &RestoreArguments) -> Result<(), CliError> {
    let request = ClusterRestoreRequest {
        backup: arguments.backup.read()?,
        with_users: arguments.with_users,
        may_replace: arguments.yes,
    };
    let confirm =
        |request: &mut ClusterRestoreRequest, backup| (request.backup.at, request.may_replace) = (backup, true);
    let report = restore(context, "restore", request, confirm).await?;
    context.out.value(&report, || {
        format!(
            "{}restored the backup {} of {}: the snapshot, {}, {}, {} and {}\n",
            volume_lines(&report),
            printable(&report.backup),
            printable(&report.time),
            counted(report.volumes.len() as u64, "volume", "volumes"),
            counted(report.images, "image", "images"),
            counted(report.files, "pinned file", "pinned files"),
            counted(report.users.unwrap_or_default(), "user", "users"),
        )
    })
}
