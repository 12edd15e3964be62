//! `volume delete`.

use std::time::Duration;

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::byte_size;
use revoada_scheduler::{VolumeStatus, WorkNodeStatus};
use serde_json::json;

use super::NamedVolume;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::printable;

/// Time for which the command waits until the node has deleted the files.
const WAIT_MAX: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);

/// The volume to delete.
#[derive(Debug, Args)]
pub struct DeleteArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// Does not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(context: &CommandContext, arguments: &DeleteArguments) -> CommandOutcome {
    let mut volume = arguments.volume.clone();
    // Nobody is asked to confirm what the leader would refuse.
    let check = NomadRequest::get(&[&volume.path()[..], &["deletable"]].concat());
    super::call(context, &volume.request(check)).await?;
    let copies = volume.copies(context).await?;
    let [copy] = &copies[..] else {
        return Err(CliError::new(ErrorKind::Conflict, "the volume has just changed").hint("run the command again"));
    };
    let size = copy
        .size_bytes
        .map(|bytes| format!(" ({})", byte_size(bytes)))
        .unwrap_or_default();
    let question = format!(
        "the volume {:?} on {}{size} will be deleted with all its files",
        copy.name, copy.node
    );
    context.confirm(&printable(&question), arguments.yes).await?;
    volume.node = Some(copy.node_id.to_string());
    super::call(context, &volume.request(NomadRequest::delete(&volume.path()))).await?;
    let is_reachable = copy.node_status == Some(WorkNodeStatus::Ready);
    let is_done = is_reachable && tokio::time::timeout(WAIT_MAX, gone(context, &volume)).await == Ok(true);
    let (action, sentence) = match copy.node_status {
        None => (
            "forgotten",
            format!("forgotten; its files stay on {}, which was removed", copy.node),
        ),
        _ if is_done || copy.missing => ("deleted", "deleted".to_owned()),
        _ => (
            "deleting",
            format!("marked for deletion; {} deletes the files as soon as it can", copy.node),
        ),
    };
    let fields = json!({"name": copy.name, "namespace": copy.namespace, "node": copy.node, "action": action});
    context
        .out
        .value(&fields, || printable(&format!("{}: {sentence}", copy.name)) + "\n")?;
    Ok(CommandExit::Done)
}

/// Waits until the node has deleted a volume. Returns false if the leader does not answer.
async fn gone(context: &CommandContext, volume: &NamedVolume) -> bool {
    loop {
        match super::read(context, &volume.request(NomadRequest::get(&volume.path()))).await {
            Ok(copies) if copies.iter().any(|copy| copy.status == VolumeStatus::Deleting) => {
                tokio::time::sleep(PAUSE).await
            }
            Ok(_) => return true,
            Err(error) => return error.kind() == ErrorKind::NotFound,
        }
    }
}
