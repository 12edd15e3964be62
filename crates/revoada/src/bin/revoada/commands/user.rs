//! `user`.

use clap::Args;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Adds, lists and removes users
#[derive(Debug, Args)]
pub struct UserArguments {}

pub async fn run(_: &CommandContext, _: UserArguments) -> CommandOutcome {
    Ok(CommandExit::Done)
}
