//! Addresses of nodes, which may change at any time.
//!
//! A node is its key. It signs its address with that key, together with a version, and the announcement with the
//! highest version counts, whichever node forwards it. Rejected: addresses in Raft's log, because nodes that have all moved
//! could not commit their new ones.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::net::SocketAddr;
use std::str::FromStr;

use parking_lot::{Mutex, RwLock};
use revoada_attest::{NodeId, NodeKey, Signature};
use revoada_core::limits;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::membership::NodeFacts;
use crate::transport::Hello;

/// The order of the announcements of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressVersion {
    /// The generation of the node's process; see [`crate::membership::GossipConfig::generation`].
    pub generation: u64,
    /// The number of the announcement within the process.
    pub sequence: u64,
}

/// An address that a node has announced, with its signature. As text: address, generation, sequence and signature,
/// separated by spaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SignedAddress {
    address: SocketAddr,
    version: AddressVersion,
    signature: Signature,
}

/// A text is no signed address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a signed address")]
pub struct InvalidSignedAddress;

impl SignedAddress {
    /// Signs an address.
    pub fn sign(key: &NodeKey, address: SocketAddr, version: AddressVersion) -> Self {
        Self {
            address,
            version,
            signature: key.sign(&signed_bytes(address, version)),
        }
    }

    /// The address.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The version.
    pub const fn version(&self) -> AddressVersion {
        self.version
    }

    /// Returns true if `node` has signed it.
    pub fn is_signed_by(&self, node: &NodeId) -> bool {
        node.verify(&signed_bytes(self.address, self.version), &self.signature)
    }
}

fn signed_bytes(address: SocketAddr, version: AddressVersion) -> Vec<u8> {
    let AddressVersion { generation, sequence } = version;
    format!("revoada node address 1\n{address} {generation} {sequence}").into_bytes()
}

impl fmt::Display for SignedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AddressVersion { generation, sequence } = self.version;
        write!(f, "{} {generation} {sequence} {}", self.address, self.signature)
    }
}

impl FromStr for SignedAddress {
    type Err = InvalidSignedAddress;

    fn from_str(text: &str) -> Result<Self, InvalidSignedAddress> {
        let mut parts = text.splitn(4, ' ');
        let [Some(address), Some(generation), Some(sequence), Some(signature)] = std::array::from_fn(|_| parts.next())
        else {
            return Err(InvalidSignedAddress);
        };
        let number = |text: &str| text.parse().map_err(|_| InvalidSignedAddress);
        Ok(Self {
            address: address.parse().map_err(|_| InvalidSignedAddress)?,
            version: AddressVersion {
                generation: number(generation)?,
                sequence: number(sequence)?,
            },
            signature: signature.parse().map_err(|_| InvalidSignedAddress)?,
        })
    }
}

impl From<SignedAddress> for String {
    fn from(signed: SignedAddress) -> Self {
        let mut text = Self::with_capacity(3 * Signature::BYTES);
        write!(text, "{signed}").expect("a string takes every write");
        text
    }
}

impl TryFrom<String> for SignedAddress {
    type Error = InvalidSignedAddress;

    fn try_from(text: String) -> Result<Self, InvalidSignedAddress> {
        text.parse()
    }
}

/// The address of this node, as it announces it.
#[derive(Debug)]
pub struct OwnAddress {
    key: NodeKey,
    announced: Mutex<OwnAnnouncement>,
}

#[derive(Debug)]
struct OwnAnnouncement {
    newest: SignedAddress,
    /// Number of times that another announcement of this node's key was higher.
    superseded: u32,
}

impl OwnAddress {
    /// Makes the first announcement of a process.
    pub fn new(key: NodeKey, address: SocketAddr, generation: u64) -> Self {
        let version = AddressVersion {
            generation,
            sequence: 0,
        };
        let newest = SignedAddress::sign(&key, address, version);
        Self {
            key,
            announced: Mutex::new(OwnAnnouncement { newest, superseded: 0 }),
        }
    }

    /// Returns the newest announcement.
    pub fn announced(&self) -> SignedAddress {
        self.announced.lock().newest.clone()
    }

    /// Returns the present address.
    pub fn get(&self) -> SocketAddr {
        self.announced.lock().newest.address
    }

    /// Announces another address; returns false if it is the present one.
    pub fn move_to(&self, address: SocketAddr) -> bool {
        let mut announced = self.announced.lock();
        if announced.newest.address == address {
            return false;
        }
        let mut version = announced.newest.version;
        version.sequence += 1;
        announced.newest = SignedAddress::sign(&self.key, address, version);
        true
    }

