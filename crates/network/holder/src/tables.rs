//! The settings and tables that an agent gives a holder.
//!
//! A holder outlives upgrades of its node, so it decides nothing: it looks names up, and turns rules into nftables. These types
//! are part of its protocol. A new field needs a default, and a test pins their JSON.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use revoada_scheduler::PortProtocol;
use serde::{Deserialize, Serialize};

/// The listener in each network for connections that go through the agent's proxy. No protocol has its port.
pub const PROXY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 77, 0, 1), 4);
/// A port without a listener, which refuses connections.
pub const CLOSED: SocketAddrV4 = SocketAddrV4::new(*PROXY.ip(), 6);
/// The most targets in all rules of one service. Each takes up to 480 bytes of a transaction of nftables.
pub const SERVICE_TARGETS_MAX: usize = 768;

/// The rules of each service's address.
pub type ServiceTable = BTreeMap<Ipv4Addr, Vec<ServiceRule>>;

/// An address with the length of its network's prefix, as in `10.0.0.7/16`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The number of bits that all addresses of its network share.
    pub prefix_length: u8,
}

impl InterfaceAddress {
    /// Returns the mask of its network.
    pub fn mask(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(!u32::MAX.checked_shr(self.prefix_length.into()).unwrap_or(0))
    }

    /// Returns true if an address is in its network.
    pub fn contains(self, other: Ipv4Addr) -> bool {
        other & self.mask() == self.address & self.mask()
    }
}

/// The settings of an allocation's network.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSettings {
    /// The address of the TUN device, with the prefix of the cluster's range; none for no device. It never changes.
    pub device: Option<InterfaceAddress>,
    /// The ports that accept connections over the engine's own network.
    pub published: Vec<PublishedPort>,
    /// No connection and no DNS query leaves over the engine's own network.
    pub is_internal: bool,
    /// The engine's network is switched off for good.
    pub is_disconnected: bool,
    /// The domains whose names are never forwarded to other resolvers.
    pub own_domains: Vec<String>,
    /// The domains that the tasks append to short names, before those of the machine.
    pub search_domains: Vec<String>,
}

/// A port of a container that the engine publishes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PublishedPort {
    /// Its protocol.
    pub protocol: PortProtocol,
    /// Its number in the container.
    pub port: u16,
    /// It is published on a loopback address, so it is not for other containers.
    pub is_loopback: bool,
}

/// A rule for new connections to a service's address. The first one that matches applies.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRule {
    /// Their protocol; none for all, which includes ICMP.
    pub protocol: Option<PortProtocol>,
    /// Their port, which needs a protocol; none for all.
    pub port: Option<u16>,
    /// Their destinations, in turn. Without any, the first packet is dropped, so that the client tries again.
    pub targets: Vec<ServiceTarget>,
}

/// A destination of a service's connections.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ServiceTarget {
    /// Its address.
    pub address: Ipv4Addr,
    /// Its port; none for the one that the client has dialled.
    pub port: Option<u16>,
}

/// The names and services that an allocation sees.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkTables {
    /// The addresses of each name, which is in lower case and has no dot at its end.
    pub names: BTreeMap<String, Vec<Ipv4Addr>>,
    /// The rules of each service's address.
    pub services: BTreeMap<Ipv4Addr, Vec<ServiceRule>>,
}

/// The difference between two [`NetworkTables`]. An entry without a value is deleted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableChange {
    /// The names that have changed.
    pub names: BTreeMap<String, Option<Vec<Ipv4Addr>>>,
    /// The services that have changed.
    pub services: BTreeMap<Ipv4Addr, Option<Vec<ServiceRule>>>,
}

impl NetworkTables {
    /// Returns the change that turns these tables into `next`.
    pub fn change_to(&self, next: &Self) -> TableChange {
        TableChange {
            names: difference(&self.names, &next.names),
            services: difference(&self.services, &next.services),
        }
    }
}

fn difference<K: Ord + Clone, V: PartialEq + Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeMap<K, Option<V>> {
    let changed = new.iter().filter(|(key, value)| old.get(key) != Some(value));
    let deleted = old.keys().filter(|key| !new.contains_key(key));
    let changed = changed.map(|(key, value)| (key.clone(), Some(value.clone())));
    changed.chain(deleted.map(|key| (key.clone(), None))).collect()
}

/// A holder's description of itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HolderStatus {
    /// The version of its protocol.
    pub version: u32,
    /// The host name of its containers.
    pub hostname: String,
    /// The `resolv.conf` that the engine has written for it.
    pub resolv_conf: String,
    /// The settings that it has applied last.
    pub settings: Option<NetworkSettings>,
}
