//! `man`: the manual pages, one per command, or the program's own to stdout.

use std::path::PathBuf;

use clap::{Args, CommandFactory as _};

use super::arguments::Arguments;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// Writes the manual pages
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada man /usr/local/share/man/man1      a page for each command
  revoada man | man -l -                     shows the main page")]
pub struct ManArguments {
    /// Folder for the pages, created if it is missing [default: the main page, to stdout]
    pub pages: Option<PathBuf>,
}

pub fn run(context: &CommandContext, arguments: &ManArguments) -> CommandOutcome {
    let Some(folder) = &arguments.pages else {
        let mut page = Vec::new();
        let rendered = clap_mangen::Man::new(Arguments::command()).render(&mut page);
        rendered.map_err(|error| CliError::stdout(&error))?;
        context.out.bytes(&page)?;
        return Ok(CommandExit::Done);
    };
    let written = std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Arguments::command(), folder));
    written.map_err(|error| CliError::file(format!("cannot write manual pages to {}", folder.display()), &error))?;
    context
        .out
        .line(&format!("the manual pages are in {}", folder.display()))?;
    Ok(CommandExit::Done)
}
