//! Changes of members by clients of etcd, in a cluster whose topology decides who votes. Each becomes the request that
//! an operator would make.
//!
//! Members are nodes of the cluster, identified by their keys. Promoting a member promotes the node, removing it drains
//! the node, and adding one restores the drained node with that URL. Rejected: admitting any node that listens on a URL
//! from a client. Its key would be trusted without an operator's approval.

use revoada_attest::NodeId;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::{AdminError, RoleRequest};
use revoada_store::{GroupChange, GroupChangeError, GroupChanged};

use super::{NodeRaftGroup, number};

impl<R: Runtime> NodeRaftGroup<R> {
    /// Makes the operator's request for a change. Returns when the request is committed, which is before the membership
    /// has changed.
    pub(super) async fn request_role(&self, change: GroupChange) -> Result<GroupChanged, GroupChangeError> {
        let (node, role_request) = match change {
            GroupChange::Promote { id } => (self.node(id)?, RoleRequest::Promote),
            GroupChange::Remove { id } => (self.node(id)?, RoleRequest::Drain),
            GroupChange::Add { peer_urls, .. } => (self.removed_at(&peer_urls)?, RoleRequest::Restore),
            GroupChange::Update { .. } => return Err(GroupChangeError::NotByClients),
        };
        if role_request == RoleRequest::Promote && self.consensus.view().voters.contains(&node) {
            return Err(GroupChangeError::NoLearner);
        }
        if role_request == RoleRequest::Drain {
            self.refuse_irreplaceable(node).await?;
        }
        let granted = self.admin.role_wish(&node.to_string(), role_request, false).await;
        let granted = granted.map_err(refused)?;
        if role_request == RoleRequest::Drain && granted.already.is_some() {
            return Err(GroupChangeError::Removed);
        }
        let id = number(node.as_bytes());
        let mut members = self.nodes();
        match role_request {
            RoleRequest::Drain => members.retain(|member| member.id != id),
            // It replicates as soon as the leader has planned again.
            RoleRequest::Restore if members.iter().all(|member| member.id != id) => members.push(self.member(&node)),
            _ => {}
        }
        Ok(GroupChanged { id, members })
    }

    /// Refuses to remove a voter that a drain would leave its vote: the client would believe that it is gone.
    async fn refuse_irreplaceable(&self, node: NodeId) -> Result<(), GroupChangeError> {
        let status = self.admin.status().await.map_err(refused)?;
        match status.nodes.iter().find(|seen| seen.id == node) {
            Some(seen) if status.is_irreplaceable_voter(seen) => Err(GroupChangeError::Refused(format!(
                "no live worker can replace {}: start, restore or add one first",
                seen.name
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the node with this member id, whether or not it replicates.
    fn node(&self, id: u64) -> Result<NodeId, GroupChangeError> {
        let node = self.consensus.read(|state| {
            let mut nodes = state.roles().members().map(|record| record.id);
            nodes.find(|node| number(node.as_bytes()) == id)
        });
        node.ok_or(GroupChangeError::NotFound)
    }

    /// Returns the drained node that has one of these URLs.
    fn removed_at(&self, urls: &[String]) -> Result<NodeId, GroupChangeError> {
        let here = |node: &NodeId| {
            self.address_of(node)
                .is_some_and(|address| is_of(urls, &address.to_string()))
        };
        let found = self.consensus.read(|state| {
            let record = state.roles().members().find(|record| here(&record.id))?;
            Some((record.id, record.name.clone(), record.is_fit()))
        });
        let Some((node, name, is_fit)) = found else {
            return Err(GroupChangeError::Refused(format!(
                "no node of this cluster has the URL {}: `member add` can only add a removed member again; add a \
                 new machine with `revoada join`",
                urls.join(", ")
            )));
        };
        let raft = self.consensus.view();
        if raft.voters.contains(&node) || raft.learners.contains(&node) {
            return Err(GroupChangeError::UrlTaken);
        }
        if is_fit {
            return Err(GroupChangeError::Refused(format!(
                "{name} is a worker of this cluster, and was not removed: `revoada promote {name}` makes it vote"
            )));
        }
        Ok(node)
    }
}

/// Returns true if one of these URLs has this address, whatever its scheme.
fn is_of(urls: &[String], address: &str) -> bool {
    let mut authorities = urls.iter().filter_map(|url| url.split_once("://"));
    authorities.any(|(_, authority)| authority == address)
}

fn refused(error: AdminError) -> GroupChangeError {
    match error {
        AdminError::UnknownNode { .. } => GroupChangeError::NotFound,
        AdminError::Unavailable { what, .. } => GroupChangeError::Unavailable(what),
        AdminError::OutcomeUnknown { what, .. } => GroupChangeError::OutcomeUnknown(what),
        other => GroupChangeError::Refused(other.to_string()),
    }
}
