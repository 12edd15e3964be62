//! The hello: the first message that two nodes exchange, before either accepts anything else.
//!
//! TLS has verified each side's key. The hello adds its cluster and the state of its log, and either side may refuse
//! the other with a reason. Rejected: a refusal during the TLS handshake, which can only report "bad certificate".

use std::collections::BTreeMap;
use std::net::SocketAddr;

use revoada_attest::{Digest, NodeId};
use revoada_core::limits;
use serde::{Deserialize, Serialize};

use crate::addresses::SignedAddress;
use crate::disk_id::{DiskId, PresentedDisk};

/// Room for a usual hello, so that its buffer need not grow.
const HELLO_BYTES: usize = 768;

/// The first message of a node on a connection: its identity and the state of its log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The digest of its cluster file, which identifies the cluster.
    pub cluster: Digest,
    /// Its name in the cluster.
    pub name: String,
    /// Its version of revoada.
    pub version: String,
    /// The address at which others reach it.
    pub address: SocketAddr,
    /// Its log has entries; false for a node that was never part of a bootstrapped cluster.
    #[serde(rename = "formed")]
    pub bootstrapped: bool,
    /// The term of its durable vote; 0 before the first.
    pub term: u64,
    /// The index of the last entry of its durable log; 0 when there is none.
    pub last_index: u64,
    /// The disk that it presents.
    pub shown: PresentedDisk,
    /// The first disk of the receiver that the sender ever saw. Set only if the sender is an initial member and has
    /// stored it durably.
    pub your_first_disk: Option<DiskId>,
    /// Its address as it announces it, which is `address`; none in versions that sign no address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced: Option<SignedAddress>,
    /// The newest announcement of the receiver that the sender knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub your_address: Option<SignedAddress>,
}

/// A position in the log of a node that it cannot lose by a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DurablePosition {
    /// The term of a durable vote of the node.
    pub term: u64,
    /// The index of an entry that is committed, and that the node has synced.
    pub index: u64,
}

/// The positions of other nodes, as far as this node knows.
pub type KnownPositions = BTreeMap<NodeId, DurablePosition>;

/// The reason why a node was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeRefusalKind {
    /// It belongs to another cluster.
    OtherCluster,
    /// Its key does not belong to the cluster.
    UnknownKey,
    /// It is the same node, or has a copy of its key.
    SameKey,
    /// It is a voter whose log is older than it was.
    LogWentBack,
    /// It is a voter on another disk than the one that votes.
    OtherDisk,
    /// Another node answered at the called address.
    OtherNode,
    /// It was permanently removed from the cluster.
    Evicted,
    /// It has too many open connections.
    TooMany,
}

/// A refusal: sent to the other side, and logged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct NodeRefusal {
    /// The broken rule.
    pub kind: NodeRefusalKind,
    /// A description that names both sides.
    pub reason: String,
}

/// The answer to a hello.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum HelloAnswer {
    Welcome(Box<Hello>),
    Refused { by: String, refusal: NodeRefusal },
}

/// Decides which nodes may connect. Both sides of each connection call it for the other's hello, and again for open
/// connections whenever the decision may have changed.
pub trait ConnectionGate: Send + Sync + 'static {
    /// Returns this node's present hello for the holder of the key `to`.
    fn hello(&self, to: &NodeId) -> Hello;

    /// Returns the positions to which the hellos of a handshake that begins now will be compared. They were reached before it,
    /// while the newest ones may have been reached after the hello was written.
    fn known_positions(&self) -> KnownPositions {
        KnownPositions::new()
    }

    /// Decides whether the holder of the key `peer`, which sent `hello`, may connect to this node. `before` are the positions
    /// at the start of the handshake.
    fn admit(&self, peer: &NodeId, hello: &Hello, before: &KnownPositions) -> Result<(), NodeRefusal>;

    /// Decides about a connection for work instead of [`ConnectionGate::admit`], where one of its two sides is an untrusted
    /// node; returns none for all others. No other protocol asks this, so they refuse such a node as unknown.
    fn admit_for_work(&self, _peer: &NodeId, _hello: &Hello) -> Option<Result<(), NodeRefusal>> {
        None
    }

    /// Returns true if `peer` is an untrusted node. Its connections for work stay, although [`ConnectionGate::keeps`]
    /// refuses it.
    fn is_untrusted(&self, _peer: &NodeId) -> bool {
        false
    }

    /// Decides whether the holder of the key `peer`, which was admitted before, may stay connected. Its hello does not
    /// help: the state of its log has changed since.
    fn keeps(&self, peer: &NodeId) -> Result<(), NodeRefusal>;
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    cbor4ii::serde::to_vec(Vec::with_capacity(HELLO_BYTES), value)
        .expect("a hello has no map with unencodable keys and memory never fails")
}

pub(super) fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Option<T> {
    if bytes.len() > limits::HELLO_BYTES_MAX {
        return None;
    }
    cbor4ii::serde::from_slice(bytes).ok()
}
