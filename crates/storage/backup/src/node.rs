//! The parts of a node that every operation of backups uses.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use revoada_content::ContentService;
use revoada_core::error::ErrorKind;
use revoada_jobs::{JobsLeader, JobsService};
use revoada_node::leadership::{LeaderTerm, Leadership};
use revoada_restic::{Restic, ResticRepository};
use revoada_rpc::{NodeRoster, NodeRpc};
use revoada_scheduler::WorkState;
use revoada_store::access::AccessControl;
use revoada_store::{Keyspace, StoreBackend};
use tokio::sync::{Mutex, MutexGuard, Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{BackupFailure, BackupProgress};
/// The interval at which the leader looks whether a backup is due.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for a leader, and for its first term as the leader of the jobs.
pub(crate) const LEADER_WAIT_MAX: Duration = Duration::from_secs(15);
/// The pause between two looks during that wait.
pub(crate) const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The parts of a node that backups need, beside those of every subsystem.
pub struct BackupParts {
    /// The folder for restic's cache and for temporary files. It is absolute.
    pub folder: PathBuf,
    /// The nodes of the cluster.
    pub roster: Arc<dyn NodeRoster>,
    /// The resources of the declared backend.
    pub resources: Arc<dyn StoreBackend>,
    /// The images and files, if the node shares them.
    pub content: Option<ContentService>,
    /// The jobs, if the cluster runs them.
    pub jobs: Option<JobsService>,
}

pub(crate) struct BackupNode {
    pub parts: BackupParts,
    pub rpc: NodeRpc,
    pub keyspace: Arc<dyn Keyspace>,
    pub leadership: Leadership,
    pub access: AccessControl,
    pub cluster_name: String,
    /// The beginning of the cluster's digest.
    pub cluster: String,
    pub clock_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Held by each operation that changes the repository or the cluster. A prune must not meet a restore.
    pub turn: Mutex<()>,
    /// Ends a scheduled check when a command wants the turn.
    pub wants_turn: Notify,
    pub stopping: CancellationToken,
}

/// Reports the steps of an operation.
#[derive(Default)]
pub(crate) struct ProgressReporter(pub watch::Sender<BackupProgress>);

impl ProgressReporter {
    pub fn step(&self, step: impl Into<String>) {
        self.read(step, 0);
    }

    pub fn read(&self, step: impl Into<String>, bytes: u64) {
        let step = step.into();
        self.0.send_replace(BackupProgress { step, bytes });
    }
}

impl BackupNode {
    pub fn now_ms(&self) -> u64 {
        (self.clock_ms)()
    }

    /// Runs an operation, and drops it if this node stops or the term ends.
    pub async fn run_in<T>(
        &self,
        term: &LeaderTerm,
        operation: impl Future<Output = Result<T, BackupFailure>>,
    ) -> Result<T, BackupFailure> {
        let outcome = self.stopping.run_until_cancelled(term.run(operation)).await;
        outcome.flatten().unwrap_or_else(|| Err(BackupFailure::deposed()))
    }

    /// Waits until no other operation changes the repository or the cluster.
    pub async fn take_turn(&self, progress: &ProgressReporter) -> MutexGuard<'_, ()> {
        progress.step("waiting for another backup or restore");
        self.wants_turn.notify_one();
        self.turn.lock().await
    }

    pub fn restic(&self, repository: ResticRepository) -> Result<Restic, BackupFailure> {
        let found = Restic::find(repository, &self.parts.folder.join("cache"));
        let found = found.map_err(|error| BackupFailure::from(error).about(&self.name_of(self.rpc.me())))?;
        Ok(found.locking_as(&format!("revoada-{}", self.cluster)))
    }

    pub fn name_of(&self, node: revoada_attest::NodeId) -> String {
        let standing = self.parts.roster.standing(&node);
        standing.map_or_else(|| node.to_string(), |standing| standing.name)
    }

    /// Returns the present term of the jobs with their newest state; none if the cluster runs no jobs.
    pub async fn jobs(&self) -> Result<Option<(JobsLeader, Arc<WorkState>)>, BackupFailure> {
        let Some(jobs) = &self.parts.jobs else { return Ok(None) };
        let deadline = Instant::now() + LEADER_WAIT_MAX;
        while Instant::now() < deadline {
            if let Some(leader) = jobs.leading()
                && let Ok(state) = leader.cluster().newest().await
            {
                return Ok(Some((leader, state)));
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
        Err(BackupFailure::unavailable(
            "the leader has not taken over the jobs; see `revoada status`",
        ))
    }

    /// As [`Self::jobs`], for an operation on volumes.
    pub async fn require_jobs(&self) -> Result<(JobsLeader, Arc<WorkState>), BackupFailure> {
        let message = "this cluster runs no jobs, so it can have no volumes; create it with `--api jobs`";
        self.jobs()
            .await?
            .ok_or_else(|| BackupFailure::new(ErrorKind::Unsupported, message))
    }
}
