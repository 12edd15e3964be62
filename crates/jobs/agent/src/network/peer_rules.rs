//! The rules that send connections for other groups to the agent's listener, inside an allocation's network.
//!
//! The kernel rewrites the destination, so one listener serves every name and port, and the containers can listen on the same
//! ports themselves. Rejected: a listener for each port, which excludes a container's own on `0.0.0.0`.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use revoada_scheduler::PortProtocol;
use serde::{Deserialize, Serialize};

use super::nftables::{ChainHook, NftRule, NftTransaction, TableFamily, open_netfilter};

/// The listener for connections to allocations without an address. No protocol has its port.
pub(super) const PROXY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 77, 0, 1), 4);
/// A port without a listener, which refuses connections.
pub(super) const CLOSED: SocketAddrV4 = SocketAddrV4::new(*PROXY.ip(), 6);
/// The most rules that fit into one message with the default size of socket buffers.
pub(super) const RULES_MAX: usize = 1_000;
/// The name of the table, and of its chain.
const NAME: &str = "revoada";

/// The fate of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum PeerVerdict {
    /// The agent gets it.
    Forward,
    /// Its first packet is dropped, so that the client's kernel tries again.
    Delay,
    /// It is refused.
    Refuse,
}

/// A rule for TCP connections. The first one that matches applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct PeerRule {
    /// Their destination.
    pub address: Ipv4Addr,
    /// Their port; none for all.
    pub port: Option<u16>,
    /// Their fate.
    pub verdict: PeerVerdict,
}

/// Replaces the rules of this thread's network, all at once. Connections that exist stay.
pub(super) fn replace(rules: &[PeerRule]) -> io::Result<()> {
    let mut transaction = NftTransaction::new(TableFamily::Ipv4, NAME);
    transaction.reset_chain(NAME, Some(ChainHook::OutputNat));
    // The kernel tracks connections, and so looks at this chain, only while some rule rewrites them. This one changes nothing.
    let anchor = PeerRule {
        address: *CLOSED.ip(),
        port: Some(CLOSED.port()),
        verdict: PeerVerdict::Refuse,
    };
    for rule in rules.iter().chain([&anchor]) {
        let matching = NftRule::default().destination(rule.address);
        let matching = matching.protocol(PortProtocol::Tcp).port(rule.port);
        let complete = match rule.verdict {
            PeerVerdict::Forward => matching.translate(*PROXY.ip(), Some(PROXY.port())),
            PeerVerdict::Refuse => matching.translate(*CLOSED.ip(), Some(CLOSED.port())),
            PeerVerdict::Delay => matching.discard(),
        };
        transaction.add_rule(NAME, complete);
    }
    transaction.commit(&open_netfilter()?)
}
