//! `snapshot`: saves, inspects and restores the contents of a cluster in one file.
//!
//! A snapshot is verified before it replaces a file, and before it is sent to a cluster: a truncated or damaged one
//! replaces nothing.

mod etcd;

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use revoada_core::declaration::BackendKind;
use revoada_core::error::ErrorKind;
use revoada_core::snapshot::SnapshotContent;
use revoada_core::text::{byte_size, counted, shell_word};
use revoada_store::{VerifiedSnapshot, describe_contents, verify_snapshot};
use revoada_system::durable_file::{DurableFile, FileReaders};
use serde::Serialize;
use serde_json::json;

use super::declare;
use crate::commands::apps::job::api::SWITCH_ON;
use crate::commands::apps::job::runners::WorkRunners;
use crate::commands::resources::backend_gaps;
use crate::connect::{CommandContext, RespondingNode};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::note;

/// Saves, inspects and restores snapshots
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada snapshot save backup.snap
  revoada snapshot inspect backup.snap -o json
  revoada snapshot restore backup.snap
  revoada snapshot restore backup.snap --with-users
  revoada snapshot export-etcd etcd.db

A restore replaces only the kinds of data that the snapshot contains. It closes
all watches with a reset. etcd snapshots can be inspected and restored too.

The existing users, roles and tokens are kept, so that a revoked one does not
come back, unless you pass --with-users. Snapshots never contain the operator
token.")]
pub struct SnapshotArguments {
    #[command(subcommand)]
    pub what: SnapshotCommand,
}

/// The subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Writes the contents of the cluster to a file, atomically
    Save {
        /// File to write
        #[arg(value_parser = crate::commands::resources::files::replaced_file())]
        file: PathBuf,
    },
    /// Shows the contents of a snapshot, without a cluster
    Inspect {
        /// The snapshot
        file: PathBuf,
    },
    /// Replaces the cluster's data with the data in a snapshot
    Restore {
        /// The snapshot
        file: PathBuf,
        /// Also replaces the users, roles and tokens: revoked ones come back
        #[arg(long)]
        with_users: bool,
        /// Does not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Exports the etcd API's keys, leases, users and roles as a file for `etcdutl snapshot restore`
    ExportEtcd {
        /// File to write
        #[arg(value_parser = crate::commands::resources::files::replaced_file())]
        file: PathBuf,
    },
}

/// `snapshot inspect -o json`.
#[derive(Serialize)]
struct SnapshotOutput {
    holds: Vec<SnapshotContent>,
    format: u32,
    revision: u64,
    digest: String,
    entries: u64,
    keys: usize,
    users: Option<usize>,
    bytes: u64,
    declaration: String,
    resources: String,
    created_by: String,
    sections: Vec<String>,
}

impl From<VerifiedSnapshot> for SnapshotOutput {
    fn from(verified: VerifiedSnapshot) -> Self {
        let VerifiedSnapshot {
            inspection,
            contents,
            keys,
            users,
        } = verified;
        Self {
            holds: contents,
            keys,
            users,
            format: inspection.format,
            revision: inspection.revision,
            digest: inspection.digest.to_string(),
            entries: inspection.entries,
            bytes: inspection.bytes,
            declaration: inspection.declaration,
            resources: inspection.resources.to_string(),
            created_by: inspection.created_by,
            sections: inspection.sections,
        }
    }
}

pub async fn run(context: &CommandContext, arguments: SnapshotArguments) -> CommandOutcome {
    match arguments.what {
        SnapshotCommand::Save { file } => save(context, &file).await,
        SnapshotCommand::Inspect { file } => {
            let (_, mut verified) = open(&file)?;
            // A snapshot of etcd was converted, which has changed its size.
            if let Ok(found) = file.metadata()
                && found.is_file()
            {
                verified.inspection.bytes = found.len();
            }
            show(context, verified)
        }
        SnapshotCommand::Restore { file, with_users, yes } => restore(context, &file, with_users, yes).await,
        SnapshotCommand::ExportEtcd { file } => etcd::export(context, &file).await,
    }
}

/// Describes the contents of a snapshot.
fn held(resources: u64, keys: usize) -> String {
    let resources = counted(resources, "resource", "resources");
    match keys {
        0 => resources,
        1 => format!("{resources} and one key of etcd clients"),
        keys => format!("{resources} and {keys} keys of etcd clients"),
    }
}

fn held_users(count: usize) -> String {
    format!("{} with roles and tokens", counted(count as u64, "user", "users"))
}

/// Opens and checks a snapshot; one of etcd is converted first.
fn open(path: &Path) -> Result<(File, VerifiedSnapshot), CliError> {
    let mut file = File::open(path).map_err(|error| CliError::unreadable(path, &error))?;
    if let Some(converted) = etcd::convert(&file, path)? {
        file = converted;
    }
    let inspection = inspect(&file, path)?;
    file.rewind().map_err(|error| CliError::unreadable(path, &error))?;
    Ok((file, inspection))
}

fn inspect(file: &File, path: &Path) -> Result<VerifiedSnapshot, CliError> {
    verify_snapshot(&mut io::BufReader::new(file)).map_err(|error| {
        let message = format!("{} is not a usable snapshot", path.display());
        // Whatever is wrong with it, the argument is not valid.
        CliError::because(error.kind(), message, &error).exit(2)
    })
}

fn show(context: &CommandContext, verified: VerifiedSnapshot) -> CommandOutcome {
    let shown = SnapshotOutput::from(verified);
    context.out.value(&shown, || {
        let users = shown.users.map(|count| format!("  holds {}\n", held_users(count)));
        let jobs = shown
            .holds
            .contains(&SnapshotContent::Jobs)
            .then_some("  holds the jobs\n");
        format!(
            "{} at revision {} in {}, by {}\n  digest {}\n{}{}",
            held(shown.entries, shown.keys),
            shown.revision,
            byte_size(shown.bytes),
            shown.created_by,
            shown.digest,
            users.unwrap_or_default(),
            jobs.unwrap_or_default()
        )
    })?;
    Ok(CommandExit::Done)
}

