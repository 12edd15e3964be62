//! Restarts the controllers of Kubernetes when a snapshot is restored.
//!
//! A controller reloads its caches one after the other, so it would see restored Pods beside a StatefulSet from before the
//! restore, and delete them and their volumes. Each node kills its own at the first check after it has applied the
//! restore; a node that lags far behind the others may be too late. The API servers keep running: they act on nothing
//! by themselves.

use revoada_core::keyspace::{Revision, space};
use revoada_core::payloads::KUBE_APISERVER;

use super::{KubernetesHost, RunningComponents};

/// The key of an object that Kubernetes never deletes. A restore recreates all keys.
const PERMANENT_KEY: &[u8] = b"/registry/namespaces/kube-system";

impl KubernetesHost {
    /// Kills the controller manager and the scheduler if a snapshot was restored since the last call.
    pub(super) fn kill_controllers_after_restore(&self, runs: &mut RunningComponents) {
        let created = self.data_created_at();
        let before = std::mem::replace(&mut runs.data_created_at, created);
        if before.is_some() && before != created {
            tracing::info!("a snapshot was restored: restarting the controller manager and the scheduler");
            runs.programs.retain(|name, _| *name == KUBE_APISERVER);
        }
    }

    pub(super) fn data_created_at(&self) -> Option<Revision> {
        let key = [space::ETCD, PERMANENT_KEY].concat();
        self.consensus
            .read(|state| state.keyspace().get(&key).map(|version| version.create_revision))
    }
}
