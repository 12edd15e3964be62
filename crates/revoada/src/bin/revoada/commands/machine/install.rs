//! `install`: puts this program where a system has its programs, with everything that a package of it contains.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use clap::Args;
use revoada::node::config::NodeConfig;
use revoada::node::engine_files::{self, EngineFile};
use revoada_core::error::ErrorKind;
use rustix::fs::Mode;
use serde_json::json;
use tokio::process::Command;

use super::installation::Installation;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::machine::{CONFIG_FOLDER, DATA_FOLDER, MachineFolders, service};
use crate::output::note;

/// Creates the system user, as the packages do.
const ADD_USER: &str = include_str!("../../../../../packaging/add-user.sh");

/// Installs this program for all users, or removes it
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada install                  as root
  revoada install --remove         leaves the configuration and the data
  revoada install --root ./image   for a package, or the image of a machine

It copies the binary to /usr/local/bin, and adds a systemd unit, the system user
revoada, manual pages, and completions for bash, zsh and fish. It registers the
registry localhost:5555 with podman and containerd. Nothing starts before
`revoada init` or `revoada join`.

To upgrade, run `install` with the new binary. A running node continues with the
old one until `systemctl restart revoada`: restart one node at a time, and wait
for `revoada health` in between.

A .deb or .rpm of revoada is upgraded and removed by the package manager.")]
pub struct InstallArguments {
    /// Stops the node of this machine, and deletes what `install` has written
    #[arg(long, conflicts_with = "root")]
    pub remove: bool,
    /// Writes the files below DIR, and changes nothing else
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Only registers the registry with podman and containerd, or removes that
    #[arg(long)]
    pub registry_only: bool,
}

pub async fn run(context: &CommandContext, arguments: &InstallArguments) -> CommandOutcome {
    // The files are for all users, also where root's own are private.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    if arguments.registry_only {
        return register_only(context, arguments);
    }
    if let Some(root) = &arguments.root {
        return stage(context, root);
    }
    must_be_possible(arguments.remove)?;
    match arguments.remove {
        true => uninstall(context).await,
        false => install(context).await,
    }
}

fn register_only(context: &CommandContext, arguments: &InstallArguments) -> CommandOutcome {
    let root = arguments.root.as_deref().unwrap_or(Path::new("/"));
    let registry = match arguments.remove {
        true => unregister(root).map(|()| None)?,
        false => register(root)?,
    };
    context.out.value(&json!({"registry": registry}), || match &registry {
        Some(registry) => format!("podman and containerd are configured for the registry {registry}\n"),
        None => "podman and containerd are not configured for a revoada registry\n".to_owned(),
    })?;
    Ok(CommandExit::Done)
}

/// Registers the registry with the engines of the machine whose `/` is `root`. Returns its name; none if its node has none.
fn register(root: &Path) -> Result<Option<String>, CliError> {
    let config = NodeConfig::load(&root.join(CONFIG_FOLDER.trim_start_matches('/')).join("node.yaml"));
    let registry = config.ok().and_then(|config| config.registry).unwrap_or_default();
    let Some(port) = registry.address().map(|address| address.port()) else {
        unregister(root)?;
        return Ok(None);
    };
    let podman = EngineFile::for_podman(&root.join("etc/containers"), port);
    for file in [podman, EngineFile::for_containerd(root, port)] {
        let (written, path) = (file.write(), file.path.display());
        if !written.map_err(|error| CliError::file(format!("cannot write {path}"), &error))? {
            note(format!("{path} is not managed by revoada, and was left unchanged"));
        }
    }
    if let Some(advice) = engine_files::containerd_advice(root) {
        note(advice);
    }
    Ok(Some(format!("localhost:{port}")))
}

fn unregister(root: &Path) -> Result<(), CliError> {
    engine_files::delete_all(root).map_err(|error| CliError::file("cannot delete a podman or containerd file", &error))
}

fn stage(context: &CommandContext, root: &Path) -> CommandOutcome {
    Installation::of_package(root).write()?;
    register(root)?;
    let value = json!({"root": root, "version": env!("CARGO_PKG_VERSION")});
    context
        .out
        .value(&value, || format!("the files are in {}\n", root.join("usr").display()))?;
    Ok(CommandExit::Done)
}

