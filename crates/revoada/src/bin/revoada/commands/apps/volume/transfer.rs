//! `volume move` and `volume cancel`, and the wait for the end of a move or an import.

use std::time::Duration;

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::{byte_size, counted, shell_word};
use revoada_scheduler::{TransferPhase, TransferProgress, VolumeSummary, VolumeTransfer};
use serde_json::{Value, json};

use super::{NamedVolume, call, mirror, read};
use crate::commands::access::permissions;
use crate::commands::interruption::Interruption;
use crate::commands::resources::content::progress_bar;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::polling::next_poll;
use crate::printable::printable;

/// The pause between two reads of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub struct MoveArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// The node that gets the volume
    #[arg(long, value_name = "NODE")]
    to: String,
}

/// Moves a volume, and then the others without which its services could not start on the new node.
pub async fn relocate(context: &CommandContext, arguments: &MoveArguments) -> Result<(), CliError> {
    context.name_target()?;
    if mirror::find(context, &arguments.volume).await.is_some() {
        return mirror::relocate(context, &arguments.volume, &arguments.to).await;
    }
    move_together(context, &arguments.volume, &arguments.to, |ended| {
        report(context, ended)
    })
    .await
}

/// Moves a volume and its companions, and calls `ended` with each transfer, which may have failed.
pub async fn move_together(
    context: &CommandContext,
    volume: &NamedVolume,
    to: &str,
    mut ended: impl FnMut(&VolumeTransfer) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let listing = NomadRequest::get(&["revoada", "volumes"]).with("namespace", &volume.namespace);
    let (named, all) = match permissions::may_list_volumes(context, &volume.namespace).await {
        true => (
            read(context, &volume.request(NomadRequest::get(&volume.path()))).await?,
            read(context, &listing).await?,
        ),
        false => (Vec::new(), Vec::new()),
    };
    let mut interruption = Interruption::listen_except_hangup()?;
    ended(&move_one(context, volume, to, &mut interruption).await?)?;
    for companion in companions(named, all) {
        let companion = NamedVolume {
            name: companion.name,
            namespace: companion.namespace,
            node: Some(companion.node_id.to_string()),
        };
        context
            .out
            .warn(&format!("its services also use {:?}, which moves too", companion.name));
        let moved = move_one(context, &companion, to, &mut interruption).await;
        moved.and_then(|transfer| ended(&transfer)).map_err(|error| {
            let (name, namespace) = (shell_word(&companion.name), shell_word(&companion.namespace));
            error.hint(format!(
                "the services wait until their volumes are on one node; run: revoada volume move {name} -n {namespace} --to {}",
                shell_word(to)
            ))
        })?;
    }
    Ok(())
}

/// Returns the other volumes of the node that the users of `together` need, and those that their users need.
fn companions(mut together: Vec<VolumeSummary>, mut all: Vec<VolumeSummary>) -> Vec<VolumeSummary> {
    let are_tied = |one: &VolumeSummary, other: &VolumeSummary| {
        // Replicas of one group may each have their own.
        let are_of_replicas = !one.allocations.is_empty()
            && !other.allocations.is_empty()
            && !one.allocations.iter().any(|id| other.allocations.contains(id));
        one.node_id == other.node_id && !are_of_replicas && one.users.iter().any(|user| other.users.contains(user))
    };
    let named = together.len();
    all.retain(|other| together.iter().all(|one| one.name != other.name));
    while let Some(next) = all
        .iter()
        .position(|other| together.iter().any(|one| are_tied(one, other)))
    {
        together.push(all.remove(next));
    }
    together.split_off(named)
}

async fn move_one(
    context: &CommandContext,
    volume: &NamedVolume,
    to: &str,
    interruption: &mut Interruption,
) -> Result<VolumeTransfer, CliError> {
    let request = NomadRequest::put(&["revoada", "volume", &volume.name, "move"], &Value::Null);
    let begun = call_transfer(context, &volume.request(request.with("to", to))).await?;
    tokio::select! {
        ended = follow(context, begun, "copying") => ended,
        () = interruption.received() => {
            let (name, namespace) = (shell_word(&volume.name), shell_word(&volume.namespace));
            Err(CliError::new(ErrorKind::OutcomeUnknown, "interrupted; the cluster goes on with the move")
                .hint(format!("to end it, run: revoada volume cancel {name} -n {namespace}")))
        }
    }
}

