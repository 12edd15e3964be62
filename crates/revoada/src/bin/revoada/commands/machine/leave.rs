//! `leave`: removes this machine from its cluster. `remove` does it for any node.

use std::time::Duration;

use clap::Args;
use revoada::client::{Client, ClientError, Endpoint};
use revoada::node::config::NodeConfig;
use revoada_core::error::ErrorKind;
use revoada_store::admin::RoleRequest;
use revoada_store::admin::departure::Departure;
use serde_json::json;
use tokio::time::Instant;

use crate::commands::apps::volume::{left_behind, mirror};
use crate::commands::cluster::departure;
use crate::confirm::confirm;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::machine::{MachineFolders, pods};
use crate::local::tasks;
use crate::node_client;

/// Time limit for another node to replace this one.
const LEAVE_LIMIT: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(100);

/// Removes this machine from its cluster, and deletes its node
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada leave                 asks for confirmation
  revoada leave --yes

If this node is a voter, another node replaces it first. Files and images that
only this node has are copied to another node. Then the data of the node is
deleted, and the machine can join again. Volumes of jobs stay in the container
engine; the command names them first. Older data and settings that `join` has
kept, in former-TIME and removed-CLUSTER.yaml, stay too. `revoada remove NODE`
removes a node from another machine, even if the node is down.

The copies of mirrored volumes are not deleted: they move to former-TIME.

With Kubernetes, the machine's kubelet, kube-proxy, CoreDNS and Pods are
stopped, and its rules, routes and CNI file are removed.")]
pub struct LeaveArguments {
    /// Does not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Deletes the node without notifying the cluster, for instance because the cluster no longer exists
    #[arg(long)]
    pub force: bool,
    /// Leaves even if this node has the last copy in sync of a mirrored volume
    #[arg(long)]
    pub accept_loss: bool,
}

pub async fn run(context: &CommandContext, arguments: &LeaveArguments) -> CommandOutcome {
    let folders = context.machine()?;
    if let Some(name) = folders.finish_deletion()? {
        context.out.value(&json!({"left": name}), || {
            format!(
                "{name} is deleted here; if its cluster still lists it, run `revoada remove {name}` on another node\n"
            )
        })?;
        return Ok(CommandExit::Done);
    }
    // `join` advises this command for a key that the cluster refuses.
    if arguments.force && folders.has_only_key() {
        let key = folders.key();
        confirm(&format!("this deletes the key {}", key.display()), arguments.yes).await?;
        folders.delete_key()?;
        let text = || format!("{} is deleted\n", key.display());
        context.out.value(&json!({"left": null}), text)?;
        return Ok(CommandExit::Done);
    }
    if !folders.has_node() {
        let message = format!(
            "this machine has no node: {} does not exist",
            folders.config().display()
        );
        return Err(CliError::new(ErrorKind::NotFound, message));
    }
    let config = NodeConfig::load(&folders.config())
        .map_err(|error| CliError::because(ErrorKind::Invalid, "the node of this machine cannot be used", &error))?;
    folders.must_hold_data(&config)?;
    let name = &config.name;
    let asks_cluster = !arguments.force && !folders.was_removed();
    let client = Client::new(Endpoint::socket(folders.control()), node_client::options())?;
    // Root on an untrusted machine may list nothing, and its node answers only the plain request for its own removal.
    let is_trusted = !folders.untrusted().exists();
    if asks_cluster && is_trusted {
        left_behind::warn(&client, name).await;
    }
    confirm(
        &format!("this removes {name} from its cluster and deletes its data"),
        arguments.yes,
    )
    .await?;
    if asks_cluster {
        let explain = |error: ClientError| match error.kind() {
            ErrorKind::Unavailable => CliError::from(error).hint(format!(
                "a removal needs a quorum; if only this node is cut off, run `revoada remove {name}` on another node, \
                 and then `{}` here",
                folders.command("leave --force")
            )),
            _ => CliError::from(error),
        };
        if arguments.accept_loss {
            mirror::accept_removal(&client, name).await.map_err(explain)?;
        }
        if is_trusted {
            let attempt = async || client.depart(name, Departure::Remove, false).await.map_err(explain);
            departure::until_granted(&context.out, name, Departure::Remove, attempt).await?;
        } else {
            client
                .request_role(name, RoleRequest::Remove, false)
                .await
                .map_err(explain)?;
        }
        wait_until_removed(&folders, name).await?;
    }
    let was_removed = folders.was_removed();
    folders.stop().await?;
    // Before the volumes that they use.
    pods::clean_up(&folders).await?;
    tasks::end_tasks(folders.data(), true).await?;
    folders.delete()?;
    context.out.value(&json!({"left": name}), || match was_removed {
        true => format!("{name} has left the cluster\n"),
        false => {
            format!(
                "{name} is deleted here; if its cluster has other nodes, run `revoada remove {name}` on one of them\n"
            )
        }
    })?;
    Ok(CommandExit::Done)
}

/// Waits until the node has been evicted, after which it stops by itself.
async fn wait_until_removed(folders: &MachineFolders, name: &str) -> Result<(), CliError> {
    let deadline = Instant::now() + LEAVE_LIMIT;
    while !folders.was_removed() {
        if Instant::now() >= deadline {
            let message = format!("{name} is being removed, but no other node has replaced it yet");
            return Err(CliError::new(ErrorKind::Unavailable, message)
                .hint("`revoada status` shows what the cluster is waiting for; then run this command again"));
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}
