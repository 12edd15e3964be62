//! Finds the files and pushed images that no reachable node can serve.
//!
//! The repair reports each blob whose holders are all lost or deny having it. Only while there are such blobs does the leader ask
//! the other nodes for them, and follow the references. Rejected: a search in each health check, which any user can request.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use tokio::sync::watch;
use tokio::time::Instant;

use super::collector::graph::RecordGraph;
use super::limits::{LOGGED_LOSSES_MAX, LOST_AFTER_CADENCES, RECORDS_PAGE, REST_FACTOR, SUSPECT_BLOBS_MAX};
use super::record::BlobRecord;
use super::{ContentService, keys};
use crate::{ContentAddress, ContentError, ContentLosses};

impl ContentService {
    /// Returns the losses that this node finds while it leads.
    pub fn losses(&self) -> watch::Receiver<ContentLosses> {
        self.0.losses.subscribe()
    }

    /// Notes that no holder of a blob is left.
    pub(super) fn suspect_loss(&self, address: ContentAddress) {
        let mut suspects = self.0.suspects.lock();
        if suspects.len() < SUSPECT_BLOBS_MAX {
            suspects.insert(address);
        }
    }
}

pub(super) async fn run(service: &ContentService) {
    let pause = service.strategy().sync_cadence.saturating_mul(LOST_AFTER_CADENCES);
    let mut rest = Duration::ZERO;
    loop {
        tokio::time::sleep(pause.max(rest)).await;
        if !service.has_leaders_work() {
            service.0.suspects.lock().clear();
        }
        let began = Instant::now();
        match find(service).await {
            Ok(losses) => publish(service, losses),
            Err(error) => tracing::debug!(%error, "cannot look for lost content"),
        }
        rest = began.elapsed() * REST_FACTOR;
    }
}

fn publish(service: &ContentService, losses: ContentLosses) {
    if !losses.is_empty() && losses != *service.0.losses.borrow() {
        let files: Vec<_> = losses.files.iter().take(LOGGED_LOSSES_MAX).collect();
        let images: Vec<_> = losses.images.iter().take(LOGGED_LOSSES_MAX).collect();
        tracing::warn!(?files, ?images, "content has no copy on any reachable node");
    }
    service.0.losses.send_replace(losses);
}

pub(super) async fn find(service: &ContentService) -> Result<ContentLosses, ContentError> {
    let lost = lost_blobs(service).await?;
    if lost.is_empty() {
        return Ok(ContentLosses::default());
    }
    let view = service.0.settings.keyspace.view_at_hand();
    let found =
        tokio::task::spawn_blocking(move || RecordGraph::read(&view, None).map(|graph| graph.losses(&lost))).await;
    found.map_err(|error| ContentError::new(ErrorKind::Unavailable, error.to_string()))?
}

/// Returns the suspects that are still recorded and that no living node has, not even in its cache. Forgets the others.
async fn lost_blobs(service: &ContentService) -> Result<BTreeSet<ContentAddress>, ContentError> {
    let suspects: Vec<ContentAddress> = service.0.suspects.lock().iter().copied().collect();
    let mut lost = BTreeSet::new();
    if suspects.is_empty() {
        return Ok(lost);
    }
    let mut living: BTreeSet<NodeId> = service.peers().members().into_iter().collect();
    living.retain(|node| service.peers().is_alive(node));
    let reader = service.reader().await?;
    for page in suspects.chunks(RECORDS_PAGE) {
        let wanted: Vec<Bytes> = page.iter().copied().map(keys::blob).collect();
        let slots = reader.slots(wanted).await?;
        let records: Vec<BlobRecord> = slots.iter().filter_map(|slot| slot.blob().cloned()).collect();
        let answers = service.ask_nodes(&records, &living).await;
        // Each further page would wait for the silent nodes again.
        living.retain(|node| !answers.silent.contains(node));
        for record in records {
            if !answers.confirms(&record.blob.address) {
                lost.insert(record.blob.address);
            }
        }
        tokio::task::yield_now().await;
    }
    for address in suspects {
        if !lost.contains(&address) {
            service.0.suspects.lock().remove(&address);
        }
    }
    Ok(lost)
}
