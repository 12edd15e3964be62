//! A follower that applies the log only when a test lets it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceOutcome, KeyspaceView, Revision};
use revoada_store::{Consistency, Keyspace, KeyspaceError, MemoryKeyspace};
use tokio::sync::Notify;

/// The keyspace of a node that sends operations to its cluster, and has the state of an empty one until it catches up.
pub struct LaggingKeyspace {
    cluster: Arc<MemoryKeyspace>,
    pub state: std::sync::Mutex<KeyspaceView>,
    pub replicates: AtomicBool,
    /// It hears from its leader, and so does not notice that it lacks the newest entries.
    pub has_contact: AtomicBool,
    caught_up: Notify,
}

impl LaggingKeyspace {
    pub fn of(cluster: &Arc<MemoryKeyspace>) -> Arc<Self> {
        Arc::new(Self {
            cluster: cluster.clone(),
            state: std::sync::Mutex::default(),
            replicates: AtomicBool::new(false),
            has_contact: AtomicBool::new(false),
            caught_up: Notify::new(),
        })
    }

    pub fn catch_up(&self) -> KeyspaceView {
        let view = self.cluster.view_at_hand();
        *self.state.lock().unwrap() = view.clone();
        self.caught_up.notify_waiters();
        view
    }
}

#[async_trait]
impl Keyspace for LaggingKeyspace {
    async fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        self.cluster.execute(operation).await
    }

    async fn view(&self, consistency: Consistency) -> Result<KeyspaceView, KeyspaceError> {
        match consistency {
            Consistency::Stale => Ok(self.view_at_hand()),
            Consistency::Linearizable if self.replicates.load(Ordering::Relaxed) => Ok(self.catch_up()),
            Consistency::Linearizable => Err(KeyspaceError::Unavailable {
                what: "this node receives no log entries".to_owned(),
                source: None,
            }),
        }
    }

    fn view_at_hand(&self) -> KeyspaceView {
        self.state.lock().unwrap().clone()
    }

    async fn changed(&self, revision: Revision) -> Option<Revision> {
        loop {
            let caught_up = self.caught_up.notified();
            let newest = self.view_at_hand().revision();
            if newest > revision {
                return Some(newest);
            }
            caught_up.await;
        }
    }

    fn is_current(&self) -> bool {
        self.has_contact.load(Ordering::Relaxed)
            || self.view_at_hand().revision() == self.cluster.view_at_hand().revision()
    }
}
