//! `volume restore`: fills a volume from a backup.

use clap::Args;
use revoada_backup::VolumeRestoreRequest;

use super::NamedVolume;
use crate::commands::cluster::backup::repository::ChosenBackup;
use crate::commands::cluster::backup::restore::{restore, volume_lines};
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::printable::printable;

#[derive(Debug, Args)]
pub struct VolumeRestoreArguments {
    #[command(flatten)]
    volume: NamedVolume,
    #[command(flatten)]
    backup: ChosenBackup,
    /// Restores it under this name, and leaves the volume itself alone
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// The node that gets it [default: its node if that is up, or else another]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Replaces the files of a volume that exists without asking
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(context: &CommandContext, arguments: VolumeRestoreArguments) -> Result<(), CliError> {
    let NamedVolume { name, namespace, node } = arguments.volume;
    let request = VolumeRestoreRequest {
        backup: arguments.backup.read()?,
        namespace,
        name,
        node,
        new_name: arguments.new_name,
        to: arguments.to,
        may_replace: arguments.yes,
    };
    let confirm =
        |request: &mut VolumeRestoreRequest, backup| (request.backup.at, request.may_replace) = (backup, true);
    let report = restore(context, "restore-volume", request, confirm).await?;
    let source = format!("from the backup {} of {}", report.backup, report.time);
    context
        .out
        .value(&report, || format!("{}{}\n", volume_lines(&report), printable(&source)))
}
