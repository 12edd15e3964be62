//! Periodic backups, made by a node in the background or by `revoada backup --every` without a node.

use std::io::{BufWriter, Write as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::error::{ErrorChain, causes};
use revoada_core::limits;
use revoada_core::timestamp::milliseconds;
use revoada_mesh::keyspace::WallClock;
use revoada_net::backoff::Backoff;
use revoada_node::hooks::{BackupMetrics, BackupReports};
use revoada_store::{HealthCheck, Keyspace, StoreBackend};
use tokio::runtime::Handle;

use super::{BUFFER_BYTES, Backup, BackupError, BackupFolder, make_folder};
use crate::config::NodeConfig;

/// The reason why a node that neither votes nor is a standby makes no backups.
const WITHOUT_DATA: &str = "it holds no data, and so makes no backups: configure `backup` on every node";

/// The longest pause after the cluster gave no snapshot, as without a quorum: `health` fails until the next attempt.
const NO_SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Pauses between failed attempts.
#[derive(Debug)]
pub struct BackupBackoff(Backoff);

impl Default for BackupBackoff {
    fn default() -> Self {
        Self(Backoff::new(limits::BACKUP_RETRY_MIN, limits::BACKUP_RETRY_MAX))
    }
}

impl BackupBackoff {
    /// Returns the pause before the next attempt: twice the last one, and never longer than the interval between two
    /// backups.
    pub fn next_pause(&mut self, every: Duration) -> Duration {
        self.0.next_pause().min(every)
    }

    /// Starts over after a success.
    pub fn reset(&mut self) {
        self.0.reset();
    }
}

/// Returns the milliseconds until the next backup is due, if the newest was taken at `newest_ms`. If the clock was set
/// back, the newest is in the future, and the next one is due immediately.
pub fn next_due_ms(newest_ms: Option<u64>, every: Duration, now_ms: u64) -> u64 {
    let every = milliseconds(every);
    match newest_ms.and_then(|newest| now_ms.checked_sub(newest)) {
        Some(age) => every.saturating_sub(age),
        None => 0,
    }
}

/// Status of a node's backups, for its health check.
#[derive(Debug)]
pub struct BackupStatus {
    folder: BackupFolder,
    every: Duration,
    keep: usize,
    /// Start of the schedule: no backup is late before the first one was due.
    since_ms: u64,
    outcomes: Mutex<BackupOutcomes>,
}

#[derive(Debug, Default)]
struct BackupOutcomes {
    newest_ms: Option<u64>,
    failures: u64,
    /// Error of the last attempt, if that failed.
    failure: Option<String>,
    /// The node holds no data at present.
    is_waiting: bool,
    /// The last time at which it held none: no backup was due before.
    waited_ms: u64,
}

impl BackupStatus {
    /// Creates the status without reading the folder.
    pub fn new(folder: BackupFolder, every: Duration, keep: usize, since_ms: u64) -> Self {
        Self {
            folder,
            every,
            keep,
            since_ms,
            outcomes: Mutex::default(),
        }
    }

    fn found(&self, newest_ms: Option<u64>) {
        self.outcomes.lock().newest_ms = newest_ms;
    }

    fn made(&self, backup: &Backup) {
        let mut outcomes = self.outcomes.lock();
        outcomes.newest_ms = Some(backup.taken_ms);
        outcomes.failure = None;
    }

    fn waits(&self, is_waiting: bool, now_ms: u64) {
        let mut outcomes = self.outcomes.lock();
        outcomes.is_waiting = is_waiting;
        if is_waiting {
            (outcomes.waited_ms, outcomes.failure) = (now_ms, None);
        }
    }

    fn failed(&self, failure: String) {
        let mut outcomes = self.outcomes.lock();
        outcomes.failures += 1;
        outcomes.failure = Some(failure);
    }
}

impl BackupReports for BackupStatus {
    fn check(&self, now_ms: u64) -> HealthCheck {
        let outcomes = self.outcomes.lock();
        let folder = self.folder.path().display();
        let age = |ms: u64| {
            let seconds = Duration::from_secs(now_ms.saturating_sub(ms) / 1_000);
            humantime::format_duration(seconds).to_string()
        };
        let newest = match outcomes.newest_ms {
            Some(newest) => format!("the newest backup in {folder} is {} old", age(newest)),
            None => format!("there is no backup in {folder} yet"),
        };
        let since = outcomes.newest_ms.unwrap_or(self.since_ms).max(outcomes.waited_ms);
        let late = u128::from(now_ms.saturating_sub(since)) > self.every.as_millis().saturating_mul(2);
        HealthCheck {
            name: "backup".to_owned(),
            ok: outcomes.failure.is_none() && !late && !outcomes.is_waiting,
            detail: match &outcomes.failure {
                Some(failure) => format!("{failure}; {newest}"),
                None if outcomes.is_waiting => format!("{WITHOUT_DATA}; {newest}"),
                None => newest,
            },
        }
    }

    fn metrics(&self, now_ms: u64) -> BackupMetrics {
        let outcomes = self.outcomes.lock();
        // The backups of a node without data only grow older, which must raise no alert.
        let newest_ms = outcomes.newest_ms.filter(|_| !outcomes.is_waiting);
        BackupMetrics {
            age_s: newest_ms.map(|newest| now_ms.saturating_sub(newest) / 1_000),
            failures: outcomes.failures,
        }
    }
}

/// Returns the status of the backups that a node's configuration asks for; none if it asks for none. The node has been
/// running since `since_ms`.
pub(crate) fn of(config: &NodeConfig, cluster_file: &ClusterFile, since_ms: u64) -> Option<Arc<BackupStatus>> {
    let backup = config.backup.as_ref()?;
    let (cluster, identity) = (cluster_file.declaration().name(), cluster_file.digest());
    let folder = BackupFolder::new(&backup.to, cluster, &identity, &config.name);
    Some(Arc::new(BackupStatus::new(folder, backup.every, backup.keep, since_ms)))
}

/// Creates the folder, and returns once it exists: its disk may be mounted after the node has started.
async fn wait_for_folder(standing: &BackupStatus) {
    let mut backoff = BackupBackoff::default();
    loop {
        let folder = standing.folder.clone();
        match blocking(move || make_folder(folder.path())).await {
            Ok(true) => {
                return tracing::info!(folder = %standing.folder.path().display(), "created the folder for backups");
            }
            Ok(false) => return,
            Err(error) => report_failure(standing, &error),
        }
        tokio::time::sleep(backoff.next_pause(standing.every)).await;
    }
}

/// Makes backups of `store` for as long as it is polled. Creates their folder first.
pub async fn keep(standing: Arc<BackupStatus>, store: Arc<dyn StoreBackend>, clock_ms: WallClock) {
    keep_while_replicated(standing, store, None, clock_ms).await;
}

/// As [`keep`], but waits while this node has no replica of the `keyspace` that holds the store.
pub(crate) async fn keep_while_replicated(
    standing: Arc<BackupStatus>,
    store: Arc<dyn StoreBackend>,
    keyspace: Option<Arc<dyn Keyspace>>,
    clock_ms: WallClock,
) {
    wait_for_folder(&standing).await;
    let folder = standing.folder.clone();
    let backups = blocking(move || folder.backups());
    match backups.await {
        Ok(backups) => standing.found(backups.last().map(super::BackupName::taken_ms)),
        Err(error) => report_failure(&standing, &error),
    }
    let mut backoff = BackupBackoff::default();
    let newest = {
        let outcomes = standing.outcomes.lock();
        // Only a backup shows that a failure has ended.
        outcomes.newest_ms.filter(|_| outcomes.failure.is_none())
    };
    let mut pause = Duration::from_millis(next_due_ms(newest, standing.every, clock_ms()));
    loop {
        tokio::time::sleep(pause).await;
        let is_left_out = match &keyspace {
            Some(keyspace) => keyspace.is_left_out().await,
            None => false,
        };
        standing.waits(is_left_out, clock_ms());
        if is_left_out {
            backoff.reset();
            pause = limits::BACKUP_RETRY_MIN;
            continue;
        }
        let made = make(standing.folder.clone(), standing.keep, store.clone(), clock_ms.clone());
        pause = match made.await {
            Ok((backup, pruned)) => {
                backoff.reset();
                standing.made(&backup);
                let file = backup.file.display();
                tracing::info!(%file, revision = backup.inspection.revision, "a backup was written and verified");
                if let Err(error) = pruned {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "cannot delete an older backup"
                    );
                }
                Duration::from_millis(next_due_ms(Some(backup.taken_ms), standing.every, clock_ms()))
            }
            Err(error) => {
                report_failure(&standing, &error);
                let pause = backoff.next_pause(standing.every);
                match error {
                    BackupError::NoSnapshot(_) => pause.min(NO_SNAPSHOT_PAUSE_MAX),
                    _ => pause,
                }
            }
        };
    }
}

