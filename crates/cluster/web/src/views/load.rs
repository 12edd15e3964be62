//! The load of the nodes' machines, which only a cluster that runs jobs measures.

use std::collections::BTreeMap;

use revoada_client::job_reports::NodeLoad;
use revoada_core::access::{AccessRequest, AccessVerb, cluster_resource};
use revoada_scheduler::DEFAULT_NAMESPACE;

use super::applications::{read_aside, runs_jobs};
use crate::calls::nomad_path;
use crate::visit::PageVisit;

/// Returns true if the cluster measures the load, and the visitor may see it.
pub fn is_shown(visit: &PageVisit) -> bool {
    let permission = AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::NODES);
    let standing = visit.request.standing.as_ref();
    runs_jobs(visit) && standing.is_ok_and(|standing| standing.allows(&permission))
}

/// Reads the load of these nodes, by name. Those that do not answer are left out.
pub async fn read(visit: &PageVisit, nodes: &[&str]) -> BTreeMap<String, NodeLoad> {
    if !is_shown(visit) || !visit.has_quorum() {
        return BTreeMap::new();
    }
    let path = nomad_path(&["revoada", "load"], DEFAULT_NAMESPACE);
    let path = nodes.iter().fold(path, |path, node| path.parameter("node", Some(node)));
    let loads: Vec<NodeLoad> = read_aside(visit, path).await.unwrap_or_default();
    loads.into_iter().map(|load| (load.node.clone(), load)).collect()
}
