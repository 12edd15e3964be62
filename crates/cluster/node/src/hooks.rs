//! The hooks between a member and its host: the member asks the host for facts and checks, and tells it to stop.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use revoada_core::declaration::ClusterDeclaration;
use revoada_core::keyspace::KeyspaceView;
use revoada_core::payloads::ProgramSeen;
use revoada_store::{HealthCheck, KeyspaceRoom};

/// Finds out whether a node can start with a declaration, as far as that is possible while it runs. The error is the reason
/// why it cannot.
pub type DeclarationCheck = Arc<dyn Fn(ClusterDeclaration) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Compares the size of the keyspace with its quota.
pub type RoomCheck = Arc<dyn Fn(&KeyspaceView) -> KeyspaceRoom + Send + Sync>;

/// Components that a node runs for its role. Their supervisor keeps the list up to date.
pub type SupervisedComponents = Arc<Mutex<Vec<ProgramSeen>>>;

/// Reason for stopping a node's services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// An operator stops the node.
    Shutdown,
    /// An operator makes the node the only voter. It starts again for that.
    Recover {
        /// The operator's reason.
        reason: String,
    },
    /// The declaration has changed, and the node's services start again with it.
    Redeclared,
}

/// The backups that a node makes, as its health checks and its metrics report them.
pub trait BackupReports: Send + Sync {
    /// Reports the backups as a health check. It fails if the last attempt failed, or if the newest backup is older
    /// than twice the interval.
    fn check(&self, now_ms: u64) -> HealthCheck;

    /// Returns the metrics of the backups.
    fn metrics(&self, now_ms: u64) -> BackupMetrics;
}

/// The metrics of a node's backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BackupMetrics {
    /// The age of the newest backup, if there is one.
    pub age_s: Option<u64>,
    /// The number of attempts that failed since the start.
    pub failures: u64,
}
