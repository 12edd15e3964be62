//! The blobs that the cluster would lose with some of its nodes.
//!
//! The repair restores the second copy of a blob after each removal, so the next removal only has to wait for that. Rejected:
//! moving a node's blobs away before it is removed, which takes as long even if every blob has another copy.

use std::collections::BTreeSet;

use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;

use super::limits::RECORDS_PAGE;
use super::reader::page_of;
use super::record::{BlobRecord, RecordSlot};
use super::repair::repairable;
use super::{ContentService, keys};
use crate::ContentError;

/// The blobs that only certain nodes can serve.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LastCopiesCount {
    /// Their number.
    pub blobs: u64,
    /// Their total size.
    pub size_bytes: u64,
}

impl ContentService {
    /// Counts the blobs that one of `nodes` confirms to have, if only in its cache, and no holder that stays. `nodes` are names
    /// or ids. It leaves out unfinished uploads, and everything if the cluster has no other node.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if there are such blobs and no other node is alive, or if one of `nodes` is
    /// alive, should have such a blob, and does not answer.
    pub async fn last_copies(&self, nodes: &[&str]) -> Result<LastCopiesCount, ContentError> {
        // After the read, this node has applied all removals.
        let (reader, peers) = (self.reader().await?, self.peers());
        peers.wait_for_liveness().await;
        let is_named = |node: &NodeId| nodes.contains(&&*peers.name(node)) || nodes.contains(&&*node.to_string());
        let (mut named, mut staying): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            peers.members().into_iter().partition(is_named);
        let (mut count, mut after) = (LastCopiesCount::default(), None);
        if staying.is_empty() {
            return Ok(count);
        }
        staying.retain(|node| peers.is_alive(node) && !peers.is_leaving(node) && !peers.is_witness(node));
        let has_no_target = staying.is_empty();
        loop {
            let entries = reader.range(page_of(keys::blobs(), after, RECORDS_PAGE)).await?;
            let slots = entries.iter().filter_map(|entry| RecordSlot::of(entry).ok());
            let mut records: Vec<BlobRecord> = slots.filter_map(|slot| repairable(&slot).cloned()).collect();
            let safe = self.ask_holders(&records, &|node| staying.contains(node)).await;
            records.retain(|record| safe.copies(record) == 0);
            // A busy node may be suspect to gossip, so only its own silence counts.
            let held = self.ask_nodes(&records, &named).await;
            let mut holders = records.iter().flat_map(|record| &record.holders);
            if let Some(node) = holders.find(|node| held.silent.contains(node) && peers.is_alive(node)) {
                let message = format!(
                    "{} may have the last copies of files or images, and does not answer {}: try again on another node, \
                     or stop it to discard them",
                    peers.name(node),
                    peers.name(&peers.me())
                );
                return Err(ContentError::new(ErrorKind::Unavailable, message));
            }
            for record in records.iter().filter(|record| held.confirms(&record.blob.address)) {
                count.blobs += 1;
                count.size_bytes += record.blob.size_bytes;
            }
            // Each further page would wait for the silent nodes again.
            staying.retain(|node| !safe.silent.contains(node));
            named.retain(|node| !held.silent.contains(node));
            after = entries.get(RECORDS_PAGE - 1).map(|entry| entry.key.clone());
            if after.is_none() {
                break;
            }
            tokio::task::yield_now().await;
        }
        if count.blobs > 0 && has_no_target {
            let message = "the node has the last copies of files or images, and no other node is up to take them";
            return Err(ContentError::new(ErrorKind::Unavailable, message));
        }
        Ok(count)
    }
}
