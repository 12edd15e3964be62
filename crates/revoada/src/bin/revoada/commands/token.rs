//! `token`.

use clap::Args;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Creates, lists and revokes tokens for programs
#[derive(Debug, Args)]
pub struct TokenArguments {}

pub async fn run(_: &CommandContext, _: TokenArguments) -> CommandOutcome {
    Ok(CommandExit::Done)
}
