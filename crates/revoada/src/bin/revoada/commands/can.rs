//! `can`.

use clap::Args;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Tells whether a user may do something, and by which rule
#[derive(Debug, Args)]
pub struct CanArguments {}

pub async fn run(_: &CommandContext, _: CanArguments) -> CommandOutcome {
    Ok(CommandExit::Done)
}
