//! The table of a switch, and the decisions about packets that follow from it. Nothing here does I/O.
//!
//! Both switches on a packet's way check it. The first one knows the device that it came from, and the second one the
//! node that has encrypted it. Each accepts only the source addresses that the table gives to that device or node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::peer_id::PeerId;
use crate::wireguard::PublicKey;

/// The owner of an address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// Its node, which may be this one.
    pub node: PeerId,
    /// The names of its networks.
    pub networks: BTreeSet<String>,
    /// It exchanges packets with the addresses of all networks.
    pub is_ingress: bool,
}

impl Endpoint {
    fn reaches(&self, other: &Self) -> bool {
        self.is_ingress || other.is_ingress || !self.networks.is_disjoint(&other.networks)
    }
}

/// The switch of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    /// Its WireGuard key.
    pub key: PublicKey,
    /// Its UDP port.
    pub address: SocketAddr,
}

/// The key of one entry. Endpoints come first in the order, so that a device's first packets find them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EntryKey {
    Endpoint(Ipv4Addr),
    Peer(PeerId),
    Port(Ipv4Addr),
}

/// The new value of one entry; none deletes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum TableChange {
    Endpoint(Ipv4Addr, Option<Endpoint>),
    Peer(PeerId, Option<PeerRecord>),
    /// A device on this node, with the socket on which its holder lends it.
    Port(Ipv4Addr, Option<PathBuf>),
}

impl TableChange {
    pub fn key(&self) -> EntryKey {
        match self {
            Self::Endpoint(address, _) => EntryKey::Endpoint(*address),
            Self::Peer(id, _) => EntryKey::Peer(*id),
            Self::Port(address, _) => EntryKey::Port(*address),
        }
    }

    pub fn deletion(key: EntryKey) -> Self {
        match key {
            EntryKey::Endpoint(address) => Self::Endpoint(address, None),
            EntryKey::Peer(id) => Self::Peer(id, None),
            EntryKey::Port(address) => Self::Port(address, None),
        }
    }
}

/// The reason why a packet is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// It is not a valid packet, or fails its decryption.
    Malformed,
    /// Its source address does not belong to its sender.
    Spoofed,
    /// Its source and its destination share no network.
    Denied,
    /// Its destination is not known, or has no device.
    Unreachable,
    /// A queue is full.
    Congested,
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SwitchTable {
    endpoints: BTreeMap<Ipv4Addr, Endpoint>,
    peers: BTreeMap<PeerId, PeerRecord>,
    ports: BTreeMap<Ipv4Addr, PathBuf>,
    /// The number of endpoints of each node that has any.
    nodes: BTreeMap<PeerId, usize>,
    /// The peers by their keys.
    keys: BTreeSet<(PublicKey, PeerId)>,
}

/// Sets or deletes an entry, and returns its old value.
fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

impl SwitchTable {
    pub fn apply(&mut self, change: TableChange) {
        match change {
            TableChange::Endpoint(address, endpoint) => {
                if let Some(new) = &endpoint {
                    *self.nodes.entry(new.node).or_default() += 1;
                }
                if let Some(old) = replace(&mut self.endpoints, address, endpoint) {
                    let left = self.nodes.get(&old.node).map(|count| count - 1);
                    replace(&mut self.nodes, old.node, left.filter(|left| *left > 0));
                }
            }
            TableChange::Peer(id, record) => {
                if let Some(old) = replace(&mut self.peers, id, record) {
                    self.keys.remove(&(old.key, id));
                }
                self.keys.extend(record.map(|new| (new.key, id)));
            }
            TableChange::Port(address, socket) => drop(replace(&mut self.ports, address, socket)),
        }
    }

    /// Returns the change that gives an entry its present value.
    pub fn entry(&self, key: EntryKey) -> TableChange {
        match key {
            EntryKey::Endpoint(address) => TableChange::Endpoint(address, self.endpoints.get(&address).cloned()),
            EntryKey::Peer(id) => TableChange::Peer(id, self.peers.get(&id).copied()),
            EntryKey::Port(address) => TableChange::Port(address, self.ports.get(&address).cloned()),
        }
    }

    pub fn entry_keys(&self) -> impl Iterator<Item = EntryKey> {
        let endpoints = self.endpoints.keys().copied().map(EntryKey::Endpoint);
        let peers = self.peers.keys().copied().map(EntryKey::Peer);
        let ports = self.ports.keys().copied().map(EntryKey::Port);
        endpoints.chain(peers).chain(ports)
    }

    pub fn entry_count(&self) -> usize {
        self.endpoints.len() + self.peers.len() + self.ports.len()
    }

