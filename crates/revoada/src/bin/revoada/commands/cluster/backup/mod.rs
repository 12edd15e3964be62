//! `backup`: backups of everything in a restic repository, and with `--to`, snapshots in a folder.

mod folder;
pub mod large_paths;
mod list;
pub mod operation;
pub mod repository;
pub mod restore;
mod setup;

use clap::{Args, Subcommand};

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};

/// Backs up and restores the cluster with volumes and images
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  revoada backup setup --repository s3:https://HOST/BUCKET --every 6h
  revoada backup now
  revoada backup now shop               only the data of the job shop
  revoada backup list
  revoada backup inspect --at 2h
  revoada backup check
  revoada backup password
  revoada backup disable
  revoada backup restore --repository s3:https://HOST/BUCKET
  revoada backup --to /srv/backups      only a snapshot, for cron or a timer
  revoada backup --every 6h --keep 20 --to /srv/backups

After `backup setup`, the cluster backs up its snapshot, all volumes and host
paths, images and pinned files into an encrypted repository. Trusted nodes need
the program restic. `revoada volume restore` brings back a single volume,
and `revoada job restore` all volumes of a job.

With --to, the command writes a verified snapshot, which holds no volumes and
no images, and has secrets in clear text. With --every it runs until Ctrl-C or
SIGTERM. Files are named CLUSTER-IDENTITY.WRITER.TIME.rREVISION.snap, and only
older ones of the same writer are deleted, so machines may share a folder.
`revoada snapshot restore FILE` restores one. To have a node write them itself,
add this to its configuration:
  backup: { every: 6h, keep: 20, to: /srv/backups }"
)]
pub struct BackupArguments {
    #[command(subcommand)]
    pub what: Option<BackupSubcommand>,
    #[command(flatten)]
    pub folder: folder::FolderFlags,
}

/// The subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub enum BackupSubcommand {
    /// Chooses the repository and the schedule, or changes them
    Setup(setup::SetupArguments),
    /// Makes a backup of the cluster or of one job, and waits for it
    #[command(alias = "run", alias = "create")]
    Now(list::NowArguments),
    /// Lists the backups in the repository
    List(repository::RepositoryFlags),
    /// Shows what a backup holds, and what it lacks
    Inspect(repository::ChosenBackup),
    /// Checks the repository now, as the cluster does weekly
    Check,
    /// Restores everything, usually on a new cluster
    Restore(restore::RestoreArguments),
    /// Ends backups, and the warning that there are none; deletes no backup
    Disable,
    /// Prints the password of the repository
    Password {
        /// Lists the passwords of former repositories too
        #[arg(long)]
        all: bool,
    },
}

pub async fn run(context: &CommandContext, arguments: BackupArguments) -> CommandOutcome {
    if let Some(to) = &arguments.folder.to {
        return folder::run(context, to, &arguments.folder).await;
    }
    context.out.must_fit_value()?;
    match arguments
        .what
        .unwrap_or(BackupSubcommand::Now(list::NowArguments::default()))
    {
        BackupSubcommand::Setup(arguments) => setup::run(context, arguments).await?,
        BackupSubcommand::Now(arguments) => list::back_up(context, arguments).await?,
        BackupSubcommand::List(repository) => list::list(context, &repository).await?,
        BackupSubcommand::Inspect(backup) => list::inspect(context, &backup).await?,
        BackupSubcommand::Check => list::check(context).await?,
        BackupSubcommand::Restore(arguments) => restore::run(context, &arguments).await?,
        BackupSubcommand::Disable => setup::disable(context).await?,
        BackupSubcommand::Password { all: false } => setup::print_password(context).await?,
        BackupSubcommand::Password { all: true } => setup::print_passwords(context).await?,
    }
    Ok(CommandExit::Done)
}
