//! The Raft group as etcd's API shows it: members with 64-bit ids.

mod by_role;
#[cfg(test)]
mod pinned;
mod traffic;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::limits;
use revoada_core::machine::ReplicatedState;
use revoada_core::roster::RosterMember;
use revoada_mesh::addresses::OwnAddress;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::membership::{GossipView, NodeFacts};
use revoada_mesh::runtime::{Runtime, Tokio};
use revoada_node::roster::{self, RosterAccess, RosterChangeRequest};
use revoada_store::{
    ClusterAdmin, GroupChange, GroupChangeError, GroupChanged, GroupMember, GroupMemberState, GroupMetrics,
    MoveLeaderError, RaftGroup,
};
use tokio::sync::watch;

use crate::roster::EtcdMemberSettings;
pub(crate) use traffic::GroupCounters;

/// The group of one node.
pub(crate) struct NodeRaftGroup<R: Runtime = Tokio> {
    pub me: NodeId,
    pub address: Arc<OwnAddress>,
    pub cluster_file: Arc<ClusterFile>,
    pub consensus: Consensus<R>,
    pub view: watch::Receiver<GossipView<R>>,
    pub facts: watch::Receiver<NodeFacts>,
    /// Changes roles, if the topology decides who votes.
    pub admin: Arc<dyn ClusterAdmin>,
    /// Changes the member list, if clients add and remove members as in etcd.
    pub by_name: Option<ByName<R>>,
    /// For metrics.
    pub counters: GroupCounters,
}

/// Access to a member list that clients change, as in etcd.
pub(crate) struct ByName<R: Runtime = Tokio> {
    /// Decides about changes while this node leads.
    pub access: RosterAccess<R>,
    /// This member's id.
    pub id: u64,
    /// Ids of the members that it was introduced to, itself included. The committed member list is empty until a member
    /// has created it.
    introduced: BTreeMap<NodeId, u64>,
    /// The token of its group.
    pub token: String,
    /// See [`crate::EtcdMemberSettings`].
    pub strict: bool,
    /// See [`crate::EtcdMemberSettings`].
    pub learners_max: usize,
}

impl<R: Runtime> ByName<R> {
    pub fn of(member: &EtcdMemberSettings, access: RosterAccess<R>) -> Self {
        let members = member.pins.members.iter();
        let introduced = members.filter_map(|member| Some((member.node?, member.id)));
        Self {
            access,
            id: member.pins.id,
            introduced: introduced.collect(),
            token: member.pins.token.clone(),
            strict: member.strict,
            learners_max: member.learners_max,
        }
    }
}

/// Derives a 64-bit id from the first bytes of a key or a digest. No id is 0.
fn number(bytes: &[u8]) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&bytes[..8]);
    u64::from_be_bytes(first).max(1)
}

impl<R: Runtime> NodeRaftGroup<R> {
    /// Counts the leader changes that this node sees. Logs each of them in etcd's words, which scripts wait for. Runs
    /// until consensus stops.
    pub async fn count_leaders(self: Arc<Self>) {
        let mut leader = None;
        loop {
            // Subscribed before reading, so that no change is missed.
            let changed = self.consensus.changes();
            let view = self.consensus.view();
            if view.stopped.is_some() {
                return;
            }
            if let Some(elected) = view.leader.filter(|_| view.leader != leader) {
                leader = view.leader;
                self.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
                let (me, number, term) = (self.number_of(&self.me), self.number_of(&elected), view.term);
                let name = self.consensus.name_of(&elected);
                tracing::info!(name, "raft.node: {me:x} elected leader {number:x} at term {term}");
            }
            changed.await;
        }
    }

    /// Returns the member id of a node: the one in the member list, if there is a list, or else the one that follows
    /// from its key.
    fn number_of(&self, id: &NodeId) -> u64 {
        let member = self.by_name.as_ref().and_then(|by_name| {
            let known = |state: &ReplicatedState| state.roles().roster.of_node(id).map(|member| member.id);
            let known = self.consensus.read(known);
            known.or_else(|| by_name.introduced.get(id).copied())
        });
        member.unwrap_or_else(|| number(id.as_bytes()))
    }

    /// Returns the voters and the learners.
    fn nodes(&self) -> Vec<GroupMember> {
        let raft = self.consensus.view();
        let nodes = raft.voters.union(&raft.learners);
        let mut members: Vec<_> = nodes.map(|node| self.member(node)).collect();
        members.sort_by_key(|member| member.id);
        members
    }

