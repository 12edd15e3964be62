//! Asks the holders of blobs whether they still have them.
//!
//! A record only names the nodes that once had a blob: a disk may have been emptied or damaged since. Each holder gets one
//! question for all of its blobs. Rejected: a question for each blob, which costs a round trip for each record.

use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::NodeId;

use super::ContentService;
use super::record::BlobRecord;
use crate::ContentAddress;

/// The answers of the holders of some blobs.
pub(super) struct HolderAnswers {
    /// The blobs that each node that answered has confirmed.
    confirmed: BTreeMap<NodeId, BTreeSet<ContentAddress>>,
    /// The nodes that were asked, and did not answer.
    pub silent: BTreeSet<NodeId>,
}

impl HolderAnswers {
    /// Returns the nodes that answered.
    pub fn answered(&self) -> impl Iterator<Item = &NodeId> {
        self.confirmed.keys()
    }

    /// Returns true if a node has answered that it lacks a blob that it was asked for.
    pub fn denies(&self, node: &NodeId, address: &ContentAddress) -> bool {
        self.confirmed.get(node).is_some_and(|held| !held.contains(address))
    }

    /// Returns true if any node has confirmed a blob.
    pub fn confirms(&self, address: &ContentAddress) -> bool {
        self.confirmed.values().any(|held| held.contains(address))
    }

    /// Counts the holders that have confirmed the blob of a record.
    pub fn copies(&self, record: &BlobRecord) -> usize {
        let answers = record.holders.iter().filter_map(|node| self.confirmed.get(node));
        answers.filter(|held| held.contains(&record.blob.address)).count()
    }
}

impl ContentService {
    /// Asks the holders of these records that `is_asked` selects, all at the same time.
    pub(super) async fn ask_holders(
        &self,
        records: &[BlobRecord],
        is_asked: &(dyn Fn(&NodeId) -> bool + Sync),
    ) -> HolderAnswers {
        let mut asked: BTreeMap<NodeId, Vec<ContentAddress>> = BTreeMap::new();
        for record in records {
            for node in record.holders.iter().filter(|node| is_asked(node)) {
                asked.entry(*node).or_default().push(record.blob.address);
            }
        }
        self.ask(asked).await
    }

    /// Asks `nodes` for the blobs of all these records, of which they may have copies that no record names.
    pub(super) async fn ask_nodes(&self, records: &[BlobRecord], nodes: &BTreeSet<NodeId>) -> HolderAnswers {
        let addresses: Vec<_> = records.iter().map(|record| record.blob.address).collect();
        let nodes = nodes.iter().filter(|_| !addresses.is_empty());
        self.ask(nodes.map(|node| (*node, addresses.clone())).collect()).await
    }

    async fn ask(&self, asked: BTreeMap<NodeId, Vec<ContentAddress>>) -> HolderAnswers {
        let mut questions = Vec::new();
        for (node, addresses) in &asked {
            questions.push(self.held_by(*node, addresses));
        }
        let answers = futures::future::join_all(questions).await;
        let (mut confirmed, mut silent) = (BTreeMap::new(), BTreeSet::new());
        for ((node, addresses), answer) in asked.into_iter().zip(answers) {
            let Some(held) = answer else {
                silent.insert(node);
                continue;
            };
            let held = addresses.into_iter().zip(held).filter(|(_, is_held)| *is_held);
            confirmed.insert(node, held.map(|(address, _)| address).collect());
        }
        HolderAnswers { confirmed, silent }
    }

    /// Asks a node, which may be this one, which of these blobs it has. Returns none if it does not answer.
    pub(super) async fn held_by(&self, node: NodeId, addresses: &[ContentAddress]) -> Option<Vec<bool>> {
        if node == self.peers().me() {
            return Some(addresses.iter().map(|address| self.0.store.has(address)).collect());
        }
        let held = self.0.exchange.holds(node, addresses).await.ok()?;
        (held.len() == addresses.len()).then_some(held)
    }
}
