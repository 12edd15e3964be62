//! The commands of restic that backups need.

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::error::ResticError;
use crate::process::{Restic, ResticLauncher, ResticProcess};

/// The time limit of a command that reads a few small files.
const QUESTION_TIME: Duration = Duration::from_secs(120);
/// The most repeated requests of such a command. restic by itself goes on for a quarter of an hour.
const QUESTION_RETRIES_MAX: usize = 2;
/// The longest time in which a backup may read nothing. A container can make restic open a named pipe, which blocks for ever.
const STALL_MAX: Duration = Duration::from_secs(30 * 60);
/// The most snapshots in one command line.
const FORGOTTEN_AT_ONCE: usize = 2_000;
/// The length of the ids of snapshots that all versions report.
const SHORT_ID_CHARS: usize = 8;

/// A snapshot in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ResticSnapshot {
    /// The first digits of its id.
    pub short_id: String,
    /// Its tags.
    pub tags: Vec<String>,
}

/// A lock in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ResticLock {
    /// The time of its creation or renewal, in RFC 3339.
    pub time: String,
    /// The host name that its process had.
    pub hostname: String,
    /// Its process.
    pub pid: u32,
}

/// The arguments of `restic backup`.
#[derive(Debug, Clone, Default)]
pub struct BackupRun<'a> {
    /// The name of the machine in the snapshot.
    pub host: &'a str,
    /// The tags of the snapshot, which have no commas.
    pub tags: &'a [String],
    /// The snapshot whose unchanged files are not read again.
    pub parent: Option<&'a str>,
    /// The files and further options.
    pub rest: &'a [&'a str],
}

/// The result of `restic backup`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedSnapshot {
    /// The first digits of its id.
    pub short_id: String,
    /// The size of its files.
    pub bytes: u64,
}

/// A line of `restic backup --json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct BackupLine {
    files_done: u64,
    bytes_done: u64,
    total_bytes_processed: u64,
    snapshot_id: String,
}

fn parse<T: DeserializeOwned>(output: &str) -> Result<T, ResticError> {
    // Some versions print remarks before the document.
    let start = output.find(['[', '{']).unwrap_or_default();
    serde_json::from_str(&output[start..])
        .map_err(|error| ResticError::other(format!("cannot read restic's output: {error}")))
}

impl ResticProcess {
    /// Waits for the end of a backup. `progress` gets the number of bytes that were read.
    pub async fn saved(self, progress: &(dyn Fn(u64) + Sync)) -> Result<SavedSnapshot, ResticError> {
        let (mut last, mut moved) = (BackupLine::default(), Instant::now());
        let mut read = |line: &str| {
            if let (true, Ok(line)) = (last.snapshot_id.is_empty(), serde_json::from_str::<BackupLine>(line)) {
                if (line.files_done, line.bytes_done) != (last.files_done, last.bytes_done) {
                    moved = Instant::now();
                }
                progress(line.bytes_done.max(line.total_bytes_processed));
                last = line;
            }
            match moved.elapsed() > STALL_MAX {
                true => Err(ResticError::other("restic has made no progress for half an hour")),
                false => Ok(()),
            }
        };
        self.finish(&mut read).await?;
        let short_id = last.snapshot_id.get(..SHORT_ID_CHARS);
        let short_id = short_id.ok_or_else(|| ResticError::other("restic has reported no snapshot"))?;
        Ok(SavedSnapshot {
            short_id: short_id.to_owned(),
            bytes: last.total_bytes_processed,
        })
    }

    /// Waits for its end, and returns its output.
    pub async fn text(self) -> Result<String, ResticError> {
        let mut text = String::new();
        let mut read = |line: &str| {
            text.push_str(line);
            Ok(())
        };
        self.finish(&mut read).await?;
        Ok(text)
    }
}

impl Restic {
    async fn ask(&self, arguments: &[&str]) -> Result<String, ResticError> {
        let process = self.start(&ResticLauncher::default(), arguments, QUESTION_RETRIES_MAX)?;
        let answer = tokio::time::timeout(QUESTION_TIME, process.text()).await;
        answer.unwrap_or_else(|_| {
            let location = self.repository().shown();
            Err(ResticError::other(format!(
                "cannot reach the repository {location}: no answer within two minutes"
            )))
        })
    }

    async fn run(&self, launcher: &ResticLauncher, arguments: &[&str]) -> Result<(), ResticError> {
        let process = self.start(launcher, arguments, usize::MAX)?;
        process.finish(&mut |_| Ok(())).await
    }

    /// Creates the repository.
    pub async fn init(&self) -> Result<(), ResticError> {
        self.ask(&["init"]).await.map(drop)
    }

