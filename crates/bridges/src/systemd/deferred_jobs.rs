//! Jobs that wait for room in systemd.
//!
//! systemd accepts a limited number of jobs, and some take hours: a oneshot service is starting until it exits. A
//! caller that applies more of them gets its response, and the remaining jobs are queued in order as others end.
//! Rejected: waiting in the writer, which would delay every other change, too.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use revoada_core::error::ErrorChain;

use super::document::DesiredUnit;
use super::manager::{SystemdClient, UnitOperation};
use super::resource_locks::ResourceLocks;
use super::unit_records::{UnitRecords, id_of};
use crate::limits::SYSTEMD_CALLS_MAX;

/// A job that is queued when there is room.
pub(super) struct DeferredJob {
    pub(super) verb: UnitOperation,
    pub(super) unit: String,
    /// Document that asks for the job, which is dropped once the document has been replaced. None for a deleted
    /// drop-in.
    pub(super) wanted: Option<Arc<DesiredUnit>>,
}

/// Queues these jobs, roughly in order: systemd responds slowly while it starts many units.
pub(super) async fn have_done(
    manager: SystemdClient,
    book: Arc<UnitRecords>,
    turns: Arc<ResourceLocks>,
    all: Vec<DeferredJob>,
) {
    let have_done = |later| have_one_done(&manager, &book, &turns, later);
    stream::iter(all)
        .for_each_concurrent(SYSTEMD_CALLS_MAX, have_done)
        .await;
}

async fn have_one_done(manager: &SystemdClient, book: &UnitRecords, turns: &ResourceLocks, later: DeferredJob) {
    let DeferredJob { verb, unit, wanted } = later;
    let id = wanted.as_ref().map_or_else(|| unit.clone(), |wanted| id_of(wanted));
    loop {
        manager.room(verb).await;
        let _turn = turns.take(&id).await;
        let is_so = |wanted: &Arc<DesiredUnit>| book.wanted(&id).is_some_and(|now| now.is_same(wanted));
        if !wanted.as_ref().is_none_or(is_so) {
            return;
        }
        match manager.try_queue(verb, &unit).await {
            // Another caller took the room.
            Ok(None) => {}
            Ok(Some(_)) => return,
            Err(error) => {
                return tracing::warn!(error = %ErrorChain(&error), unit, "systemd rejected a deferred job");
            }
        }
    }
}
