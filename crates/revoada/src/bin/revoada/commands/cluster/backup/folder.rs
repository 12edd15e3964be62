//! `backup --to`: writes verified snapshots into a folder, once or at an interval, and deletes old ones.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoada::client::Failure;
use revoada::node::snapshot_folder::{Backup, BackupBackoff, BackupError, BackupFolder, make_folder, next_due_ms};
use revoada::system;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_core::text::byte_size;
use serde::Serialize;

use crate::commands::interruption::Interruption;
use crate::commands::resources::backend_gaps;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::note;

/// The flags of `backup --to`.
#[derive(Debug, Args)]
pub struct FolderFlags {
    /// Folder for snapshots without volumes and images; created if its parent folder exists
    #[arg(long, value_name = "DIR")]
    pub to: Option<PathBuf>,
    /// Interval between backups, such as 6h or 30min [default: a single backup]
    #[arg(long, value_name = "DURATION", value_parser = apart, requires = "to")]
    pub every: Option<Duration>,
    /// Number of this writer's backups to keep [default: all; with --every: 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), requires = "to")]
    pub keep: Option<u32>,
    /// Name of the writer in the file names, where punctuation becomes - [default: the host name]
    #[arg(long, value_name = "NAME", requires = "to")]
    pub writer: Option<String>,
}

pub(super) fn apart(text: &str) -> Result<Duration, String> {
    let every = humantime::parse_duration(text).map_err(|error| format!("{error}; for example 6h"))?;
    if every < limits::BACKUP_EVERY_MIN {
        return Err("the shortest interval is one second".to_owned());
    }
    Ok(every)
}

/// The line of `backup -o json` for each backup.
#[derive(Serialize)]
struct BackupOutput {
    file: PathBuf,
    revision: u64,
    digest: String,
    entries: u64,
    bytes: u64,
    taken_ms: u64,
    deleted: Vec<PathBuf>,
}

pub async fn run(context: &CommandContext, to: &Path, arguments: &FolderFlags) -> CommandOutcome {
    if make_folder(to).map_err(failed)? {
        note(format!("created the folder {}", to.display()));
    }
    context.out.warn(
        "a snapshot holds no volumes, images or pinned files, and it contains secrets in clear text; \
         `revoada backup setup` makes encrypted backups of everything",
    );
    let Some(every) = arguments.every else {
        let keep = arguments.keep.map_or(usize::MAX, |keep| keep as usize);
        once(context, to, arguments, keep).await?;
        return Ok(CommandExit::Done);
    };
    let keep = arguments.keep.map_or(limits::BACKUPS_KEPT, |keep| keep as usize);
    let mut interruption = Interruption::listen_except_hangup()?;
    tokio::select! {
        // A backup that is under way is dropped, and nothing of it stays.
        () = interruption.received() => Ok(CommandExit::Done),
        error = again_and_again(context, to, arguments, every, keep) => Err(error),
    }
}

/// Makes backups until stdout is closed or waiting cannot help, and returns the error.
async fn again_and_again(
    context: &CommandContext,
    to: &Path,
    arguments: &FolderFlags,
    every: Duration,
    keep: usize,
) -> CliError {
    let mut backoff = BackupBackoff::default();
    loop {
        let pause = match once(context, to, arguments, keep).await {
            Ok(backup) => {
                backoff.reset();
                let now_ms = system::clock()();
                Duration::from_millis(next_due_ms(Some(backup.taken_ms), every, now_ms))
            }
            Err(error) if error.kind() == ErrorKind::Invalid || error.is_quiet() => return error,
            Err(error) => {
                let pause = backoff.next_pause(every);
                note(error.text(context.out.is_json()).trim_end());
                note(format!("the next attempt is in {}", humantime::format_duration(pause)));
                pause
            }
        };
        tokio::time::sleep(pause).await;
    }
}

fn failed(error: BackupError) -> CliError {
    let failure = CliError::from(Failure::of(error.kind(), &error));
    match error.hint() {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

async fn once(context: &CommandContext, to: &Path, arguments: &FolderFlags, keep: usize) -> Result<Backup, CliError> {
    let cluster = context.find().await?.status.cluster;
    let writer = arguments.writer.clone().unwrap_or_else(system::hostname);
    let folder = BackupFolder::new(to, &cluster.name, &cluster.digest, &writer);
    // Before the download, so that a folder that cannot be written to costs nobody a snapshot.
    let taken_ms = system::clock()();
    let mut unfinished = folder.begin().map_err(failed)?;
    let mut download = context.call(async |client| client.snapshot().await).await?;
    while let Some(chunk) = download.chunk().await? {
        unfinished.write_all(&chunk).map_err(|source| {
            failed(BackupError::File {
                verb: "write to",
                path: to.to_owned(),
                source,
            })
        })?;
    }
    let keeping = folder.clone();
    let made = tokio::task::spawn_blocking(move || {
        let backup = unfinished.finish(taken_ms)?;
        let deleted = match keep {
            usize::MAX => Ok(Vec::new()),
            keep => keeping.prune(keep, &backup),
        };
        Ok((backup, deleted))
    });
    let (backup, deleted) = match made.await {
        Ok(made) => made.map_err(failed)?,
        Err(error) => return Err(failed(BackupError::GivenUp(error.to_string()))),
    };
    let deleted = deleted.unwrap_or_else(|error| {
        let error = failed(error);
        note(format!(
            "warning: {}",
            error.text(false).trim_end().trim_start_matches("error: ")
        ));
        Vec::new()
    });
    backend_gaps::warn_in_cluster(context).await;
    show(context, &backup, deleted)?;
    Ok(backup)
}

fn show(context: &CommandContext, backup: &Backup, deleted: Vec<PathBuf>) -> Result<(), CliError> {
    let inspection = &backup.inspection;
    let shown = BackupOutput {
        file: backup.file.clone(),
        revision: inspection.revision,
        digest: inspection.digest.to_string(),
        entries: inspection.entries,
        bytes: inspection.bytes,
        taken_ms: backup.taken_ms,
        deleted,
    };
    context.out.streamed_value(&shown, || {
        let gone = match shown.deleted.len() {
            0 => String::new(),
            1 => "; 1 older one deleted".to_owned(),
            many => format!("; {many} older ones deleted"),
        };
        format!(
            "{}: revision {}, {}, verified{gone}\n",
            shown.file.display(),
            shown.revision,
            byte_size(shown.bytes)
        )
    })
}
