//! The Kubernetes of this machine, whose components and Pods outlive the node's process.

use revoada_core::error::ErrorKind;
use revoada_mesh::identity;

use crate::failure::CliError;
use crate::output::note;

use super::MachineFolders;

/// Stops the components and Pods of the node, which does not run, and removes its Pod network.
pub async fn clean_up(folders: &MachineFolders) -> Result<(), CliError> {
    let node = identity::load(&folders.key()).ok().map(|key| key.id());
    if folders.data().join("kubernetes/kubelet.pid").exists() {
        note("stopping the kubelet and the Pods of this machine");
    }
    let warnings = revoada::node::clean_up_machine(folders.data(), node)
        .await
        .map_err(|error| {
            CliError::because(ErrorKind::Unavailable, "the node is stopped, but not deleted", &error)
                .hint("reboot the machine, and run this command again")
        })?;
    for warning in warnings {
        note(format!("warning: {warning}"));
    }
    Ok(())
}
