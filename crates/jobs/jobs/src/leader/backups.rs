//! The leader of the jobs, as backups and restores use it.
//!
//! A restore of a whole cluster fills the volumes first, and then restores a snapshot whose records name the former places. A key
//! outside the snapshot has the new places, and the first term after the restore applies it before it schedules anything. So no
//! job starts without its volume, even if the leader dies in between.

use std::sync::Arc;

use revoada_core::keyspace::{Compare, CompareRelation, CompareTarget, KeyRange, KeyspaceView, Revision, Txn, TxnOp};
use revoada_jobs_api::JobsCluster;
use revoada_scheduler::{RestoredVolume, WorkId};
use revoada_store::{Keyspace, KeyspaceError};

use super::LeadingTerm;
use crate::message::encode;

/// The key with the places of the restored volumes.
const RESTORED_VOLUMES: &[u8] = b"\0jobs-restored-volumes";

/// One term of this node as the leader of the jobs.
pub struct JobsLeader(pub(crate) Arc<LeadingTerm>);

impl JobsLeader {
    /// Returns the state, the commands and the agents.
    pub fn cluster(&self) -> &dyn JobsCluster {
        &*self.0.state
    }

    /// Gives the target of a restore its order, and returns when the restore or the term has ended.
    pub async fn fill_restored_volume(&self, transfer: WorkId, order: &revoada_agent::VolumeRestoreOrder) {
        self.0.api.fill_restored_volume(transfer, encode(order).into()).await;
    }
}

/// Returns the write that stores the places of volumes for the next restore of a snapshot. An empty list withdraws them.
pub fn restored_volumes_announcement(volumes: &[RestoredVolume]) -> TxnOp {
    match volumes {
        [] => TxnOp::delete(KeyRange::One(RESTORED_VOLUMES.into())),
        _ => TxnOp::put(RESTORED_VOLUMES, encode(&volumes)),
    }
}

/// Deletes the places that were announced before the restore at this revision. Those for a later restore stay.
pub(super) async fn withdraw_restored_volumes(
    keyspace: &dyn Keyspace,
    restored: Revision,
) -> Result<(), KeyspaceError> {
    let is_older = Compare {
        range: KeyRange::One(RESTORED_VOLUMES.into()),
        target: CompareTarget::Mod(restored),
        relation: CompareRelation::Less,
    };
    let txn = Txn {
        compares: vec![is_older],
        ..Txn::always(vec![restored_volumes_announcement(&[])])
    };
    keyspace.txn(txn).await.map(drop)
}

/// Returns the places that were announced before the restore at this revision.
pub(super) fn restored_volumes(view: &KeyspaceView, restored: Revision) -> Option<Vec<RestoredVolume>> {
    let stored = view
        .get(RESTORED_VOLUMES)
        .filter(|stored| stored.mod_revision < restored)?;
    serde_json::from_slice(&stored.value).ok()
}
