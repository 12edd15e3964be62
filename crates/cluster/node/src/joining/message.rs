//! The messages between a machine that joins and a member: JSON, one request and one answer on a connection of its own.

use std::net::SocketAddr;

use revoada_attest::{Digest, NodeId, NodeKey, Signature};
use revoada_mesh::transport::ChannelBinding;
use serde::{Deserialize, Serialize};

use crate::directory::{MemberContacts, MemberDirectory};

/// Version of these messages. A member refuses others, and names its own program's version.
pub const PROTOCOL: u32 = 1;

/// The BLAKE3 context of the signature with which a machine uses a join token (BLAKE3 §2.3).
const PROOF_CONTEXT: &str = "revoada.dev 2026 use of a join token v1";

/// A machine's request to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Version of the messages.
    pub protocol: u32,
    /// The digest of the cluster that the machine expects, if it has a token.
    pub cluster: Option<Digest>,
    /// The address on which it listens. The member replaces an unspecified IP address by that of the connection.
    pub address: SocketAddr,
    /// The proof that it holds a token. Without one, an operator must have admitted its key.
    pub proof: Option<JoinTokenProof>,
    /// The name that it asks for. A name in its token wins, and members before version 0.8.0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its zone, if one is configured.
    pub zone: Option<String>,
    /// Its rack, if one is configured.
    pub rack: Option<String>,
    /// Its clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The highest feature level that it supports.
    pub feature_level: u32,
}

/// The proof that a machine holds a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenProof {
    /// The public half of the token's key.
    pub token: NodeId,
    /// The token's signature over the connection, the cluster, the token and the machine's own key.
    pub signature: Signature,
}

impl JoinTokenProof {
    /// Signs with the key of a token. The result is valid on one connection only.
    pub fn sign(token: &NodeKey, binding: &ChannelBinding, cluster: &Digest, node: &NodeId) -> Self {
        Self {
            token: token.id(),
            signature: token.sign(&signed(&token.id(), binding, cluster, node)),
        }
    }

    /// Returns true if the holder of the token signed this for `node`, on this connection and for this cluster.
    pub fn is_valid(&self, binding: &ChannelBinding, cluster: &Digest, node: &NodeId) -> bool {
        let message = signed(&self.token, binding, cluster, node);
        self.token.is_valid_key() && self.token.verify(&message, &self.signature)
    }
}

fn signed(token: &NodeId, binding: &ChannelBinding, cluster: &Digest, node: &NodeId) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(PROOF_CONTEXT);
    hasher
        .update(binding)
        .update(cluster.as_bytes())
        .update(token.as_bytes())
        .update(node.as_bytes());
    *hasher.finalize().as_bytes()
}

/// A member's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinAnswer {
    /// The machine is a member now, or was one already.
    Joined(Box<JoinedNode>),
    /// It is not.
    Refused(JoinRefusal),
}

/// Everything that a machine needs to start as a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedNode {
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: Option<String>,
    /// Its rack.
    pub rack: Option<String>,
    /// The address at which the member reached it.
    pub address: SocketAddr,
    /// The cluster file.
    pub genesis: String,
    /// The members.
    pub directory: MemberDirectory,
    /// Addresses of members that are alive.
    pub seeds: Vec<SocketAddr>,
    /// The ways to the members, if the machine is an untrusted node and no member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub untrusted: Option<MemberContacts>,
}

/// The reason why a machine did not join. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{why}")]
pub struct JoinRefusal {
    /// The reason, for programs.
    pub kind: JoinRefusalKind,
    /// The reason, for people, with the remedy.
    pub why: String,
}

/// The kinds of refusals that a machine treats differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinRefusalKind {
    /// There is no leader at the moment, or the cluster is starting: ask again.
    Later,
    /// No operator has admitted the machine's key yet: ask again.
    NotAdmitted,
    /// The member cannot reach the machine.
    Unreachable,
    /// Asking again does not help.
    Denied,
}

impl JoinRefusal {
    pub(crate) fn new(kind: JoinRefusalKind, why: impl Into<String>) -> Self {
        Self { kind, why: why.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_valid_only_for_its_connection_cluster_node_and_token() {
        let (token, node) = (NodeKey::from_seed([1; 32]), NodeKey::from_seed([2; 32]).id());
        let (binding, cluster) = ([3; 32], Digest::from_bytes([4; 32]));
        let proof = JoinTokenProof::sign(&token, &binding, &cluster, &node);
        assert!(proof.is_valid(&binding, &cluster, &node));
        assert!(!proof.is_valid(&[5; 32], &cluster, &node), "on another connection");
        assert!(
            !proof.is_valid(&binding, &Digest::from_bytes([5; 32]), &node),
            "in another cluster"
        );
        assert!(!proof.is_valid(&binding, &cluster, &token.id()), "for another machine");
        let other = JoinTokenProof {
            token: NodeKey::from_seed([6; 32]).id(),
            ..proof
        };
        assert!(!other.is_valid(&binding, &cluster, &node), "with another token");
    }
}