pub async fn cancel(context: &CommandContext, volume: &NamedVolume) -> Result<(), CliError> {
    if mirror::find(context, volume)
        .await
        .is_some_and(|one| one.moving_to.is_some())
    {
        return mirror::cancel_move(context, volume).await;
    }
    let request = NomadRequest::put(&["revoada", "volume", &volume.name, "cancel"], &Value::Null);
    let transfer = call_transfer(context, &volume.request(request)).await?.transfer;
    if transfer.phase == TransferPhase::Done {
        return Err(CliError::new(
            ErrorKind::Conflict,
            "too late: the new copy is complete and in use",
        ));
    }
    let cancelled = || format!("cancelled; {}\n", printable(&outcome_of_failure(&transfer)));
    context
        .out
        .value(&json!({"cancelled": transfer.volume.name}), cancelled)
}

/// Sends a request whose answer is a transfer.
pub async fn call_transfer(context: &CommandContext, request: &NomadRequest) -> Result<TransferProgress, CliError> {
    let answer = serde_json::from_value(call(context, request).await?);
    answer.map_err(|error| CliError::because(ErrorKind::Unavailable, "the node's answer is not a transfer", &error))
}

/// Shows the progress of a transfer until its end, also while the cluster elects another leader.
pub async fn follow(
    context: &CommandContext,
    mut progress: TransferProgress,
    action: &'static str,
) -> Result<VolumeTransfer, CliError> {
    let request = NomadRequest::get(&["revoada", "transfer", &progress.transfer.id.to_string()]);
    let (bar, ask) = (progress_bar(action, None), async || {
        call_transfer(context, &request).await
    });
    loop {
        progress = match ask().await {
            Err(error) if error.kind() == ErrorKind::Unavailable => next_poll(ask).await?,
            answer => answer?,
        };
        match progress.transfer.phase {
            TransferPhase::Stopping => bar.set_prefix("stopping its services"),
            TransferPhase::Copying => bar.set_prefix(action),
            TransferPhase::Done | TransferPhase::Failed => return Ok(progress.transfer),
        }
        bar.set_position(progress.sent_bytes);
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

/// Returns the failure of a transfer that has ended.
pub fn require_success(transfer: &VolumeTransfer) -> Result<(), CliError> {
    if transfer.phase == TransferPhase::Done {
        return Ok(());
    }
    let noun = if transfer.is_import { "import" } else { "move" };
    let message = format!("the {noun} failed: {}", transfer.failure);
    let failure = CliError::new(ErrorKind::Unavailable, message).exit(1);
    Err(failure.hint(printable(&outcome_of_failure(transfer))))
}

/// Prints the result of a transfer that has ended, or returns its failure.
pub fn report(context: &CommandContext, transfer: &VolumeTransfer) -> Result<(), CliError> {
    let VolumeTransfer { volume, filled, .. } = transfer;
    let done = if transfer.is_import { "imported" } else { "moved" };
    require_success(transfer)?;
    warn_of_left_out(context, filled.left_out);
    let node = &transfer.target.node_name;
    let value = json!({"name": volume.name, "namespace": volume.namespace, "node": node, "files": filled.files,
        "bytes": filled.bytes, "left_out": filled.left_out});
    let contents = contents(filled.files, filled.bytes);
    let text = || format!("{done} {:?} to {}: {contents}\n", volume.name, printable(node));
    context.out.value(&value, text)
}

fn outcome_of_failure(transfer: &VolumeTransfer) -> String {
    match &transfer.original {
        Some(original) => format!("the volume is unchanged on {}", original.node_name),
        None => "no volume was created".to_owned(),
    }
}

pub fn contents(files: u64, bytes: u64) -> String {
    format!("{}, {}", counted(files, "file", "files"), byte_size(bytes))
}

pub fn warn_of_left_out(context: &CommandContext, count: u64) {
    if count > 0 {
        let files = counted(count, "socket or device file", "sockets or device files");
        context.out.warn(&format!("left out {files}"));
    }
}
