//! `down`: stops all nodes gracefully, and with `--purge` deletes the cluster.

use std::fs;
use std::io;

use clap::Args;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::BackendKind;
use serde_json::json;

use crate::connect::{CommandContext, FoundLocalCluster};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::process::LocalNodeProcess;
use crate::local::tasks;
use crate::local::trial::folder::LocalClusterFolder;
use crate::local::trial::lock::UpLock;
use crate::local::trial::{jobs, make, start};
use crate::logins::forget_engine_logins;
use crate::output::note;

/// Stops all nodes of the cluster in DIR
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada down              stops the nodes; `revoada up` resumes the cluster
  revoada down --purge      also deletes the cluster and all of its data

The tasks of jobs are stopped too, and start again with `revoada up`. If an
external backend stores the resources, they stay there, and units and Pods keep
running: delete them first.")]
pub struct DownArguments {
    /// Deletes the cluster and all of its data
    #[arg(long)]
    pub purge: bool,
}

pub async fn run(context: &CommandContext, arguments: &DownArguments) -> CommandOutcome {
    let folder = context.folder()?;
    if arguments.purge && !folder.record().exists() && make::is_anything_there(&folder) {
        // The remains of an interrupted `up`: no node has ever run from them.
        let _lock = UpLock::take(&folder)?;
        purge(&folder)?;
        return print_result(context, &[], true);
    }
    let FoundLocalCluster { folder, record } = context.local()?;
    let names: Vec<&str> = record.nodes.iter().map(|node| node.name.as_str()).collect();
    let running: Vec<&str> = names
        .iter()
        .copied()
        .filter(|name| LocalNodeProcess::find(&folder, name).is_some())
        .collect();
    let killed = start::stop(&folder, &names).await?;
    for name in &killed {
        note(format!("{name} did not stop in time and was killed"));
    }
    jobs::stop_tasks(&folder, &names).await?;
    if arguments.purge {
        let other_system = other_system(&folder);
        for name in &names {
            tasks::delete_volumes(&folder.node(name)).await?;
        }
        if let Some(backend) = other_system {
            note(format!(
                "the resources in the backend {} stay as they are",
                backend.name()
            ));
        }
        if let Err(error) = forget_engine_logins(&|login| login.cluster == record.cluster_file) {
            note(format!(
                "warning: podman and docker keep their login: {}",
                error.failure.message
            ));
        }
        purge(&folder)?;
    }
    print_result(context, &running, arguments.purge)
}

/// Returns the backend of the cluster, if that stores the resources outside of it. None if the cluster file is
/// unreadable, which must not keep a cluster from being deleted.
fn other_system(folder: &LocalClusterFolder) -> Option<BackendKind> {
    let cluster_file = ClusterFile::parse(&fs::read(folder.cluster_file()).ok()?).ok()?;
    let kind = cluster_file.declaration().backend().kind();
    (!matches!(kind, BackendKind::Openraft | BackendKind::Memory | BackendKind::Folder)).then_some(kind)
}

fn print_result(context: &CommandContext, stopped: &[&str], purged: bool) -> CommandOutcome {
    context.out.value(&json!({"stopped": stopped, "purged": purged}), || {
        let what = match stopped.len() {
            0 => "no node was running".to_owned(),
            _ => format!("stopped {}", stopped.join(", ")),
        };
        let gone = if purged { "; the cluster was deleted" } else { "" };
        format!("{what}{gone}\n")
    })?;
    Ok(CommandExit::Done)
}

/// Deletes the files that `up` created, and the folder if nothing else is in it. The record goes last, so that an
/// interrupted purge can be repeated.
fn purge(folder: &LocalClusterFolder) -> Result<(), CliError> {
    let failed = |error: &io::Error| CliError::file(format!("cannot delete {}", folder.root().display()), error);
    folder.remove_sockets();
    for path in [folder.nodes(), folder.forming()] {
        ignore_missing(fs::remove_dir_all(&path)).map_err(|error| failed(&error))?;
    }
    for path in [
        folder.cluster_file(),
        folder.token(),
        crate::commands::access::api_token::pending_file(&folder.token()),
        folder.stale_token(),
        folder.lock(),
        folder.record(),
    ] {
        ignore_missing(fs::remove_file(&path)).map_err(|error| failed(&error))?;
    }
    match fs::remove_dir(folder.root()) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
            note(format!(
                "{} was not deleted: it contains other files",
                folder.root().display()
            ));
            Ok(())
        }
        removed => ignore_missing(removed).map_err(|error| failed(&error)),
    }
}

fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
