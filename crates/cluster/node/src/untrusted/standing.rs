//! An untrusted node asks a member whether it was trusted or removed, and who the members are.
//!
//! It asks where it asked to join: that protocol authenticates it, has one request and answer, and reaches nothing
//! else. The member delays the answer until something has changed. Rejected: the answer to a heartbeat, which only a
//! leader with a majority gives.

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::ClusterDeclaration;
use revoada_core::limits;
use revoada_core::machine::ReplicatedState;
use revoada_core::untrusted::TrustState;
use revoada_mesh::runtime::Runtime;
use serde::{Deserialize, Serialize};

use super::leader::{UntrustedQuery, ask_leader};
use crate::directory::{MemberContacts, MemberDirectory};
use crate::driver::RoleDriver;
use crate::untrusted_peers::UntrustedPeers;

/// The reason of a member that does not know the node.
pub(super) const NO_RECORD: &str = "it has no record of this node";

/// The request of an untrusted node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StandingRequest {
    /// Answer at once.
    Look,
    /// Answer when the chain has another number of blocks, or the declaration or the standing of the node has changed.
    Wait {
        blocks: u64,
        /// Index of the entry with the node's declaration; 0 for that of the cluster file.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        declared: Option<u64>,
    },
    /// Remove the node.
    Leave,
}

/// A member's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StandingAnswer {
    /// It is an untrusted node.
    Untrusted(Box<UntrustedMembership>),
    /// It is a member.
    Trusted(Box<MemberDirectory>),
    /// It was removed.
    Removed,
    /// The leader of a recovered cluster has no record of it. If the node knows only an earlier epoch, the recovery has
    /// lost its join. Otherwise this leader is the one that is wrong, such as that of a former majority.
    Unknown { epoch: u64 },
    /// This member cannot answer, or cannot remove it, for this reason.
    Later(String),
}

/// Everything that an untrusted node knows about its cluster besides the cluster file. None of it is secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrustedMembership {
    /// The key of the node.
    pub node: NodeId,
    /// The members.
    pub directory: MemberDirectory,
    /// The ways to them.
    pub contacts: MemberContacts,
}

impl UntrustedMembership {
    /// Returns the newest declaration that the node has received.
    pub fn declaration(&self, cluster_file: &ClusterFile) -> ClusterDeclaration {
        let changed = self.directory.declared.as_ref();
        let changed = changed.and_then(|declared| cluster_file.read_declaration(&declared.change.text).ok());
        changed.unwrap_or_else(|| cluster_file.declaration().clone())
    }

    /// The name of its file. A node whose folder has one starts as an untrusted node.
    pub const FILE: &str = "untrusted.json";
}

/// A node's place among those that wait, given up on drop.
struct WaitingPlace<'a>(&'a UntrustedPeers, NodeId);

impl Drop for WaitingPlace<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

/// Answers the holder of the key `node`; none if `body` is not such a request.
pub(crate) async fn answer_standing<R: Runtime>(driver: &RoleDriver<R>, node: NodeId, body: &[u8]) -> Option<Bytes> {
    let is_untrusted = driver.consensus.read(|state| state.untrusted().get(&node).is_some());
    let answer = match serde_json::from_slice(body).ok()? {
        StandingRequest::Leave if is_untrusted => match ask_leader(driver, UntrustedQuery::Leave(node)).await {
            Ok(_) => StandingAnswer::Removed,
            Err(refusal) => StandingAnswer::Later(refusal.why),
        },
        StandingRequest::Wait { blocks, declared } if is_untrusted => {
            wait_for_change(driver, node, blocks, declared).await;
            standing(driver, node)
        }
        _ => standing(driver, node),
    };
    let answer = serde_json::to_vec(&answer).expect("an answer has string keys only");
    Some(answer.into())
}

/// Waits for a limited time. A node waits once at a time, so that it holds one connection.
async fn wait_for_change<R: Runtime>(driver: &RoleDriver<R>, node: NodeId, blocks: u64, declared: Option<u64>) {
    let peers = &*driver.untrusted;
    if !peers.waiting.lock().insert(node) {
        return;
    }
    let _place = WaitingPlace(peers, node);
    let is_same = |state: &ReplicatedState| {
        let newest = state.declared().map_or(0, |declared| declared.index);
        state.chain().len() == blocks
            && declared.is_none_or(|known| known >= newest)
            && state.untrusted().get(&node).is_some()
    };
    let changed = async {
        loop {
            let notified = peers.changed.notified();
            if !driver.consensus.read(is_same) {
                return;
            }
            notified.await;
        }
    };
    drop(R::timeout(limits::STANDING_WAIT, changed).await);
}

fn standing<R: Runtime>(driver: &RoleDriver<R>, node: NodeId) -> StandingAnswer {
    let (state, is_member, epoch) = driver.consensus.read_versioned(|chain, state| {
        let record = state.untrusted().record(&node).map(|record| record.state.clone());
        (record, state.is_member(&node), chain.epoch)
    });
    let directory = || MemberDirectory::since(&driver.consensus, 0);
    match state {
        None if epoch > 0 && driver.consensus.view().leads => StandingAnswer::Unknown { epoch },
        None => StandingAnswer::Later(NO_RECORD.to_owned()),
        Some(TrustState::Untrusted) => StandingAnswer::Untrusted(Box::new(UntrustedMembership {
            node,
            directory: directory(),
            contacts: MemberContacts::of(driver, driver.consensus.book()),
        })),
        Some(TrustState::Trusted) if is_member => StandingAnswer::Trusted(Box::new(directory())),
        Some(TrustState::Trusted | TrustState::Removed(_)) => StandingAnswer::Removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pinned_file::compare_pinned;

    #[test]
    fn the_messages_and_the_file_of_an_untrusted_node_are_pinned() {
        let [node, member] = [1, 2].map(|byte| NodeId::from_bytes([byte; 32]));
        let directory = MemberDirectory {
            blocks: 1,
            members: [(member, "node-1".to_owned())].into(),
            ..MemberDirectory::default()
        };
        let membership = UntrustedMembership {
            node,
            directory: directory.clone(),
            contacts: MemberContacts {
                addresses: [(member, ([10, 0, 0, 1], 7100).into())].into(),
                replicas: [member].into(),
            },
        };
        let requests = [
            StandingRequest::Look,
            StandingRequest::Wait {
                blocks: 1,
                declared: None,
            },
            StandingRequest::Leave,
        ];
        let answers = [
            StandingAnswer::Untrusted(Box::new(membership)),
            StandingAnswer::Trusted(Box::new(directory)),
            StandingAnswer::Removed,
            StandingAnswer::Later("why".to_owned()),
        ];
        let waiting = StandingRequest::Wait {
            blocks: 1,
            declared: Some(2),
        };
        assert_eq!(
            serde_json::to_string(&waiting).unwrap(),
            r#"{"wait":{"blocks":1,"declared":2}}"#
        );
        assert_eq!(
            serde_json::to_string(&StandingAnswer::Unknown { epoch: 3 }).unwrap(),
            r#"{"unknown":{"epoch":3}}"#
        );
        compare_pinned("untrusted.txt", |file| {
            file.case(
                "requests and answers",
                &(requests, answers),
                |all| serde_json::to_vec(all).unwrap(),
                |bytes| serde_json::from_slice(bytes),
            );
        });
    }
}
