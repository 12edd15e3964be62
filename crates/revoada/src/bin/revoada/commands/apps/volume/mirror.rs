//! The commands of mirrored volumes: `volume grow`, `volume upgrade`, `volume recover`, and their kind of `volume move`.

use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use revoada::client::nomad::NomadRequest;
use revoada::client::{Client, ClientError};
use revoada_core::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::text::{byte_size, shell_word};
use revoada_scheduler::{CopyCondition, MirrorSummary, VolumeSummary, WorkId, parse_volume_size};
use serde_json::{Value, json};

use super::{NamedVolume, call, read};
use crate::commands::interruption::Interruption;
use crate::commands::machine::doctor::waiting::for_trial_volumes;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};
use crate::polling::next_poll;

/// The time for which `grow` waits for the copies.
const GROW_WAIT_MAX: Duration = Duration::from_secs(30);
/// The time for which `upgrade` waits for the end of the services and for the unmount.
const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  revoada volume grow shop_db --size 20GiB

Every copy reserves the new size on its disk. The services keep running.
A volume cannot shrink.")]
pub struct GrowArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// The new size, such as 20GiB
    #[arg(long, value_name = "SIZE", value_parser = size)]
    size: u64,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  revoada volume upgrade shop_db

Its services stop and start again. No data is copied. `revoada status` names
the volumes that need this; any deploy that replaces the service does it too.")]
pub struct UpgradeArguments {
    #[command(flatten)]
    volume: NamedVolume,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada volume recover shop_db                   shows the copies
  revoada volume recover shop_db --accept-loss
  revoada volume recover shop_db --accept-loss --from node-2

Use it when a service waits for a machine that will not return. The writes that
only that machine has are lost. The other copies are set aside, unchanged.")]
pub struct RecoverArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// Continues with a copy that may lack writes which were acknowledged
    #[arg(long)]
    accept_loss: bool,
    /// The node whose copy is used [default: the newest copy that can be reached and was not set aside]
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
}

fn size(text: &str) -> Result<u64, &'static str> {
    parse_volume_size(text).ok_or("write a size such as 20GiB")
}

fn change(volume: &NamedVolume, action: &str) -> NomadRequest {
    volume.request(NomadRequest::put(
        &["revoada", "volume", &volume.name, action],
        &Value::Null,
    ))
}

/// Returns the copies of a volume; none if it is not mirrored, or the user may not read its record.
pub async fn find(context: &CommandContext, volume: &NamedVolume) -> Option<MirrorSummary> {
    let found = read(context, &volume.request(NomadRequest::get(&volume.path()))).await;
    found.ok()?.into_iter().find_map(|one| one.mirror)
}

async fn require(context: &CommandContext, volume: &NamedVolume) -> Result<MirrorSummary, CliError> {
    let found: Vec<VolumeSummary> = volume.copies(context).await?;
    found.into_iter().find_map(|one| one.mirror).ok_or_else(|| {
        CliError::invalid(format!("the volume {:?} is not mirrored", volume.name))
            .hint("`x-revoada: { size: 10GiB, copies: 2 }` on a volume of a Compose file mirrors it")
    })
}

/// Returns the nodes of the copies, each with its state.
pub fn copies_text(mirror: &MirrorSummary) -> String {
    let copies = mirror.copies.iter();
    Vec::from_iter(copies.map(|copy| format!("{} ({})", copy.node, copy.state_text()))).join(", ")
}

