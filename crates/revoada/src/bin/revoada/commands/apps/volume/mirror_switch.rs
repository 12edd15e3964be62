//! `volume mirror`: the cluster's switch that mirrors new volumes.

use clap::Subcommand;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::{byte_size, enumerated};
use revoada_scheduler::{PendingConversion, SwitchStatus, VolumeSummary};
use serde_json::{Value, json};

use super::{call, read};
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};
use crate::polling::next_poll;

const PATH: [&str; 2] = ["revoada", "mirroring"];

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  revoada volume mirror enable
  revoada volume mirror enable --existing
  revoada volume mirror status
  revoada volume mirror disable")]
pub enum SwitchSubcommand {
    /// Mirrors every new volume of Compose files and Pods
    Enable {
        /// Also converts the volumes that exist; each service stops once
        #[arg(long)]
        existing: bool,
        /// Does not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Makes new volumes ordinary again; those that are mirrored stay so
    Disable,
    /// Shows the switch, and the volumes that are not mirrored
    Status,
}

pub async fn run(context: &CommandContext, what: &SwitchSubcommand) -> Result<(), CliError> {
    match *what {
        SwitchSubcommand::Enable { existing, yes } => {
            let pending = if existing {
                confirm_conversions(context, yes).await?
            } else {
                Vec::new()
            };
            context.name_target()?;
            call(context, &NomadRequest::put(&PATH, &Value::Null)).await?;
            context
                .out
                .warn("mirrored services stop a minute after the cluster has lost its quorum");
            for conversion in &pending {
                convert(context, conversion).await?;
            }
        }
        SwitchSubcommand::Disable => {
            context.name_target()?;
            call(context, &NomadRequest::delete(&PATH)).await?;
        }
        SwitchSubcommand::Status => {}
    }
    let status = status(context).await?;
    context.out.value(&status, || {
        let mut lines = vec![format!(
            "new volumes are {}",
            if status.enabled { "mirrored" } else { "ordinary" }
        )];
        let convertible = status.convertible.iter();
        lines.extend(
            convertible.map(|one| format!("{}: `enable --existing` would mirror {}", one.job.name, names_of(one))),
        );
        lines.extend(status.obstacles.iter().cloned());
        lines.iter().map(|line| printable(line) + "\n").collect()
    })
}

async fn status(context: &CommandContext) -> Result<SwitchStatus, CliError> {
    serde_json::from_value(call(context, &NomadRequest::get(&PATH)).await?)
        .map_err(|error| CliError::because(ErrorKind::Unsupported, "cannot read the leader's answer", &error))
}

fn names_of(conversion: &PendingConversion) -> String {
    enumerated(&Vec::from_iter(conversion.volumes.iter().cloned()))
}

async fn volumes_of(
    context: &CommandContext,
    conversion: &PendingConversion,
    sizes: bool,
) -> Result<Vec<VolumeSummary>, CliError> {
    let request = NomadRequest::get(&["revoada", "volumes"]).with("namespace", &conversion.job.namespace);
    let mut volumes = read(context, &request.with("sizes", &sizes.to_string())).await?;
    volumes.retain(|volume| conversion.volumes.contains(&volume.name));
    Ok(volumes)
}

/// Lists the volumes that can be converted, with the space that they need, and asks.
async fn confirm_conversions(context: &CommandContext, yes: bool) -> Result<Vec<PendingConversion>, CliError> {
    let pending = status(context).await?.convertible;
    for conversion in &pending {
        for volume in volumes_of(context, conversion, true).await? {
            let size = volume
                .size_bytes
                .map_or_else(|| "an unknown space".to_owned(), byte_size);
            note(printable(&format!(
                "{} needs {size} more on {}, and on the node of each other copy",
                volume.name, volume.node
            )));
        }
    }
    if !pending.is_empty() {
        context
            .confirm(
                "the services of these volumes stop, one after the other, while their files are copied",
                yes,
            )
            .await?;
    }
    Ok(pending)
}

/// Converts volumes, and waits until the mirrored ones have their files.
async fn convert(context: &CommandContext, conversion: &PendingConversion) -> Result<(), CliError> {
    note(printable(&format!("converting {}", names_of(conversion))));
    call(
        context,
        &NomadRequest::put(&["revoada", "mirroring", "convert"], &json!(conversion)),
    )
    .await?;
    let is_busy = |status: SwitchStatus| {
        let mut converting = status.converting.into_iter();
        converting.any(|one| one.namespace == conversion.job.namespace && conversion.volumes.contains(&one.name))
    };
    while is_busy(next_poll(async || status(context).await).await?) {}
    match volumes_of(context, conversion, false)
        .await?
        .iter()
        .find(|volume| volume.mirror.is_none())
    {
        None => Ok(()),
        Some(failed) => Err(CliError::new(
            ErrorKind::Unavailable,
            format!("the files of {} could not be copied", failed.name),
        )
        .hint("the volume is unchanged; check the free space of its node, and run the command again")
        .exit(1)),
    }
}
