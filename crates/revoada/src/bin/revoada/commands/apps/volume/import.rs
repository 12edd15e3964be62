//! `volume import`: fills a volume from a tar archive.

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use futures::{StreamExt as _, stream};
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::shell_word;
use revoada_scheduler::VolumeTransfer;
use serde_json::Value;

use super::transfer::{call_transfer, follow, report, require_success};
use super::{NamedVolume, call};
use crate::commands::apps::job::api::if_found;
use crate::commands::interruption::Interruption;
use crate::commands::resources::content::add::{open, read_in_thread};
use crate::commands::resources::content::progress_bar;
use crate::connect::CommandContext;
use crate::failure::CliError;

#[derive(Debug, Args)]
pub struct ImportArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// The archive, which gzip may have compressed; - for stdin
    #[arg(long, value_name = "FILE", default_value = "-")]
    from: PathBuf,
    /// Replace the files of a volume that exists without asking
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(context: &CommandContext, arguments: &ImportArguments) -> Result<(), CliError> {
    let (volume, path) = (&arguments.volume, &arguments.from);
    let (input, size_bytes) = open(path).map_err(|error| CliError::unreadable(path, &error))?;
    let found = call(context, &volume.request(NomadRequest::get(&volume.path()))).await;
    let exists = if_found(found)?.is_some();
    if exists {
        let question = format!(
            "the archive will replace all files of the volume {:?}, and its services will restart",
            volume.name
        );
        context.confirm(&question, arguments.yes).await?;
    }
    let request = NomadRequest::put(&["revoada", "volume", &volume.name, "import"], &Value::Null);
    let request = volume.request(request.with("replace", &(exists || arguments.yes).to_string()));
    let mut interruption = Interruption::listen_except_hangup()?;
    let ended = tokio::select! {
        ended = send_archive(context, &request, input, size_bytes, path) => ended,
        () = interruption.received() => {
            let (name, namespace) = (shell_word(&volume.name), shell_word(&volume.namespace));
            let message = "interrupted; the import goes on only if the cluster has the whole archive";
            return Err(CliError::new(ErrorKind::OutcomeUnknown, message)
                .hint(format!("to end it then, run: revoada volume cancel {name} -n {namespace}")));
        }
    };
    match ended {
        Err(error) if error.kind() == ErrorKind::Conflict && !exists => Err(error.hint("run the command again")),
        ended => report(context, &ended?),
    }
}

/// Begins an import with `request`, sends the archive, and returns when the volume has it. Errors call the input `path`.
pub async fn send_archive(
    context: &CommandContext,
    request: &NomadRequest,
    input: Box<dyn Read + Send>,
    size_bytes: Option<u64>,
    path: &Path,
) -> Result<VolumeTransfer, CliError> {
    let bar = progress_bar("sending", size_bytes);
    let (mut chunks, mut read) = read_in_thread(input, bar.clone());
    // No service stops for a program that has not begun to write the archive.
    let first = chunks.recv().await;
    let first = first.ok_or_else(|| CliError::invalid("the archive is empty"))?;
    let first = first.map_err(|error| CliError::unreadable(path, &error))?;
    let chunks = stream::iter([Ok(first)]).chain(stream::poll_fn(move |context| chunks.poll_recv(context)));

    let client = context.find().await?.client;
    let begun = call_transfer(context, request).await?;
    let id = begun.transfer.id.to_string();
    let upload = NomadRequest::put(&["revoada", "transfer", &id, "archive"], &Value::Null);
    // The record has the outcome, also if the connection broke when the node refused the rest.
    let uploaded = client.nomad_upload(&upload, chunks.boxed()).await;
    bar.finish_and_clear();
    let ended = follow(context, begun, "importing").await?;
    require_success(&ended).map_err(|failure| match (read.try_recv(), uploaded) {
        (Ok(Err(error)), _) => CliError::unreadable(path, &error),
        (_, Err(error)) if error.kind() == ErrorKind::Denied => error.into(),
        _ => failure,
    })?;
    Ok(ended)
}
