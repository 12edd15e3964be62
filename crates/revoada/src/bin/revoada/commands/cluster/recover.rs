//! `recover`: restores a cluster that has lost a majority of its voters for good, by an explicit command that the chain
//! records.

use std::time::Duration;

use clap::Args;
use revoada::client::Client;
use revoada_core::error::ErrorKind;
use revoada_store::admin::QuorumState;
use tokio::time::Instant;

use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// Time limit for the node to become the leader.
const BACK_LIMIT: Duration = Duration::from_secs(30);
/// Polling interval.
const PAUSE: Duration = Duration::from_millis(20);

/// Recovers a cluster that has permanently lost its quorum
#[derive(Debug, Args)]
#[command(after_help = "\
Use this only if a majority of the voters is permanently down. Writes that only
those voters had are lost. Choose the node with the highest applied index. A
node that returns with such writes stops; remove it and join it again. If the
cluster has committed many writes since, the node discards its lost writes
instead, so copy its folder first if you need them.

Example:
  revoada roles                                  shows APPLIED for each node
  revoada recover --quorum-lost --from node-3")]
pub struct RecoverArguments {
    /// Confirms that a majority of the voters is down, and will not come back
    #[arg(long, required = true)]
    pub quorum_lost: bool,
    /// Node to continue from, which becomes the only voter
    #[arg(long, value_name = "NODE")]
    pub from: String,
    /// Reason, which the chain records
    #[arg(long, value_name = "TEXT", default_value = "an operator declared the quorum lost")]
    pub reason: String,
    /// Does not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

pub async fn run(context: &CommandContext, arguments: &RecoverArguments) -> CommandOutcome {
    let client = context.node(&arguments.from).await?;
    let what = format!(
        "{} becomes the only voter, and writes that it has not received are lost",
        arguments.from
    );
    context.confirm(&what, arguments.yes).await?;
    client.recover_from(&arguments.from, &arguments.reason).await?;
    let deadline = Instant::now() + BACK_LIMIT;
    // The node restarts from its log. Wait for it, so that the next command finds it.
    while !is_back(&client).await {
        if Instant::now() >= deadline {
            let message = format!(
                "{} is the only voter now, and has not become the leader yet",
                arguments.from
            );
            return Err(CliError::new(ErrorKind::Unavailable, message).hint("`revoada status` shows when it does"));
        }
        tokio::time::sleep(PAUSE).await;
    }
    let answer = serde_json::json!({"recovered": true, "node": arguments.from});
    context.out.value(&answer, || {
        format!(
            "{} leads the cluster alone; other nodes join again when they start, unless they hold writes that it lacks\n",
            arguments.from
        )
    })?;
    Ok(CommandExit::Done)
}

/// Returns true once the node serves again, with a leader.
async fn is_back(client: &Client) -> bool {
    let status = client.status().await;
    status.is_ok_and(|status| status.cluster.state == QuorumState::Formed && status.cluster.leader.is_some())
}
