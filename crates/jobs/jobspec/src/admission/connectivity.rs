//! Validates the networks that a group joins.

use std::collections::BTreeSet;

use revoada_scheduler::limits::{GROUP_NETWORKS_MAX, NETWORK_ALIASES_MAX};
use revoada_scheduler::{GroupConnectivity, is_host_name};

use super::JobFindings;

pub(super) fn check_connectivity(connectivity: &GroupConnectivity, found: &mut JobFindings) {
    found.require(
        connectivity.networks.len() <= GROUP_NETWORKS_MAX,
        format_args!("A group may join at most {GROUP_NETWORKS_MAX} networks"),
    );
    let mut seen = BTreeSet::new();
    for network in &connectivity.networks {
        let name = &network.name;
        found.require(seen.insert(name), format_args!("Network {name:?} is listed twice"));
        found.require(
            network.aliases.len() <= NETWORK_ALIASES_MAX,
            format_args!("Network {name:?} has more than {NETWORK_ALIASES_MAX} aliases"),
        );
        for name in network.aliases.iter().chain([name]) {
            found.require(
                is_host_name(name),
                format_args!("Network or alias {name:?} may contain only letters, digits, ., - and _"),
            );
        }
    }
}
