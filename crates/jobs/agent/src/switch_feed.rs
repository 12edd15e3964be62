//! Keeps the table of the node's switch equal to the node's view: which address is on which node, and in which networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use revoada_scheduler::{NetworkEndpoint, NetworkView, WorkId};
use revoada_switch::{Endpoint, PeerId};

use crate::allocation::AgentShared;

/// The clause about a node whose containers have no addresses for lack of the device.
const WITHOUT_TUN: &str =
    "cannot use /dev/net/tun, so its containers reach services only over TCP, through the node's proxy";

fn of_allocation(endpoint: &NetworkEndpoint) -> Option<(Ipv4Addr, Endpoint)> {
    let networks = endpoint
        .network_keys()
        .map(|key| format!("{}/{}", key.namespace, key.name));
    let entry = Endpoint {
        node: PeerId(endpoint.node.0),
        networks: networks.collect(),
        is_ingress: false,
    };
    Some((endpoint.address?, entry))
}

fn of_gateway(node: WorkId, address: Ipv4Addr) -> (Ipv4Addr, Endpoint) {
    let entry = Endpoint {
        node: PeerId(node.0),
        networks: BTreeSet::new(),
        is_ingress: true,
    };
    (address, entry)
}

/// Returns the addresses that differ between two views, each with its new entry if it has one.
fn changed_entries(old: &NetworkView, new: &NetworkView) -> BTreeMap<Ipv4Addr, Option<Endpoint>> {
    let change = new.changes_since(old);
    let changed = change.endpoints.iter().map(|one| &one.allocation);
    let vacated = changed
        .chain(&change.removed_endpoints)
        .filter_map(|id| old.endpoint(*id)?.address);
    let vacated = vacated.chain(change.gateways.iter().filter_map(|(node, _)| old.gateway_of(*node)));
    let gateways = change
        .gateways
        .iter()
        .filter_map(|(node, address)| Some(of_gateway(*node, (*address)?)));
    let taken = change
        .endpoints
        .iter()
        .filter_map(|one| of_allocation(one))
        .chain(gateways);
    let mut entries: BTreeMap<_, _> = vacated.map(|address| (address, None)).collect();
    entries.extend(taken.map(|(address, entry)| (address, Some(entry))));
    entries
}

/// Follows the view until it is dropped. Before there is one, the switch keeps the table that it has.
pub(crate) async fn feed_switch(agent: &AgentShared) {
    let Some(switch) = &agent.settings.switch else { return };
    let (mut views, mut known) = (agent.network.subscribe(), None::<Arc<NetworkView>>);
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        if view.range().is_some() {
            match &known {
                Some(old) => {
                    for (address, entry) in changed_entries(old, &view) {
                        switch.set_endpoint(address, entry);
                    }
                }
                None => {
                    let gateways = view.gateways().map(|(node, address)| of_gateway(node, address));
                    let present = view.endpoints().filter_map(|one| of_allocation(one));
                    switch.replace_endpoints(present.chain(gateways).collect());
                }
            }
            let lacks_tun = !agent.fingerprint.borrow().has_tun();
            let suffers = lacks_tun && view.endpoints_on(agent.settings.node).any(|one| one.address.is_none());
            switch.set_problem("tun", suffers.then(|| WITHOUT_TUN.to_owned()));
            known = Some(view);
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}
