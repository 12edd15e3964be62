//! The blobs that the cluster would lose with some of its nodes.
//!
//! The repair restores the second copy of a blob after each removal, so the next removal only has to wait for that. Rejected:
//! moving a node's blobs away before it is removed, which takes as long even if every blob has another copy.

use std::collections::BTreeSet;

use revoada_attest::NodeId;
use serde::Serialize;

use super::limits::RECORDS_PAGE;
use super::reader::page_of;
use super::record::RecordSlot;
use super::{ContentService, keys};
use crate::ContentError;

/// The blobs that only certain nodes can serve.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct LastCopiesCount {
    pub blobs: u64,
    pub size_bytes: u64,
}

impl ContentService {
    /// Counts the blobs whose holders that are alive are all among `nodes`, which are names or ids. It leaves out what no wait
    /// can save: blobs without a living holder, those of unfinished uploads, and all if no other node is alive.
    pub(super) async fn last_copies(&self, nodes: &[&str]) -> Result<LastCopiesCount, ContentError> {
        let peers = self.peers();
        let is_named = |node: &NodeId| nodes.contains(&&*peers.name(node)) || nodes.contains(&&*node.to_string());
        let alive = peers.members().into_iter().filter(|node| peers.is_alive(node));
        let (leaving, staying): (BTreeSet<NodeId>, BTreeSet<NodeId>) = alive.partition(is_named);
        let mut count = LastCopiesCount::default();
        if leaving.is_empty() || staying.is_empty() {
            return Ok(count);
        }
        let (reader, mut after) = (self.reader().await?, None);
        loop {
            let entries = reader.range(page_of(keys::blobs(), after, RECORDS_PAGE)).await?;
            for entry in &entries {
                let slot = RecordSlot::of(entry)?;
                let Some(record) = slot.blob().filter(|_| slot.life.kept_until_ms.is_none()) else {
                    continue;
                };
                let is_held_by = |nodes: &BTreeSet<NodeId>| record.holders.iter().any(|node| nodes.contains(node));
                if is_held_by(&leaving) && !is_held_by(&staying) {
                    count.blobs += 1;
                    count.size_bytes += record.blob.size_bytes;
                }
            }
            after = entries.get(RECORDS_PAGE - 1).map(|entry| entry.key.clone());
            if after.is_none() {
                return Ok(count);
            }
            tokio::task::yield_now().await;
        }
    }
}
