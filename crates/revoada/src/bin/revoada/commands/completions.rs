//! `completions`: prints a script with which a shell completes this command line.

use clap::{Args, CommandFactory as _};
use clap_complete::Shell;

use super::arguments::Arguments;
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Prints the completion script for a shell
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  mkdir -p ~/.local/share/bash-completion/completions
  revoada completions bash > ~/.local/share/bash-completion/completions/revoada")]
pub struct CompletionsArguments {
    /// The shell
    #[arg(value_enum)]
    pub shell: Shell,
}

pub fn run(context: &CommandContext, arguments: &CompletionsArguments) -> CommandOutcome {
    let mut text = Vec::new();
    clap_complete::generate(arguments.shell, &mut Arguments::command(), "revoada", &mut text);
    context.out.bytes(&text)?;
    Ok(CommandExit::Done)
}
