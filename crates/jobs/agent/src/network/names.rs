//! The names by which the groups of a job reach each other, for holders that were started before feature level 7.
//!
//! Each group has a loopback address that follows from its name, so it stays the same wherever the group runs, and a client may
//! cache it for ever. The names are in the hosts files, and all connections go through the proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use revoada_scheduler::{JobSpec, META_ALIASES, NodeAssignment, PeerAllocation, WorkId};

use super::forward::{ProxyDirectory, ProxyTarget};
use super::holder::PORTS_MAX;
use super::peer_rules::{PROXY, PeerRule, PeerVerdict, RULES_MAX};
use crate::containers::arguments::is_host_name;
use crate::task::AllocationContext;

/// A group of the job, as an allocation sees it.
#[derive(Debug, Default)]
struct NamedGroup {
    /// Its name, and then its aliases.
    names: Vec<String>,
    /// It is the allocation's own, whose address leads to the allocation itself.
    is_own: bool,
    /// Its allocations that have not ended.
    replicas: Vec<PeerAllocation>,
}

/// The groups of an allocation's job, by their addresses.
#[derive(Debug, Default)]
pub(crate) struct GroupDirectory(BTreeMap<Ipv4Addr, NamedGroup>);

impl GroupDirectory {
    /// Collects the groups of the job's newest version that the node has, and those that run.
    pub fn of(of: &AllocationContext, assignment: &NodeAssignment) -> Self {
        let key = &of.allocation.job;
        let is_own_job = |job: &JobSpec| job.id == key.name && job.namespace == key.namespace;
        let versions = assignment.jobs.iter().filter(|version| is_own_job(&version.job));
        let newest = versions.max_by_key(|version| version.indexes.create);
        let job = &newest.unwrap_or(&of.version).job;
        let mut groups: BTreeMap<&str, NamedGroup> = BTreeMap::new();
        for group in &job.task_groups {
            let aliases = group.meta.get(META_ALIASES).map_or("", String::as_str).split(',');
            groups.entry(&group.name).or_default().names = aliases.map(|name| name.trim().to_owned()).collect();
        }
        for peer in assignment
            .peers
            .iter()
            .filter(|peer| peer.job == *key && !peer.status.is_terminal())
        {
            groups.entry(&peer.group).or_default().replicas.push(peer.clone());
        }
        groups.entry(&of.group.name).or_default().is_own = true;
        let mut directory = Self::default();
        for (name, mut group) in groups.into_iter().take(RULES_MAX) {
            group.names.insert(0, name.to_owned());
            group.names.retain(|name| is_host_name(name));
            directory.0.insert(directory.free_address(name), group);
        }
        directory
    }

    fn free_address(&self, name: &str) -> Ipv4Addr {
        let [a, b, ..] = PROXY.ip().octets();
        let mut hash = blake3::hash(name.as_bytes());
        loop {
            let [c, d, ..] = *hash.as_bytes();
            let address = Ipv4Addr::new(a, b, c, d);
            if c != 0 && !self.0.contains_key(&address) {
                return address;
            }
            hash = blake3::hash(hash.as_bytes());
        }
    }

    /// Returns their lines of a hosts file.
    pub fn hosts(&self) -> String {
        let named = self.0.iter().filter(|(_, group)| !group.names.is_empty());
        named
            .map(|(address, group)| format!("{address}\t{}\n", group.names.join(" ")))
            .collect()
    }

    /// Returns the rules for connections to the other groups.
    ///
    /// Only ports with a listener accept connections, because scripts wait for a database by connecting to it. A group that has
    /// not opened any port yet is about to, so its clients wait.
    pub fn rules(&self) -> Vec<PeerRule> {
        let others = || self.0.iter().filter(|(_, group)| !group.is_own);
        // A group with more ports than its share of the rules gets all connections.
        let share = (RULES_MAX / others().count().max(1)).min(PORTS_MAX);
        let mut rules = Vec::new();
        for (&address, group) in others() {
            let ports: BTreeSet<u16> = group
                .replicas
                .iter()
                .flat_map(|peer| &peer.listening)
                .copied()
                .collect();
            let mut add = |port, verdict| rules.push(PeerRule { address, port, verdict });
            if ports.len() >= share {
                add(None, PeerVerdict::Forward);
            } else if ports.is_empty() && !group.replicas.is_empty() {
                add(None, PeerVerdict::Delay);
            } else {
                ports.into_iter().for_each(|port| add(Some(port), PeerVerdict::Forward));
                add(None, PeerVerdict::Refuse);
            }
        }
        rules
    }

    /// Returns the allocations to try for a connection: the ready ones first, beginning with another at each `turn`.
    pub fn targets(&self, address: Ipv4Addr, port: u16, turn: usize) -> Vec<WorkId> {
        let replicas = self.0.get(&address).map_or(&[][..], |group| &group.replicas);
        let listens = |peer: &&PeerAllocation| peer.listening.contains(&port) || peer.listening.len() >= PORTS_MAX;
        let mut targets = Vec::new();
        for is_ready in [true, false] {
            let peers = replicas.iter().filter(listens).filter(|peer| peer.ready == is_ready);
            let mut ids: Vec<WorkId> = peers.map(|peer| peer.id).collect();
            let first = turn.checked_rem(ids.len()).unwrap_or(0);
            ids.rotate_left(first);
            targets.extend(ids);
        }
        targets
    }
}

impl ProxyDirectory for GroupDirectory {
    fn destinations(&self, dialled: SocketAddrV4, turn: usize) -> Vec<ProxyTarget> {
        let (port, allocations) = (dialled.port(), self.targets(*dialled.ip(), dialled.port(), turn));
        allocations
            .into_iter()
            .map(|allocation| ProxyTarget { allocation, port })
            .collect()
    }

    fn has_replica(&self, service: Ipv4Addr, id: WorkId) -> bool {
        let group = self.0.get(&service);
        group.is_some_and(|group| group.replicas.iter().any(|peer| peer.id == id))
    }
}