    pub const fn endpoints(&self) -> &BTreeMap<Ipv4Addr, Endpoint> {
        &self.endpoints
    }

    pub const fn peers(&self) -> &BTreeMap<PeerId, PeerRecord> {
        &self.peers
    }

    pub const fn ports(&self) -> &BTreeMap<Ipv4Addr, PathBuf> {
        &self.ports
    }

    /// Returns the nodes that have endpoints.
    pub fn nodes(&self) -> impl Iterator<Item = PeerId> {
        self.nodes.keys().copied()
    }

    pub fn has_endpoints_on(&self, node: PeerId) -> bool {
        self.nodes.contains_key(&node)
    }

    pub fn peer_with(&self, key: PublicKey) -> Option<PeerId> {
        let mut owners = self.keys.range((key, PeerId(0))..=(key, PeerId(u128::MAX)));
        owners.next().map(|(_, id)| *id)
    }

    /// Decides about a packet from the device of the address `port` on the node `me`. Returns the destination's node.
    pub fn route(
        &self,
        me: PeerId,
        port: Ipv4Addr,
        source: Ipv4Addr,
        destination: Ipv4Addr,
    ) -> Result<PeerId, DropReason> {
        if source != port {
            return Err(DropReason::Spoofed);
        }
        self.receiver(me, source, destination)
    }

    /// Decides about a packet that `peer` has encrypted for the node `me`. A switch forwards nothing between peers.
    pub fn admit(&self, me: PeerId, peer: PeerId, source: Ipv4Addr, destination: Ipv4Addr) -> Result<(), DropReason> {
        if peer == me {
            return Err(DropReason::Spoofed);
        }
        match self.receiver(peer, source, destination)? == me {
            true => Ok(()),
            false => Err(DropReason::Unreachable),
        }
    }

    fn receiver(&self, sender: PeerId, source: Ipv4Addr, destination: Ipv4Addr) -> Result<PeerId, DropReason> {
        let from = self.endpoints.get(&source).filter(|from| from.node == sender);
        let from = from.ok_or(DropReason::Spoofed)?;
        let to = self.endpoints.get(&destination).ok_or(DropReason::Unreachable)?;
        from.reaches(to).then_some(to.node).ok_or(DropReason::Denied)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn address() -> impl Strategy<Value = Ipv4Addr> {
        (0..5_u8).prop_map(|last| Ipv4Addr::new(10, 0, 0, last))
    }

    fn node() -> impl Strategy<Value = PeerId> {
        (0..3_u128).prop_map(PeerId)
    }

    fn table() -> impl Strategy<Value = SwitchTable> {
        let networks = prop::collection::btree_set("[a-c]", 0..3);
        let endpoint = (node(), networks, prop::bool::weighted(0.1));
        let endpoint = endpoint.prop_map(|(node, networks, is_ingress)| Endpoint {
            node,
            networks,
            is_ingress,
        });
        let record = (0..3_u8).prop_map(|byte| PeerRecord {
            key: PublicKey([byte; 32]),
            address: (Ipv4Addr::LOCALHOST, 1).into(),
        });
        let change = prop_oneof![
            4 => (address(), prop::option::weighted(0.8, endpoint)).prop_map(|(at, new)| TableChange::Endpoint(at, new)),
            1 => (node(), prop::option::of(record)).prop_map(|(id, new)| TableChange::Peer(id, new)),
        ];
        prop::collection::vec(change, 0..30).prop_map(|changes| {
            let mut table = SwitchTable::default();
            changes.into_iter().for_each(|change| table.apply(change));
            table
        })
    }

    proptest! {
        #[test]
        fn a_table_does_not_depend_on_its_history(table in table()) {
            let mut fresh = SwitchTable::default();
            table.entry_keys().for_each(|key| fresh.apply(table.entry(key)));
            prop_assert_eq!(fresh, table);
        }

        #[test]
        fn a_packet_passes_exactly_from_the_owner_of_its_source_to_a_shared_network(
            table in table(), me in node(), peer in node(), port in address(), source in address(), to in address()
        ) {
            let ends = table.endpoints.get(&source).zip(table.endpoints.get(&to));
            let allowed = ends.filter(|(from, to)| {
                from.is_ingress || to.is_ingress || from.networks.iter().any(|name| to.networks.contains(name))
            });
            let routed = allowed.filter(|(from, _)| port == source && from.node == me).map(|(_, to)| to.node);
            prop_assert_eq!(table.route(me, port, source, to).ok(), routed);
            let admitted = allowed.is_some_and(|(from, to)| peer != me && from.node == peer && to.node == me);
            prop_assert_eq!(table.admit(me, peer, source, to).is_ok(), admitted);
        }
    }
}