/// Refuses a user, a machine or an installation that this command cannot change.
fn must_be_possible(is_removal: bool) -> Result<(), CliError> {
    if !rustix::process::geteuid().is_root() {
        return Err(
            CliError::new(ErrorKind::Denied, "only root may install programs for all users")
                .hint("run this command as root; or try revoada without installing it: `revoada up`"),
        );
    }
    if !service::is_available() {
        return Err(CliError::new(ErrorKind::Unsupported, "this machine does not use systemd").hint(
            "copy the program to /usr/local/bin, and let your supervisor run `revoada node --config /etc/revoada/node.yaml`; \
             --root DIR prepares the image of a machine",
        ));
    }
    let packaged = Installation::of_package(Path::new("/"));
    if !is_removal && packaged.unit().exists() {
        let message = "revoada is installed as a package on this machine";
        return Err(CliError::new(ErrorKind::Conflict, message).hint(
            "upgrade or remove it with apt, dpkg, dnf or rpm; after `install --root`, upgrade with `install --root /`",
        ));
    }
    Ok(())
}

async fn install(context: &CommandContext) -> CommandOutcome {
    let installation = Installation::of_machine();
    let (program, unit) = (installation.program(), installation.unit());
    installation.write()?;
    note(format!("the program is {}", program.display()));
    service::reload().await?;
    service::prefer_installed().await?;
    note(format!("the unit is {}", unit.display()));
    add_user().await?;
    let folders = MachineFolders::of(None)?;
    folders.create()?;
    note("the system user is revoada");
    note("manual pages and completions are in /usr/local/share");
    if let Some(registry) = register(Path::new("/"))? {
        note(format!(
            "podman and containerd are configured for the registry {registry}"
        ));
    }
    let version = env!("CARGO_PKG_VERSION");
    let (has_node, is_running) = (folders.has_node(), service::is_running().await);
    let value = json!({"version": version, "program": program, "unit": unit, "running": is_running});
    context.out.value(&value, || {
        format!("revoada {version} is installed: {}\n", next_step(has_node, is_running))
    })?;
    Ok(CommandExit::Done)
}

fn next_step(has_node: bool, is_running: bool) -> &'static str {
    match (has_node, is_running) {
        (_, true) => "`systemctl restart revoada` starts the node of this machine with it",
        (true, false) => "`revoada join` starts the node of this machine",
        (false, false) => "`revoada init` makes this machine a cluster, `revoada join` adds it to one",
    }
}

async fn add_user() -> Result<(), CliError> {
    let output = Command::new("sh")
        .args(["-ec", ADD_USER])
        .stdin(Stdio::null())
        .output()
        .await;
    let output = output.map_err(|error| CliError::file("cannot run `sh`", &error))?;
    if output.status.success() {
        return Ok(());
    }
    let mut error = CliError::new(ErrorKind::Unavailable, "the system user revoada cannot be created");
    let causes = String::from_utf8_lossy(&output.stderr);
    error.failure.causes = causes.lines().map(str::to_owned).collect();
    Err(error)
}

async fn uninstall(context: &CommandContext) -> CommandOutcome {
    let installation = Installation::of_machine();
    if !installation.unit().exists() {
        let message = format!(
            "revoada is not installed: {} does not exist",
            installation.unit().display()
        );
        return Err(CliError::new(ErrorKind::NotFound, message));
    }
    service::disable().await?;
    // A package that was installed afterwards has the same files in /etc.
    if !Installation::of_package(Path::new("/")).unit().exists() {
        unregister(Path::new("/"))?;
        installation.delete_restart_rule()?;
    }
    installation.delete_except_program()?;
    // Without the unit the removal cannot be repeated, so neither failure skips the other step.
    let reloaded = service::reload().await;
    installation.delete_program()?;
    reloaded?;
    let kept = [CONFIG_FOLDER, DATA_FOLDER]
        .map(Path::new)
        .into_iter()
        .filter(|folder| {
            // One that is not empty cannot be removed.
            fs::remove_dir(folder).is_err() && folder.exists()
        });
    let kept: Vec<_> = kept.map(|folder| folder.display().to_string()).collect();
    let value = json!({"kept": kept});
    context.out.value(&value, || match kept.is_empty() {
        true => "revoada is removed\n".to_owned(),
        false => format!("revoada is removed; its node's files stay in {}\n", kept.join(" and ")),
    })?;
    Ok(CommandExit::Done)
}
