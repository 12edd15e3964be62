//! `volume create`, and the creation of a volume from an archive.

use std::io::{self, Read};
use std::path::Path;

use revoada::client::nomad::NomadRequest;
use revoada_scheduler::{VolumeOfImage, VolumeTransfer};
use serde::de::IgnoredAny;
use serde_json::json;

use super::NamedVolume;
use super::import::send_archive;
use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::runners::WorkRunners;
use crate::commands::apps::job::submit::lacks_namespace;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::printable;

/// A tar archive without entries is two blocks of zeros.
const EMPTY_ARCHIVE_BYTES: u64 = 2 * 512;

pub async fn run(context: &CommandContext, volume: &NamedVolume) -> CommandOutcome {
    context.name_target()?;
    if WorkRunners::of(context).await?.has_jobs() {
        provide_namespace(context, &volume.namespace).await?;
    }
    let archive = Box::new(io::repeat(0).take(EMPTY_ARCHIVE_BYTES));
    let created = from_archive(context, volume, None, archive, Path::new("")).await?;
    let node = &created.target.node_name;
    let fields = json!({"name": volume.name, "namespace": volume.namespace, "node": node, "action": "created"});
    let text = || format!("created {:?} on {}\n", volume.name, printable(node));
    context.out.value(&fields, text)?;
    Ok(CommandExit::Done)
}

/// Creates a namespace unless it exists. A job would, but its volumes come first.
pub async fn provide_namespace(context: &CommandContext, namespace: &str) -> Result<(), CliError> {
    let scope = NamedJob::new("", Some(namespace));
    if lacks_namespace(context, &scope).await {
        let request = NomadRequest::put(&["namespace", namespace], &json!({}));
        scope.call::<IgnoredAny>(context, request).await?;
    }
    Ok(())
}

/// Creates a volume with the files of an archive, which errors call `path`. It fails if the cluster has one of that name.
pub async fn from_archive(
    context: &CommandContext,
    volume: &NamedVolume,
    of_image: Option<&VolumeOfImage>,
    archive: Box<dyn Read + Send>,
    path: &Path,
) -> Result<VolumeTransfer, CliError> {
    let request = NomadRequest::put(
        &["revoada", "volume", &volume.name, "create"],
        &json!({"Image": of_image}),
    );
    Box::pin(send_archive(context, &volume.request(request), archive, None, path)).await
}
