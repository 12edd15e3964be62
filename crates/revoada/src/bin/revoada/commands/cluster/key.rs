//! `key`: creates a node's key, for clusters on your own servers.

use std::path::PathBuf;

use clap::Args;
use revoada_core::error::ErrorKind;
use revoada_mesh::identity::{KeyFileError, load_or_create};
use revoada_net::random::random_bytes;
use revoada_system::durable_file::{FileReaders, create_folder, folder_of};
use serde_json::json;

use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// Creates a node's key or shows its id, for your own servers
#[derive(Debug, Args)]
#[command(after_help = "\
The key is the identity of the node: the file is created once (mode 0600), with
its folder, and is never replaced. The command prints the id, which is public
and goes into the cluster file (`revoada cluster-file create`).

Example, on each server:
  revoada key /var/lib/revoada/node.key")]
pub struct KeyArguments {
    /// Key file: node.key in the node's folder
    pub file: PathBuf,
}

pub fn run(context: &CommandContext, arguments: &KeyArguments) -> CommandOutcome {
    let made = !arguments.file.exists();
    let folder = folder_of(&arguments.file);
    let created = create_folder(folder, FileReaders::Owner);
    created.map_err(|error| CliError::file(format!("cannot create {}", folder.display()), &error))?;
    let key = load_or_create(&arguments.file, random_bytes).map_err(|error| {
        let kind = match &error {
            KeyFileError::Io { .. } | KeyFileError::Exposed { .. } | KeyFileError::Malformed { .. } => {
                ErrorKind::Invalid
            }
        };
        CliError::because(kind, "the key file cannot be used", &error)
    })?;
    let id = key.id().to_string();
    context
        .out
        .value(&json!({"id": id, "made": made}), || format!("{id}\n"))?;
    Ok(CommandExit::Done)
}
