//! Keeps the settings and tables of one holder equal to its allocation's part of the node's view.
//!
//! A change of the view costs nothing for the holders of other networks, and those of the same network get only the difference.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use revoada_holder::protocol::HolderRequest;
use revoada_holder::tables::{InterfaceAddress, NetworkSettings, NetworkTables, PublishedPort, TableChange};
use revoada_scheduler::{AllocationNetwork, CLUSTER_DOMAIN, NamespacedName, NetworkView, PortProtocol};
use tokio::time::Instant;

use super::held_services::HeldServices;
use super::service_rules::ServiceDirectory;
use crate::task::AllocationContext;

/// The state that a holder has got from this agent. After an error, begin with a new one.
#[derive(Default)]
pub(super) struct ViewFollower {
    /// The revision of the allocation's networks.
    revision: Option<u64>,
    settings: Option<NetworkSettings>,
    tables: Option<NetworkTables>,
    /// The addresses of the allocations in its networks.
    neighbors: BTreeSet<Ipv4Addr>,
    held: HeldServices,
}

impl ViewFollower {
    /// Returns true once the holder has got its tables.
    pub fn has_begun(&self) -> bool {
        self.tables.is_some()
    }

    /// Returns the time at which an update is due although the view has not changed.
    pub fn next_update(&self) -> Option<Instant> {
        self.held.next_end()
    }

    /// Sends a holder what has changed, and returns the new directory for the proxy if anything may have.
    ///
    /// A view that lacks the allocation's network changes nothing, so the holder keeps its tables.
    pub async fn update(
        &mut self,
        socket: &Path,
        of: &AllocationContext,
        view: &Arc<NetworkView>,
    ) -> io::Result<Option<ServiceDirectory>> {
        let (allocation, job) = (&of.allocation, &of.version.job);
        // The copy for a one-off command has a group of its own, but the networks of its model.
        let group = job.group(&allocation.group).unwrap_or(&of.group);
        let revision = Some(view.revision_for(job, group));
        let now = Instant::now();
        if revision == self.revision && self.next_update().is_none_or(|due| now < due) {
            return Ok(None);
        }
        let Some(mut network) = view.allocation_network(allocation, job) else {
            self.held = HeldServices::default();
            return Ok(None);
        };
        self.held.hold(&mut network.routes, now);
        let attachments = job.networks_of(group);
        let settings = settings_of(of, &network, attachments.iter().all(|one| one.internal));
        if self.settings.as_ref() != Some(&settings) {
            HolderRequest::Configure(settings.clone()).send(socket).await?;
            self.settings = Some(settings);
        }
        let directory = ServiceDirectory::new(allocation.address.is_some(), network.routes, Arc::clone(view));
        let tables = NetworkTables {
            names: network.names,
            services: directory.rules(allocation.id.0 as usize),
        };
        match self.tables.as_ref().map(|old| old.change_to(&tables)) {
            Some(change) if change == TableChange::default() => {}
            Some(change) => drop(HolderRequest::Change(change).send(socket).await?),
            None => drop(HolderRequest::Replace(tables.clone()).send(socket).await?),
        }
        let mut neighbors = BTreeSet::new();
        for attachment in &attachments {
            let members = view.endpoints_in(&NamespacedName::new(&job.namespace, &attachment.name));
            neighbors.extend(members.filter_map(|endpoint| endpoint.address));
        }
        let is_other = |address: &Ipv4Addr| allocation.address.is_some_and(|own| own != *address);
        let ended: Vec<Ipv4Addr> = self
            .neighbors
            .difference(&neighbors)
            .copied()
            .filter(is_other)
            .collect();
        if !ended.is_empty()
            && let Err(error) = HolderRequest::Abort(ended).send(socket).await
        {
            tracing::debug!(allocation = %allocation.id, %error, "cannot abort the connections to ended allocations");
        }
        (self.revision, self.tables, self.neighbors) = (revision, Some(tables), neighbors);
        Ok(Some(directory))
    }
}

/// Returns the settings of an allocation's holder. `stays_internal` is true if its own job declares all its networks internal.
fn settings_of(of: &AllocationContext, network: &AllocationNetwork, stays_internal: bool) -> NetworkSettings {
    let mut published = Vec::new();
    for port in &of.allocation.ports {
        let protocols = [PortProtocol::Tcp, PortProtocol::Udp].into_iter();
        published.extend(protocols.filter(|it| port.has_protocol(*it)).map(|protocol| {
            PublishedPort {
                protocol,
                port: if port.to == 0 { port.value } else { port.to },
                is_loopback: port
                    .host_ip
                    .parse()
                    .is_ok_and(|ip: IpAddr| ip.is_ipv4() && ip.is_loopback()),
            }
        }));
    }
    let device = of.allocation.address.map(|address| InterfaceAddress {
        address,
        prefix_length: network.range.prefix_bits(),
    });
    let namespace = of.version.job.namespace.to_ascii_lowercase();
    let of_pod = of
        .group
        .pod_identity()
        .map(|_| format!("{namespace}.svc.{CLUSTER_DOMAIN}"));
    NetworkSettings {
        device,
        is_internal: network.is_internal,
        is_disconnected: stays_internal && device.is_some() && published.is_empty(),
        published,
        own_domains: vec![CLUSTER_DOMAIN.to_owned()],
        search_domains: Vec::from_iter(of_pod),
    }
}