fn report_failure(standing: &BackupStatus, error: &BackupError) {
    // Updates the health check first: the log may be on the disk that is full.
    standing.failed(ErrorChain(error).to_string());
    tracing::warn!(error = error as &dyn std::error::Error, "the backup failed");
}

/// Makes one backup. The inner result is that of deleting older ones.
async fn make(
    folder: BackupFolder,
    keep: usize,
    store: Arc<dyn StoreBackend>,
    clock_ms: WallClock,
) -> Result<(Backup, Result<(), BackupError>), BackupError> {
    let runtime = Handle::current();
    blocking(move || {
        let taken_ms = clock_ms();
        let mut sink = BufWriter::with_capacity(BUFFER_BYTES, folder.begin()?);
        let failed = |source| BackupError::File {
            verb: "write to",
            path: folder.path().to_owned(),
            source,
        };
        let snapshotted = runtime.block_on(store.snapshot(&mut sink));
        snapshotted.map_err(|error| match io_of(&error) {
            // The disk's own error is more useful than the one of the snapshot.
            Some(source) => failed(source),
            None => BackupError::NoSnapshot(error),
        })?;
        sink.flush().map_err(failed)?;
        let unfinished = sink.into_inner().map_err(|error| failed(error.into_error()))?;
        let backup = unfinished.finish(taken_ms)?;
        let pruned = folder.prune(keep, &backup).map(drop);
        Ok((backup, pruned))
    })
    .await
}

/// Finds the I/O error that caused an error of the snapshot, if there is one.
fn io_of(error: &(dyn std::error::Error + 'static)) -> Option<std::io::Error> {
    let mut all = std::iter::once(error).chain(causes(error));
    let code = all.find_map(|error| error.downcast_ref::<std::io::Error>()?.raw_os_error())?;
    Some(std::io::Error::from_raw_os_error(code))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => Err(BackupError::GivenUp(error.to_string())),
    }
}