    /// Continues above an announcement of this node's key that another process made: this node's disk was restored, or
    /// its clock was wrong. It does so [`limits::ADDRESS_OVERRIDES_MAX`] times, because a second machine with the same
    /// key would answer each time.
    pub fn supersede(&self, other: &SignedAddress) {
        let mut announced = self.announced.lock();
        if other.version <= announced.newest.version
            || announced.superseded >= limits::ADDRESS_OVERRIDES_MAX
            || !other.is_signed_by(&self.key.id())
        {
            return;
        }
        let version = AddressVersion {
            generation: other.version.generation.saturating_add(1),
            sequence: 0,
        };
        announced.newest = SignedAddress::sign(&self.key, announced.newest.address, version);
        announced.superseded += 1;
        tracing::warn!(
            other = %other.address,
            "a newer process has announced an address with this node's key: the disk was restored, the clock was wrong, \
             or another machine has a copy of its key"
        );
    }
}

/// The known address of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KnownAddress {
    /// The node has signed it.
    Signed(SignedAddress),
    /// The node runs a version that signs none.
    Unsigned(SocketAddr),
}

impl KnownAddress {
    /// Returns the address.
    pub const fn address(&self) -> SocketAddr {
        match self {
            Self::Signed(signed) => signed.address,
            Self::Unsigned(address) => *address,
        }
    }
}

/// The address alone, or the text of [`SignedAddress`].
impl fmt::Display for KnownAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Signed(signed) => signed.fmt(f),
            Self::Unsigned(address) => address.fmt(f),
        }
    }
}

impl FromStr for KnownAddress {
    type Err = InvalidSignedAddress;

    fn from_str(text: &str) -> Result<Self, InvalidSignedAddress> {
        match text.parse() {
            Ok(address) => Ok(Self::Unsigned(address)),
            Err(_) => text.parse().map(Self::Signed),
        }
    }
}

/// The addresses of the other nodes, and the last one that reported to be the leader.
#[derive(Debug, Default)]
pub struct AddressBook {
    addresses: RwLock<BTreeMap<NodeId, KnownAddress>>,
    /// Notified when an address has changed.
    changed: Notify,
    /// The term and the node that leads in it.
    leader: RwLock<Option<(u64, NodeId)>>,
}

impl AddressBook {
    /// Stores an address that `node` has not signed, and returns true if it has changed. A signed one is kept.
    pub fn learn(&self, node: NodeId, address: SocketAddr) -> bool {
        let is_signed = matches!(self.addresses.read().get(&node), Some(KnownAddress::Signed(_)));
        !is_signed && self.store(node, KnownAddress::Unsigned(address))
    }

    /// Stores an announcement of `node` that any node may have forwarded, if it is newer than the known one and its
    /// signature is valid. Returns true if it has changed.
    pub fn learn_signed(&self, node: NodeId, announced: &SignedAddress) -> bool {
        let is_newer = match self.addresses.read().get(&node) {
            Some(KnownAddress::Signed(known)) => announced.version > known.version,
            Some(KnownAddress::Unsigned(_)) | None => true,
        };
        is_newer && announced.is_signed_by(&node) && self.store(node, KnownAddress::Signed(announced.clone()))
    }

    /// Stores the address in the facts that gossip has of a process of `node`, if it is signed. Returns the generation
    /// of the process: the given one, or a higher one above which it has continued because of a restored disk or a
    /// wrong clock.
    pub fn store_from_gossip(&self, node: NodeId, facts: &NodeFacts, generation: u64) -> u64 {
        let Some(announced) = &facts.address else {
            return generation;
        };
        self.learn_signed(node, announced);
        match self.addresses.read().get(&node) {
            Some(KnownAddress::Signed(newest)) if newest == announced => newest.version.generation.max(generation),
            _ => generation,
        }
    }

    /// Stores the address that `node` itself has sent on a connection, which proves its key.
    pub fn met(&self, node: NodeId, hello: &Hello) {
        match &hello.announced {
            Some(announced) => drop(self.learn_signed(node, announced)),
            // A version that signs nothing, perhaps after one that did.
            None => drop(self.store(node, KnownAddress::Unsigned(hello.address))),
        }
    }

    fn store(&self, node: NodeId, address: KnownAddress) -> bool {
        let changed = self.addresses.write().insert(node, address.clone()) != Some(address);
        if changed {
            self.changed.notify_one();
        }
        changed
    }

    /// Returns the address of `node`, if it is known.
    pub fn address(&self, node: &NodeId) -> Option<SocketAddr> {
        self.addresses.read().get(node).map(KnownAddress::address)
    }

    /// Returns the newest announcement of `node`, if it has signed any.
    pub fn signed(&self, node: &NodeId) -> Option<SignedAddress> {
        match self.addresses.read().get(node) {
            Some(KnownAddress::Signed(signed)) => Some(signed.clone()),
            Some(KnownAddress::Unsigned(_)) | None => None,
        }
    }

