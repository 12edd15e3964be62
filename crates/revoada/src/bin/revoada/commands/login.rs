//! `login`.

use clap::Args;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Logs in to a cluster, and saves it as a context
#[derive(Debug, Args)]
pub struct LoginArguments {}

pub async fn run(_: &CommandContext, _: LoginArguments) -> CommandOutcome {
    Ok(CommandExit::Done)
}
