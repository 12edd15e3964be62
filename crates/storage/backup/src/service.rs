//! The subsystem: its routes, its health check, and the leader's loop.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use revoada_node::SubsystemContext;
use revoada_node::leadership::LeaderTerm;
use revoada_node::subsystem::Subsystem;
use revoada_store::HealthCheck;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::node::{BackupNode, BackupParts, POLL_INTERVAL, ProgressReporter};
use crate::records::BackupSchedule;

/// The pause after an attempt whose outcome could not be stored.
const UNSTORED_PAUSE: Duration = Duration::from_secs(30);

/// The backups of a trusted node.
pub struct BackupService(pub(crate) Arc<BackupNode>);

impl BackupService {
    /// Makes it, and answers the calls of other nodes from now on.
    pub fn new(node: &SubsystemContext<'_>, parts: BackupParts) -> Self {
        let node = Arc::new(BackupNode {
            parts,
            rpc: node.rpc.clone(),
            keyspace: node.keyspace.clone(),
            leadership: node.leadership.clone(),
            access: node.access.clone(),
            cluster_name: node.cluster_file.declaration().name().to_string(),
            cluster: node.cluster_file.digest().to_string().chars().take(16).collect(),
            clock_ms: node.clock_ms.clone(),
            turn: Mutex::default(),
            stopping: CancellationToken::new(),
        });
        crate::routes::answer_nodes(&node);
        Self(node)
    }
}

#[async_trait]
impl Subsystem for BackupService {
    fn name(&self) -> &'static str {
        "backup"
    }

    fn routes(&self) -> Router {
        crate::routes::of_api(self.0.clone())
    }

    fn health(&self, now_ms: u64) -> Vec<HealthCheck> {
        // A node that no longer replicates has old records.
        match self.0.keyspace.is_current() {
            true => crate::health::checks(&*self.0.keyspace, now_ms),
            false => Vec::new(),
        }
    }

    async fn run(&self, _: CancellationToken) {
        let (node, _stop_operations) = (&*self.0, self.0.stopping.clone().drop_guard());
        node.leadership.while_leading(|term| back_up_when_due(node, term)).await;
    }
}

async fn back_up_when_due(node: &BackupNode, term: LeaderTerm) {
    let is_due = || BackupSchedule::at_hand(&*node.keyspace).is_some_and(|one| one.is_due(node.now_ms()));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(turn) = node.turn.try_lock().ok().filter(|_| is_due()) else {
            continue;
        };
        let progress = ProgressReporter::default();
        let outcome = Box::pin(node.back_up(&term, None, &progress)).await;
        drop(turn);
        if outcome.is_err() && is_due() {
            tokio::time::sleep(UNSTORED_PAUSE).await;
        }
    }
}
