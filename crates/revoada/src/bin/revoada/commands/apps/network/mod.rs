//! `network`: the network between containers.

mod addresses;
mod check;

use clap::{Args, Subcommand};

use crate::connect::CommandContext;
use crate::failure::CommandOutcome;

/// Shows and tests the network between containers
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada network check
  revoada network list -A
  revoada network range 10.50.0.0/16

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
    /// Lists the addresses of services and their replicas
    #[command(visible_alias = "ls")]
    List(addresses::ListArguments),
    /// Shows or sets the range of all addresses
    Range(addresses::RangeArguments),
}

pub async fn run(context: &CommandContext, arguments: NetworkArguments) -> CommandOutcome {
    match arguments.what {
        NetworkSubcommand::Check(arguments) => check::run(context, &arguments).await,
        NetworkSubcommand::List(arguments) => addresses::list(context, &arguments).await,
        NetworkSubcommand::Range(arguments) => addresses::range(context, &arguments).await,
    }
}
