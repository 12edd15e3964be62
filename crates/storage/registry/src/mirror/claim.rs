//! Lets one node of a cluster download a blob while the others wait for it.
//!
//! A claim is a hint that its node renews. A wrong clock or a lost renewal costs a second download and nothing else.
//! Rejected: all downloads on the leader, whose uplink and disk would then limit the whole cluster.

use bytes::Bytes;
use revoada_content::{BlobInfo, ContentError, ImageDigest, SharedRecord};

use super::limits::{CLAIM_AGE_MAX, CLAIM_POLL_INTERVAL, CLAIM_RENEWED_EVERY};
use super::{MirrorPull, random_bytes};

/// The stored form of a claim: the id of its download, and the time of its renewal in milliseconds since 1970, big-endian.
fn encode(id: &[u8; 16], now_ms: u64) -> Bytes {
    [id.as_slice(), &now_ms.to_be_bytes()].concat().into()
}

fn is_live(record: &SharedRecord, now_ms: u64) -> bool {
    let renewed_ms = record.value.last_chunk().map(|time| u64::from_be_bytes(*time));
    renewed_ms.is_some_and(|renewed_ms| u128::from(now_ms.abs_diff(renewed_ms)) < CLAIM_AGE_MAX.as_millis())
}

/// The claim of one download to a blob.
pub(super) struct DownloadClaim {
    pull: MirrorPull,
    digest: ImageDigest,
    name: String,
    id: [u8; 16],
}

impl DownloadClaim {
    pub fn new(pull: &MirrorPull, digest: ImageDigest) -> Result<Self, ContentError> {
        Ok(Self {
            pull: pull.clone(),
            digest,
            name: pull.record_name(&format!("claim/{digest}")),
            id: random_bytes()?,
        })
    }

    /// Takes the claim, or returns the blob when another node has stored it. Calls `waits` while another node has the claim.
    pub async fn take(&self, waits: &(dyn Fn() + Sync)) -> Result<Option<BlobInfo>, ContentError> {
        let node = &self.pull.node;
        loop {
            // A node stores the blob before it releases its claim, so the blob is read after the claim.
            let record = node.content.record(&self.name).await?;
            if let Some(blob) = self.pull.stored_blob(self.digest).await? {
                return Ok(Some(blob));
            }
            let now_ms = (node.clock_ms)();
            if !record.as_ref().is_some_and(|record| is_live(record, now_ms)) {
                let revision = record.map(|record| record.revision).unwrap_or_default();
                let value = Some(encode(&self.id, now_ms));
                if node.content.replace_record(&self.name, revision, value).await? {
                    return Ok(None);
                }
            }
            waits();
            tokio::time::sleep(CLAIM_POLL_INTERVAL).await;
        }
    }

    /// Renews the claim until it is dropped.
    pub async fn renew(&self) -> ! {
        loop {
            tokio::time::sleep(CLAIM_RENEWED_EVERY).await;
            self.replace(Some(encode(&self.id, (self.pull.node.clock_ms)()))).await;
        }
    }

    pub async fn release(&self) {
        self.replace(None).await;
    }

    /// Replaces the record if it is still this download's. After an error the claim expires.
    async fn replace(&self, value: Option<Bytes>) {
        let content = &self.pull.node.content;
        if let Ok(Some(record)) = content.record(&self.name).await
            && record.value.starts_with(&self.id)
            && let Err(error) = content.replace_record(&self.name, record.revision, value).await
        {
            tracing::debug!(%error, "cannot change the claim to {}", self.digest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_has_a_pinned_form_and_is_void_far_from_its_time() {
        let record = SharedRecord {
            value: encode(b"0123456789abcdef", 0x1_0000),
            revision: Default::default(),
        };
        assert_eq!(record.value, b"0123456789abcdef\0\0\0\0\0\x01\0\0".as_slice());
        let live = [0, 60_000, 70_000, 90_000].map(|now_ms| is_live(&record, now_ms));
        assert_eq!(live, [false, true, true, false]);
    }
}
