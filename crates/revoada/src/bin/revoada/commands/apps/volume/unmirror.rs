//! `volume unmirror`.

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::{enumerated, shell_word};
use revoada_scheduler::{TransferPhase, VolumeTransfer};
use serde_json::{Value, json};

use super::transfer::{call_transfer, contents, follow, warn_of_left_out};
use super::{NamedVolume, call};
use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::printable;

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  revoada volume unmirror shop_db

First remove `x-revoada` from the volume, and apply the file. Its services stop
while the files are copied, and then depend on that one node.")]
pub struct UnmirrorArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// Does not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Makes a volume ordinary, and the others that its services mount: a service cannot have volumes of both kinds.
pub async fn run(context: &CommandContext, arguments: &UnmirrorArguments) -> CommandOutcome {
    let volume = &arguments.volume;
    // Nobody is asked to confirm what the leader would refuse.
    let plan = NomadRequest::get(&["revoada", "volume", &volume.name, "unmirror"]);
    let names: Vec<String> = serde_json::from_value(call(context, &volume.request(plan)).await?)
        .map_err(|error| CliError::because(ErrorKind::Unsupported, "cannot read the leader's answer", &error))?;
    let question = format!(
        "{} will have one copy, and no longer survive the loss of a node; the services stop while the files are copied",
        enumerated(&names)
    );
    context.confirm(&printable(&question), arguments.yes).await?;
    let mut interruption = Interruption::listen_except_hangup()?;
    let ended = tokio::select! {
        ended = transfer_all(context, volume, &names) => ended,
        () = interruption.received() => {
            return Err(CliError::new(ErrorKind::OutcomeUnknown, "interrupted; the cluster goes on")
                .hint(format!("to end that, run: {}", commands("cancel", volume, &names))));
        }
    };
    let (mut done, mut failed, mut reasons) = (Vec::new(), Vec::new(), Vec::new());
    for (name, result) in names.into_iter().zip(ended) {
        let reason = match result {
            Ok(transfer) if transfer.phase == TransferPhase::Done => {
                done.push(transfer);
                continue;
            }
            Ok(transfer) => transfer.failure,
            Err(error) => error.failure.message,
        };
        reasons.push(format!("{name}: {reason}"));
        failed.push(name);
    }
    if !done.is_empty() {
        report(context, &done)?;
    }
    if failed.is_empty() {
        return Ok(CommandExit::Done);
    }
    let again = commands("unmirror", volume, &failed[..1]);
    let failure = CliError::new(ErrorKind::Unavailable, reasons.join("; ")).exit(1);
    Err(failure.hint(format!("no files are lost; to try again, run: {again}")))
}

/// Begins all transfers before it waits for one, so that the services stop once.
async fn transfer_all(
    context: &CommandContext,
    volume: &NamedVolume,
    names: &[String],
) -> Vec<Result<VolumeTransfer, CliError>> {
    let (mut begun, mut ended) = (Vec::new(), Vec::new());
    for name in names {
        let request = NomadRequest::put(&["revoada", "volume", name, "unmirror"], &Value::Null);
        begun.push(call_transfer(context, &volume.request(request)).await);
    }
    for progress in begun {
        ended.push(async { follow(context, progress?, "copying").await }.await);
    }
    ended
}

/// Returns the command `volume VERB` for each of these names in the namespace of `volume`.
fn commands(verb: &str, volume: &NamedVolume, names: &[String]) -> String {
    let namespace = shell_word(&volume.namespace);
    let command = |name: &String| format!("revoada volume {verb} {} -n {namespace}", shell_word(name));
    Vec::from_iter(names.iter().map(command)).join("; ")
}

fn report(context: &CommandContext, done: &[VolumeTransfer]) -> Result<(), CliError> {
    let (mut items, mut text) = (Vec::new(), String::new());
    for VolumeTransfer {
        volume, target, filled, ..
    } in done
    {
        warn_of_left_out(context, filled.left_out);
        items.push(
            json!({"name": volume.name, "namespace": volume.namespace, "node": target.node_name,
            "files": filled.files, "bytes": filled.bytes, "left_out": filled.left_out}),
        );
        let (node, contents) = (&target.node_name, contents(filled.files, filled.bytes));
        text += &(printable(&format!(
            "{}: an ordinary volume on {node}, with {contents}",
            volume.name
        )) + "\n");
    }
    context.out.value(&json!({"items": items}), || text)
}
