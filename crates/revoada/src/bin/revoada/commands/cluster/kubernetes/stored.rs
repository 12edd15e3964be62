//! Reads the release of a cluster, and replaces it.

use revoada_core::error::ErrorKind;
use revoada_kubernetes_release::ClusterRelease;
use serde_json::{Value, json};

use super::sources::GatheredRelease;
use crate::commands::resources::content::add_file;
use crate::connect::CommandContext;
use crate::failure::CliError;

pub async fn read(context: &CommandContext) -> Result<ClusterRelease, CliError> {
    let answer = context.call(async |client| client.kubernetes_release().await).await;
    parse(answer.map_err(|error| {
        match error.kind() {
            ErrorKind::NotFound => CliError::new(ErrorKind::Unsupported, "this cluster has no release of Kubernetes")
                .hint("`revoada init NAME --api kubernetes --download` creates a cluster that has one"),
            _ => error,
        }
    })?)
}

fn parse(answer: Value) -> Result<ClusterRelease, CliError> {
    serde_json::from_value(answer)
        .map_err(|error| CliError::because(ErrorKind::Unsupported, "cannot read the cluster's release", &error))
}

/// Uploads the files that the cluster's release lacks, and then replaces that. Until then nothing changes for the nodes.
pub async fn replace(
    context: &CommandContext,
    cluster: &ClusterRelease,
    gathered: &GatheredRelease,
) -> Result<ClusterRelease, CliError> {
    let stored: Vec<_> = cluster.release.iter().flat_map(|release| release.files()).collect();
    for file in gathered.release.files() {
        let path = gathered.folder.join(&file.name);
        // A file that is at hand is sent in any case, which repairs one whose copies are lost.
        if !stored.contains(&file) || path.exists() {
            // The record of the release keeps the file for as long as nodes need it.
            add_file(context, &path, None, false).await?;
        }
    }
    let release = json!(gathered.release);
    let replaced = context.call(async |client| client.replace_kubernetes_release(cluster.revision, &release).await);
    parse(replaced.await?)
}
