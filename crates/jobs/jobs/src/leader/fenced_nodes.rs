//! The nodes that Kubernetes' fencing has put out of service. Their Pods are dead, so their volumes may go to others.

use std::collections::BTreeSet;

use revoada_core::fencing::FenceRecords;
use revoada_core::keyspace::{KeyspaceView, space};
use revoada_scheduler::WorkId;

pub(super) fn out_of_service(view: &KeyspaceView) -> BTreeSet<WorkId> {
    let stored = view.get(space::FENCES);
    let records: Option<FenceRecords> = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
    let nodes = records.into_iter().flat_map(|records| records.nodes);
    let out = nodes.filter(|(_, record)| record.in_service().is_none());
    out.map(|(node, _)| WorkId::of_bytes(node.as_bytes())).collect()
}
