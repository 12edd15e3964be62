//! Reads the copies that this node holds, slowly, so that it finds damage while the other copy is still good.
//!
//! Each read verifies its chunks and starts the repair of a damaged one, so the scrubber only has to read. Rejected: scrubbing
//! cached copies too. A read counts as a use, so they would never be deleted.

use std::time::Duration;

use futures::StreamExt as _;

use super::ContentService;
use super::limits::{SCRUB_FIRST_AFTER, SCRUB_REST, SCRUB_STEP_BYTES, SCRUB_STEP_PAUSE};
use crate::ContentError;
use crate::store::StoredBlob;
use crate::transfer::BlobSource;

pub(super) async fn run(service: &ContentService) {
    tokio::time::sleep(SCRUB_FIRST_AFTER).await;
    loop {
        scrub(service, SCRUB_STEP_PAUSE).await;
        tokio::time::sleep(SCRUB_REST).await;
    }
}

/// Reads each copy once, with a pause before each step.
pub(super) async fn scrub(service: &ContentService, pause: Duration) {
    let mut stored = service.0.store.list();
    // The first blob differs each time, so that a node that restarts often reaches all of them.
    let first = (service.0.settings.clock_ms)().checked_rem(stored.len() as u64);
    stored.rotate_left(first.unwrap_or(0) as usize);
    for blob in stored {
        if let Err(error) = scrub_blob(service, &blob, pause).await {
            tracing::warn!(blob = %blob.address, %error, "cannot verify a blob on this node's disk");
        }
    }
}

async fn scrub_blob(service: &ContentService, blob: &StoredBlob, pause: Duration) -> Result<(), ContentError> {
    let (address, size_bytes) = (blob.address, blob.size_bytes);
    for start in (0..size_bytes).step_by(SCRUB_STEP_BYTES) {
        tokio::time::sleep(pause).await;
        // The leader repairs an incomplete copy, and the sweeper deletes one without a record.
        let holders = service.holders(address).await.unwrap_or_default();
        if !holders.contains(&service.peers().me()) || !service.0.store.has(&address) {
            break;
        }
        let source = BlobSource {
            address,
            size_bytes,
            holders,
        };
        let range = start..size_bytes.min(start + SCRUB_STEP_BYTES as u64);
        let mut pieces = service.0.exchange.read(source, range).await?;
        while let Some(piece) = pieces.next().await {
            piece?;
        }
    }
    Ok(())
}
