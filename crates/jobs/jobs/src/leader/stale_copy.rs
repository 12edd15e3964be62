//! A copy of the leader's records, which a node loads from its own log for stale reads and drops when they stop.

use std::sync::Arc;

use revoada_core::error::ErrorChain;
use revoada_core::keyspace::Revision;
use revoada_failover::WorkStorage;
use revoada_scheduler::WorkState;
use revoada_store::StoreError;
use revoada_system::task;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::LeaderSettings;
use crate::limits::STALE_STATE_KEPT;

/// A node's copy of the jobs for stale reads. It is empty while the cluster has a leader.
#[derive(Default)]
pub struct StaleReads(Arc<Mutex<Option<LoadedJobs>>>);

struct LoadedJobs {
    revision: Revision,
    state: Arc<WorkState>,
    used: Instant,
}

impl StaleReads {
    /// Returns the jobs as far as this node has applied the log; none if it does not receive the log.
    pub(crate) async fn state(&self, settings: &LeaderSettings) -> Option<Arc<WorkState>> {
        // Readers that come during a load share it.
        let mut slot = self.0.lock().await;
        let (view, now_ns) = (settings.keyspace.view_at_hand(), settings.now_ns());
        let revision = WorkStorage::last_commit(&view)?;
        let state = match slot.as_ref().filter(|loaded| loaded.revision == revision) {
            Some(loaded) => loaded.state.clone(),
            None => {
                let load = move || {
                    // It draws no ids, so any seed does.
                    let mut state = WorkStorage::load(&view, [0; 32])?;
                    state.take_over(now_ns);
                    Ok::<_, StoreError>(Arc::new(state))
                };
                let failed = |error: &StoreError| tracing::warn!(error = %ErrorChain(error), "a stale read has failed");
                task::blocking(load).await.inspect_err(failed).ok()?
            }
        };
        let loaded = LoadedJobs {
            revision,
            state: state.clone(),
            used: Instant::now(),
        };
        if slot.replace(loaded).is_none() {
            tokio::spawn(drop_when_idle(self.0.clone()));
        }
        Some(state)
    }
}

async fn drop_when_idle(slot: Arc<Mutex<Option<LoadedJobs>>>) {
    loop {
        tokio::time::sleep(STALE_STATE_KEPT).await;
        let is_idle = |loaded: &mut LoadedJobs| loaded.used.elapsed() >= STALE_STATE_KEPT;
        if slot.lock().await.take_if(is_idle).is_some() {
            return;
        }
    }
}