    /// Returns the address of each known node that `which` returns true for.
    pub fn addresses_of(&self, which: impl Fn(&NodeId) -> bool) -> BTreeMap<NodeId, SocketAddr> {
        let addresses = self.addresses.read();
        let wanted = addresses.iter().filter(|(id, _)| which(id));
        wanted.map(|(id, known)| (*id, known.address())).collect()
    }

    /// Forgets the nodes that `which` returns true for.
    pub fn forget(&self, which: impl Fn(&NodeId) -> bool) {
        let mut addresses = self.addresses.write();
        let before = addresses.len();
        addresses.retain(|id, _| !which(id));
        if addresses.len() != before {
            self.changed.notify_one();
        }
    }

    /// Returns all known addresses, with their signatures.
    pub fn all(&self) -> BTreeMap<NodeId, KnownAddress> {
        self.addresses.read().clone()
    }

    /// Waits until an address has changed since the last call. One caller at a time.
    pub async fn changes(&self) {
        self.changed.notified().await;
    }

    /// Updates the leader from the facts of `node`: stores it if it reports to lead and no other node does in a later
    /// term, and removes it if it no longer `lives`.
    pub fn update_leader(&self, node: NodeId, facts: &NodeFacts, lives: bool) {
        let mut leader = self.leader.write();
        if !lives {
            leader.take_if(|(_, leader)| *leader == node);
        } else if facts.leads && leader.is_none_or(|(term, _)| facts.term >= term) {
            *leader = Some((facts.term, node));
        }
    }

    /// Returns the node that last reported by gossip that it leads, for nodes that receive no entries and no
    /// heartbeats.
    pub fn leader_by_gossip(&self) -> Option<NodeId> {
        self.leader.read().map(|(_, node)| node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> NodeKey {
        NodeKey::from_seed([n; 32])
    }

    fn at(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 7_100))
    }

    fn announced(by: &NodeKey, host: u8, generation: u64, sequence: u64) -> SignedAddress {
        SignedAddress::sign(by, at(host), AddressVersion { generation, sequence })
    }

    #[test]
    fn the_highest_announcement_wins_in_any_order() {
        let book = AddressBook::default();
        let node = key(1).id();
        assert!(book.learn(node, at(1)));
        assert!(book.learn_signed(node, &announced(&key(1), 2, 5, 1)));
        assert!(
            !book.learn_signed(node, &announced(&key(1), 3, 5, 0)),
            "an older address"
        );
        assert!(
            !book.learn_signed(node, &announced(&key(1), 3, 4, 9)),
            "an older process"
        );
        assert!(!book.learn(node, at(4)), "an address that is not signed");
        assert_eq!(book.address(&node), Some(at(2)));
        assert!(book.learn_signed(node, &announced(&key(1), 5, 6, 0)));
        assert_eq!(book.address(&node), Some(at(5)));
    }

    #[test]
    fn an_announcement_counts_only_with_the_signature_of_its_node() {
        let book = AddressBook::default();
        assert!(!book.learn_signed(key(1).id(), &announced(&key(2), 2, 5, 1)));
        let forged = announced(&key(1), 2, 5, 1).to_string().replace("10.0.0.2", "10.0.0.3");
        assert!(!book.learn_signed(key(1).id(), &forged.parse().unwrap()));
        let forged = announced(&key(1), 2, 5, 1).to_string().replace(" 5 1 ", " 6 1 ");
        assert!(!book.learn_signed(key(1).id(), &forged.parse().unwrap()));
        assert_eq!(book.address(&key(1).id()), None);
    }

    #[test]
    fn a_signed_address_is_read_as_it_was_written() {
        let signed = announced(&key(1), 2, 5, 1);
        assert_eq!(signed.to_string().parse(), Ok(signed.clone()));
        for text in ["", "10.0.0.2:7100", "10.0.0.2:7100 5 1 ab", &format!("{signed} 1")] {
            assert_eq!(text.parse::<SignedAddress>(), Err(InvalidSignedAddress), "{text:?}");
        }
    }

    #[test]
    fn a_node_continues_above_an_announcement_that_it_does_not_remember() {
        let own = OwnAddress::new(key(1), at(1), 5);
        own.supersede(&announced(&key(2), 9, 100, 0));
        assert_eq!(own.announced(), announced(&key(1), 1, 5, 0), "of another node");
        own.supersede(&announced(&key(1), 9, 100, 7));
        assert_eq!(own.announced(), announced(&key(1), 1, 101, 0));
        assert!(own.move_to(at(2)) && !own.move_to(at(2)));
        assert_eq!(own.announced(), announced(&key(1), 2, 101, 1));
    }

    #[test]
    fn two_machines_with_one_key_do_not_raise_their_generations_forever() {
        let (one, other) = (OwnAddress::new(key(1), at(1), 5), OwnAddress::new(key(1), at(2), 6));
        for _ in 0..100 {
            one.supersede(&other.announced());
            other.supersede(&one.announced());
        }
        assert!(other.announced().version().generation < 100);
    }
}