pub async fn grow(context: &CommandContext, arguments: &GrowArguments) -> Result<(), CliError> {
    let GrowArguments { volume, size } = arguments;
    context.name_target()?;
    call(context, &change(volume, "grow").with("size", &size.to_string())).await?;
    let began = tokio::time::Instant::now();
    let mut mirror = require(context, volume).await?;
    while mirror.size_bytes < *size {
        if began.elapsed() > GROW_WAIT_MAX {
            let reason = mirror.problem.unwrap_or_else(|| "a copy has not grown yet".to_owned());
            let message = format!("the volume still has {}: {reason}", byte_size(mirror.size_bytes));
            return Err(CliError::new(ErrorKind::Unavailable, message)
                .hint("the cluster keeps trying; `revoada volume inspect` shows the size"));
        }
        mirror = next_poll(async || require(context, volume).await).await?;
    }
    // The writer resizes the file system after the copies have grown.
    if let Some(problem) = next_poll(async || require(context, volume).await).await?.problem {
        context.out.warn(&problem);
    }
    let fields = json!({"name": volume.name, "namespace": volume.namespace, "size_bytes": mirror.size_bytes});
    let sentence = format!("{}: grown to {}", volume.name, byte_size(mirror.size_bytes));
    context.out.value(&fields, || printable(&sentence) + "\n")
}

pub async fn upgrade(context: &CommandContext, arguments: &UpgradeArguments) -> Result<(), CliError> {
    let volume = &arguments.volume;
    context.name_target()?;
    call(context, &change(volume, "upgrade")).await?;
    let (began, mut mirror) = (tokio::time::Instant::now(), require(context, volume).await?);
    while mirror.is_upgrading {
        if began.elapsed() > UPGRADE_WAIT_MAX {
            let message = format!("the services of {:?} have not stopped yet", volume.name);
            return Err(CliError::new(ErrorKind::Unavailable, message)
                .hint("the cluster goes on; `revoada status` shows what they wait for"));
        }
        mirror = next_poll(async || require(context, volume).await).await?;
    }
    if let Some(reason) = mirror.slow_failover {
        let message = format!("the service of {:?} still fails over slowly: {reason}", volume.name);
        return Err(CliError::new(ErrorKind::Unavailable, printable(&message)).exit(1));
    }
    let fields = json!({"name": volume.name, "namespace": volume.namespace});
    let sentence = format!("{}: uses the fast failover", volume.name);
    context.out.value(&fields, || printable(&sentence) + "\n")
}

pub async fn recover(context: &CommandContext, arguments: &RecoverArguments) -> Result<(), CliError> {
    let volume = &arguments.volume;
    let before = require(context, volume).await?;
    if !arguments.accept_loss {
        let message = format!("the copies of {:?} are on {}", volume.name, copies_text(&before));
        return Err(CliError::invalid(message).hint(match before.usable_copies().next() {
            Some(_) => "a copy is in sync, so the volume needs no recovery",
            None => "start the machine that has the current data, or pass --accept-loss to continue without it",
        }));
    }
    context.name_target()?;
    let mut request = change(volume, "accept-loss");
    if let Some(from) = &arguments.from {
        request = request.with("from", from);
    }
    call(context, &request).await?;
    let after = require(context, volume).await?;
    let chosen = after.copies.iter().find(|copy| copy.is_writer);
    let node = chosen.map(|copy| copy.node.as_str()).unwrap_or_default();
    let aside = after.copies.iter().filter(|copy| copy.state == CopyCondition::SetAside);
    let aside: Vec<&str> = aside.map(|copy| copy.node.as_str()).collect();
    let mut sentence = format!("{}: continues with the copy on {node}", volume.name);
    if !aside.is_empty() {
        sentence += &format!("; set aside: {}", aside.join(", "));
    }
    if let Some(problem) = &after.problem {
        context.out.warn(problem);
    }
    let fields = json!({"name": volume.name, "namespace": volume.namespace, "node": node, "set_aside": aside});
    context.out.value(&fields, || printable(&sentence) + "\n")
}

pub async fn relocate(context: &CommandContext, volume: &NamedVolume, to: &str) -> Result<(), CliError> {
    let node = move_writer(context, volume, to).await?;
    let fields = json!({"name": volume.name, "namespace": volume.namespace, "node": node});
    let text = || format!("moved {:?} to {}\n", volume.name, printable(&node));
    context.out.value(&fields, text)
}

