//! The nodes of the cluster, as the jobs of a trusted node see them.

use std::net::SocketAddr;
use std::sync::Arc;

use revoada_attest::NodeId;
use revoada_core::genesis::Genesis;
use revoada_core::roles::MemberLiveness;
use revoada_core::roles::QuarantinedBy;
use revoada_jobs::{JobsMember, WorkId, WorkRoster, WorkStanding};
use revoada_mesh::addresses::{AddressBook, OwnAddress};
use revoada_mesh::consensus::Consensus;
use revoada_mesh::membership::GossipView;
use revoada_node::joining::directory::StoredDirectory;
use revoada_node::member::ClusterMember;
use tokio::sync::watch;

pub(super) struct MemberRoster {
    me: NodeId,
    consensus: Consensus,
    address: Arc<OwnAddress>,
    book: Arc<AddressBook>,
    /// The members, for a node that receives no log.
    directory: Arc<StoredDirectory>,
    initial: Vec<(NodeId, String)>,
    view: watch::Receiver<GossipView>,
}

impl MemberRoster {
    pub fn new(
        member: &ClusterMember,
        genesis: &Genesis,
        directory: Arc<StoredDirectory>,
        view: watch::Receiver<GossipView>,
    ) -> Self {
        let initial = genesis.founders().iter();
        Self {
            me: member.key().id(),
            consensus: member.consensus().clone(),
            address: member.address().clone(),
            book: member.book().clone(),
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

    fn standing(&self, node: &NodeId) -> Option<WorkStanding> {
        let unlisted = |name| WorkStanding {
            name,
            trusted: true,
            cordoned: false,
        };
        let recorded = self.consensus.read(|state| {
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
        self.book.address(node).or_else(recorded)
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
