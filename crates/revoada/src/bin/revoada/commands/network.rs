//! `network`: the network between containers.

mod check;

use clap::{Args, Subcommand};

use crate::connect::CommandContext;
use crate::failure::CommandOutcome;

/// Tests the network between containers
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada network check

Every replica of a service has an address, and reaches the containers that share
a network with it on all nodes. Packets between nodes are encrypted.")]
pub struct NetworkArguments {
    #[command(subcommand)]
    pub what: NetworkSubcommand,
}

/// The subcommands of `network`.
#[derive(Debug, Subcommand)]
pub enum NetworkSubcommand {
    /// Tests every pair of nodes, and names what is wrong
    Check(check::CheckArguments),
}

pub async fn run(context: &CommandContext, arguments: NetworkArguments) -> CommandOutcome {
    match arguments.what {
        NetworkSubcommand::Check(arguments) => check::run(context, &arguments).await,
    }
}