    /// A node as a member.
    fn member(&self, node: &NodeId) -> GroupMember {
        let url = if *node == self.me {
            self.facts.borrow().etcd_url.clone()
        } else {
            let view = self.view.borrow();
            view.get(node)
                .map_or_else(String::new, |peer| peer.facts.etcd_url.clone())
        };
        GroupMember {
            id: number(node.as_bytes()),
            name: self.consensus.name_of(node),
            peer_urls: self
                .address_of(node)
                .iter()
                .map(|address| format!("https://{address}"))
                .collect(),
            client_urls: Some(url).into_iter().filter(|url| !url.is_empty()).collect(),
            learner: !self.consensus.view().voters.contains(node),
        }
    }

    /// Returns the address under which a node is reached, if gossip has ever reported it.
    fn address_of(&self, node: &NodeId) -> Option<SocketAddr> {
        if *node == self.me {
            return Some(self.address.get());
        }
        self.view.borrow().get(node).map(|peer| peer.address)
    }

    /// Returns the committed member list.
    fn members_by_name(&self) -> Vec<GroupMember> {
        let roles = self.consensus.read(|state| state.roles().clone());
        roles.roster.members().cloned().map(shown).collect()
    }
}

fn shown(member: RosterMember) -> GroupMember {
    GroupMember {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        learner: member.learner,
    }
}

#[async_trait]
impl<R: Runtime> RaftGroup for NodeRaftGroup<R> {
    fn term(&self) -> u64 {
        self.consensus.term()
    }

    fn is_asked_learner(&self) -> bool {
        // For clients, a member that was added as a voter and is still catching up is no learner.
        self.by_name.as_ref().is_some_and(|by_name| {
            let roles = self.consensus.read(|state| state.roles().clone());
            roles.roster.get(by_name.id).is_some_and(|member| member.learner)
        })
    }

    fn is_declared(&self) -> bool {
        self.by_name.is_none()
    }

    fn standing(&self) -> GroupMemberState {
        let raft = self.consensus.view();
        GroupMemberState {
            cluster: number(self.cluster_file.digest().as_bytes()),
            member: self
                .by_name
                .as_ref()
                .map_or_else(|| number(self.me.as_bytes()), |by_name| by_name.id),
            term: raft.term,
            leader: raft.leader.as_ref().map(|leader| self.number_of(leader)),
            last_index: raft.last_index,
            applied_index: raft.applied,
            learner: match &self.by_name {
                Some(_) => self.is_asked_learner(),
                None => !raft.voters.contains(&self.me),
            },
        }
    }

    fn figures(&self) -> GroupMetrics {
        GroupMetrics {
            leader_changes: self.counters.leader_changes.load(Ordering::Relaxed),
            committed_index: self.consensus.view().committed,
            syncs: self.consensus.log_stats().sync_times,
            peers: self.peer_metrics(),
            client_bytes: self.counters.clients.read(),
        }
    }

    fn members(&self) -> Vec<GroupMember> {
        if self.by_name.is_some() {
            return self.members_by_name();
        }
        self.nodes()
    }

    async fn move_leader(&self, to: u64) -> Result<(), MoveLeaderError> {
        let raft = self.consensus.view();
        if !raft.leads {
            return Err(MoveLeaderError::NotLeader);
        }
        let to = raft
            .voters
            .iter()
            .find(|id| self.number_of(id) == to)
            .ok_or(MoveLeaderError::NoVoter)?;
        if *to == self.me {
            return Ok(());
        }
        self.consensus
            .hand_over(*to)
            .await
            .map_err(|error| MoveLeaderError::Failed(error.to_string()))?;
        let follows = async {
            while self.consensus.view().leads {
                self.consensus.changes().await;
            }
        };
        let limit = Duration::from_millis(limits::LEADER_MOVES_MS_MAX);
        R::timeout(limit, follows)
            .await
            .map_err(|_| MoveLeaderError::Failed("the other member did not take over in time".to_owned()))
    }

    async fn change(&self, change: GroupChange) -> Result<GroupChanged, GroupChangeError> {
        let Some(by_name) = &self.by_name else {
            return self.request_role(change).await;
        };
        let asked = RosterChangeRequest {
            change,
            token: by_name.token.clone(),
            strict: by_name.strict,
            learners_max: by_name.learners_max,
        };
        let id = roster::ask(&by_name.access, asked).await?;
        let members = self.members_by_name();
        Ok(GroupChanged { id, members })
    }
}
