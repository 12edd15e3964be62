//! `backup restore`, and the course of every restore: ask if data would be replaced, and then report.

use clap::Args;
use revoada_backup::{
    BackupChoice, ClusterRestoreOutcome, ClusterRestoreRequest, HostPathChoice, RestoreOutcome, RestoreReport,
};
use revoada_core::text::{byte_size, counted};
use serde::Serialize;

use super::operation::call;
use super::repository::ChosenBackup;
use crate::confirm::{Choice, choose};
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
    /// Replaces the files of host paths that are not empty
    #[arg(long, conflicts_with = "keep_host_paths")]
    replace_host_paths: bool,
    /// Leaves host paths alone that are not empty
    #[arg(long)]
    keep_host_paths: bool,
}

const HOST_PATH_CHOICES: [Choice<HostPathChoice>; 2] = [
    Choice {
        word: "replace",
        flag: "--replace-host-paths",
        effect: "replace all their files by those of the backup",
        value: HostPathChoice::Replace,
    },
    Choice {
        word: "keep",
        flag: "--keep-host-paths",
        effect: "leave them as they are",
        value: HostPathChoice::Keep,
    },
];

/// Returns the report of a restore, and prints its warnings. Otherwise asks its question, and has `confirm` change the request.
async fn settle<R>(
    context: &CommandContext,
    outcome: RestoreOutcome,
    request: &mut R,
    confirm: fn(&mut R, BackupChoice),
) -> Result<Option<RestoreReport>, CliError> {
    match outcome {
        RestoreOutcome::Unconfirmed { backup, question } => {
            context.confirm(&printable(&question), false).await?;
            confirm(request, BackupChoice::Id(backup));
            Ok(None)
        }
        RestoreOutcome::Restored(report) => {
            report
                .warnings
                .iter()
                .for_each(|warning| context.out.warn(&printable(warning)));
            Ok(Some(report))
        }
    }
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
        let outcome = call(context, operation, &request).await?;
        if let Some(report) = settle(context, outcome, &mut request, confirm).await? {
            return Ok(report);
        }
    }
}

/// Returns a line for each restored volume and host path.
pub fn volume_lines(report: &RestoreReport) -> String {
    let lines = report.volumes.iter().chain(&report.host_paths).map(|volume| {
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
    let mut request = ClusterRestoreRequest {
        backup: arguments.backup.read()?,
        with_users: arguments.with_users,
        may_replace: arguments.yes,
        host_paths: match (arguments.replace_host_paths, arguments.keep_host_paths) {
            (true, _) => Some(HostPathChoice::Replace),
            (false, keeps) => keeps.then_some(HostPathChoice::Keep),
        },
    };
    let confirm =
        |request: &mut ClusterRestoreRequest, backup| (request.backup.at, request.may_replace) = (backup, true);
    context.name_target()?;
    let report = loop {
        match call(context, "restore", &request).await? {
            ClusterRestoreOutcome::HostPathsInUse { backup, situation } => {
                request.host_paths = Some(choose(&printable(&situation), &HOST_PATH_CHOICES, None).await?);
                request.backup.at = BackupChoice::Id(backup);
            }
            ClusterRestoreOutcome::Other(outcome) => {
                if let Some(report) = settle(context, outcome, &mut request, confirm).await? {
                    break report;
                }
            }
        }
    };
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
