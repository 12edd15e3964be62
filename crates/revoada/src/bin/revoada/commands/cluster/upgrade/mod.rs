//! `upgrade`: what an upgrade needs before, while and after the nodes get another version.

mod check;
mod privileged_namespaces;
mod progress;
mod rollout;
mod status;

use clap::{Args, Subcommand};
use revoada_core::error::ErrorKind;
use revoada_core::roles::MemberLiveness;
use revoada_store::admin::ClusterStatus;

use super::backup::large_paths::LargePaths;
use crate::connect::{CommandContext, RespondingNode};
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// The version of this program.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Upgrades the nodes to another version
#[derive(Debug, Args)]
#[command(
    arg_required_else_help = true,
    after_help = "\
With --to, each node verifies that a key in strategy.content.releaseKeys has
signed the binary. One node is upgraded first, as a canary; the others follow
after it has served for the --trial period. If a trusted node fails, all roll
back, and the exit code is 1. If a node fails after the rollout has completed,
or while you repeat a completed rollout, only that node rolls back. Untrusted
nodes upgrade last; the command only prints their failures.

Or restart one node at a time with the new version yourself. Every node can roll
back until `finish` raises the feature level; not every version has a new one.

Examples:
  minisign -S -m revoada-new        writes revoada-new.minisig
  revoada upgrade --to revoada-new  rolls it out to all nodes
  revoada upgrade rollback          stops or reverts the rollout
  ./revoada-new upgrade --check     with the new binary, before any restart
  revoada upgrade status            the version of each node, and the next one
  revoada upgrade finish            asks first, since it is irreversible
  revoada upgrade finish --yes"
)]
pub struct UpgradeArguments {
    #[command(subcommand)]
    pub what: Option<UpgradeCommand>,
    /// Checks whether the cluster can be upgraded to the version of this binary, and changes nothing
    #[arg(long)]
    pub check: bool,
    #[command(flatten)]
    pub rollout: rollout::RolloutArguments,
}

/// The subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Shows the version of each node, and which one to upgrade next
    Status,
    /// Stops or undoes `upgrade --to`: the nodes return to their previous binary
    #[command(alias = "abort")]
    Rollback {
        /// Does not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Returns without waiting for the nodes
        #[arg(long)]
        detach: bool,
    },
    /// Enables the formats of the new version; afterwards no node can roll back
    Finish {
        /// Does not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        large_paths: LargePaths,
    },
}

/// The consequences of finishing the upgrade of this cluster, with the versions that are assumed of nodes that are down.
fn consequences(status: &ClusterStatus) -> String {
    let mut what =
        "older versions of revoada cannot read the formats that are used from now on, and no node can roll back"
            .to_owned();
    let down = status
        .nodes
        .iter()
        .filter(|node| node.membership == MemberLiveness::Dead);
    for node in down {
        what = format!("{what}; {} is down and ran version {} last", node.name, node.version);
    }
    what
}

pub async fn run(context: &CommandContext, arguments: &UpgradeArguments) -> CommandOutcome {
    if let Some(program) = arguments.rollout.program() {
        return rollout::start(context, program, &arguments.rollout).await;
    }
    let (yes, large_paths) = match arguments.what {
        None => return check::run(context).await,
        Some(UpgradeCommand::Status) => return status::run(context).await,
        Some(UpgradeCommand::Rollback { yes, detach }) => return rollout::roll_back(context, yes, detach).await,
        Some(UpgradeCommand::Finish { yes, ref large_paths }) => (yes, large_paths),
    };
    let RespondingNode { client, status } = context.find().await?;
    // The node refuses that too, but only after the question.
    if rollout::last(&client).await?.is_some_and(|last| last.is_unsettled()) {
        let message = "the upgrade cannot be finished: a rollout is running, and its nodes may have to roll back";
        return Err(CliError::new(ErrorKind::Conflict, message).hint("`revoada upgrade status` shows it"));
    }
    // A leader of the old version knows nothing of the new one.
    let older = status::older_nodes(&status);
    if status.cluster.upgrade.is_none() && !older.is_empty() {
        let message = format!(
            "the upgrade cannot be finished: an older version runs on {}",
            older.join(", ")
        );
        return Err(CliError::new(ErrorKind::Conflict, message).hint("`revoada upgrade status` shows what to do next"));
    }
    // The leader refuses an upgrade that cannot be finished, with the reason, and one that is finished needs no
    // question.
    let upgrade = status.cluster.upgrade.as_ref();
    if upgrade.is_some_and(|upgrade| upgrade.waits_for.is_empty()) {
        Box::pin(crate::commands::apps::job::untrusted::before_finish(context)).await?;
        Box::pin(privileged_namespaces::list(context)).await?;
        Box::pin(large_paths.before_finish(context)).await?;
        context.confirm(&consequences(&status), yes).await?;
    }
    let finished = context.call(async |client| client.finish_upgrade().await).await?;
    let level = finished.level;
    context.out.value(&finished, || match finished.changed {
        true => format!("the upgrade is finished: the cluster has feature level {level}\n"),
        false => format!("there was nothing to finish: the cluster has feature level {level}\n"),
    })?;
    Ok(CommandExit::Done)
}
