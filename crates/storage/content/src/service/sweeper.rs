//! Deletes the blobs on this node's disk that it need not keep: those without a record, and unused copies beside the holders'.
//!
//! Each decision follows a linearizable read, so a node without a majority deletes nothing. Rejected: an order of the leader to
//! delete, which a node that is down would miss.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tokio::time::Instant;

use super::limits::{COLLECTION_PAUSE_MIN, COPIES, ORPHAN_GRACE_MAX, RECORDS_PAGE, REST_FACTOR, RETENTION_PARTS};
use super::{ContentService, keys};
use crate::store::StoredBlob;
use crate::{ContentAddress, ContentError};

pub(super) async fn run(service: &ContentService) {
    let mut took = Duration::ZERO;
    loop {
        // A single page is cheap, whatever its read has waited for.
        let is_large = service.0.store.list().len() > RECORDS_PAGE;
        let rest = took * REST_FACTOR * u32::from(is_large);
        tokio::time::sleep(service.collection_pause().max(rest)).await;
        let began = Instant::now();
        if let Err(error) = sweep(service).await {
            tracing::debug!(%error, "cannot delete unused blobs; this node will retry");
        }
        took = began.elapsed();
    }
}

pub(super) async fn sweep(service: &ContentService) -> Result<(), ContentError> {
    let stored = service.0.store.list();
    let addresses: BTreeSet<ContentAddress> = stored.iter().map(|blob| blob.address).collect();
    service
        .0
        .orphans
        .lock()
        .retain(|address, _| addresses.contains(address));
    for page in stored.chunks(RECORDS_PAGE) {
        sweep_page(service, page).await?;
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn sweep_page(service: &ContentService, page: &[StoredBlob]) -> Result<(), ContentError> {
    let (retention, me, began) = (service.strategy().retention, service.peers().me(), Instant::now());
    let grace = (retention / RETENTION_PARTS).clamp(COLLECTION_PAUSE_MIN, ORPHAN_GRACE_MAX);
    let (orphaned_before, unused_since) = (ago(service, grace), ago(service, retention.max(grace)));
    let wanted: Vec<Bytes> = page.iter().map(|blob| keys::blob(blob.address)).collect();
    let slots = service.reader().await?.slots(wanted).await?;
    let mut cached = Vec::new();
    for (blob, slot) in page.iter().zip(&slots) {
        if let Some(record) = slot.blob() {
            service.0.orphans.lock().remove(&blob.address);
            if !record.holders.contains(&me) && blob.used <= unused_since {
                cached.push(record.clone());
            }
            continue;
        }
        // A commit on this node removes the entry, and so does any read that finds the record.
        let since = *service
            .0
            .orphans
            .lock()
            .entry(blob.address)
            .or_insert_with(Instant::now);
        if began.saturating_duration_since(since) >= grace {
            delete(service, blob.address, orphaned_before).await;
        }
    }
    // Unless two holders confirm a blob, this copy may be the one from which they are restored.
    let answers = service
        .ask_holders(&cached, &|node| service.peers().is_alive(node))
        .await;
    for record in cached.iter().filter(|record| answers.copies(record) >= COPIES) {
        delete(service, record.blob.address, unused_since).await;
    }
    Ok(())
}

async fn delete(service: &ContentService, address: ContentAddress, unused_since: SystemTime) {
    if let Err(error) = service.0.store.delete(address, unused_since).await {
        tracing::warn!(%address, %error, "cannot delete an unused blob");
    }
}

fn ago(service: &ContentService, time: Duration) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis((service.0.settings.clock_ms)()).saturating_sub(time)
}
