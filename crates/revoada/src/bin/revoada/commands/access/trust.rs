//! `trust`: makes an untrusted node a member.

use clap::Args;

use crate::commands::cluster::role_request::with_name_hint;
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Lets an untrusted node hold the cluster's data, vote and lead
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  revoada trust rack4-7

A machine that joined with a `join-token create --uses N` token only runs
workloads. Once it is trusted, root on it can read every secret and is an
administrator of the cluster. Its tasks keep running. `revoada history` shows
who trusted it. Only `revoada remove` revokes the trust.

Anybody who has the token can take a free name. To be sure of the machine, pass
the key that `revoada status` prints on it.")]
pub struct TrustArguments {
    /// Name or key of the node
    pub node: String,
    /// Skips the confirmation prompt, which appears when only the current context selects the cluster
    #[arg(long)]
    pub yes: bool,
}

pub async fn run(context: &CommandContext, TrustArguments { node, yes }: &TrustArguments) -> CommandOutcome {
    let what = format!("the node {node:?} will get all data and keys of the cluster");
    context.confirm_target(&what, *yes).await?;
    let trusted = context.call(async |client| client.trust_node(node).await).await;
    let trusted = trusted.map_err(with_name_hint)?;
    context.out.value(&trusted, || match trusted.index {
        Some(index) => format!("{} is trusted (block {index} of the chain)\n", trusted.node),
        None => format!("{} is already trusted\n", trusted.node),
    })?;
    Ok(CommandExit::Done)
}
