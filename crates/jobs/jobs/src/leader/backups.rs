//! The leader of the jobs, as backups and restores use it.
//!
//! A restore of a whole cluster fills the volumes first, and then restores a snapshot whose records name the former places. A key
//! outside the snapshot has the new places, and the first term after the restore applies it before it schedules anything. So no
//! job starts without its volume, even if the leader dies in between.

use std::sync::Arc;

use revoada_core::keyspace::{Compare, CompareRelation, CompareTarget, KeyRange, KeyspaceView, Revision, Txn, TxnOp};
use revoada_jobs_api::JobsCluster;
use revoada_scheduler::{RestoredClaim, RestoredVolume, VolumeCommand, WorkId};
use revoada_store::{Keyspace, KeyspaceError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::LeadingTerm;
use crate::message::encode;

/// The key with the places of the restored volumes.
const RESTORED_VOLUMES: &[u8] = b"\0jobs-restored-volumes";
/// The key with the nodes of the claims whose host paths were restored.
const RESTORED_CLAIMS: &[u8] = b"\0jobs-restored-claims";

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

fn announcement<T: Serialize>(key: &'static [u8], places: &[T]) -> TxnOp {
    match places {
        [] => TxnOp::delete(KeyRange::One(key.into())),
        _ => TxnOp::put(key, encode(&places)),
    }
}

/// Returns the writes that store the places of volumes and claims for the next restore of a snapshot. Empty lists withdraw them.
pub fn restored_places_announcement(volumes: &[RestoredVolume], claims: &[RestoredClaim]) -> Vec<TxnOp> {
    vec![
        announcement(RESTORED_VOLUMES, volumes),
        announcement(RESTORED_CLAIMS, claims),
    ]
}

/// Deletes the places that were announced before the restore at this revision. Those for a later restore stay.
pub(super) async fn withdraw_restored_places(keyspace: &dyn Keyspace, restored: Revision) -> Result<(), KeyspaceError> {
    let is_older = |key: &'static [u8]| Compare {
        range: KeyRange::One(key.into()),
        target: CompareTarget::Mod(restored),
        relation: CompareRelation::Less,
    };
    let txn = Txn {
        compares: vec![is_older(RESTORED_VOLUMES), is_older(RESTORED_CLAIMS)],
        ..Txn::always(restored_places_announcement(&[], &[]))
    };
    keyspace.txn(txn).await.map(drop)
}

fn announced<T: DeserializeOwned>(view: &KeyspaceView, key: &[u8], restored: Revision) -> Option<T> {
    let stored = view.get(key).filter(|stored| stored.mod_revision < restored)?;
    serde_json::from_slice(&stored.value).ok()
}

/// Returns the commands that apply the places which were announced before the restore at this revision.
pub(super) fn restored_places(view: &KeyspaceView, restored: Revision) -> Vec<VolumeCommand> {
    let volumes = announced(view, RESTORED_VOLUMES, restored).map(VolumeCommand::Restored);
    let claims = announced(view, RESTORED_CLAIMS, restored).map(VolumeCommand::RestoredClaims);
    volumes.into_iter().chain(claims).collect()
}
