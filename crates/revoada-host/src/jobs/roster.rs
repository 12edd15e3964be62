//! The nodes of the cluster, as the jobs of a member and those of an untrusted node see them.

use std::net::SocketAddr;
use std::sync::Arc;

use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::roles::MemberLiveness;
use revoada_core::roles::QuarantinedBy;
use revoada_jobs::{JobsMember, WorkId, WorkRoster, WorkStanding};
use revoada_mesh::addresses::{AddressBook, OwnAddress};
use revoada_mesh::consensus::Consensus;
use revoada_mesh::membership::GossipView;
use revoada_mesh::transport::NodeTransport;
use revoada_node::directory::StoredDirectory;
use revoada_node::member::ClusterMember;
use revoada_node::untrusted::UntrustedNode;
use revoada_node::untrusted_peers::UntrustedPeers;
use tokio::sync::watch;

use super::present::{AgentPlace, NodeJobs};
use crate::boot::BootError;
use crate::config::NodeConfig;

pub(super) struct MemberRoster {
    me: NodeId,
    consensus: Consensus,
    address: Arc<OwnAddress>,
    book: Arc<AddressBook>,
    untrusted: Arc<UntrustedPeers>,
    /// The members, for a node that receives no log.
    directory: Arc<StoredDirectory>,
    initial: Vec<(NodeId, String)>,
    view: watch::Receiver<GossipView>,
}

impl MemberRoster {
    pub fn new(
        member: &ClusterMember,
        cluster_file: &ClusterFile,
        directory: Arc<StoredDirectory>,
        view: watch::Receiver<GossipView>,
    ) -> Self {
        let initial = cluster_file.initial_members().iter();
        Self {
            me: member.key().id(),
            consensus: member.consensus().clone(),
            address: member.address().clone(),
            book: member.book().clone(),
            untrusted: member.untrusted().clone(),
            directory,
            initial: initial.map(|(id, initial)| (*id, initial.name.clone())).collect(),
            view,
        }
    }
}

impl WorkRoster for MemberRoster {
    fn leader(&self) -> Option<NodeId> {
        self.consensus.leader()
    }

    fn trusted(&self) -> Vec<NodeId> {
        let mut members: Vec<NodeId> = self
            .consensus
            .read(|state| state.roles().members().map(|record| record.id).collect());
        if members.is_empty() {
            members.extend(self.view.borrow().keys());
        }
        members
    }

    fn nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.trusted();
        self.consensus
            .read(|state| nodes.extend(state.untrusted().nodes().map(|record| record.id)));
        nodes
    }

    fn standing(&self, node: &NodeId) -> Option<WorkStanding> {
        let unlisted = |name| WorkStanding {
            name,
            trusted: true,
            cordoned: false,
        };
        let recorded = self.consensus.read(|state| {
            if let Some(record) = state.untrusted().get(node) {
                return Some(Some(WorkStanding {
                    name: record.name.clone(),
                    trusted: false,
                    cordoned: record.is_drained,
                }));
            }
            let record = state.roles().get(node)?;
            let is_quarantined = record
                .quarantined
                .as_ref()
                .is_some_and(|by| by.by == QuarantinedBy::Operator);
            Some(record.is_member().then(|| WorkStanding {
                cordoned: record.drained || record.leaving || is_quarantined,
                ..unlisted(record.name.clone())
            }))
        });
        recorded.unwrap_or_else(|| {
            let initial = || {
                self.initial
                    .iter()
                    .find(|(id, _)| id == node)
                    .map(|(_, name)| name.clone())
            };
            self.directory.name(node).or_else(initial).map(unlisted)
        })
    }

    fn address(&self, node: &NodeId) -> Option<SocketAddr> {
        if *node == self.me {
            return Some(self.address.get());
        }
        let recorded = || {
            self.consensus
                .read(|state| state.roles().get(node)?.location.address.parse().ok())
        };
        let untrusted = || {
            self.consensus
                .read(|state| self.untrusted.address(state.untrusted().get(node)?))
        };
        self.book.address(node).or_else(recorded).or_else(untrusted)
    }

    fn members(&self) -> Vec<JobsMember> {
        let (leader, view) = (self.leader(), self.view.borrow().clone());
        let describe = |id: NodeId| {
            let seen = view.get(&id);
            Some(JobsMember {
                id: WorkId::of_bytes(id.as_bytes()),
                name: self.standing(&id)?.name,
                address: self.address(&id)?,
                datacenter: String::new(),
                version: seen
                    .map_or(revoada_node::VERSION, |seen| &seen.facts.version)
                    .to_owned(),
                is_alive: id == self.me || seen.is_some_and(|seen| seen.membership == MemberLiveness::Alive),
                is_voter: self.consensus.votes(&id),
                is_leader: leader == Some(id),
            })
        };
        self.trusted().into_iter().filter_map(describe).collect()
    }
}

/// The members, as an untrusted node knows them. It knows no other untrusted node.
struct UntrustedRoster(Arc<UntrustedNode>);

impl WorkRoster for UntrustedRoster {
    /// The leader that a member has named may be seconds old, so the heartbeats find it by redirection.
    fn leader(&self) -> Option<NodeId> {
        None
    }

    fn trusted(&self) -> Vec<NodeId> {
        self.0.contacts(|contacts| contacts.replicas.iter().copied().collect())
    }

    fn standing(&self, node: &NodeId) -> Option<WorkStanding> {
        Some(WorkStanding {
            name: self.0.member_name(node)?,
            trusted: true,
            cordoned: false,
        })
    }

    fn address(&self, node: &NodeId) -> Option<SocketAddr> {
        self.0.contacts(|contacts| contacts.addresses.get(node).copied())
    }
}

impl NodeJobs {
    /// Starts the agent of an untrusted node, which never leads and serves no API.
    pub async fn start_untrusted(
        config: &NodeConfig,
        cluster: revoada_core::Digest,
        region: &str,
        address: &OwnAddress,
        upstreams: super::MirroredRegistries,
        node: Arc<UntrustedNode>,
        transport: Arc<NodeTransport>,
    ) -> Result<Self, BootError> {
        let place = AgentPlace {
            config,
            site: config.site(None),
            cluster,
            region,
            address: address.get().ip(),
            transport,
            roster: Arc::new(UntrustedRoster(node)),
            upstreams,
        };
        Self::start_agent(place, None).await
    }
}
