//! The tasks and volumes of a node, which outlive its process.

use std::path::Path;

use revoada::node::config::JobsConfig;
use revoada_core::error::ErrorKind;

use crate::failure::CliError;

/// Ends the tasks of the node with this folder, which does not run: as their jobs say if `gently`, otherwise at once.
pub async fn end_tasks(node: &Path, gently: bool) -> Result<(), CliError> {
    let released = revoada_floating::end_keeper(&node.join(revoada_floating::FLOATING_FOLDER)).await;
    released
        .map_err(|error| CliError::because(ErrorKind::Unavailable, "cannot give up the floating address", &error))?;
    revoada_ingress::serving::end_processes(node, gently).await;
    let folder = node.join(JobsConfig::FOLDER);
    let message = format!("cannot stop the tasks in {}", folder.display());
    let ended = tokio::task::spawn_blocking(move || revoada_agent::kill_tasks(&folder, gently)).await;
    match ended.unwrap_or_else(|error| Err(error.into())) {
        Ok(_) => Ok(()),
        Err(error) => Err(CliError::because(ErrorKind::Unavailable, message, &error)),
    }
}

/// Deletes the named volumes of the node with this folder, whose tasks have ended.
pub async fn delete_volumes(node: &Path) -> Result<(), CliError> {
    let folder = node.join(JobsConfig::FOLDER);
    let message = format!("cannot delete the named volumes of the node in {}", node.display());
    let deleted = tokio::task::spawn_blocking(move || revoada_agent::delete_volumes(&folder)).await;
    deleted
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| CliError::because(ErrorKind::Unavailable, message, &error))
}