async fn save(context: &CommandContext, path: &Path) -> CommandOutcome {
    let failed = |error: &io::Error| CliError::file(format!("cannot write {}", path.display()), error);
    // Before the download, so that a folder that cannot be written to costs nobody a snapshot.
    let mut file = DurableFile::create(path, FileReaders::Owner).map_err(|error| failed(&error))?;
    let mut download = context.call(async |client| client.snapshot().await).await?;
    while let Some(chunk) = download.chunk().await? {
        file.write_all(&chunk).map_err(|error| failed(&error))?;
    }
    let written = File::open(file.temporary_path()).map_err(|error| failed(&error))?;
    let inspection = inspect(&written, path).map_err(|error| {
        CliError::new(ErrorKind::Unavailable, "the node sent an incomplete snapshot").with_causes_of(error)
    })?;
    file.commit().map_err(|error| failed(&error))?;
    backend_gaps::warn_in_cluster(context).await;
    show(context, inspection)
}

/// Returns false if the cluster is known to store only resources.
async fn stores_etcd_keys(context: &CommandContext) -> bool {
    // This decides only about a warning, and a user who may restore need not be allowed to read the declaration.
    let declared = Box::pin(declare::in_force(context)).await.ok();
    declared.is_none_or(|declared| matches!(declared.backend().kind(), BackendKind::Openraft | BackendKind::Memory))
}

async fn restore(context: &CommandContext, path: &Path, with_users: bool, yes: bool) -> CommandOutcome {
    let (file, verified) = open(path)?;
    let VerifiedSnapshot {
        inspection,
        contents,
        mut keys,
        users,
    } = verified;
    if with_users && users.is_none() {
        let message = format!("{} holds no revoada users; nothing was changed", path.display());
        return Err(CliError::invalid(message)
            .hint("leave out --with-users: the cluster keeps its users, and etcd's users need no flag"));
    }
    let RespondingNode { client, status } = context.find().await?;
    let covers_etcd_users = contents.contains(&SnapshotContent::EtcdUsers);
    let drops_etcd_data = (keys > 0 || covers_etcd_users) && !stores_etcd_keys(context).await;
    if drops_etcd_data && keys > 0 {
        let lost = counted(keys as u64, "key", "keys");
        note(format!(
            "warning: the backend of this cluster cannot store the file's {lost} of etcd clients"
        ));
        keys = 0;
    }
    if drops_etcd_data && covers_etcd_users {
        note("warning: the backend of this cluster cannot store etcd users and roles, if the file has any");
    }
    let mut within = held(inspection.entries, keys);
    if contents.contains(&SnapshotContent::Jobs) {
        let runners = WorkRunners::of(context).await?;
        if runners.has_jobs() {
            within += ", and the jobs";
        } else if runners.has_volumes_and_routes() {
            within += ", and the records of volumes and routes";
        } else {
            note(format!(
                "warning: the jobs of {} will not run here\nhint: {SWITCH_ON}; then restore the file again",
                path.display()
            ));
        }
    }
    let held = format!(
        "the contents of {}: revision {}, with {within}",
        path.display(),
        inspection.revision
    );
    let is_foreign = status.backend.is_some();
    let mut what = match status.backend {
        Some(backend) => {
            let is_kubernetes = backend.name == BackendKind::KubeApiserver.name();
            let spared = if is_kubernetes {
                ", except namespaces and definitions"
            } else {
                ""
            };
            format!(
                "all resources in {} that were applied through revoada are replaced by {held}; missing ones are deleted{spared}",
                backend.name
            )
        }
        None => format!(
            "all {} of the cluster are replaced by {held}",
            describe_contents(&contents)
        ),
    };
    let restored_users = users.filter(|_| with_users);
    if let Some(count) = restored_users {
        what += &format!(
            "; its {} replace the existing ones, and revoked ones come back",
            held_users(count)
        );
    }
    let had_auth = covers_etcd_users && etcd::is_auth_enabled(context).await == Some(true);
    if had_auth {
        what += "; etcd's authentication stays enabled only if it is in the snapshot";
    }
    context.confirm(&what, yes).await?;
    let restored = match with_users {
        true => client.restore_file_with_users(file).await,
        false => client.restore_file(file).await,
    };
    let restored = restored.map_err(|error| {
        let error = CliError::from(error);
        match is_foreign && error.kind() == ErrorKind::Invalid {
            // The error names the resource. Another system has its own kinds, and takes the whole file or nothing.
            true => error.hint(format!(
                "`revoada migrate --from {}` copies the resources that the backend accepts, and lists the others",
                shell_word(&path.to_string_lossy())
            )),
            false => error,
        }
    })?;
    if had_auth && etcd::is_auth_enabled(context).await == Some(false) {
        note(
            "warning: etcd's authentication is now disabled, as in the snapshot: every client may do everything\n\
             hint: run `etcdctl auth enable`, after `etcdctl user add root` if that user is missing",
        );
    }
    if users.is_some() && !with_users {
        note("the existing users, roles and tokens are kept; --with-users replaces them with those in the snapshot");
    }
    let also = restored_users
        .map(|count| format!(", and {}", held_users(count)))
        .unwrap_or_default();
    context.out.value(
        &json!({"revision": restored.revision, "entries": restored.entries, "keys": keys, "users": restored_users}),
        || {
            format!(
                "restored {within}{also}; this cluster is at revision {}\n",
                restored.revision
            )
        },
    )?;
    Ok(CommandExit::Done)
}
