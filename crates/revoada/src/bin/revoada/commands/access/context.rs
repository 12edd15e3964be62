//! `context`: lists, selects and deletes the logins that `login` has saved.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::logins::{ContextFolder, SavedContext, forget_engine_logins};
use crate::output::{TableCell, TextTable, note};

/// Lists, selects and deletes the saved logins
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada context list
  revoada context use prod
  revoada context use --none       commands use the node of this machine again
  revoada context delete lab

`revoada login` saves a context in ~/.config/revoada. `revoada --help` explains
how commands select the cluster.")]
pub struct ContextArguments {
    #[command(subcommand)]
    pub what: ContextCommand,
}

/// The subcommands of `context`.
#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Lists the contexts; * marks the current one
    List,
    /// Makes a context the current one
    Use {
        /// Name of the context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Selects no context
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Deletes a context and its podman and docker login; its credential stays valid
    Delete {
        /// Name of the context
        name: String,
    },
}

pub fn run(context: &CommandContext, arguments: &ContextArguments) -> CommandOutcome {
    let folder = ContextFolder::of_user()?;
    match &arguments.what {
        ContextCommand::List => list(context, &folder)?,
        ContextCommand::Use { name, .. } => {
            if let Some(name) = name {
                folder.read(name)?;
            }
            folder.select(name.as_deref())?;
            context.out.value(&json!({"current": name}), || match name {
                Some(name) => format!("the current context is {name}\n"),
                None => "there is no current context\n".to_owned(),
            })?;
            if let Some(name) = name {
                warn_if_hidden(context, name);
            }
        }
        ContextCommand::Delete { name } => {
            if let Ok(saved) = folder.read(name) {
                forget_engine_logins(&|login| login.cluster == saved.digest && login.user == saved.user)?;
            }
            folder.delete(name)?;
            let text = || format!("the context {name} is deleted\n");
            context.out.value(&json!({"deleted": name}), text)?;
        }
    }
    Ok(CommandExit::Done)
}

fn list(context: &CommandContext, folder: &ContextFolder) -> Result<(), CliError> {
    let current = folder.current();
    let mut table = TextTable::new(&["", "NAME", "CLUSTER", "USER", "ENDPOINTS"]);
    let mut items = Vec::new();
    for name in folder.names() {
        let saved = match folder.read(&name) {
            Ok(saved) => saved,
            Err(error) => {
                note(format!("warning: {}", error.failure.message));
                continue;
            }
        };
        let is_current = current.as_ref() == Some(&name);
        items.push(describe(&name, &saved, is_current));
        let endpoints = match saved.urls().len() {
            1 => saved.url,
            count => format!("{} +{}", saved.url, count - 1),
        };
        let mark = if is_current { "*" } else { "" }.to_owned();
        table.row([mark, name, saved.cluster, saved.user, endpoints].map(TableCell::from));
    }
    if items.is_empty() {
        note("there are no contexts: `revoada login URL` saves one");
    }
    let all = json!({"current": current, "items": items});
    context.out.value(&all, || table.render(context.out.device()))
}

/// Returns a context as `-o json` prints it.
pub fn describe(name: &str, saved: &SavedContext, is_current: bool) -> Value {
    json!({
        "name": name,
        "current": is_current,
        "cluster": saved.cluster,
        "digest": saved.digest,
        "user": saved.user,
        "endpoints": saved.urls(),
        "credential": saved.credential,
    })
}

/// Warns if a folder or the environment comes before the context that has just become the current one.
pub fn warn_if_hidden(context: &CommandContext, name: &str) {
    let variables = ["REVOADA_ENDPOINT", "REVOADA_CONTEXT", "REVOADA_DIR"];
    let is_set = |variable: &&str| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
    let first = match context.folder().is_ok_and(|folder| folder.record().exists()) {
        true => Some(format!("the cluster in {}", context.dir.display())),
        false => variables.into_iter().find(is_set).map(str::to_owned),
    };
    if let Some(first) = first {
        note(format!(
            "note: {first} takes precedence over the current context; pass --context {name}"
        ));
    }
}
