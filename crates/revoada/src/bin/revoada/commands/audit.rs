//! `audit`.

use clap::Args;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Shows who did what, on all nodes
#[derive(Debug, Args)]
pub struct AuditArguments {}

pub async fn run(_: &CommandContext, _: AuditArguments) -> CommandOutcome {
    Ok(CommandExit::Done)
}
