//! `undo`.

use clap::Args;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Returns a resource to its version before
#[derive(Debug, Args)]
pub struct UndoArguments {}

pub async fn run(_: &CommandContext, _: UndoArguments) -> CommandOutcome {
    Ok(CommandExit::Done)
}