/// Moves a volume to a node, which gets a copy first if it has none. Returns that node's name when it is mounted there.
pub async fn move_writer(context: &CommandContext, volume: &NamedVolume, to: &str) -> Result<String, CliError> {
    for_trial_volumes(context, Some(to)).await;
    let mut interruption = Interruption::listen_except_hangup()?;
    call(context, &change(volume, "place").with("to", to)).await?;
    // Its node changes.
    let volume = &NamedVolume {
        node: None,
        ..volume.clone()
    };
    let moved = async {
        let (mut mirror, mut shown) = (require(context, volume).await?, String::new());
        while mirror.moving_to.is_some() {
            let text = copies_text(&mirror);
            if !context.out.is_json() && std::mem::replace(&mut shown, text.clone()) != text {
                note(printable(&format!("copies: {text}")));
            }
            mirror = next_poll(async || require(context, volume).await).await?;
        }
        outcome_of_move(mirror, to)
    };
    tokio::select! {
        node = moved => node,
        () = interruption.received() => {
            let (name, namespace) = (shell_word(&volume.name), shell_word(&volume.namespace));
            Err(CliError::new(ErrorKind::OutcomeUnknown, "interrupted; the cluster goes on with the move")
                .hint(format!("to end it, run: revoada volume cancel {name} -n {namespace}")))
        }
    }
}

/// Returns the name of the node `to`, if a move that has ended has left the volume there.
fn outcome_of_move(mirror: MirrorSummary, to: &str) -> Result<String, CliError> {
    let writer = mirror
        .copies
        .into_iter()
        .find(|copy| copy.is_writer)
        .unwrap_or_default();
    let is_there = writer.node == to || writer.node_id.short() == to || to.parse() == Ok(writer.node_id);
    let outcome = match (mirror.move_failure, mirror.problem.filter(|_| mirror.cannot_mount)) {
        (Some(reason), _) | (None, Some(reason)) => format!("the move has failed: {reason}"),
        (None, None) if is_there => return Ok(writer.node),
        (None, None) => "the move was cancelled or has failed".to_owned(),
    };
    let message = printable(&format!("{outcome}; the volume is on {}", writer.node));
    Err(CliError::new(ErrorKind::Unavailable, message).exit(1))
}

pub async fn cancel_move(context: &CommandContext, volume: &NamedVolume) -> Result<(), CliError> {
    call(context, &change(volume, "stay")).await?;
    let text = || "cancelled; the volume stays on its node\n".to_owned();
    context.out.value(&json!({"cancelled": volume.name}), text)
}

/// Tells the leader that the node with this name or id may be removed, although it has the last copies of volumes.
pub async fn accept_removal(client: &Client, node: &str) -> Result<(), ClientError> {
    let id = node
        .parse()
        .map(|id: NodeId| WorkId::of_bytes(id.as_bytes()).to_string());
    let path = ["revoada", "node", id.as_deref().unwrap_or(node), "accept-loss"];
    match client.nomad::<Value>(&NomadRequest::put(&path, &Value::Null)).await {
        // The node has run no jobs, or the cluster has no mirrored volumes yet.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Unsupported) => Ok(()),
        answer => answer.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::CopySummary;

    use super::*;

    #[test]
    fn a_move_succeeds_only_on_its_destination_and_without_a_failure() {
        let outcome = |to: &str, move_failure: Option<&str>| {
            let writer = CopySummary {
                node: "a".to_owned(),
                is_writer: true,
                ..CopySummary::default()
            };
            let mirror = MirrorSummary {
                copies: vec![writer],
                move_failure: move_failure.map(str::to_owned),
                ..MirrorSummary::default()
            };
            outcome_of_move(mirror, to).map_err(|error| error.failure.message)
        };
        assert_eq!(outcome("a", None).unwrap(), "a");
        assert!(outcome("b", None).unwrap_err().ends_with("the volume is on a"));
        assert!(
            outcome("a", Some("a is down"))
                .unwrap_err()
                .contains("failed: a is down")
        );
    }
}
