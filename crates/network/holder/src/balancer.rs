//! The addresses of services, which the client's own network translates to those of replicas.
//!
//! The server therefore sees the client's address, the switch knows nothing of services, and a connection survives every change
//! of the rules. Each service has a chain, and a map leads to it, so a change costs the same however many services there are.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

use revoada_scheduler::PortProtocol;

use crate::conntrack::{self, TrackedFlow};
use crate::dns_server::RESOLVER_LISTENER;
use crate::netlink::NetlinkSocket;
use crate::nftables::{ChainHook, NftRule, NftTransaction, TableFamily, protocol_number};
use crate::resolver_file::RESOLVER;
use crate::tables::{ServiceRule, ServiceTable};

/// The name of the table.
const TABLE: &str = "revoada-services";
/// The name of the map from addresses to chains.
const MAP: &str = "services";
/// The length from which on a transaction takes no further service. The default size of socket buffers allows 416 KiB.
const TRANSACTION_BYTES: usize = 32 << 10;

/// Creates the table, with the rules that lead DNS queries to the holder's listener.
pub(crate) fn prepare(socket: &NetlinkSocket) -> io::Result<()> {
    let mut transaction = NftTransaction::new(TableFamily::Ipv4, TABLE);
    transaction.add_map(MAP);
    transaction.reset_chain("output", Some(ChainHook::OutputNat));
    for protocol in [PortProtocol::Udp, PortProtocol::Tcp] {
        let query = NftRule::default().destination(*RESOLVER.ip()).protocol(protocol);
        let (query, listener) = (query.port(Some(RESOLVER.port())), RESOLVER_LISTENER);
        transaction.add_rule("output", query.translate(*listener.ip(), Some(listener.port())));
    }
    transaction.add_rule("output", NftRule::default().dispatch(MAP));
    transaction.commit(socket)
}

/// Changes services in the kernel and in `table`, each all at once. A service without rules is deleted.
pub(crate) fn apply(
    socket: &NetlinkSocket,
    table: &mut ServiceTable,
    changes: BTreeMap<Ipv4Addr, Option<Vec<ServiceRule>>>,
) -> io::Result<()> {
    let addresses: Vec<Ipv4Addr> = changes.keys().copied().collect();
    let mut changes = changes.into_iter().peekable();
    while changes.peek().is_some() {
        let (mut transaction, mut included) = (NftTransaction::new(TableFamily::Ipv4, TABLE), Vec::new());
        while let Some((address, rules)) = changes.next_if(|_| transaction.length_bytes() < TRANSACTION_BYTES) {
            let chain = address.to_string();
            match (&rules, table.contains_key(&address)) {
                (Some(rules), is_known) => {
                    transaction.reset_chain(&chain, None);
                    for rule in rules.iter().flat_map(in_turn) {
                        transaction.add_rule(&chain, rule);
                    }
                    if !is_known {
                        transaction.set_jump(MAP, address, Some(&chain));
                    }
                }
                (None, true) => {
                    transaction.set_jump(MAP, address, None);
                    transaction.delete_chain(&chain);
                }
                (None, false) => {}
            }
            included.push((address, rules));
        }
        transaction.commit(socket)?;
        for (address, rules) in included {
            match rules {
                Some(rules) => table.insert(address, rules),
                None => table.remove(&address),
            };
        }
    }
    if !addresses.is_empty() {
        let is_changed = |flow: &TrackedFlow| addresses.binary_search(flow.dialled.ip()).is_ok();
        // Without the module nf_conntrack_netlink, such flows end only when they fall silent.
        drop(conntrack::forget(socket, &|flow| {
            is_changed(flow) && is_stale(flow, table)
        }));
    }
    Ok(())
}

/// Returns a rule for each target. The first takes one connection in N, the next one in N − 1 of the others, and so on.
fn in_turn(rule: &ServiceRule) -> Vec<NftRule> {
    let matching = || match rule.protocol {
        Some(protocol) => NftRule::default().protocol(protocol).port(rule.port),
        None => NftRule::default(),
    };
    if rule.targets.is_empty() {
        return vec![matching().discard()];
    }
    let shares = (1..=u32::try_from(rule.targets.len()).unwrap_or(u32::MAX)).rev();
    let targets = rule.targets.iter().zip(shares);
    targets
        .map(|(target, share)| matching().every(share).translate(target.address, target.port))
        .collect()
}

/// Returns true if a flow to a service's address leads where no new one would. An open TCP connection may end in peace.
fn is_stale(flow: &TrackedFlow, table: &ServiceTable) -> bool {
    if flow.is_tcp() && flow.is_answered {
        return false;
    }
    let matches = |rule: &&ServiceRule| {
        rule.protocol.is_none_or(|it| protocol_number(it) == flow.protocol)
            && rule.port.is_none_or(|port| port == flow.dialled.port())
    };
    let rule = table.get(flow.dialled.ip()).into_iter().flatten().find(matches);
    let mut targets = rule.into_iter().flat_map(|rule| &rule.targets);
    !targets.any(|target| {
        target.address == *flow.server.ip() && target.port.unwrap_or(flow.dialled.port()) == flow.server.port()
    })
}
