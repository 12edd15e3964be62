//! `content`: shares files between the nodes.
//!
//! The command hashes every byte that it sends or receives, so it trusts neither a node nor the way to it. Rejected: showing
//! the address that the node reports, which says nothing about the bytes that were meant.

pub(crate) mod add;
mod get;
mod list;

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use revoada::client::content::SharedFile;
use revoada_core::error::ErrorKind;

pub(crate) use self::add::add_file;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::printable;

/// Number of the digits of an address or a digest that tables show.
const SHOWN_DIGITS: usize = 12;
/// Number of the digits from which on a node takes a text for the beginning of an address.
const ADDRESS_DIGITS_MIN: usize = 4;

/// Shares files between the nodes, and lists files and images
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada content add backup.tar
  revoada content add - --name db.sql --no-pin < dump.sql
  revoada content get backup.tar --to restored.tar
  revoada content list
  revoada content pin 4f2a91
  revoada content unpin backup.tar
  revoada content remove backup.tar

A file's address is its BLAKE3 hash, as b3sum prints it. Commands also accept a
prefix of it (at least 4 digits), or the file's name. If several files have the
same name, `get` uses the newest; the other commands need an address.

Each file is stored on two nodes. Unpinned files, and the data of removed files,
are deleted after strategy.content.retention.")]
pub struct ContentArguments {
    #[command(subcommand)]
    pub what: ContentCommand,
}

/// The subcommands of `content`.
#[derive(Debug, Subcommand)]
pub enum ContentCommand {
    /// Stores a file on two nodes, and prints its address
    Add {
        /// The file, or - for stdin
        file: PathBuf,
        /// Name by which to find it; equal files share their 16 newest names [default: the file's name]
        #[arg(long)]
        name: Option<String>,
        /// Lets the cluster delete it after the retention period
        #[arg(long)]
        no_pin: bool,
    },
    /// Writes a file to stdout, and verifies it
    Get {
        #[command(flatten)]
        of: FileArgument,
        /// Writes to this file instead of stdout; replaces it atomically after verification
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
    },
    /// Lists the files and the images
    List,
    /// Keeps a file until it is unpinned or removed
    Pin(FileArgument),
    /// Lets the cluster delete a file after the retention period
    Unpin(FileArgument),
    /// Removes a file, pinned or not, or one of its several names
    Remove {
        #[command(flatten)]
        of: FileArgument,
        /// Skips the confirmation prompt, which a terminal shows when only the current context selects the cluster
        #[arg(long)]
        yes: bool,
    },
}

/// The file that a subcommand acts on.
#[derive(Debug, Args)]
pub struct FileArgument {
    /// Address, address prefix or name of the file
    #[arg(value_name = "ADDRESS|NAME", value_parser = NonEmptyStringValueParser::new())]
    file: String,
}

pub async fn run(context: &CommandContext, arguments: ContentArguments) -> CommandOutcome {
    let done = match arguments.what {
        ContentCommand::Add { file, name, no_pin } => {
            let added = add_file(context, &file, name, !no_pin).await;
            added.and_then(|file| context.out.value(&file, || format!("{}\n", file.address)))
        }
        ContentCommand::Get { of, to } => get::run(context, &of.file, to.as_deref()).await,
        ContentCommand::List => list::run(context).await,
        ContentCommand::Pin(of) => pin(context, &of.file, true).await,
        ContentCommand::Unpin(of) => pin(context, &of.file, false).await,
        ContentCommand::Remove { of, yes } => remove(context, &of.file, yes).await,
    };
    done.map(|()| CommandExit::Done).map_err(explain_missing_route)
}

async fn remove(context: &CommandContext, text: &str, yes: bool) -> Result<(), CliError> {
    // Scripts for versions without --yes keep working.
    let is_agreed = yes || !std::io::stdin().is_terminal();
    context
        .confirm_target(&format!("{} will be removed", printable(text)), is_agreed)
        .await?;
    let removed = context.call(async |client| client.remove_file(text).await).await;
    let file = removed.map_err(
        |error| match error.kind() == ErrorKind::NotFound && text.contains(':') {
            true => error.hint("to delete an image, use a registry client, such as `skopeo delete` or `crane delete`"),
            false => error,
        },
    )?;
    let is_address = text.len() >= ADDRESS_DIGITS_MIN && file.address.starts_with(text);
    let is_removed = is_address || file.names.iter().any(|name| name == text);
    context.out.value(&file, || match is_removed {
        true => format!("removed {}\n", described(&file)),
        false => format!("removed the name {}; {} stays\n", printable(text), described(&file)),
    })
}

async fn pin(context: &CommandContext, file: &str, is_pinned: bool) -> Result<(), CliError> {
    let file = context
        .call(async |client| client.pin_file(file, is_pinned).await)
        .await?;
    context.out.value(&file, || match is_pinned {
        true => format!("pinned {}\n", described(&file)),
        false => format!(
            "unpinned {}; it is deleted after the retention period\n",
            described(&file)
        ),
    })
}

fn explain_missing_route(error: CliError) -> CliError {
    match error.kind() == ErrorKind::NotFound && error.failure.message.starts_with("there is no route") {
        true => CliError::new(ErrorKind::Unsupported, "this node does not support file sharing")
            .hint("that needs a node that is not a member of `revoada etcd`"),
        false => error,
    }
}

/// Returns the first digits of an address or a digest.
fn shortened(hash: &str) -> String {
    let digits = hash.strip_prefix("sha256:").unwrap_or(hash);
    digits.chars().take(SHOWN_DIGITS).collect()
}

/// Returns an address or a digest for a table.
pub(crate) fn shown(hash: &str, is_wide: bool) -> String {
    match is_wide {
        true => hash.to_owned(),
        false => shortened(hash),
    }
}

fn described(file: &SharedFile) -> String {
    let name = file.names.last().map(|name| format!(" ({name})"));
    printable(&format!("{}{}", shortened(&file.address), name.unwrap_or_default()))
}

/// Makes a bar on stderr, which is erased when it is dropped; without a terminal there is none.
pub(crate) fn progress_bar(action: &'static str, size_bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match size_bytes {
        Some(size) => (
            ProgressBar::new(size),
            "{prefix} [{bar:24}] {bytes}/{total_bytes} {bytes_per_sec} {eta}",
        ),
        None => (ProgressBar::no_length(), "{prefix} {bytes} {bytes_per_sec}"),
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    bar.with_style(style.progress_chars("=> "))
        .with_prefix(action)
        .with_finish(ProgressFinish::AndClear)
}