    /// Opens the repository without writing to it, and returns its id.
    pub async fn repository_id(&self) -> Result<String, ResticError> {
        #[derive(Deserialize)]
        struct RepositoryConfig {
            id: String,
        }
        parse(&self.ask(&["cat", "config", "--no-lock"]).await?).map(|config: RepositoryConfig| config.id)
    }

    /// Lists the snapshots with a tag, without writing to the repository.
    pub async fn snapshots(&self, tag: &str) -> Result<Vec<ResticSnapshot>, ResticError> {
        let listed = self.ask(&["snapshots", "--json", "--no-lock", "--tag", tag]).await?;
        parse(&listed).map(Option::unwrap_or_default)
    }

    /// Starts a backup, whose result [`ResticProcess::saved`] returns.
    pub fn backup(&self, launcher: &ResticLauncher, run: &BackupRun<'_>) -> Result<ResticProcess, ResticError> {
        let mut arguments = vec!["backup", "--json", "--host", run.host];
        arguments.extend(run.tags.iter().flat_map(|tag| ["--tag", tag.as_str()]));
        arguments.extend(run.parent.into_iter().flat_map(|parent| ["--parent", parent]));
        arguments.extend(run.rest);
        self.start(launcher, &arguments, usize::MAX)
    }

    /// Starts to write a file of a snapshot to the output, without writing to the repository.
    pub fn dump(&self, snapshot: &str, file: &str) -> Result<ResticProcess, ResticError> {
        self.start(
            &ResticLauncher::default(),
            &["dump", "--no-lock", "--quiet", snapshot, file],
            usize::MAX,
        )
    }

    /// Restores a snapshot into a folder, without writing to the repository.
    pub async fn restore(&self, launcher: &ResticLauncher, snapshot: &str, target: &Path) -> Result<(), ResticError> {
        let target = target.to_string_lossy();
        let mut arguments = vec!["restore", "--no-lock", snapshot, "--target", &target];
        // Since version 0.15.
        if self.ask(&["restore", "--help"]).await?.contains("--sparse") {
            arguments.push("--sparse");
        }
        self.run(launcher, &arguments).await
    }

    /// Deletes snapshots. Their data stays until [`Self::prune`].
    pub async fn forget(&self, snapshots: &[&str]) -> Result<(), ResticError> {
        for some in snapshots.chunks(FORGOTTEN_AT_ONCE) {
            self.run(&ResticLauncher::default(), &[&["forget"], some].concat())
                .await?;
        }
        Ok(())
    }

    /// Deletes the data that no snapshot needs.
    pub async fn prune(&self) -> Result<(), ResticError> {
        self.run(&ResticLauncher::default(), &["prune", "--quiet"]).await
    }

    /// Counts the files with data, each of about 16 MiB at most.
    pub async fn count_packs(&self) -> Result<u64, ResticError> {
        let arguments = ["list", "packs", "--no-lock", "--quiet"];
        let process = self.start(&ResticLauncher::default(), &arguments, QUESTION_RETRIES_MAX)?;
        let mut count = 0;
        let mut read = |line: &str| {
            count += u64::from(!line.trim().is_empty());
            Ok(())
        };
        process.finish(&mut read).await?;
        Ok(count)
    }

    /// Checks the structure of the repository, and reads the data that `subset` names as `--read-data-subset` does.
    ///
    /// It takes no lock, which would be an exclusive one. So it may fail if another restic deletes something meanwhile.
    pub async fn check(&self, subset: &str) -> Result<(), ResticError> {
        let arguments = ["check", "--no-lock", "--quiet", "--read-data-subset", subset];
        self.run(&ResticLauncher::default(), &arguments).await
    }

    /// Lists the ids of the locks.
    pub async fn lock_ids(&self) -> Result<Vec<String>, ResticError> {
        let listed = self.ask(&["list", "locks", "--no-lock", "--quiet"]).await?;
        let ids = listed
            .lines()
            .filter(|line| !line.is_empty() && line.bytes().all(|byte| byte.is_ascii_hexdigit()));
        Ok(ids.map(str::to_owned).collect())
    }

    /// Reads a lock.
    pub async fn lock(&self, id: &str) -> Result<ResticLock, ResticError> {
        parse(&self.ask(&["cat", "lock", "--no-lock", id]).await?)
    }

    /// Removes all locks, also those of running processes.
    ///
    /// Without the option, restic would look for the process of each lock that has this machine's host name, by sending it
    /// SIGHUP. That hits an unrelated process, or takes the live lock of a namesake for stale.
    pub async fn remove_all_locks(&self) -> Result<(), ResticError> {
        self.ask(&["unlock", "--remove-all"]).await.map(drop)
    }
}
