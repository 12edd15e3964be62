//! The rules that close the engine's own network, on which all containers of a machine would reach each other.
//!
//! They name the engine's interfaces, and leave all others alone, so a container can still create a VPN device of its own.

use std::io;
use std::net::Ipv4Addr;

use revoada_scheduler::PortProtocol;
use revoada_switch::DEVICE_NAME;
use revoada_system::route_table::Ipv4Route;

use crate::netlink::NetlinkSocket;
use crate::nftables::{ChainHook, NftRule, NftTransaction, TableFamily};
use crate::tables::{InterfaceAddress, NetworkSettings};

/// The name of the table.
const TABLE: &str = "revoada-firewall";
/// The loopback addresses.
const LOOPBACK: InterfaceAddress = InterfaceAddress {
    address: Ipv4Addr::LOCALHOST,
    prefix_length: 8,
};
/// The interface of engines that have set no route of IPv4.
const USUAL_INTERFACE: &str = "eth0";

/// The network that the engine has given the holder.
pub(crate) struct EngineNetwork {
    /// Its interfaces: `eth0` on a bridge, `tap0` with slirp4netns, and the name of the machine's own with pasta.
    pub interfaces: Vec<String>,
    /// The address from which the machine's own connections come.
    gateway: Option<Ipv4Addr>,
}

impl EngineNetwork {
    /// Finds it in the routes that exist before any task has started.
    pub fn of(routes: &[Ipv4Route]) -> Self {
        let mut interfaces: Vec<String> = routes.iter().map(|route| route.interface.clone()).collect();
        interfaces.sort();
        interfaces.dedup();
        if interfaces.is_empty() {
            interfaces.push(USUAL_INTERFACE.to_owned());
        }
        let default = routes.iter().find(|route| route.destination.is_unspecified());
        Self {
            interfaces,
            gateway: default.map(|route| route.gateway),
        }
    }

    /// Replaces the rules, all at once.
    pub fn close(&self, settings: &NetworkSettings, socket: &NetlinkSocket) -> io::Result<()> {
        let mut transaction = NftTransaction::new(TableFamily::Both, TABLE);
        transaction.reset_chain("input", Some(ChainHook::Input));
        transaction.reset_chain("forward", Some(ChainHook::Forward));
        transaction.reset_chain("output", Some(ChainHook::Output));
        for interface in &self.interfaces {
            for rule in self.incoming(interface, settings) {
                transaction.add_rule("input", rule);
            }
            let bridging = NftRule::default().entering(interface).leaving(DEVICE_NAME);
            transaction.add_rule("forward", bridging.discard());
            if settings.is_internal {
                let leaving = || NftRule::default().leaving(interface);
                transaction.add_rule("forward", leaving().discard());
                transaction.add_rule("output", leaving().reply().accept());
                transaction.add_rule("output", neighbor_discovery(leaving()));
                // A connection that was translated to the agent's listener still has the interface of its first route.
                transaction.add_rule("output", leaving().ipv4().destination_in(LOOPBACK).accept());
                transaction.add_rule("output", leaving().reject());
            }
        }
        transaction.commit(socket)
    }

    fn incoming(&self, interface: &str, settings: &NetworkSettings) -> Vec<NftRule> {
        let entering = || NftRule::default().entering(interface);
        // Only the switch checks that an address of the cluster's range is the sender's own.
        let forged = settings
            .device
            .map(|range| entering().ipv4().source_in(range).discard());
        let mut rules = Vec::from_iter(forged);
        rules.extend([entering().established().accept(), neighbor_discovery(entering())]);
        for published in &settings.published {
            let rule = match self.gateway.filter(|_| published.is_loopback) {
                Some(address) => entering().ipv4().source_in(InterfaceAddress {
                    address,
                    prefix_length: 32,
                }),
                None => entering(),
            };
            rules.push(rule.protocol(published.protocol).port(Some(published.port)).accept());
        }
        // Software that announces this address should fail at once. A reset for a stray packet would end its connection.
        rules.extend([PortProtocol::Tcp, PortProtocol::Udp].map(|protocol| entering().beginning().refuse(protocol)));
        rules.push(entering().discard());
        rules
    }
}

/// Accepts the messages of ICMPv6 from router solicitation to neighbor advertisement (RFC 4861), without which IPv6 does not work.
fn neighbor_discovery(rule: NftRule) -> NftRule {
    rule.icmpv6_types(133, 136).accept()
}
