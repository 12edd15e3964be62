//! The signed chain of role changes, as this node has applied it.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_attest::TrustedKeys;
use revoada_core::limits;
use revoada_core::timestamp::Timestamp;
use revoada_mesh::runtime::{Runtime, changed};
use revoada_store::admin::{ChainHead, HistoryItem, TransitionHistory};

use super::NodeAdmin;

impl<R: Runtime> NodeAdmin<R> {
    /// Returns the changes of roles, oldest first.
    pub(super) fn transitions(&self) -> TransitionHistory {
        let items = self.driver.consensus.read(|state| {
            let items = state.chain().iter().map(|sealed| {
                let body = &sealed.block.body;
                HistoryItem {
                    index: body.index,
                    time: Timestamp::from_ms(body.time_ms).rfc3339_millis(),
                    node: body.transition.name.clone(),
                    id: body.transition.node,
                    transition: body.transition.kind,
                    from: body.transition.from,
                    to: body.transition.to,
                    reason: body.transition.reason.clone(),
                    proposed_by: self.name_of(state, &body.proposer),
                    witnesses: sealed
                        .witnesses
                        .iter()
                        .map(|witness| self.name_of(state, &witness.node))
                        .collect(),
                    digest: sealed.block.digest(),
                }
            });
            items.collect()
        });
        TransitionHistory { items }
    }

    /// Exports the chain, after a short wait for other nodes to co-sign its newest blocks.
    pub(super) async fn witnessed_chain(&self) -> Vec<u8> {
        let mut applied = self.driver.consensus.applied();
        let signed = async {
            while self.driver.consensus.read(|state| state.chain().unwitnessed().count()) > 0 {
                if !changed::<R, _>(&mut applied).await {
                    return;
                }
            }
        };
        let limit = Duration::from_millis(limits::WITNESS_MS_MAX);
        if R::timeout(limit, signed).await.is_err() {
            tracing::debug!("exporting a chain whose newest blocks are not co-signed yet");
        }
        let chain = self.driver.consensus.read(|state| state.chain().clone());
        chain.export()
    }

    /// Returns the head of the chain on each node, sorted by name. Gossip carries those of the other nodes.
    pub(super) fn heads(&self) -> Vec<ChainHead> {
        let (len, head) = self
            .driver
            .consensus
            .read(|state| (state.chain().len(), state.chain().head()));
        let mine = ChainHead {
            node: self.name.clone(),
            id: self.driver.me,
            index: len.checked_sub(1),
            head: (len > 0).then_some(head),
        };
        let view = self.driver.view.borrow().clone();
        let others = view.iter().map(|(id, peer)| ChainHead {
            node: peer.facts.name.clone(),
            id: *id,
            index: peer.facts.blocks.checked_sub(1),
            head: (peer.facts.blocks > 0).then_some(peer.facts.head),
        });
        let heads: BTreeMap<String, ChainHead> = others.chain([mine]).map(|head| (head.node.clone(), head)).collect();
        heads.into_values().collect()
    }

    /// Returns the keys of all present and former members, which verify the chain.
    pub(super) fn trusted_keys(&self) -> TrustedKeys {
        let mut trust = TrustedKeys::of_cluster(self.driver.cluster_file.digest());
        for (id, initial) in self.driver.cluster_file.initial_members() {
            trust.insert(*id, &initial.name);
        }
        self.driver.consensus.read(|state| {
            for (id, record) in &state.roles().nodes {
                trust.insert(*id, &record.name);
            }
        });
        trust
    }
}
