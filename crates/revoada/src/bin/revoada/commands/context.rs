//! `context`.

use clap::Args;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Lists, selects and deletes the saved logins
#[derive(Debug, Args)]
pub struct ContextArguments {}

pub async fn run(_: &CommandContext, _: ContextArguments) -> CommandOutcome {
    Ok(CommandExit::Done)
}
