//! The authors and last versions of a node's resources.

use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::BackendKind;
use revoada_core::keyspace::Txn;
use revoada_core::versions::{Authorship, ReportedChange, VersionTrails};
use revoada_mesh::keyspace::{RaftKeyspace, WallClock};
use revoada_store::versions::{ClusterVersions, ResourceHome, ResourceVersions, VersionLog};
use revoada_store::{Consistency, Keyspace as _, KeyspaceError, StoreBackend, TxnOutcome};

use crate::options::NodeOptions;

struct NodeVersionLog {
    keyspace: Arc<RaftKeyspace>,
    clock_ms: WallClock,
}

/// Returns `store`, the declared backend, with its versions.
pub(crate) fn of(
    options: &NodeOptions,
    cluster_file: &ClusterFile,
    keyspace: Arc<RaftKeyspace>,
    store: Arc<dyn StoreBackend>,
) -> Arc<dyn ResourceVersions> {
    let home = match cluster_file.declaration().backend().kind() {
        _ if options.store.is_some() => ResourceHome::Shared,
        BackendKind::Openraft => ResourceHome::Keyspace,
        kind if kind.is_of_a_machine() => ResourceHome::Machine(options.config.name.as_str().into()),
        _ => ResourceHome::Shared,
    };
    let log = Arc::new(NodeVersionLog {
        keyspace,
        clock_ms: options.clock_ms.clone(),
    });
    Arc::new(ClusterVersions { store, home, log })
}

#[async_trait]
impl VersionLog for NodeVersionLog {
    fn now_ms(&self) -> u64 {
        (self.clock_ms)()
    }

    async fn txn(&self, txn: Txn, by: Authorship) -> Result<TxnOutcome, KeyspaceError> {
        self.keyspace.authored_txn(txn, by).await
    }

    async fn report(&self, change: ReportedChange) -> Result<(), KeyspaceError> {
        self.keyspace.report(change).await
    }

    async fn confirm(&self) -> Result<(), KeyspaceError> {
        self.keyspace.view(Consistency::Linearizable).await.map(drop)
    }

    fn look(&self, look: &mut dyn FnMut(&VersionTrails)) {
        self.keyspace.look_at_versions(look);
    }
}
