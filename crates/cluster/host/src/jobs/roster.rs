//! The nodes of the cluster, as the jobs of a member and those of an untrusted node see them.

use std::net::SocketAddr;
use std::sync::Arc;

use revoada_attest::NodeId;
use revoada_core::roles::MemberLiveness;
use revoada_jobs::{JobsMember, WorkId, WorkRoster};
use revoada_node::untrusted::UntrustedNode;
use revoada_rpc::{NodeRoster, NodeStanding};

use crate::rpc::MemberRoster;

impl WorkRoster for MemberRoster {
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

    fn witness(&self) -> Option<String> {
        (self.witness)()
    }
}

/// The members, as an untrusted node knows them. It knows no other untrusted node.
pub(crate) struct UntrustedRoster(pub Arc<UntrustedNode>);

impl NodeRoster for UntrustedRoster {
    /// The leader that a member has named may be seconds old, so the heartbeats find it by redirection.
    fn leader(&self) -> Option<NodeId> {
        None
    }

    fn trusted(&self) -> Vec<NodeId> {
        self.0.contacts(|contacts| contacts.replicas.iter().copied().collect())
    }

    fn standing(&self, node: &NodeId) -> Option<NodeStanding> {
        Some(NodeStanding {
            name: self.0.member_name(node)?,
            trusted: true,
            cordoned: false,
        })
    }

    fn address(&self, node: &NodeId) -> Option<SocketAddr> {
        self.0.contacts(|contacts| contacts.addresses.get(node).copied())
    }
}

impl WorkRoster for UntrustedRoster {}
